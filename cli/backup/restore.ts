import { KvError } from '../../src/core/errors.js';
import { isReserved } from '../../src/core/reserved-keys.js';
import { keyAfter, prefixEnd } from '../../src/core/scans/key-range.js';
import type { Kv } from '../../src/index.js';
import { CommandFailure, EXIT, usageError } from '../failure.js';
import { bytesToDisplay, jsonToBytes } from '../output/byte-text.js';
import { formatItems } from '../output/durations.js';
import { readChain, type Chain } from './chain.js';
import type { Line } from './file-format.js';
import { keyOf, mergeKeys, type Keyed, type Pair } from './key-merge.js';
import { latin1Of } from '../../src/core/bytes.js';

/** Keys of the cluster that are compared at once, and their most bytes. */
const BATCH_KEYS = 256;
const BATCH_BYTES = 1024 * 1024;
/** Batches of writes under way. */
const BATCHES_AT_ONCE = 6;
const RETRY_PAUSE_MS = 500;

/** The keys of a chain that begin with `from`, with `to` in its place. */
export interface Selection {
  readonly chain: Chain;
  readonly from: string;
  readonly to: string;
}

export interface RestoreJob extends Selection {
  readonly kv: Kv<Uint8Array>;
  /** What to do about keys of the range that the backup lacks, or has with another value. */
  readonly others: 'refuse' | 'replace' | 'keep';
  /** The clocks of the connection. */
  readonly time: { nowMs(): number; wallMs(): number; pause(ms: number): Promise<void> };
  readonly giveUpMs: number;
  /** Called after each batch with the keys of the backup so far. It may throw, to stop. */
  readonly onKeys: (keys: number) => void;
}

type Result = 'written' | 'deleted' | 'unchanged' | 'kept' | 'expired';

interface Stored extends Keyed {
  readonly value: Uint8Array;
  readonly expiresAtMs: number | undefined;
}

/** A key in the backup (left) and in the cluster (right). */
type Compared = Pair<Stored, Stored>;

/** Never selects more than was backed up, or `--replace` would delete all other keys. */
export function select(chain: Chain, prefix?: string, to?: string): Selection {
  const saved = latin1Of(jsonToBytes(chain[0]?.header.prefix) as Uint8Array);
  const asked = prefix ?? saved;
  const from = asked.length > saved.length ? asked : saved;
  if (!from.startsWith(asked) || !from.startsWith(saved)) {
    throw usageError(`--prefix: the backup has only keys that begin with ${shown(saved)}`);
  }
  return { chain, from, to: (to ?? asked) + from.slice(asked.length) };
}

export async function* selectedLines({ chain, from, to }: Selection): AsyncGenerator<Line[]> {
  for await (const all of readChain(chain)) {
    const lines = all.filter(({ name }) => name.startsWith(from));
    yield from === to
      ? lines
      : lines.map((line) => ({ ...line, name: to + line.name.slice(from.length) }));
  }
}

/** Reads all files, and throws if the restore must not begin. Returns the number of its keys. */
export async function checkRestore(job: RestoreJob): Promise<number> {
  const { limits } = job.kv.cluster();
  let [keys, others, first] = [0, 0, ''];
  for await (const pairs of mergeKeys(backedUp(job), job.others === 'refuse' ? present(job) : [])) {
    for (const { name, left, right } of pairs) {
      if (right !== undefined && !isEqual(left, right) && others++ === 0) first = name;
      if (left === undefined) continue;
      keys++;
      const problem = whyUnfit(left, limits);
      if (problem === undefined) continue;
      throw usageError(`the key ${shown(name)} ${problem}`, 'Nothing was written.');
    }
    job.onKeys(keys);
  }
  if (keys === 0 && job.others === 'replace' && job.from !== job.to) {
    throw usageError(
      `the backup has no key under ${shown(job.from)}, so --replace would only empty ${shown(job.to)}`,
      'Nothing was written. Check --prefix and --at.',
    );
  }
  if (others === 0) return keys;
  throw new CommandFailure(
    EXIT.conflict,
    'OTHER_DATA',
    `the cluster has ${formatItems(others, 'key')} that the backup lacks or has with another value, such as ${shown(first)}`,
    'Nothing was written. Choose --replace, --missing, or another place with --to.',
  );
}

/** Writes what differs, under new versions. {@link checkRestore} must have passed. */
export async function restore(job: RestoreJob): Promise<Record<Result, number>> {
  const counts = { written: 0, deleted: 0, unchanged: 0, kept: 0, expired: 0 };
  const underWay: Promise<PromiseSettledResult<Result>[]>[] = [];
  const finishOldest = async (): Promise<void> => {
    for (const result of (await underWay.shift()) ?? []) {
      if (result.status === 'rejected') throw result.reason;
      counts[result.value]++;
    }
  };
  let keys = 0;
  for await (const pairs of mergeKeys(backedUp(job), present(job))) {
    const writes: Promise<Result>[] = [];
    for (const pair of pairs) {
      const { left, right } = pair;
      if (left !== undefined) keys++;
      if (right !== undefined && isEqual(left, right)) counts.unchanged++;
      else if (right !== undefined && job.others !== 'replace') counts.kept++;
      else writes.push(writeUntilDone(job, pair));
    }
    if (underWay.push(Promise.allSettled(writes)) === BATCHES_AT_ONCE) await finishOldest();
    job.onKeys(keys);
  }
  while (underWay.length > 0) await finishOldest();
  return counts;
}

async function writeUntilDone(job: RestoreJob, { name, left, right }: Compared): Promise<Result> {
  const { kv, time } = job;
  const key = keyOf(name);
  const beganMs = time.nowMs();
  const expiresAtMs = left?.expiresAtMs;
  let value = (expiresAtMs ?? Infinity) > time.wallMs() ? left?.value : undefined;
  for (;;) {
    try {
      if (value === undefined && right === undefined) return 'expired';
      if (job.others === 'keep') {
        const { swapped } = await kv.cas(key, { expect: 'absent', expiresAtMs }, value);
        return swapped ? 'written' : 'kept';
      }
      const { shadowedBy } = await (value === undefined
        ? kv.delete(key)
        : kv.put(key, value, { expiresAtMs }));
      if (shadowedBy === undefined) return value === undefined ? 'deleted' : 'written';
      // A delete from a clock that is a little ahead may have won. The next stamp is above it.
      throw new KvError('UNAVAILABLE', `newer writes keep hiding the key ${shown(name)}`);
    } catch (error) {
      if (value !== undefined && isJustExpired(job, error, expiresAtMs)) value = undefined;
      else await pauseOrThrow(job, error, beganMs);
    }
  }
}

/** A stamp may be a little ahead of the clock, and a put that expires before it is refused. */
function isJustExpired({ kv, time }: RestoreJob, error: unknown, expiresAtMs = Infinity): boolean {
  const isRefused = error instanceof KvError && error.code === 'INVALID_ARGUMENT';
  return isRefused && expiresAtMs <= time.wallMs() + 3 * kv.cluster().maxDriftMs;
}

async function pauseOrThrow(
  { time, giveUpMs }: RestoreJob,
  error: unknown,
  sinceMs: number,
): Promise<void> {
  if (!(error instanceof KvError && error.retryable) || time.nowMs() - sinceMs >= giveUpMs)
    throw error;
  await time.pause(RETRY_PAUSE_MS);
}

async function* backedUp(selection: Selection): AsyncGenerator<Stored[]> {
  for await (const lines of selectedLines(selection)) {
    yield lines.map(({ name, value, expiresAt }) => ({
      name,
      value: typeof value === 'string' ? Buffer.from(value) : (jsonToBytes(value) as Uint8Array),
      expiresAtMs: expiresAt === undefined ? undefined : Date.parse(expiresAt),
    }));
  }
}

/** What the cluster has in the range. It is always read ahead of the writes. */
async function* present(job: RestoreJob): AsyncGenerator<Stored[]> {
  const prefix = keyOf(job.to);
  let last: Uint8Array | undefined;
  let batch: Stored[] = [];
  let bytes = 0;
  for (let failingSinceMs: number | undefined; ;) {
    try {
      const range = { gte: last === undefined ? prefix : keyAfter(last), lt: prefixEnd(prefix) };
      for await (const { key, value, expiresAtMs } of job.kv.scan(range)) {
        last = key;
        failingSinceMs = undefined;
        bytes += value.length;
        batch.push({ name: latin1Of(key), value, expiresAtMs });
        if (batch.length < BATCH_KEYS && bytes < BATCH_BYTES) continue;
        yield batch;
        [batch, bytes] = [[], 0];
      }
      yield batch;
      return;
    } catch (error) {
      await pauseOrThrow(job, error, (failingSinceMs ??= job.time.nowMs()));
    }
  }
}

function isEqual(a: Stored | undefined, b: Stored): boolean {
  return (
    a !== undefined && a.expiresAtMs === b.expiresAtMs && Buffer.compare(a.value, b.value) === 0
  );
}

function whyUnfit(
  { name, value }: Stored,
  { maxKeyBytes, maxValueBytes }: { maxKeyBytes: number; maxValueBytes: number },
): string | undefined {
  if (name.length === 0 || name.length > maxKeyBytes) return `must have 1 to ${maxKeyBytes} bytes`;
  if (isReserved(keyOf(name))) return 'belongs to the store itself';
  if (value.length <= maxValueBytes) return undefined;
  return `has a value of ${value.length} bytes, and --max-value-bytes of the nodes is ${maxValueBytes}`;
}

function shown(name: string): string {
  return `"${bytesToDisplay(keyOf(name))}"`;
}
