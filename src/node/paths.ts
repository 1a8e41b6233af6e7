import { KvError } from '../core/errors.js';

/**
 * Matches a URL scheme such as `s3://`, its path-normalized form `s3:/`, and `user@host:/`. It does
 * not match a Windows drive such as `C:/`.
 */
const SCHEME = /^[a-z][\w+.@-]+:\/\/?/i;

/**
 * Throws INVALID_ARGUMENT if the setting `field`, which must be a local path, is a URL. The file
 * system would treat `s3://bucket/x` as a folder named `s3:`, and nobody would notice that the data
 * never left the machine. The error shows only the scheme, because a URL may contain a password.
 */
export function checkLocalPath(
  field: string,
  path: string,
  advice = 'Give a path on this machine.',
): void {
  const scheme = SCHEME.exec(path)?.[0];
  if (scheme === undefined) return;
  throw new KvError('INVALID_ARGUMENT', `${field}: ${scheme}... is a URL, not a path`, {
    advice: `${advice} For a local folder named ${scheme.split('/')[0]}, begin the path with ./`,
  });
}
