// Lets `kvctl restore` write streams while their consumers run. A consumer's position in a stream,
// its *checkpoint*, is one of the stream's keys. Restored like any other key, it would not fit the
// events or the read model for a while, and the consumer would repeat or skip events.
//
// So a restore first marks the checkpoints as `restoring`, which pauses their consumers. It gives
// them their positions only after it has written all other keys.

import { jsonCodec, parseJsonFields } from '../../../src/client/api/codecs/codec.js';
import type { Checkpoint } from '../../../src/client/patterns/streams/consumers/checkpoint.js';
import type { StoredTrimPoint } from '../../../src/client/patterns/streams/trim-point.js';
import { viewOf } from '../../../src/client/internal.js';
import { quoteShellWord } from '../../../src/core/shell-word.js';
import { DELETE } from '../../../src/index.js';
import { CommandFailure, EXIT, usageError } from '../../output/failure.js';
import { formatItems } from '../../output/format.js';
import { latin1ToKey, quoteKey } from './key-merge.js';
import {
  isEqual,
  isWholeCluster,
  readPairs,
  type EntryPair,
  type KeySpan,
  type RestoreJob,
  type RestoreTally,
} from './restore-job.js';
import { retry } from './retry.js';

/** Captures the prefix of a stream's keys, and a commit's position or a consumer's name. */
const STREAM_KEY = /^(.*stream\/[^#]+\/#)(?:at-oldest|at\/(\d{16})|consumer\/([^#]+))$/s;
const PAUSE_MESSAGE =
  'The stream is being restored. If kvctl restore was interrupted, run it again.';

/** What the selected keys of one stream show. They sort before its checkpoints. */
interface RestoredStream {
  readonly prefix: string;
  trimPoint?: StoredTrimPoint;
  /** The last commit in the backup. */
  last?: EntryPair;
  /** Whether the cluster has commits. Without `last`, the restore deletes them. */
  hasCommits?: true;
  /** Whether a commit or the trim point differs from the backup. */
  isChanged?: true;
}

interface CheckpointPair extends EntryPair {
  readonly consumer: string;
  readonly stream: RestoredStream;
}

/** Returns `span`, extended to the keys of the stream that has this key. Keys must ascend. */
export function spanStreams(span: KeySpan | undefined, latin1Key: string): KeySpan | undefined {
  const prefix = matchStreamKey(latin1Key)?.[1];
  // `$` follows `#`.
  return prefix === undefined ? span : { gte: span?.gte ?? prefix, lt: `${prefix.slice(0, -1)}$` };
}

export function isCheckpoint({ latin1Key, left, right }: EntryPair): boolean {
  if (matchStreamKey(latin1Key)?.[3] === undefined) return false;
  return [left, right].every((entry) => !entry || parseCheckpoint(entry.value));
}

/** Whether the cluster has the saved checkpoint, apart from a pause or the ids of its consumer. */
export function isResumable(pair: EntryPair): boolean {
  if (!isCheckpoint(pair)) return false;
  const [saved, current] = [parseCheckpoint(pair.left?.value), parseCheckpoint(pair.right?.value)];
  return saved?.position === current?.position && saved?.life === current?.life;
}

/** Throws if `--replace` would deliver events again, and the operator has not chosen that. */
export async function checkConsumers(job: RestoreJob, streams: KeySpan | undefined): Promise<void> {
  const repeats = new Repeats(job);
  const unknown = new Set(job.consumers?.keys());
  for await (const pairs of streams ? readCheckpoints(job, streams) : [])
    for (const pair of pairs) {
      unknown.delete(pair.consumer);
      repeats.add(pair, parseCheckpoint(pair.right?.value));
    }
  for (const name of unknown)
    throw usageError(
      `the consumer ${JSON.stringify(name)} has no position in the selected streams`,
      'Nothing was written. `kvctl consumer status` lists all consumers.',
    );
  repeats.throwIfAny('Nothing was written.');
}

/** Pauses the consumers at the streams that the restore will change. */
export async function pauseConsumers(
  job: RestoreJob,
  streams: KeySpan,
  tally: RestoreTally,
): Promise<void> {
  const { connection } = viewOf(job.kv);
  const repeats = new Repeats(job);
  const pause = async (pair: CheckpointPair): Promise<void> => {
    const saved = parseCheckpoint(pair.left?.value);
    const failure = { message: PAUSE_MESSAGE, sinceMs: Math.floor(job.time.wallMs()) };
    // The new id keeps a running delivery from moving the checkpoint after the pause.
    const id = connection.randomId();
    tally.hasUncountedWrites = true;
    const paused = await updateCheckpoint(job, pair, (current) => {
      if (current && (current.restoring || job.onConflict !== 'replace')) return current;
      const checkpoint = current ? { ...current, id } : saved;
      return checkpoint && { ...checkpoint, restoring: true, failure };
    });
    if (job.onConflict === 'replace') repeats.add(pair, paused);
    await wakeConsumers(job, pair.stream);
  };
  for await (const pairs of readCheckpoints(job, streams))
    await Promise.all(pairs.filter((pair) => needsPause(job, pair)).map(pause));
  // A consumer has moved on since `checkConsumers`.
  repeats.throwIfAny('No key was restored, but consumers wait at these streams until you go on.');
}

/** Gives the paused consumers their positions, and deletes the checkpoints of deleted streams. */
export async function resumeConsumers(
  job: RestoreJob,
  streams: KeySpan,
  tally: RestoreTally,
): Promise<void> {
  const resume = async (pair: CheckpointPair): Promise<void> => {
    const { latin1Key, left: saved, right: current, stream } = pair;
    // A consumer that has begun a stream during its restore has not seen any event twice.
    const isObsolete = job.onConflict === 'replace' && !saved && !stream.last;
    if (current && !isObsolete && !parseCheckpoint(current.value)?.restoring) {
      if (isResumable(pair)) tally.counts.unchanged++;
      else tally.countKept(latin1Key, saved);
      return;
    }
    tally.hasUncountedWrites = true;
    const next = await updateCheckpoint(job, pair, (stored) =>
      stored && !stored.restoring && !isObsolete ? stored : resolve(job, pair, stored),
    );
    tally.counts[next ? 'written' : 'deleted']++;
  };
  for await (const pairs of readCheckpoints(job, streams)) await Promise.all(pairs.map(resume));
}

function needsPause(job: RestoreJob, pair: CheckpointPair): boolean {
  const current = parseCheckpoint(pair.right?.value);
  if (current === undefined) return true;
  if (job.onConflict !== 'replace') return false;
  // A consumer with lag would write its read model while that is being restored.
  const hasLag = current.position < describeEnd(pair.stream).end;
  return pair.stream.isChanged === true || hasLag || !isResumable(pair);
}

/** Returns the checkpoint with which a consumer continues. */
function resolve(
  job: RestoreJob,
  pair: CheckpointPair,
  paused: Checkpoint | undefined,
): Checkpoint | undefined {
  const saved = parseCheckpoint(pair.left?.value);
  if (paused === undefined) return saved;
  const resumed = { ...paused, restoring: undefined, failure: undefined };
  if (job.onConflict !== 'replace') return resumed;
  if (job.consumers?.get(pair.consumer) !== 'keep' || countRepeats(pair, paused) === 0)
    return saved && { ...saved, id: paused.id };
  const { stream } = pair;
  const position = Math.min(paused.position, describeEnd(stream).end);
  return { ...resumed, position, deletions: stream.trimPoint?.deletions };
}

/** How many events of the restored stream lie between the saved position and the current one. */
function countRepeats({ left, stream }: CheckpointPair, current: Checkpoint | undefined): number {
  const { end, life } = describeEnd(stream);
  // A position from another life of the stream says nothing about these events.
  const positionOf = (checkpoint: Checkpoint | undefined): number =>
    checkpoint && (!life || (checkpoint.life ?? life) === life) ? checkpoint.position : 0;
  const from = Math.max(positionOf(parseCheckpoint(left?.value)), stream.trimPoint?.oldest ?? 0);
  return Math.max(Math.min(positionOf(current), end) - from, 0);
}

/** Returns where the restored stream ends. That is unknown if no commit is selected. */
function describeEnd({ last, hasCommits }: RestoredStream): { end: number; life?: unknown } {
  if (last?.left === undefined) return { end: hasCommits ? 0 : Infinity };
  const { events, life } = parseJsonFields<{ events: unknown; life: unknown }>(last.left.value);
  const start = Number(matchStreamKey(last.latin1Key)?.[2]);
  return { end: start + (Array.isArray(events) ? events.length : 0), life };
}

/** Collects the consumers that would get events again, unless the operator has decided on them. */
class Repeats {
  /** By consumer, the number of events, and the first stream that has some. */
  readonly #found = new Map<string, { count: number; readonly prefix: string }>();

  constructor(private readonly job: RestoreJob) {}

  add(pair: CheckpointPair, current: Checkpoint | undefined): void {
    // A restore of the whole cluster takes the read models back too.
    if (isWholeCluster(this.job) || this.job.consumers?.has(pair.consumer)) return;
    const count = countRepeats(pair, current);
    if (count === 0) return;
    const found = this.#found.get(pair.consumer) ?? { count: 0, prefix: pair.stream.prefix };
    found.count += count;
    this.#found.set(pair.consumer, found);
  }

  throwIfAny(effect: string): void {
    const [first] = this.#found.keys();
    if (first === undefined) return;
    const problems = Array.from(
      this.#found,
      ([name, { count, prefix }]) =>
        `the consumer ${JSON.stringify(name)} has passed ${formatItems(count, 'restored event')} since the backup (first under ${quoteKey(prefix)})`,
    );
    const name = quoteShellWord(first);
    const advice = [
      `${effect} Run this again, and name each of these consumers in one of two options:`,
      `  --rewind ${name}  delivers the events again. Choose it if you restore its read model too, before the stream or with it.`,
      `  --keep-position ${name}  does not. Choose it if their effects remain, as with a webhook.`,
    ];
    throw new CommandFailure(EXIT.conflict, 'OTHER_DATA', problems.join('; '), advice.join('\n  '));
  }
}

/**
 * A consumer visits a stream when a commit is written, and then polls it until the pause has ended.
 * So this rewrites the last commit, unless the restore will.
 */
async function wakeConsumers(job: RestoreJob, { last }: RestoredStream): Promise<void> {
  if (last?.right === undefined || !isEqual(last.left, last.right)) return;
  const [key, { value }] = [latin1ToKey(last.latin1Key), last.right];
  await retry(job, () => job.kv.cas(key, { expect: { value } }, value));
}

/** Returns the checkpoint that the key has afterward. */
async function updateCheckpoint(
  job: RestoreJob,
  { latin1Key }: CheckpointPair,
  update: (current: Checkpoint | undefined) => Checkpoint | undefined,
): Promise<Checkpoint | undefined> {
  const { value } = await retry(job, () =>
    job.kv.atomic(latin1ToKey(latin1Key), (stored) => {
      const next = update(parseCheckpoint(stored));
      return next ? jsonCodec.encode(next) : DELETE;
    }),
  );
  return parseCheckpoint(value);
}

async function* readCheckpoints(job: RestoreJob, span: KeySpan): AsyncGenerator<CheckpointPair[]> {
  let stream: RestoredStream | undefined;
  for await (const pairs of readPairs(job, span)) {
    const checkpoints: CheckpointPair[] = [];
    for (const pair of pairs) {
      const [, prefix, position, name] = matchStreamKey(pair.latin1Key) ?? [];
      if (prefix === undefined) continue;
      if (stream?.prefix !== prefix) stream = { prefix };
      const { left: saved, right: current } = pair;
      if (name !== undefined) {
        const consumer = Buffer.from(latin1ToKey(name)).toString();
        if (isCheckpoint(pair)) checkpoints.push({ ...pair, consumer, stream });
        continue;
      }
      if (!current || !isEqual(saved, current)) stream.isChanged = true;
      if (position !== undefined && current) stream.hasCommits = true;
      if (saved && position !== undefined) stream.last = pair;
      else if (saved) stream.trimPoint = parseJsonFields<StoredTrimPoint>(saved.value);
    }
    yield checkpoints;
    job.onKeys();
  }
}

function matchStreamKey(latin1Key: string): RegExpExecArray | undefined {
  return (latin1Key.includes('/#') && STREAM_KEY.exec(latin1Key)) || undefined;
}

function parseCheckpoint(value: Uint8Array | undefined): Checkpoint | undefined {
  const fields = value && parseJsonFields<Checkpoint>(value);
  return typeof fields?.position === 'number' ? (fields as Checkpoint) : undefined;
}
