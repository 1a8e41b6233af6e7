// Reads a merging (CRDT) counter. Each connection that adds to the counter writes its own sum to a
// separate key, called a shard. The counter's value is the sum of all shards plus the `total` key,
// into which readers compact abandoned shards.

import { invalidArgument, KvError } from '../../../core/errors.js';
import { compareVersions, ZERO_VERSION } from '../../../core/records/version.js';
import { counterCodec } from '../../transactions/atomic/counter.js';
import { json } from '../../api/codecs/json.js';
import type { Kv } from '../../api/types/kv.js';
import type { Entry } from '../../api/types/options.js';
import type { Connection } from '../../connection/connection.js';
import type { PatternContext } from '../pattern-context.js';

/** A connection never writes to a shard again after leaving it idle for this long. */
export const ABANDONED_AFTER_MS = 600_000;
/** Readers wait much longer before they compact a shard, to allow for retries and clock skew. */
const COMPACT_AFTER_MS = 3_600_000;
/** A read compacts shards only if at least this many are abandoned. */
const MIN_SHARDS_TO_COMPACT = 16;
const MAX_SHARDS_TO_COMPACT = 256;
/**
 * Compaction fails if a replica is down or the client's role is read-only. That must not slow down
 * every read.
 */
const PAUSE_AFTER_FAILURE_MS = 60_000;
/** Sorts after the keys of the shards, which are hexadecimal. */
const TOTAL_KEY = 'total';

/** The stored result of compaction. */
interface Total {
  readonly sum: number;
  /**
   * The keys of compacted shards that may not have been deleted yet. `sum` already includes these
   * shards.
   */
  readonly joined: readonly string[];
}

/** When each connection may next try to compact. */
const pausedUntilMs = new WeakMap<Connection, number>();

/**
 * Returns the counter's value, and compacts abandoned shards so that their keys do not accumulate.
 * A compaction has three steps. If it is interrupted, the next compaction finishes it.
 *
 * 1. A compare-and-set adds the shards to the total, and lists their keys in the total's `joined`.
 * 2. Once all replicas have that total, the shards are deleted on all replicas.
 * 3. A compare-and-set clears `joined`.
 *
 * A reader adds the total and every shard that is not in `joined`. It thus counts each shard
 * exactly once, on any replica, provided that the total did not change during its scan.
 */
export async function readCounter({ kv, connection, timeoutMs }: PatternContext): Promise<number> {
  const untilMs = connection.nowMs() + timeoutMs;
  const totals = kv.withCodec(json<Total>());
  let after = await totals.getEntry(TOTAL_KEY);
  for (;;) {
    const before = after;
    // The shards that the total already includes must not be counted again.
    const joined = new Set(before?.value.joined);
    let sum = before?.value.sum ?? 0;
    let compactableCount = 0;
    for await (const shard of scanShards(kv)) {
      if (!joined.has(shard.keyText)) sum = checkSafeSum(sum + shard.value);
      if (isCompactable(shard, connection)) compactableCount++;
    }
    after = await totals.getEntry(TOTAL_KEY);
    // If the total changed, a compaction ran during the scan, so the sum may be wrong. Scan again.
    if (compareVersions(before?.version ?? ZERO_VERSION, after?.version ?? ZERO_VERSION) !== 0) {
      if (connection.nowMs() < untilMs) continue;
      throw new KvError('TIMED_OUT', `The total of the counter kept changing for ${timeoutMs} ms.`);
    }
    if (compactableCount >= MIN_SHARDS_TO_COMPACT) await tryToCompact(totals, connection);
    return sum;
  }
}

async function tryToCompact(totals: Kv<Total>, connection: Connection): Promise<void> {
  if (connection.nowMs() < (pausedUntilMs.get(connection) ?? 0)) return;
  try {
    // Use ALL, because the last write to a shard may have reached only one replica.
    await compactShards(totals.with({ consistency: 'ALL' }), connection);
  } catch (error) {
    if (!(error instanceof KvError)) throw error;
    pausedUntilMs.set(connection, connection.nowMs() + PAUSE_AFTER_FAILURE_MS);
  }
}

async function compactShards(kv: Kv<Total>, connection: Connection): Promise<void> {
  const before = await kv.getEntry(TOTAL_KEY);
  // Step 1. It is skipped if the total still lists the shards of an interrupted compaction.
  if (before === undefined || before.value.joined.length === 0) {
    let sum = before?.value.sum ?? 0;
    const joined: string[] = [];
    for await (const shard of scanShards(kv)) {
      if (!isCompactable(shard, connection)) continue;
      sum = checkSafeSum(sum + shard.value);
      joined.push(shard.keyText);
      if (joined.length === MAX_SHARDS_TO_COMPACT) break;
    }
    const expect = before ? { version: before.version } : 'absent';
    await kv.cas(TOTAL_KEY, { expect }, { sum, joined });
  }
  // Steps 2 and 3. A read at ALL returns only a value that all replicas have.
  const total = await kv.getEntry(TOTAL_KEY);
  if (total === undefined) return;
  await Promise.all(total.value.joined.map((key) => kv.delete(key)));
  await kv.cas(TOTAL_KEY, { expect: { version: total.version } }, { ...total.value, joined: [] });
}

function scanShards(kv: Pick<Kv<unknown>, 'withCodec'>): AsyncIterable<Entry<number>> {
  return kv.withCodec(counterCodec).scan({ lt: TOTAL_KEY });
}

function isCompactable({ version }: Entry<number>, connection: Connection): boolean {
  return connection.wallMs() - version.wallMs > COMPACT_AFTER_MS;
}

/** Returns `sum`, or throws if it is not a safe integer. */
export function checkSafeSum(sum: number): number {
  if (Number.isSafeInteger(sum)) return sum;
  throw invalidArgument('sum', "is outside JavaScript's safe integer range");
}
