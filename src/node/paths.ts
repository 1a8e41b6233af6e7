// Rejects paths in settings that the file system would silently misread: URLs and quoted paths.

import { existsSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { KvError } from '../core/errors.js';

/**
 * Matches a URL scheme such as `s3://`, its path-normalized form `s3:/`, and `user@host:/`. It does
 * not match a Windows drive such as `C:/`.
 */
const SCHEME = /^[a-z][\w+.@-]+:\/\/?/i;
/** Matches `"/volume"`, `'data'/n1` and `"/volume`, but not a name such as `'90s.csv`. */
const QUOTED = /^(["'])(?:\/|.*\1)/s;
/** Files that identify a data folder, even if its store is damaged. */
const DATA_FOLDER_FILES = ['CURRENT', 'LOCK', 'MEMBERS.json'];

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

/**
 * Throws INVALID_ARGUMENT if `path` has kept its quotes, as a value from a Docker env file does.
 * The file system would take `"/volume"` for a relative path, in a folder named `"`.
 *
 * Data that is already stored under such a path must stay available. So if `isInUse` is true for
 * one of `locations`, the files or folders that the path can refer to, this returns a warning
 * instead.
 */
export function checkUnquotedPath(
  field: string,
  path: string,
  isInUse: (path: string) => boolean,
  locations: readonly string[] = [path],
): string | undefined {
  if (!QUOTED.test(path)) return undefined;
  const used = locations.find(isInUse);
  if (used !== undefined) {
    return `${field}: the quotes are part of the path ${path}, so it means ${resolve(used)}. It is used because it already holds data, but a container loses that unless it is on a volume. Move the data to the intended path while nothing uses it, and only then remove the quotes`;
  }
  throw new KvError('INVALID_ARGUMENT', `${field}: the path has literal quotes`, {
    advice:
      'Remove them; a Docker env file, for example, keeps the quotes around a value. For a name that really begins with a quote, begin the path with ./',
  });
}

/** Returns whether a node has stored anything in the folder. */
export function hasData(folder: string): boolean {
  return DATA_FOLDER_FILES.some((name) => existsSync(join(folder, name)));
}
