// Measures the longest pause that each kind of request sees while one node fails.

import { EventEmitter, once } from 'node:events';
import { setTimeout as sleep } from 'node:timers/promises';
import { connect, json, type Kv } from '../../../src/index.js';
import { percentile } from '../percentiles.js';
import { EtcdCluster } from '../speed/etcd.js';
import type { Processes } from '../speed/processes.js';
import { tell } from '../speed/turns.js';
import { kvctlOk } from '../../support/kvctl.js';
import { BUSY_READERS, BUSY_WRITERS_ROW, busyWriters } from './busy-keys.js';
import { NODES, type Fault, type FaultyCluster } from './faulty-cluster.js';

/** Long, to show that no pause depends on it. */
const TIMEOUT_MS = 30_000;
const BETWEEN_CALLS_MS = 10;
/** Plain reads go to a node by their key. With so many keys, each victim coordinates some. */
const KEY_COUNT = 30;
/** The p99 includes only calls that began at least this long after the fault. */
const SETTLED_MS = 1_000;
/** The pause before each fault. A watch needs that long until another node could continue it. */
const REST_MS = 2_500;

type Call = (i: number) => Promise<unknown>;

/** Calls that are repeated throughout, each by one caller with its own connection. */
const STEADY_CALLS = {
  put: (kv) => (i) => kv.put(`put/${i % KEY_COUNT}`, i),
  get: (kv) => (i) => kv.get(`put/${i % KEY_COUNT}`),
  scan: (kv) => async (i) => {
    for await (const entry of kv.scan({ gte: `put/${i % KEY_COUNT}`, lt: 'put0', limit: 10 }))
      void entry;
  },
  linearizable: (kv) => (i) =>
    kv.put(`linear/${i % KEY_COUNT}`, i, { consistency: 'LINEARIZABLE' }),
  transaction: (kv) => (i) =>
    kv.atomic([`from/${i % KEY_COUNT}`, `to/${i % KEY_COUNT}`], ([from = 0, to = 0]) => [
      from - 1,
      to + 1,
    ]),
  watch: putAndWatch,
} satisfies Record<string, (kv: Kv<number>) => Call>;

/**
 * First requests of new clients, made once at the end of a fault. The victim is their first
 * endpoint.
 */
const FIRST_CALLS = {
  async connect(endpoints) {
    const kv = await connect({ endpoints, timeoutMs: TIMEOUT_MS });
    await kv.get('put/0').finally(() => void kv.close());
  },
  kvctl: (endpoints) => kvctlOk(['--endpoints', endpoints.join(), 'get', 'put/0']),
} satisfies Record<string, (endpoints: string[]) => Promise<unknown>>;

/** Each group meets the faults separately, so that the load of one does not slow the other. */
export const PAUSE_GROUPS = [
  [...Object.keys(STEADY_CALLS), ...Object.keys(FIRST_CALLS)],
  [BUSY_WRITERS_ROW, ...Object.keys(BUSY_READERS)],
];

/** What one row saw of one fault, with each node as the victim in turn. */
export interface Pause {
  readonly row: string;
  readonly fault: Fault;
  readonly longestMs: number;
  /** Of the calls that began a second or more after the fault. */
  readonly p99Ms: number;
  readonly failed: number;
}

interface TimedCall {
  readonly row: string;
  readonly beganMs: number;
  readonly endedMs: number;
  readonly hasFailed: boolean;
}

/** From the start of a put until a watch has delivered it. */
function putAndWatch(kv: Kv<number>): Call {
  const seen = new EventEmitter();
  const follow = async (): Promise<void> => {
    for await (const change of kv.watch({ key: 'watched' })) {
      if (change.type === 'put') seen.emit(`${change.value}`);
    }
  };
  follow().catch(() => {});
  return (i) =>
    Promise.all([
      once(seen, `${i}`, { signal: AbortSignal.timeout(TIMEOUT_MS) }),
      kv.put('watched', i),
    ]);
}

function numbers(kv: Kv<Uint8Array>): Kv<number> {
  return kv.withCodec(json<number>()).with({ timeoutMs: TIMEOUT_MS });
}

async function timed(row: string, call: () => Promise<unknown>): Promise<TimedCall> {
  const beganMs = performance.now();
  let hasFailed = false;
  await call().catch((error: unknown) => {
    hasFailed = true;
    tell(`${row} has failed: ${String(error)}`);
  });
  return { row, beganMs, endedMs: performance.now(), hasFailed };
}

/**
 * The callers keep their connections through all faults. So a caller that stays with one node, as a
 * watch does, meets each fault on that node.
 */
export async function measurePauses(
  cluster: FaultyCluster,
  rows: readonly string[],
  faults: readonly Fault[],
  faultMs: number,
): Promise<Pause[]> {
  const { endpoints } = cluster.cluster;
  const writer = numbers(cluster.cluster.kv);
  for (let i = 0; i < KEY_COUNT; i++) await writer.put(`put/${i}`, i);

  const calls: TimedCall[] = [];
  const ending = new AbortController();
  const endingWrites = new AbortController();
  const isBusy = rows.some((row) => row === BUSY_WRITERS_ROW || row in BUSY_READERS);
  const writing = (isBusy ? busyWriters(writer) : []).map(async (write) => {
    while (!endingWrites.signal.aborted) calls.push(await timed(BUSY_WRITERS_ROW, write));
  });
  const callers = Object.entries({ ...STEADY_CALLS, ...BUSY_READERS })
    .filter(([row]) => rows.includes(row))
    .map(async ([row, callOf]) => {
      const kv = await cluster.cluster.connect();
      const call = callOf(numbers(kv), TIMEOUT_MS);
      for (let i = 0; !ending.signal.aborted; i++) {
        calls.push(await timed(row, () => call(i)));
        await sleep(BETWEEN_CALLS_MS);
      }
      await kv.close();
    });

  const trials: { fault: Fault; fromMs: number; toMs: number; firstCalls: TimedCall[] }[] = [];
  for (const fault of faults) {
    for (const victim of fault === 'none' ? [0] : NODES) {
      await sleep(REST_MS);
      tell(`${fault}: n${victim + 1}`);
      const fromMs = performance.now();
      const end = await cluster.begin(fault, victim);
      await sleep(faultMs);
      // Starting kvctl takes CPU from the steady callers, so their measurement ends before that.
      const toMs = performance.now();
      const inOrder = [...endpoints.slice(victim), ...endpoints.slice(0, victim)];
      const firstCalls: TimedCall[] = [];
      for (const [row, call] of Object.entries(FIRST_CALLS)) {
        if (rows.includes(row)) firstCalls.push(await timed(row, () => call(inOrder)));
      }
      trials.push({ fault, fromMs, toMs, firstCalls });
      await end();
    }
  }
  ending.abort();
  await Promise.all(callers);
  // The last call of a watch needs further writes.
  endingWrites.abort();
  await Promise.all(writing);

  return faults.flatMap((fault) => {
    const own = trials.filter((trial) => trial.fault === fault);
    const during = (afterMs: number): TimedCall[] =>
      own.flatMap(({ fromMs, toMs, firstCalls }) => [
        ...calls.filter(
          (call) =>
            call.beganMs < toMs && (afterMs > 0 ? call.beganMs : call.endedMs) >= fromMs + afterMs,
        ),
        ...firstCalls,
      ]);
    return rows.map((row) => {
      const timesOf = (all: TimedCall[]) =>
        all.filter((call) => call.row === row).map(({ beganMs, endedMs }) => endedMs - beganMs);
      return {
        row,
        fault,
        longestMs: percentile(timesOf(during(0)), 1),
        p99Ms: percentile(timesOf(during(SETTLED_MS)), 0.99),
        failed: during(0).filter((call) => call.row === row && call.hasFailed).length,
      };
    });
  });
}

export interface EtcdPause {
  readonly fault: 'killed' | 'frozen';
  readonly longestMs: number;
}

/**
 * The longest put while the leader fails. The client knows only the others, which is its best case.
 */
export async function measureEtcd(processes: Processes): Promise<EtcdPause[]> {
  const etcd = await EtcdCluster.start(processes);
  const pauses: EtcdPause[] = [];
  for (const fault of ['frozen', 'killed'] as const) {
    tell(`${fault}: the leader of etcd`);
    const leader = await etcd.leader();
    const through = NODES.filter((at) => at !== leader);
    const pid = etcd.pids[leader] as number;
    const seen = etcd.steady({ operation: 'put', durationMs: 4_000, attemptMs: 100, through });
    await sleep(500);
    if (fault === 'killed') await etcd.kill(leader);
    else process.kill(pid, 'SIGSTOP');
    pauses.push({ fault, longestMs: (await seen).longestMs });
    if (fault === 'killed') continue;
    process.kill(pid, 'SIGCONT');
    await sleep(1_000);
  }
  await etcd.stop();
  return pauses;
}
