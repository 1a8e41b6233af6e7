// The text form of a request id. A user gets it with the error of a LINEARIZABLE write or
// transaction whose outcome is unknown, and passes it to `kv.outcome` to find out whether it took
// effect.

import { toLatin1 } from '../bytes.js';
import { formatVersion, parseVersion, type Version } from '../records/version.js';

/**
 * The id of a LINEARIZABLE request: its key, and a version (a timestamp plus a writer id) that is
 * unique among the requests on that key.
 */
export interface RequestId {
  readonly key: Uint8Array;
  readonly version: Version;
  /** Set for a transaction, whose first key is `key`. As text, `-tx` follows the version. */
  readonly isCommit?: boolean;
}

/** Characters that need no escape: the unreserved ones of RFC 3986, and two common in keys. */
const ALL_SAFE_CHARACTERS = /^[A-Za-z0-9._~:/-]*$/;

const UNSAFE_CHARACTER = /[^A-Za-z0-9._~:/-]/gs;

/**
 * Formats an id for people to copy and type, such as `01a204b392e8-0000-0424f10091728777@user/42`.
 * It consists of the version and the percent-encoded key, so a shell treats it as one word.
 */
export function formatRequestId({ key, version, isCommit = false }: RequestId): string {
  const text = toLatin1(key);
  const escapedKey = ALL_SAFE_CHARACTERS.test(text)
    ? text
    : text.replaceAll(UNSAFE_CHARACTER, percentEncode);
  return `${formatVersion(version)}${isCommit ? '-tx' : ''}@${escapedKey}`;
}

function percentEncode(character: string): string {
  return `%${character.charCodeAt(0).toString(16).toUpperCase().padStart(2, '0')}`;
}

/** The inverse of {@link formatRequestId}. Returns undefined if the text is not a request id. */
export function parseRequestId(text: string): RequestId | undefined {
  // Matches `VERSION[-tx]@KEY`, and captures the version and the percent-encoded key.
  const match = /^([^@]+?)(?:-tx)?@((?:[A-Za-z0-9._~:/-]|%[0-9A-Fa-f]{2})+)$/.exec(text);
  const version = parseVersion(match?.[1] ?? '');
  if (match === null || version === undefined) return undefined;
  const bytes = (match[2] as string).replaceAll(/%([0-9A-Fa-f]{2})/g, (_, hex: string) =>
    String.fromCharCode(Number.parseInt(hex, 16)),
  );
  return {
    key: Buffer.from(bytes, 'latin1'),
    version,
    ...(text.includes('-tx@') && { isCommit: true }),
  };
}
