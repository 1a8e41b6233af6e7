// The storage format of a stream's events. A *commit* is one key, `at/POSITION`, named after the
// position of its first event. For example, appending three events and then two creates `at/0` and
// `at/3`, and the stream ends at 5.
//
// A deletion takes a position with a *mark*: a commit of one trimmed event. The stream continues
// after it. Positions begin at 0 again only if all keys are gone, as after a purge. That ends a
// *life* of the stream. Each commit names its life, so that readers notice.

import { NO_BYTES } from '../../../core/bytes.js';
import { KvError } from '../../../core/errors.js';
import {
  compareVersions,
  formatVersion,
  parseVersion,
  type Version,
} from '../../../core/records/version.js';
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
  /**
   * The time of the append, as a version. Older SDKs store it only when they rewrite the key, whose
   * own version serves until then.
   */
  readonly appended?: string | undefined;
  /** Set in a mark. */
  readonly deleted?: true | undefined;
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
   * is not changed by a trim, a redaction or a restore.
   */
  readonly appended: Version;
  readonly bytes: number;
  /** Whether this is the mark of a deletion. */
  readonly isMark: boolean;
}

/** A trimmed commit whose key still exists, so that no append can create it again. */
export interface Placeholder {
  readonly start: number;
  readonly events?: undefined;
  readonly version?: Version;
}

export const PLACEHOLDER = NO_BYTES;
/**
 * A trimmed commit's key is kept for at least this long after its append. Otherwise a slow append
 * that found the stream ending at this key could create it again. README.md has the details.
 */
export const KEY_HOLD_MS = 3_600_000;
/** For how long a write relies on a key being kept. The rest allows for clock skew. */
export const TRUSTED_HOLD_MS = KEY_HOLD_MS / 2;

export function encodeCommit(commit: StoredCommit): Uint8Array {
  return jsonCodec.encode({ ...commit, life: commit.life || undefined });
}

/** Encodes the mark that follows `last`. */
export function encodeMark(last: Commit | undefined, appended: Version): Uint8Array {
  const mark = { events: [0], trimmed: 1, deleted: true } as const;
  return encodeCommit({ ...mark, life: last?.life, appended: formatVersion(appended) });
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

/** Whether both are the same commit, although it may have been rewritten or, as a mark, renewed. */
export function isSameCommit(commit: Commit, other: Commit): boolean {
  if (commit.isMark && other.isMark) return commit.life === other.life;
  return compareVersions(commit.appended, other.appended) === 0;
}

export function decodeCommit(
  stream: string,
  start: number,
  { value, version }: { readonly value: Uint8Array; readonly version: Version },
): Commit | Placeholder {
  if (value.length === 0) return { start, version };
  const stored = parseJsonFields<StoredCommit>(value);
  const { events, id, life = '', trimmed = 0 } = stored;
  if (!Array.isArray(events) || events.length === 0 || !Number.isSafeInteger(start)) {
    const message = `The key at position ${start} of the stream ${JSON.stringify(stream)} does not hold events.`;
    const advice = 'Keep other data out of the prefix stream/, and restore the key from a backup.';
    throw new KvError('INVALID_ARGUMENT', message, { advice });
  }
  const appended = parseVersion(stored.appended ?? '') ?? version;
  return {
    start,
    oldest: start + trimmed,
    end: start + events.length,
    events,
    id,
    life,
    version,
    // A writer's clock may have been ahead, but the nodes have checked the key's version.
    appended: compareVersions(appended, version) < 0 ? appended : version,
    bytes: value.length,
    isMark: stored.deleted === true,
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
