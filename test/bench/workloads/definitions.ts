import {
  INDEX_BYTES_PER_KEY,
  MIN_MEMORY_BYTES,
  planMemory,
} from '../../../src/core/memory-plan.js';
import type { Kv } from '../../../src/index.js';
import { keyOf, mustExist } from '../speed/callers.js';
import { below, someValue } from '../speed/draws.js';
import type { Data } from '../speed/task.js';

const VALUE_BYTES = 1_000;
const INDEX_KEYS = Math.floor(planMemory(MIN_MEMORY_BYTES).indexBytes / INDEX_BYTES_PER_KEY);
const SESSIONS = 20_000;
/** The number of large values that `large-neighbours` adds. No other workload adds lasting keys. */
export const REPORTS = 60;

/** For a node with the least memory. A store is large from 128 MiB on. */
export const STORES: Readonly<Record<string, Data>> = {
  small: { keys: 10_000, valueBytes: VALUE_BYTES },
  large: { keys: 250_000, valueBytes: VALUE_BYTES },
  'beyond-index': { keys: 3 * INDEX_KEYS, valueBytes: 200 },
};

export interface Workload {
  readonly name: string;
  readonly operations: number;
  /** Its cost includes the removal of the keys that it adds. */
  readonly awaitsExpiry?: true;
  /** Makes operation number `n` on a store that was filled with this many keys. */
  readonly operate: (kv: Kv<Uint8Array>, n: number, keys: number) => Promise<unknown>;
}

const JSON_TEXT = Buffer.from(
  JSON.stringify(
    Array.from({ length: 100_000 }, (_, id) => ({
      id,
      sku: someValue(4).toString('hex'),
      state: 'shipped',
      count: id % 7,
    })),
  ),
);

/**
 * They run in this order on one store. Expiry comes last, because its removal may outlast the row.
 */
export const WORKLOADS: readonly Workload[] = [
  {
    name: 'puts',
    operations: 40_000,
    operate: (kv, _, keys) => kv.put(keyOf(below(keys)), someValue(VALUE_BYTES)),
  },
  { name: 'uniform', operations: 80_000, operate: getOrPut(below, () => someValue(VALUE_BYTES)) },
  {
    name: 'gets',
    operations: 30_000,
    operate: (kv, _, keys) => kv.get(keyOf(below(keys))).then(mustExist),
  },
  {
    name: 'misses',
    operations: 40_000,
    operate: (kv, _, keys) => kv.get(keyOf(keys + below(keys))),
  },
  {
    name: 'zipfian',
    operations: 40_000,
    operate: getOrPut(drawZipfian, () => someValue(VALUE_BYTES)),
  },
  {
    name: 'hot-key',
    operations: 20_000,
    operate: getOrPut(
      () => 0,
      () => someValue(100),
    ),
  },
  { name: 'json', operations: 20_000, operate: getOrPut(below, () => drawJson(4_000)) },
  {
    name: 'large-neighbours',
    operations: 250 * REPORTS,
    operate: (kv, n, keys) =>
      n % 250 === 0
        ? kv.put(`report/${n}`, drawJson(900_000))
        : kv.get(keyOf(below(keys))).then(mustExist),
  },
  { name: 'mixed-sizes', operations: 15_000, operate: getOrPut(below, drawMixedValue) },
  {
    name: 'ttl-churn',
    operations: 2 * SESSIONS,
    awaitsExpiry: true,
    operate: (kv, n) =>
      n % 2 === 0
        ? kv.put(sessionKey(n / 2), someValue(100), { ttlMs: 1_000 })
        : kv.get(sessionKey(below(n / 2))),
  },
  { name: 'expired', operations: 40_000, operate: (kv) => kv.get(sessionKey(below(SESSIONS))) },
];

/** Alternates between puts and gets. */
function getOrPut(
  drawKey: (keys: number) => number,
  drawValue: (put: number) => Uint8Array,
): Workload['operate'] {
  return (kv, n, keys) => {
    const key = keyOf(drawKey(keys));
    return n % 2 === 0 ? kv.put(key, drawValue(n / 2)) : kv.get(key).then(mustExist);
  };
}

/** The chance of a key is about inversely proportional to its rank. */
function drawZipfian(keys: number): number {
  return Math.floor(keys ** Math.random()) - 1;
}

/** A piece of JSON text, which compresses like a whole document. */
function drawJson(bytes: number): Uint8Array {
  const at = below(JSON_TEXT.length - bytes);
  return JSON_TEXT.subarray(at, at + bytes);
}

function drawMixedValue(put: number): Uint8Array {
  if (put % 100 === 0) return drawJson(500_000);
  return drawJson(put % 10 === 0 ? 10_000 : 200);
}

function sessionKey(number: number): string {
  return `session/${keyOf(number)}`;
}
