import { invalidArgument, KvError } from '../../core/errors.js';
import { compareVersions, ZERO_VERSION } from '../../core/records/version.js';
import { counterCodec } from '../atomic/counter.js';
import { json } from '../json.js';
import type { Kv } from '../kv.js';
import type { Entry } from '../options.js';
import type { Connection } from '../connection.js';
import type { PatternContext } from '../pattern-context.js';

/** A connection never writes again to a share that it has not written for this long. */
export const ABANDONED_AFTER_MS = 600_000;
/** Readers wait much longer, to allow for retries and for clocks that differ. */
const JOINED_AFTER_MS = 3_600_000;
/** How many shares one read joins. */
const FEWEST = 16;
const MOST = 256;
/** A replica may be away, or the role may only read. That must not slow down every read. */
const PAUSE_AFTER_FAILURE_MS = 60_000;
/** Sorts after the keys of shares, which are hexadecimal. */
const TOTAL = 'total';

/** The shares that were joined. */
interface Total {
  readonly sum: number;
  /** The keys of shares that `sum` includes, and that may still exist. */
  readonly joined: readonly string[];
}

const pausedUntilMs = new WeakMap<Connection, number>();

/**
 * Adds up a merging counter, and joins abandoned shares so that their keys do not pile up. A join
 * has three steps, and whoever comes next finishes one that was interrupted:
 *
 * 1. A compare-and-set adds the shares to the total, and names them there.
 * 2. When all replicas have that total, the shares are deleted on all replicas.
 * 3. A compare-and-set removes their names.
 *
 * So a reader on any replica counts each share once, if the total is the same before and after
 * its scan.
 */
export async function readCounter({ kv, connection, timeoutMs }: PatternContext): Promise<number> {
  const untilMs = connection.nowMs() + timeoutMs;
  const totals = kv.withCodec(json<Total>());
  for (let after = await totals.getEntry(TOTAL); ;) {
    const before = after;
    const joined = new Set(before?.value.joined);
    let sum = before?.value.sum ?? 0;
    let old = 0;
    for await (const share of sharesIn(kv)) {
      if (!joined.has(share.keyText)) sum = exact(sum + share.value);
      if (isOld(share, connection)) old++;
    }
    after = await totals.getEntry(TOTAL);
    if (compareVersions(before?.version ?? ZERO_VERSION, after?.version ?? ZERO_VERSION) !== 0) {
      if (connection.nowMs() < untilMs) continue;
      throw new KvError('TIMED_OUT', `The total of the counter kept changing for ${timeoutMs} ms.`);
    }
    if (old >= FEWEST) await tryToJoin(totals, connection);
    return sum;
  }
}

async function tryToJoin(totals: Kv<Total>, connection: Connection): Promise<void> {
  if (connection.nowMs() < (pausedUntilMs.get(connection) ?? 0)) return;
  try {
    // The last write of a share may be on one replica only.
    await join(totals.with({ consistency: 'ALL' }), connection);
  } catch (error) {
    if (!(error instanceof KvError)) throw error;
    pausedUntilMs.set(connection, connection.nowMs() + PAUSE_AFTER_FAILURE_MS);
  }
}

async function join(kv: Kv<Total>, connection: Connection): Promise<void> {
  const before = await kv.getEntry(TOTAL);
  if (before === undefined || before.value.joined.length === 0) {
    let sum = before?.value.sum ?? 0;
    const joined: string[] = [];
    for await (const share of sharesIn(kv)) {
      if (!isOld(share, connection)) continue;
      sum = exact(sum + share.value);
      if (joined.push(share.keyText) === MOST) break;
    }
    const expect = before ? { version: before.version } : 'absent';
    await kv.cas(TOTAL, { expect }, { sum, joined });
  }
  // A read at ALL answers only what all replicas have.
  const total = await kv.getEntry(TOTAL);
  if (total === undefined) return;
  await Promise.all(total.value.joined.map((key) => kv.delete(key)));
  await kv.cas(TOTAL, { expect: { version: total.version } }, { ...total.value, joined: [] });
}

function sharesIn(kv: Pick<Kv<unknown>, 'withCodec'>): AsyncIterable<Entry<number>> {
  return kv.withCodec(counterCodec).scan({ lt: TOTAL });
}

function isOld({ version }: Entry<number>, connection: Connection): boolean {
  return connection.wallMs() - version.wallMs > JOINED_AFTER_MS;
}

export function exact(sum: number): number {
  if (Number.isSafeInteger(sum)) return sum;
  throw invalidArgument('sum', 'is beyond the whole numbers that JavaScript represents exactly');
}
