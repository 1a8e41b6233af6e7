// Implements `kvctl stream repair`, for a stream whose keys do not form one sequence of commits.
// It divides the commits into *parts*, within which each continues the one before. One part becomes
// the stream. Nothing is guessed: if there are several, the operator chooses.

import { jsonCodec } from '../../../src/client/api/codecs/codec.js';
import { toPartialFailure, viewOf } from '../../../src/client/internal.js';
import { formatSortable } from '../../../src/client/patterns/pattern-context.js';
import {
  CommitLog,
  DELETE_WRITE,
  follows,
  SNAPSHOT_KEY,
} from '../../../src/client/patterns/streams/commit-log.js';
import {
  decodeCommit,
  isLaterLife,
  type Commit,
} from '../../../src/client/patterns/streams/commit.js';
import type { Checkpoint } from '../../../src/client/patterns/streams/consumers/checkpoint.js';
import { listEvents } from '../../../src/client/patterns/streams/read.js';
import { removeCommits } from '../../../src/client/patterns/streams/retention.js';
import {
  toTrimPoint,
  TRIM_POINT_KEY,
  type TrimPoint,
} from '../../../src/client/patterns/streams/trim-point.js';
import { expectVersion } from '../../../src/client/requests/expect.js';
import { NO_BYTES } from '../../../src/core/bytes.js';
import { DELETE, type Kv, type StreamEvent, type Version } from '../../../src/index.js';
import { writtenAt } from '../../output/entry-view.js';
import { CommandFailure, EXIT, notFoundError, usageError } from '../../output/failure.js';
import { formatItems } from '../../output/format.js';

const LISTED_PARTS = 20;

export interface RepairPlan {
  readonly log: CommitLog;
  /** Undefined if no commit is left. */
  readonly kept: Part | undefined;
  /** The keys before this position were trimmed already. */
  readonly from: number;
  readonly length: number;
  readonly trimPoint: TrimPoint;
  /** The version of the stored trim point. */
  readonly trimVersion: Version | undefined;
  /** Whether the snapshot is beyond the kept part's end, before its deletion, or of another life. */
  readonly dropsSnapshot: boolean;
  readonly isIntact: boolean;
}

interface Part {
  readonly first: Commit;
  readonly last: Commit;
  readonly keyCount: number;
}

/** Reads the stream, and changes nothing. `keep` is the start of the part to keep. */
export async function planRepair(
  kv: Kv<Uint8Array>,
  name: string,
  keep: number | undefined,
  onKeys: (count: number) => void,
): Promise<RepairPlan> {
  const log = new CommitLog(viewOf(kv), name);
  const [entry, snapshot, firstKey] = await Promise.all([
    log.trimPoints.getEntry(TRIM_POINT_KEY),
    log.snapshots.get(SNAPSHOT_KEY),
    log.commits.getEntry(formatSortable(0)),
  ]);
  const stored = toTrimPoint(entry?.value);
  // If no commit holds the trim point, it says nothing about the commits that are there.
  const holder = await log.get(stored.start);
  const valid = holder && stored.oldest <= holder.end ? stored : toTrimPoint(undefined);
  const { parts, keyCount } = await findParts(log, valid.start, onKeys);
  if (keyCount === 0 && !entry && !snapshot)
    throw notFoundError(`there is no stream ${JSON.stringify(name)}`, 'Check --namespace.');
  const kept = choosePart(name, parts, keep);
  const [start, length] = [kept?.first.start ?? 0, kept?.last.end ?? 0];
  const oldest = Math.max(kept?.first.oldest ?? 0, start === valid.start ? valid.oldest : 0);
  const first = kept?.first.isMark ? oldest : valid.first;
  const isOfFirstLife = !kept || !isLaterLife(kept.first, (parts[0] as Part).first);
  const dropsSnapshot =
    !!snapshot && (snapshot.length > length || snapshot.length < first || !isOfFirstLife);
  const isTrimmedRight = start === stored.start && oldest === stored.oldest;
  const hasOnlyKeptKeys = keyCount === (kept?.keyCount ?? 0);
  return {
    log,
    kept,
    from: valid.start,
    length,
    trimPoint: { ...valid, oldest, start, first, cleared: 0 },
    trimVersion: entry?.version,
    dropsSnapshot,
    isIntact: isTrimmedRight && hasOnlyKeptKeys && !dropsSnapshot && (!kept || !!firstKey),
  };
}

export async function* listRemovedEvents(plan: RepairPlan): AsyncGenerator<StreamEvent<unknown>> {
  for await (const { commit } of scanOtherKeys(plan))
    if (commit) yield* listEvents(commit, commit.oldest);
}

/** After a failure, a new plan for the same part finishes the repair. */
export async function applyRepair(plan: RepairPlan): Promise<void> {
  const { log, kept, trimPoint, trimVersion } = plan;
  const put = { kind: 'put', value: jsonCodec.encode(trimPoint) } as const;
  const items = [log.item(TRIM_POINT_KEY, expectVersion(trimVersion), kept ? put : DELETE_WRITE)];
  if (plan.dropsSnapshot) items.push(log.item(SNAPSHOT_KEY, NO_BYTES, DELETE_WRITE));
  if (!(await log.commit(items, {}))) {
    const advice = "Nothing was changed. Stop the stream's writers, and run this again.";
    throw new CommandFailure(EXIT.conflict, 'LOST', 'the stream was trimmed meanwhile', advice);
  }
  try {
    await limitCheckpoints(plan);
    await removeCommits(log, trimPoint, /* signal */ undefined);
    for await (const { key, version } of scanOtherKeys({ ...plan, from: trimPoint.start }))
      await log.commits.cas(key, { expect: { version } }, DELETE);
  } catch (error) {
    throw toPartialFailure(error, 'The repair is incomplete. Run the same command again.');
  }
}

/** New events take the positions after the kept part, so no consumer may stay beyond its end. */
async function limitCheckpoints({ log, length }: RepairPlan): Promise<void> {
  const checkpoints = log.keys.namespace('consumer/') as Kv<Checkpoint>;
  for await (const { key } of checkpoints.scan({ keysOnly: true }))
    await checkpoints.atomic(key, (stored) =>
      stored && stored.position > length
        ? { ...stored, position: length, id: log.connection.randomId(), failure: undefined }
        : stored,
    );
}

/** Yields the keys that neither belong to the kept part nor continue it. */
async function* scanOtherKeys({ log, from, kept }: RepairPlan) {
  let previous: Commit | undefined;
  for await (const found of scanKeys(log, from)) {
    const { commit } = found;
    if (commit && (previous ? follows(commit, previous) : commit.start === kept?.first.start))
      previous = commit;
    else yield found;
  }
}

/** `commit` is undefined for a placeholder. */
async function* scanKeys(log: CommitLog, from: number) {
  for await (const entry of log.commits.scan({ gte: formatSortable(from) })) {
    const found = decodeCommit(log.name, Number(entry.keyText), entry);
    yield { key: entry.keyText, version: entry.version, commit: found.events && found };
  }
}

/** `keyCount` counts the keys from `from` on, and the earlier ones that still have events. */
async function findParts(log: CommitLog, from: number, onKeys: (count: number) => void) {
  const ended: Part[] = [];
  let parts: Part[] = [];
  let keyCount = 0;
  for await (const { key, commit } of scanKeys(log, 0)) {
    if (commit || Number(key) >= from) onKeys(++keyCount);
    if (commit === undefined || commit.start < from) continue;
    // Only the positions are needed, and a stream can be larger than memory.
    const last = { ...commit, events: [] };
    const continued = parts.filter((part) => follows(commit, part.last));
    ended.push(...parts.filter((part) => part.last.end < commit.start));
    parts = parts.filter((part) => part.last.end >= commit.start && !continued.includes(part));
    // If a commit is trimmed, or is a mark, the commits before it were meant to go.
    if (continued.length === 0 || commit.oldest > commit.start)
      parts.push({ first: last, last, keyCount: 1 });
    else parts.push(...continued.map((part) => ({ ...part, last, keyCount: part.keyCount + 1 })));
  }
  return { parts: ended.concat(parts).toSorted((a, b) => a.first.start - b.first.start), keyCount };
}

function choosePart(
  name: string,
  parts: readonly Part[],
  keep: number | undefined,
): Part | undefined {
  if (keep === undefined && parts.length <= 1) return parts[0];
  const part = parts.find(({ first }) => first.start === keep);
  if (part) return part;
  // The first and the last parts are the likely choices.
  const listed = parts.filter(
    (_, index) => Math.min(index, parts.length - 1 - index) < LISTED_PARTS / 2,
  );
  const choices = listed.map(({ first, last }) => {
    const events = formatItems(last.end - first.oldest, 'event');
    const times = `${writtenAt(first.appended)} to ${writtenAt(last.appended)}`;
    return `  --keep ${first.start}  ${events}, from position ${first.oldest} on, appended ${times}`;
  });
  const advice = [
    'Nothing was changed. If a backup has the missing keys, restore them with --missing instead.',
    "Otherwise stop the stream's writers, and choose one part. The events of the others are printed and removed; --dry-run only prints them.",
    ...choices,
  ].join('\n  ');
  if (keep !== undefined) throw usageError(`--keep: no part starts at ${keep}`, advice);
  const message = `the stream ${JSON.stringify(name)} has ${parts.length} parts that do not continue each other`;
  throw new CommandFailure(EXIT.conflict, 'OTHER_DATA', message, advice);
}
