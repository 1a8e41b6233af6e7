// Deals with a commit that has landed after the deletion of its stream, where it would follow a gap
// or the events of the next life. README.md explains the cases.

import { NO_BYTES } from '../../../core/bytes.js';
import { compareVersions, type Version } from '../../../core/records/version.js';
import type { ItemWrite, TransactionItem } from '../../../core/transactions/transaction.js';
import { jsonCodec } from '../../api/codecs/codec.js';
import { toPartialFailure } from '../../api/failures.js';
import type { Entry } from '../../api/types/options.js';
import { viewOf } from '../../keys/view.js';
import { ABSENT, expectVersion } from '../../requests/expect.js';
import { runLinearizable } from '../../transactions/coalescing/retry-context.js';
import { commitItems } from '../../transactions/commit.js';
import { formatSortable } from '../pattern-context.js';
import { TRIM_POINT_KEY, type CommitLog, type TrimPoint } from './commit-log.js';
import { decodeCommit, PLACEHOLDER, type Commit } from './commit.js';

/** What one write has appended. */
export interface NewCommits {
  readonly previous: Commit;
  readonly starts: readonly number[];
  readonly version: Version;
}

/** `abandoned` means that the stream has no first key, but that `previous` may still exist. */
type LifeState =
  | { readonly kind: 'alive' | 'abandoned' }
  | { readonly kind: 'replaced'; readonly firstKeyVersion: Version };

const LINEARIZABLE = { consistency: 'LINEARIZABLE' } as const;
const FIRST_KEY = formatSortable(0);

/**
 * Removes the commits and returns true if their life had ended. Otherwise they are readable, or a
 * deletion has taken them as part of their life.
 */
export async function withdrawIfLate(
  log: CommitLog,
  commits: NewCommits,
  deadlineMs: number,
): Promise<boolean> {
  // The events are stored, so a check that gets no answer must not fail their append.
  const remainingMs = deadlineMs - log.connection.nowMs();
  const timeoutMs = remainingMs >= 2 ? remainingMs / 2 : undefined;
  let state = await readLifeState(log, commits.previous, timeoutMs).catch(() => undefined);
  try {
    for (; state && state.kind !== 'alive'; state = await readLifeState(log, commits.previous)) {
      const mustWithdraw = state.kind === 'replaced' || !(await exists(log, commits.previous));
      // Applications may have deleted the first commits of an older SDK's stream by hand.
      if (!mustWithdraw && commits.previous.life === '') return false;
      const outcome = await (mustWithdraw ? withdraw(log, commits, state) : adopt(log, commits));
      if (outcome !== 'changed') return mustWithdraw && outcome === 'done';
    }
    return false;
  } catch (error) {
    throw toPartialFailure(
      error,
      'The stream was deleted during this append. If it cannot be read, delete it again.',
    );
  }
}

/** Every life keeps the key of position 0 from its first append until its deletion. */
async function readLifeState(
  log: CommitLog,
  previous: Commit,
  timeoutMs?: number,
): Promise<LifeState> {
  // A plain read would miss a deletion whose intents are not resolved yet.
  const entry = await log.commits.getEntry(FIRST_KEY, { ...LINEARIZABLE, timeoutMs });
  if (entry === undefined) return { kind: 'abandoned' };
  const first = await readFirstCommit(log, entry, previous, timeoutMs);
  const isReplaced = first?.life && previous.life && first.life !== previous.life;
  return isReplaced ? { kind: 'replaced', firstKeyVersion: entry.version } : { kind: 'alive' };
}

/** Returns the oldest commit that is left, unless a trim older than `previous` makes that needless. */
async function readFirstCommit(
  log: CommitLog,
  firstKey: Entry<Uint8Array>,
  previous: Commit,
  timeoutMs: number | undefined,
): Promise<Commit | undefined> {
  const first = decodeCommit(log.name, 0, firstKey);
  if (first.events !== undefined) return first;
  if (compareVersions(firstKey.version, previous.appended) < 0) return undefined;
  return log.get((await log.readTrimPoint({ timeoutMs })).start, { timeoutMs });
}

/** Whether `commit` lies behind the commits of another life, where its writer will withdraw it. */
export async function isLate(log: CommitLog, commit: Commit): Promise<boolean> {
  return commit.start > 0 && (await readLifeState(log, commit)).kind === 'replaced';
}

async function exists(log: CommitLog, { start, appended }: Commit): Promise<boolean> {
  const found = await log.get(start, LINEARIZABLE);
  return found !== undefined && compareVersions(found.appended, appended) === 0;
}

/** `changed` means that the state must be read again, and `gone` that the new commits are deleted. */
type Outcome = 'done' | 'changed' | 'gone';

function withdraw(log: CommitLog, commits: NewCommits, state: LifeState): Promise<Outcome> {
  const expect = state.kind === 'replaced' ? expectVersion(state.firstKeyVersion) : ABSENT;
  const firstKey = { key: log.storedKeyAt(0), expect, write: undefined };
  return commitIfPresent(log, commits, { kind: 'delete' }, [firstKey]);
}

/** Makes the stream a trimmed one, which begins with the unbroken run of commits up to the new ones. */
async function adopt(log: CommitLog, commits: NewCommits): Promise<Outcome> {
  let first = commits.previous;
  for await (const entry of log.commits.scan({ lt: formatSortable(first.start), reverse: true })) {
    const commit = decodeCommit(log.name, Number(entry.keyText), entry);
    if (!commit.events || commit.end !== first.start || commit.life !== first.life) break;
    first = commit;
  }
  // The commit at position 0 has appeared, or its deletion has not reached the scan yet.
  if (first.start === 0) return 'changed';
  const stored = await log.get(first.start, LINEARIZABLE);
  if (stored === undefined) return 'changed';
  const trimPoint: TrimPoint = { oldest: stored.oldest, start: stored.start, cleared: 0 };
  return commitIfPresent(log, commits, undefined, [
    { key: log.storedKeyAt(0), expect: ABSENT, write: { kind: 'put', value: PLACEHOLDER } },
    { key: log.storedKeyAt(stored.start), expect: expectVersion(stored.version), write: undefined },
    {
      key: viewOf(log.keys).storedKey(TRIM_POINT_KEY),
      expect: NO_BYTES,
      write: { kind: 'put', value: jsonCodec.encode(trimPoint) },
    },
  ]);
}

async function commitIfPresent(
  log: CommitLog,
  { starts, version }: NewCommits,
  write: ItemWrite | undefined,
  items: readonly TransactionItem[],
): Promise<Outcome> {
  const expect = expectVersion(version);
  const own = starts.map((start) => ({ key: log.storedKeyAt(start), expect, write }));
  // The key queues are bypassed, because the append still holds that of its stream.
  const outcome = await runLinearizable(viewOf(log.keys), {}, (retry) =>
    commitItems(retry, [...own, ...items]),
  );
  if (outcome.kind === 'committed') return 'done';
  return items.includes(outcome.item) ? 'changed' : 'gone';
}
