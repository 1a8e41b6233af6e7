// Recognizes a stream commit whose append was in flight while its stream was deleted. The deletion
// cannot stop such an append, so the commit is stored without the commits before it. The key at
// position 0, which every life keeps until its deletion, shows what has happened. README.md
// explains the rules.

import type { Version } from '../../../core/records/version.js';
import type { Kv } from '../../api/types/kv.js';
import type { ReadOptions } from '../../api/types/options.js';
import type { TransactionOptions } from '../../api/types/transactions.js';
import { formatSortable } from '../pattern-context.js';
import { decodeCommit, isLaterLife, type Commit, type Placeholder } from './commit.js';

/**
 * - `valid`: the commit is part of the stream.
 * - `orphaned`: all earlier commits of its life are gone, and no new life has begun.
 * - `stale`: a new life has begun, so the commit is not part of the stream. `firstKeyVersion` is
 *   the version of the new life's key at position 0.
 */
export type CommitClass =
  | { readonly kind: 'valid' | 'orphaned' }
  | { readonly kind: 'stale'; readonly firstKeyVersion: Version };

/** The part of `CommitLog` that this file needs. */
interface Log {
  readonly name: string;
  readonly keys: Kv<unknown>;
  readonly commits: Kv<Uint8Array>;
  readTrimPoint(options: TransactionOptions): Promise<{ readonly start: number }>;
  get(start: number, options: ReadOptions): Promise<Commit | undefined>;
}

const VALID: CommitClass = { kind: 'valid' };

/**
 * Whether `commit` starts where the previous key ends, in the same life. If that key is a
 * placeholder (the empty key of a trimmed commit, without `events`), a trim has kept `commit`,
 * which also shows that it is valid.
 */
export function follows(commit: Commit, before: Commit | Placeholder): boolean {
  if (before.events === undefined) return true;
  return before.end === commit.start && (before.life === commit.life || before.life === '');
}

/**
 * Returns the key to which a stale commit that ends at `end` is moved. It is under `consumer/`
 * because older SDKs also delete that prefix with the stream.
 */
export function formatArchiveKey(end: number): string {
  return `consumer/#${formatSortable(end)}`;
}

/** Needs no request in the usual case, in which the commit itself shows that it is valid. */
export async function classifyCommit(
  log: Log,
  commit: Commit,
  options: TransactionOptions | undefined,
): Promise<CommitClass> {
  const { start, oldest, life, followsPrevious } = commit;
  // The commit is valid if a scan saw it follow its predecessor, if it is the first, or if a trim
  // has cut into it. Without a life, which older SDKs omit, it cannot be checked.
  if (followsPrevious || start === 0 || oldest > start || life === '') return VALID;
  // A plain read could miss a transaction that is just deleting or repairing the stream.
  const read = { ...options, consistency: 'LINEARIZABLE' } as const;
  const firstKey = await log.commits.getEntry(formatSortable(0), read);
  if (firstKey === undefined) {
    // A new life may have begun since that read, so ignore the commits of other lives.
    const isOfLife = (earlier: Commit) => !isLaterLife(earlier, commit);
    return (await hasEarlier(log, start, isOfLife, options)) ? VALID : { kind: 'orphaned' };
  }
  // Find the life that owns position 0. In a trimmed stream, the first remaining commit names it.
  let first: Commit | Placeholder | undefined = decodeCommit(log.name, 0, firstKey);
  if (first.events === undefined) {
    const trimPoint = await log.readTrimPoint(read);
    first = trimPoint.start === start ? commit : await log.get(trimPoint.start, read);
  }
  if (!first?.events || first.life === '' || first.life === life) return VALID;
  // The commit is from an earlier life. But an append that began after the deletion may have
  // followed such a commit, and must not be lost. So a commit is valid if another commit of its
  // life ends where it starts (even an archived one), or starts where it ends.
  const isPrevious = (earlier: Commit) => earlier.life === life && earlier.end === start;
  if (await hasEarlier(log, start, isPrevious, options)) return VALID;
  if (await log.keys.getEntry(formatArchiveKey(start), read)) return VALID;
  if ((await log.get(commit.end, read))?.life === life) return VALID;
  return { kind: 'stale', firstKeyVersion: firstKey.version };
}

/**
 * Whether any commit before `position` matches. All are checked, because commits of another life
 * may lie between two commits of the same life.
 */
async function hasEarlier(
  log: Log,
  position: number,
  matches: (commit: Commit) => boolean,
  options: TransactionOptions | undefined,
): Promise<boolean> {
  const range = { lt: formatSortable(position), reverse: true, ...options };
  for await (const entry of log.commits.scan(range)) {
    const commit = decodeCommit(log.name, Number(entry.keyText), entry);
    if (commit.events && matches(commit)) return true;
  }
  return false;
}
