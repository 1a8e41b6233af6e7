// Usage: node region-load-main.js OPTIONS_AS_JSON
//
// Prints "connected", and puts, gets and scans one new key after another. Then prints its result.
import { setTimeout as sleep } from 'node:timers/promises';
import { connect } from '../../../src/index.js';
import type { LoadOptions, LoadResult } from './regions.js';

const {
  keys = Infinity,
  pauseMs = 0,
  ...options
} = JSON.parse(process.argv[2] ?? '') as LoadOptions;
const kv = await connect(options);
const result: LoadResult = { put: [], get: [], scan: [], failures: [] };
const value = 'x'.repeat(100);
const level = options.consistency;
const promisesFreshReads = !['ONE', 'TWO', 'THREE', 'LOCAL_ONE'].includes(level);

async function measure<T>(timesMs: number[], request: () => Promise<T>): Promise<T> {
  const startedMs = performance.now();
  const answer = await request();
  timesMs.push(performance.now() - startedMs);
  return answer;
}

async function scanFirst(prefix: string): Promise<string | undefined> {
  for await (const entry of kv.scan({ prefix })) return entry.value;
  return undefined;
}

async function writeAndRead(key: string): Promise<void> {
  await measure(result.put, () => kv.put(key, value));
  const found = [await measure(result.get, () => kv.get(key))];
  if (level !== 'LINEARIZABLE') found.push(await measure(result.scan, () => scanFirst(key)));
  if (promisesFreshReads && found.includes(undefined)) throw new Error(`a read missed ${key}`);
}

process.stdin.resume();
console.error('connected');
const isDone = (written: number): boolean =>
  keys === Infinity ? process.stdin.readableEnded : written === keys;
for (let i = 0; !isDone(i); i++) {
  await writeAndRead(`${options.zone}/${process.pid}/${i}/`).catch((error: unknown) =>
    result.failures.push(String(error)),
  );
  if (pauseMs > 0) await sleep(pauseMs);
}
await kv.close();
console.log(JSON.stringify(result));
