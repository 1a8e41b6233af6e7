// Recognizes a commit that has landed after the deletion of its stream. README.md explains the rules.

import type { Version } from '../../../core/records/version.js';
import type { Kv } from '../../api/types/kv.js';
import type { ReadOptions } from '../../api/types/options.js';
import type { TransactionOptions } from '../../api/types/transactions.js';
import { formatSortable } from '../pattern-context.js';
import { decodeCommit, isLaterLife, type Commit, type Placeholder } from './commit.js';

/**
 * A `late` commit is no part of the stream, which another life has taken over. A `stranded` one has
 * lost all earlier commits of its life, and is all that is left of the stream.
 */
export type Standing =
  | { readonly kind: 'valid' | 'stranded' }
  | { readonly kind: 'late'; readonly firstKeyVersion: Version };

/** The part of `CommitLog` that this file needs. */
interface Log {
  readonly name: string;
  readonly keys: Kv<unknown>;
  readonly commits: Kv<Uint8Array>;
  readTrimPoint(options: TransactionOptions): Promise<{ readonly start: number }>;
  get(start: number, options: ReadOptions): Promise<Commit | undefined>;
}

const VALID: Standing = { kind: 'valid' };

/** Whether `commit` fits the key before it. A placeholder shows that a trim has kept `commit`. */
export function continues(commit: Commit, before: Commit | Placeholder): boolean {
  if (before.events === undefined) return true;
  return before.end === commit.start && (before.life === commit.life || before.life === '');
}

/** The key of a late commit that was set aside. Older SDKs also delete this prefix with the stream. */
export function formatAsideKey(end: number): string {
  return `consumer/#${formatSortable(end)}`;
}

/** Makes no request for a commit that is known to be valid. */
export async function findStanding(
  log: Log,
  commit: Commit,
  options: TransactionOptions | undefined,
): Promise<Standing> {
  const { start, oldest, life, isLinked } = commit;
  if (isLinked || start === 0 || oldest > start || life === '') return VALID;
  // A plain read could miss a transaction that is just deleting or repairing the stream.
  const read = { ...options, consistency: 'LINEARIZABLE' } as const;
  const firstKey = await log.commits.getEntry(formatSortable(0), read);
  if (firstKey === undefined) {
    // A new life may have begun since that read, and must not count.
    const isOfLife = (earlier: Commit) => !isLaterLife(earlier, commit);
    return (await hasEarlier(log, start, isOfLife, options)) ? VALID : { kind: 'stranded' };
  }
  let first: Commit | Placeholder | undefined = decodeCommit(log.name, 0, firstKey);
  if (first.events === undefined) {
    const trimPoint = await log.readTrimPoint(read);
    first = trimPoint.start === start ? commit : await log.get(trimPoint.start, read);
  }
  if (!first?.events || first.life === '' || first.life === life) return VALID;
  // An append behind a late commit may have begun after the deletion, so its commit must stay.
  const isPrevious = (earlier: Commit) => earlier.life === life && earlier.end === start;
  if (await hasEarlier(log, start, isPrevious, options)) return VALID;
  if (await log.keys.getEntry(formatAsideKey(start), read)) return VALID;
  if ((await log.get(commit.end, read))?.life === life) return VALID;
  return { kind: 'late', firstKeyVersion: firstKey.version };
}

/** Whether any commit before `position` matches. Other lives may lie between two commits of one. */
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
