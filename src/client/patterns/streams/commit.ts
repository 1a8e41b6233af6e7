// The storage format of a stream's events. A *commit* is one key, `at/POSITION`, named after the
// position of its first event. For example, appending three events and then two creates `at/0` and
// `at/3`, and the stream ends at 5.
//
// A *life* of a stream lasts from its first append to its deletion. Each commit names its life, so
// that readers notice if the stream was deleted and created again.

import { NO_BYTES } from '../../../core/bytes.js';
import { KvError } from '../../../core/errors.js';
import { formatVersion, parseVersion, type Version } from '../../../core/records/version.js';
import { jsonCodec, parseJsonFields } from '../../api/codecs/codec.js';

/** The JSON of a commit. All releases read `events` and `id`. */
interface StoredCommit {
  readonly events: readonly unknown[];
  /** The append's idempotency key. */
  readonly id?: string | undefined;
  /**
   * The id of the life. The first append generates it, and later ones copy it. Older SDKs omit it.
   */
  readonly life?: string | undefined;
  /**
   * How many of the first `events` are trimmed. They are stored as 0, so that the remaining events
   * keep their positions.
   */
  readonly trimmed?: number | undefined;
  /** The key's first version, if a trim or `stream.redact` has rewritten the key. */
  readonly appended?: string | undefined;
}

export interface Commit {
  readonly start: number;
  /** The first position that is not trimmed. */
  readonly oldest: number;
  /** The position after the last event. */
  readonly end: number;
  readonly events: readonly unknown[];
  readonly id: string | undefined;
  /** The id of the life. Empty if an older SDK has written this commit or an earlier one. */
  readonly life: string;
  readonly version: Version;
  /**
   * The version of the append, which identifies the commit and gives its age. Unlike `version`, it
   * is not changed by a trim or a redaction.
   */
  readonly appended: Version;
  readonly bytes: number;
  /**
   * Set if the scan that found this commit also saw the previous key, and this commit follows it.
   */
  readonly followsPrevious?: boolean;
  /** Set by `findLastValid` if the commits before this one were deleted without a trim. */
  readonly isOrphaned?: boolean;
}

/** A trimmed commit whose key still exists, so that no append can create it again. */
export interface Placeholder {
  readonly start: number;
  readonly events?: undefined;
}

export const PLACEHOLDER = NO_BYTES;
/**
 * A trimmed commit's key is kept for at least this long after its append. Otherwise a slow append
 * that found the stream ending at this key could create it again. README.md has the details.
 */
export const KEY_HOLD_MS = 3_600_000;

export function encodeCommit(commit: StoredCommit): Uint8Array {
  return jsonCodec.encode({ ...commit, life: commit.life || undefined });
}

/**
 * Whether `commit` belongs to another life than `earlier`. A commit without a life proves nothing.
 */
export function isLaterLife(
  commit: Commit,
  earlier: { readonly life?: string | undefined },
): boolean {
  return commit.life !== '' && commit.life !== earlier.life;
}

export function decodeCommit(
  stream: string,
  start: number,
  { value, version }: { readonly value: Uint8Array; readonly version: Version },
): Commit | Placeholder {
  if (value.length === 0) return { start };
  const { events, id, life = '', trimmed = 0, appended } = parseJsonFields<StoredCommit>(value);
  if (!Array.isArray(events) || events.length === 0 || !Number.isSafeInteger(start)) {
    const message = `The key at position ${start} of the stream ${JSON.stringify(stream)} does not hold events.`;
    const advice = 'Keep other data out of the prefix stream/, and restore the key from a backup.';
    throw new KvError('INVALID_ARGUMENT', message, { advice });
  }
  return {
    start,
    oldest: start + trimmed,
    end: start + events.length,
    events,
    id,
    life,
    version,
    appended: (appended && parseVersion(appended)) || version,
    bytes: value.length,
  };
}

/** Encodes `commit` with `event` at `position`. */
export function encodeRedacted(commit: Commit, position: number, event: unknown): Uint8Array {
  return encodeRewritten(commit, commit.events.with(position - commit.start, event), commit.oldest);
}

/** Encodes `commit` without its events before `oldest`. */
export function encodeTrimmed(commit: Commit, oldest: number): Uint8Array {
  // No JSON value is shorter than 0, so a trim never makes the list of events longer.
  return encodeRewritten(commit, [...commit.events].fill(0, 0, oldest - commit.start), oldest);
}

function encodeRewritten(commit: Commit, events: readonly unknown[], oldest: number): Uint8Array {
  // 0 becomes undefined, so that the JSON omits the field.
  const trimmed = oldest - commit.start || undefined;
  const { id, life } = commit;
  return encodeCommit({ events, id, life, trimmed, appended: formatVersion(commit.appended) });
}
