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
  isInPlace,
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
  'The stream is being restored. If kvctl restore was interrupted, run it again';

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

/** Extends `span` to all streams in the namespace of this key, if it is a stream's. Keys must ascend. */
export function spanStreams(span: KeySpan | undefined, latin1Key: string): KeySpan | undefined {
  if (matchStreamKey(latin1Key) === undefined) return span;
  const prefix = `${latin1Key.slice(0, latin1Key.indexOf('stream/'))}stream`;
  // `0` follows `/`.
  return { gte: span?.gte ?? `${prefix}/`, lt: `${prefix}0` };
}

export function isCheckpoint({ latin1Key, left, right }: EntryPair): boolean {
  if (matchStreamKey(latin1Key)?.[3] === undefined) return false;
  return [left, right].every((entry) => !entry || parseCheckpoint(entry.value));
}

/** Whether the cluster has the saved checkpoint, apart from a pause or the ids of its consumer. */
export function isResumable(pair: EntryPair): boolean {
  if (!isCheckpoint(pair)) return false;
  const [saved, current] = [parseCheckpoint(pair.left?.value), parseCheckpoint(pair.right?.value)];
  if (current?.restoring) return current.restoring === 'missing';
  return saved?.position === current?.position && saved?.life === current?.life;
}

/** Whether this is the checkpoint of a consumer that keeps its position. */
export function keepsCheckpoint(job: RestoreJob, latin1Key: string): boolean {
  const name = matchStreamKey(latin1Key)?.[3];
  return name !== undefined && job.consumers?.get(toText(name)) === 'keep';
}

/** Throws if the restore would deliver events again, and the operator has not chosen that. */
export async function checkConsumers(job: RestoreJob, streams: KeySpan | undefined): Promise<void> {
  const repeats = new Repeats(job);
  const unknown = new Set(job.consumers?.keys());
  if (isWholeCluster(job) && unknown.size === 0) return;
  for await (const pairs of streams ? readCheckpoints(job, streams) : [])
    for (const pair of pairs) {
      unknown.delete(pair.consumer);
      if (needsPause(job, pair)) repeats.add(pair, parseCheckpoint(pair.right?.value));
    }
  const [name] = unknown;
  if (name !== undefined)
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
  const isReplacing = job.onConflict === 'replace';
  const message = `${PAUSE_MESSAGE}${isReplacing ? ' with --replace' : ''}.`;
  const pause = async (pair: CheckpointPair): Promise<void> => {
    const failure = { message, sinceMs: Math.floor(job.time.wallMs()) };
    // The new id keeps a running delivery from moving the checkpoint after the pause.
    const id = connection.randomId();
    tally.hasUncountedWrites = true;
    const paused = await updateCheckpoint(job, pair, (current) => {
      if (current && !isReplacing) return current;
      const known = keepsCheckpoint(job, pair.latin1Key)
        ? assumeLatest(job, pair, current)
        : current;
      const checkpoint = known ? { ...known, id } : parseCheckpoint(pair.left?.value);
      return checkpoint && { ...checkpoint, restoring: isReplacing ? 'all' : 'missing', failure };
    });
    if (paused?.restoring) repeats.add(pair, paused);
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
    // The backup has neither this checkpoint nor its stream, so the checkpoint is deleted.
    const isObsolete = job.onConflict === 'replace' && !saved && !stream.last;
    // Any other checkpoint that is not paused belongs to a running consumer, and stays.
    const isOwn = (checkpoint: Checkpoint | undefined): boolean =>
      !checkpoint || isObsolete || mayResume(job, checkpoint);
    if (!isOwn(parseCheckpoint(current?.value))) {
      if (isResumable(pair)) tally.counts.unchanged++;
      else tally.countKept(latin1Key, saved);
      return;
    }
    tally.hasUncountedWrites = true;
    const next = await updateCheckpoint(job, pair, (stored) =>
      isOwn(stored) ? resolve(job, pair, stored) : stored,
    );
    tally.counts[next ? 'written' : 'deleted']++;
  };
  for await (const pairs of readCheckpoints(job, streams)) await Promise.all(pairs.map(resume));
}

/** Only `--replace` can finish what `--replace` has begun. */
function mayResume(job: RestoreJob, { restoring }: Checkpoint): boolean {
  return restoring === 'missing' || (restoring === 'all' && job.onConflict === 'replace');
}

function needsPause(job: RestoreJob, pair: CheckpointPair): boolean {
  const current = parseCheckpoint(pair.right?.value);
  if (current === undefined) return true;
  if (job.onConflict !== 'replace') return false;
  // A consumer with lag would write its read model while that is being restored.
  const hasLag = current.position < describeEnd(pair.stream).end;
  return pair.stream.isChanged === true || hasLag || !!current.restoring || !isResumable(pair);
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

/**
 * Returns `current`, unless the consumer's position in the restored stream was removed with that
 * stream's keys. It may then have got all events.
 */
function assumeLatest(
  job: RestoreJob,
  { stream }: CheckpointPair,
  current: Checkpoint | undefined,
): Checkpoint | undefined {
  if (isOfLife(current, stream) || !stream.last || !isInPlace(job)) return current;
  const { end, life } = describeEnd(stream);
  return { position: end, life, deletions: stream.trimPoint?.deletions };
}

/** At most how many events of the restored stream the consumer has got since the backup. */
function countRepeats({ left, stream }: CheckpointPair, current: Checkpoint | undefined): number {
  if (!current || !isOfLife(current, stream)) return 0;
  const stored = parseCheckpoint(left?.value);
  const saved = stored && isOfLife(stored, stream) ? stored : { position: 0 };
  const from = Math.max(saved.position, stream.trimPoint?.oldest ?? 0);
  const passed = Math.min(current.position, describeEnd(stream).end) - from;
  return Math.max(Math.min(passed, countDelivered(current) - countDelivered(saved)), 0);
}

function countDelivered({ position, missed = 0, deletions = 0 }: Checkpoint): number {
  return position - missed - deletions;
}

/** A position from another life of the stream says nothing about the restored events. */
function isOfLife(checkpoint: Checkpoint | undefined, stream: RestoredStream): boolean {
  const { life } = describeEnd(stream);
  return checkpoint !== undefined && (!life || (checkpoint.life ?? life) === life);
}

/** Returns the length of the restored stream, and the life of its last commit. */
function describeEnd({ last, hasCommits }: RestoredStream): {
  end: number;
  life?: string | undefined;
} {
  // Either the restore deletes all commits, or none is selected, and the stream may have any length.
  if (last?.left === undefined) return { end: hasCommits ? 0 : Infinity };
  const { events, life } = parseJsonFields<{ events: unknown; life: string }>(last.left.value);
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
    const count = countRepeats(pair, assumeLatest(this.job, pair, current));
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
        `the consumer ${JSON.stringify(name)} may have got ${formatItems(count, 'restored event')} since the backup (first under ${quoteKey(prefix)})`,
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
        const consumer = toText(name);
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

function toText(latin1: string): string {
  return Buffer.from(latin1, 'latin1').toString();
}

function matchStreamKey(latin1Key: string): RegExpExecArray | undefined {
  return (latin1Key.includes('/#') && STREAM_KEY.exec(latin1Key)) || undefined;
}

function parseCheckpoint(value: Uint8Array | undefined): Checkpoint | undefined {
  const fields = value && parseJsonFields<Checkpoint>(value);
  return typeof fields?.position === 'number' ? (fields as Checkpoint) : undefined;
}
