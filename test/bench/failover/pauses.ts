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
const KEYS = 30;
/** The p99 counts from this time after a fault began. */
const SETTLED_MS = 1_000;
/** Before each fault. A watch needs that long until another node could continue it. */
const REST_MS = 2_500;

type Call = (i: number) => Promise<unknown>;

/** Each is repeated by one caller, who has a connection of its own. */
const STEADY = {
  put: (kv) => (i) => kv.put(`put/${i % KEYS}`, i),
  get: (kv) => (i) => kv.get(`put/${i % KEYS}`),
  scan: (kv) => async (i) => {
    for await (const entry of kv.scan({ gte: `put/${i % KEYS}`, lt: 'put0', limit: 10 }))
      void entry;
  },
  linearizable: (kv) => (i) => kv.put(`linear/${i % KEYS}`, i, { consistency: 'LINEARIZABLE' }),
  transaction: (kv) => (i) =>
    kv.atomic([`from/${i % KEYS}`, `to/${i % KEYS}`], ([from = 0, to = 0]) => [from - 1, to + 1]),
  watch: putAndWatch,
} satisfies Record<string, (kv: Kv<number>) => Call>;

/** Each is done once, at the end of a fault. The victim is the first of the endpoints. */
const FIRST = {
  async connect(endpoints) {
    const kv = await connect({ endpoints, timeoutMs: TIMEOUT_MS });
    await kv.get('put/0').finally(() => void kv.close());
  },
  kvctl: (endpoints) => kvctlOk(['--endpoints', endpoints.join(), 'get', 'put/0']),
} satisfies Record<string, (endpoints: string[]) => Promise<unknown>>;

/** Each group meets the faults separately, so that the load of one does not slow the other. */
export const PAUSE_GROUPS = [
  [...Object.keys(STEADY), ...Object.keys(FIRST)],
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

interface Timed {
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

async function timed(row: string, call: () => Promise<unknown>): Promise<Timed> {
  const beganMs = performance.now();
  let hasFailed = false;
  await call().catch((error: unknown) => {
    hasFailed = true;
    tell(`${row} has failed: ${String(error)}`);
  });
  return { row, beganMs, endedMs: performance.now(), hasFailed };
}

/**
 * The callers keep their connections through all faults. So one that stays with a node, as a watch
 * does, meets each fault there.
 */
export async function measurePauses(
  cluster: FaultyCluster,
  rows: readonly string[],
  faults: readonly Fault[],
  faultMs: number,
): Promise<Pause[]> {
  const { endpoints } = cluster.cluster;
  const writer = numbers(cluster.cluster.kv);
  for (let i = 0; i < KEYS; i++) await writer.put(`put/${i}`, i);

  const calls: Timed[] = [];
  const ending = new AbortController();
  const endingWrites = new AbortController();
  const isBusy = rows.some((row) => row === BUSY_WRITERS_ROW || row in BUSY_READERS);
  const writing = (isBusy ? busyWriters(writer) : []).map(async (write) => {
    while (!endingWrites.signal.aborted) calls.push(await timed(BUSY_WRITERS_ROW, write));
  });
  const callers = Object.entries({ ...STEADY, ...BUSY_READERS })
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

  const trials: { fault: Fault; fromMs: number; toMs: number; firsts: Timed[] }[] = [];
  for (const fault of faults) {
    for (const victim of fault === 'none' ? [0] : NODES) {
      await sleep(REST_MS);
      tell(`${fault}: n${victim + 1}`);
      const fromMs = performance.now();
      const end = await cluster.begin(fault, victim);
      await sleep(faultMs);
      // Starting kvctl takes the cores from the steady callers, so their time is over by then.
      const toMs = performance.now();
      const inOrder = [...endpoints.slice(victim), ...endpoints.slice(0, victim)];
      const firsts: Timed[] = [];
      for (const [row, call] of Object.entries(FIRST)) {
        if (rows.includes(row)) firsts.push(await timed(row, () => call(inOrder)));
      }
      trials.push({ fault, fromMs, toMs, firsts });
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
    const during = (afterMs: number): Timed[] =>
      own.flatMap(({ fromMs, toMs, firsts }) => [
        ...calls.filter(
          (call) =>
            call.beganMs < toMs && (afterMs > 0 ? call.beganMs : call.endedMs) >= fromMs + afterMs,
        ),
        ...firsts,
      ]);
    return rows.map((row) => {
      const timesOf = (all: Timed[]) =>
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

/** The longest put while the leader fails. The client knows only the others, which is its best case. */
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
