import { json, type Kv, type ScanOptions, type Version } from '../../../src/index.js';
import { askAs } from '../../support/unary-calls.js';
import { drawRange, drawValue, keyOf, mustExist, putAll, rangeOf, runCallers } from './callers.js';
import { below, someValue } from './draws.js';
import { ROUTES, runDeliveries } from './deliveries.js';
import { sum } from './measured.js';
import type { QuorateCluster } from './quorate.js';
import type { Data, Store, Task } from './task.js';

/**
 * Nearly the maximum, because etcd's client has no deadline, and a slow operation should show in
 * the p99.
 */
export const TIMEOUT_MS = 59_000;

export function quorateStore(name: string, cluster: QuorateCluster): Store {
  const kvs = [cluster.kv];
  let scanFirst: Operation | undefined;
  return {
    name,
    get pids() {
      return cluster.pids;
    },
    clientPid: process.pid,
    hasLevelDb: true,
    load(data, from) {
      // At ALL, no replica is left to catch up while it is measured.
      const kv = cluster.kv.with({ consistency: 'ALL', timeoutMs: TIMEOUT_MS });
      return putAll(data, from, (key, value) => kv.put(key, value));
    },
    async run(task, data, durationMs) {
      await Promise.all(kvs.splice(task.connections).map((kv) => kv.close()));
      while (kvs.length < task.connections) kvs.push(await cluster.connect());
      const options = { consistency: task.level, timeoutMs: TIMEOUT_MS };
      const route = ROUTES[task.operation];
      if (route !== undefined)
        return runDeliveries(cluster.kv.with(options), route, { ...task, ...data, durationMs });
      const { firstScans, rangeKeys = 1 } = task;
      if (firstScans !== undefined) {
        scanFirst ??= firstScansOf(cluster.kv.with(options), data, rangeKeys);
        return runCallers(task.inFlight, Infinity, scanFirst, firstScans);
      }
      const operations = kvs.map((kv) => operationOf(kv.with(options), task, data));
      return runCallers(task.inFlight, durationMs, (caller) =>
        (operations[caller % kvs.length] as Operation)(caller),
      );
    },
    async countDiskReads() {
      const statuses = cluster.endpoints.map((endpoint) =>
        askAs(cluster.identityOf('admin'), endpoint, (client) => client.status({ brief: true })),
      );
      return sum((await Promise.all(statuses)).map(({ storeReads }) => storeReads));
    },
    async stop() {
      await Promise.all(kvs.map((kv) => kv.close()));
      await cluster.stop();
    },
  };
}

export type Operation = (caller: number) => Promise<unknown>;

export function operationOf(
  kv: Kv<Uint8Array>,
  { operation, rangeKeys = 0 }: Pick<Task, 'operation' | 'rangeKeys'>,
  data: Data,
): Operation {
  const { keys, valueBytes } = data;
  const put = () => kv.put(keyOf(below(keys)), drawValue(data));
  const get = () => kv.get(keyOf(below(keys))).then(mustExist);
  if (operation === 'put') return put;
  if (operation === 'get') return get;
  if (operation === 'mix') return () => (below(2) === 0 ? put() : get());
  if (operation === 'scan') {
    return async () => {
      for await (const entry of kv.scan({ gte: keyOf(below(keys)), limit: 100 })) mustExist(entry);
    };
  }
  if (operation === 'range') return () => scanRange(kv, drawRange(rangeKeys / keys), rangeKeys);
  if (operation === 'count')
    return async () => checkFound(await kv.count(`key/${below(16).toString(16)}`), keys / 16);
  if (operation === 'increment') {
    const counts = kv.withCodec(json<number>());
    return () => counts.atomic('hot', (count = 0) => count + 1);
  }
  if (operation === 'append')
    return (caller) =>
      kv.stream(`own/${caller}`).append([someValue(valueBytes / 2).toString('hex')]);
  if (operation === 'transaction' || operation === 'transaction-and-get') {
    return async () => {
      const numbers = new Set<number>();
      while (numbers.size < 3) numbers.add(below(keys));
      const drawn = [...numbers].map(keyOf);
      await drawn
        .reduce((all, key) => all.put(key, someValue(valueBytes)), kv.transaction())
        .commit();
      if (operation === 'transaction-and-get') (await kv.getMany(drawn)).forEach(mustExist);
    };
  }
  if (operation === 'callback') {
    return (caller) =>
      kv.transaction(async (tx) => {
        const own = [0, 1, 2].map((at) => keyOf(3 * caller + at));
        (await tx.getMany(own)).forEach(mustExist);
        for (const key of own) tx.put(key, someValue(valueBytes));
      });
  }
  if (operation === 'hot-callback') {
    return (caller) =>
      kv.transaction(async (tx) => {
        const count = Number(Buffer.from((await tx.get('hot')) ?? []).toString());
        tx.put('hot', Buffer.from(`${count + 1}`));
        tx.put(keyOf(caller), someValue(valueBytes));
      });
  }
  if (operation === 'checked-transaction') return checkingThree(kv, valueBytes);
  // The remaining operation is `cas`.
  const versions: (Version | undefined)[] = [];
  return async (caller) => {
    for (;;) {
      const version = versions[caller];
      const expect = version === undefined ? 'absent' : { version };
      const result = await kv.cas(keyOf(caller), { expect }, someValue(valueBytes));
      versions[caller] = result.swapped ? result.version : result.found?.version;
      if (result.swapped) return;
    }
  };
}

/** Each call scans a range that no earlier call has scanned. */
export function firstScansOf(kv: Kv<Uint8Array>, { keys }: Data, rangeKeys: number): Operation {
  let scanned = 0;
  return () => scanRange(kv, rangeOf(scanned++, keys / rangeKeys), rangeKeys);
}

async function scanRange(kv: Kv<Uint8Array>, range: ScanOptions, average: number): Promise<void> {
  let found = 0;
  for await (const _ of kv.scan(range)) found++;
  checkFound(found, average);
}

/** A range may hold a few keys less than the average, but never only half as many. */
function checkFound(found: number, average: number): void {
  if (found < average / 2) throw new Error('keys are missing');
}

/** A caller reads its keys before its first transaction, and after one that has failed. */
function checkingThree(kv: Kv<Uint8Array>, valueBytes: number): (caller: number) => Promise<void> {
  const versions = new Map<number, (Version | undefined)[]>();
  return async (caller) => {
    const keys = [0, 1, 2].map((at) => keyOf(3 * caller + at));
    for (;;) {
      if (!versions.has(caller))
        versions.set(
          caller,
          (await kv.snapshot(keys)).map((entry) => entry?.version),
        );
      const expected = versions.get(caller) ?? [];
      const result = await keys
        .reduce(
          (all, key, at) =>
            all.check(key, expected[at] ?? 'absent').put(key, someValue(valueBytes)),
          kv.transaction(),
        )
        .commit();
      if (result.committed)
        return void versions.set(
          caller,
          keys.map(() => result.version),
        );
      versions.delete(caller);
    }
  };
}
