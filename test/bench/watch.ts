import { readFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { setTimeout as sleep } from 'node:timers/promises';
import { parseArgs } from 'node:util';
import { connect, type Change, type WatchOptions } from '../../src/index.js';
import { openUnaryClient } from '../../src/wire/client/unary-client.js';
import { eventually } from '../support/eventually.js';
import { percentile, percentiles } from './percentiles.js';
import { Processes } from './speed/processes.js';
import { QuorateCluster } from './speed/quorate.js';

// What watches cost and how soon they deliver, on three nodes. Needs Linux.
//
// Usage: npm run bench -- watch [--only idle,hot,crowd,latency,resolved,load,failover]
//        [--seconds 5]

const MEASURES = {
  idle,
  hot: () => crowd('one key'),
  crowd: () => crowd('new keys'),
  latency,
  resolved,
  load,
  failover,
};
const { values: options } = parseArgs({
  options: {
    only: { type: 'string', default: Object.keys(MEASURES).join() },
    seconds: { type: 'string', default: '5' },
  },
});
const durationMs = Number(options.seconds) * 1_000;
/** Code is compiled during the first changes, so those are not measured. */
const WARM_UP_MS = 3_000;
const VALUE = Buffer.alloc(100, 'v');

for (const signal of ['SIGINT', 'SIGTERM'] as const) process.once(signal, () => process.exit(1));
const processes = new Processes(tmpdir());
const cluster = await QuorateCluster.start(processes, 'nodes', { size: 3 });
const watcher = await connect({ endpoints: cluster.endpoints });
await putMany(2_000);
for (const [name, measure] of Object.entries(MEASURES)) {
  if (options.only.split(',').includes(name)) await measure();
}
await watcher.close();
await cluster.stop();

function say(line: string): void {
  process.stdout.write(`${line}\n`);
}

/** Resolves when the watch has begun, with a function that ends it. */
async function follow(
  range: WatchOptions,
  onChange: (change: Change<string | undefined>) => void,
): Promise<() => unknown> {
  const changes = watcher.watch({ from: 'now', ...range });
  if (range.from === undefined) await changes[Symbol.asyncIterator]().next();
  void (async () => {
    for await (const change of changes) onChange(change);
  })();
  return () => changes[Symbol.asyncIterator]().return?.();
}

async function latency(): Promise<void> {
  let onDelivered: ((atMs: number) => void) | undefined;
  const delivered = (): void => onDelivered?.(performance.now());
  const ends = await Promise.all(
    (['QUORUM', 'ONE'] as const).map((consistency) =>
      follow({ key: consistency, consistency }, ({ type }) => type === 'put' && delivered()),
    ),
  );
  const stores = Object.entries({
    QUORUM: cluster.kv,
    ONE: cluster.kv,
  }).map(([name, store]) => ({ name, store, times: [] as { ackMs: number; gotMs: number }[] }));
  const warmMs = performance.now() + WARM_UP_MS;
  while (performance.now() < warmMs + 2 * durationMs) {
    for (const { name, store, times } of stores) {
      const arrival = new Promise<number>((resolve) => void (onDelivered = resolve));
      const startMs = performance.now();
      await store.put(Buffer.from(name), VALUE);
      const took = { ackMs: performance.now() - startMs, gotMs: (await arrival) - startMs };
      if (startMs > warmMs) times.push(took);
      await sleep(2);
    }
  }
  for (const { name, times } of stores) {
    const sinceAck = times.map(({ ackMs, gotMs }) => Math.max(gotMs - ackMs, 0));
    say(`${name}, put to acknowledged: ${percentiles(times.map(({ ackMs }) => ackMs))}`);
    say(`${name}, acknowledged to delivered: ${percentiles(sinceAck)}`);
    say(`${name}, put to delivered: ${percentiles(times.map(({ gotMs }) => gotMs))}`);
  }
  for (const end of ends) end();
}

/** Calls `act` from `atOnce` loops for `forMs`, and returns the number of calls. */
async function repeat(
  forMs: number,
  atOnce: number,
  act: (i: number) => Promise<unknown>,
): Promise<number> {
  const untilMs = performance.now() + forMs;
  let count = 0;
  const loop = async (): Promise<void> => {
    while (performance.now() < untilMs) await act(count++);
  };
  await Promise.all(Array.from({ length: atOnce }, loop));
  return count;
}

/** Puts of new keys. Resolves with their number. */
function putMany(forMs: number, { kv } = cluster, atOnce = 256): Promise<number> {
  const prefix = `load/${Math.round(performance.now())}/`;
  return repeat(forMs, atOnce, (i) => kv.put(`${prefix}${i}`, VALUE));
}

function ofRounds(ratios: readonly number[]): string {
  const [least, median, most] = [0, 0.5, 1].map((share) => percentile(ratios, share).toFixed(2));
  return `${median} (rounds: ${least} to ${most})`;
}

/**
 * While nobody watches, a group commit only tests two fields. This measures the worse case: change
 * buffers are filled for a watcher that has left. The other cluster has never had one.
 */
async function idle(): Promise<void> {
  const other = await QuorateCluster.start(processes, 'never', { size: 3 });
  const end = await follow({ key: 'idle' }, () => {});
  await putMany(2_000, other);
  end();
  for (const { kv } of [cluster, other]) await kv.put('idle', VALUE);
  const forMs = durationMs / 5;
  const rows: Record<string, (on: QuorateCluster) => Promise<number>> = {
    'put-1024': (on) => putMany(forMs, on, 1_024),
    'put-256': (on) => putMany(forMs, on),
    'get-1': ({ kv }) => repeat(forMs, 1, () => kv.get('idle')),
  };
  for (const [row, run] of Object.entries(rows)) {
    const ratios: number[] = [];
    while (ratios.length < 5) ratios.push((await run(cluster)) / (await run(other)));
    say(`${row} after a watcher has left, against never watched: ${ofRounds(ratios)}`);
  }
  await other.stop();
}

async function load(): Promise<void> {
  const ratios: number[] = [];
  while (ratios.length < 3) {
    const alone = await putMany(durationMs / 2);
    let delivered = 0;
    const end = await follow({}, ({ type }) => type === 'put' && delivered++);
    const startMs = performance.now();
    const watched = await putMany(durationMs / 2);
    await eventually('all is delivered', () => delivered >= watched);
    end();
    ratios.push(watched / (performance.now() - startMs) / (alone / (durationMs / 2)));
  }
  say(`put-256 until a watcher of all keys has them, against alone: ${ofRounds(ratios)}`);
}

/** How old each resolved timestamp is when it arrives, and when the next one replaces it. */
async function resolved(): Promise<void> {
  const states = { idle: () => sleep(durationMs), 'put-256': () => putMany(3 * durationMs) };
  for (const [state, work] of Object.entries(states)) {
    const agesMs: number[] = [];
    let [lastMs, oldestMs] = [Date.now(), 0];
    const end = await follow({}, (change) => {
      if (change.type !== 'resolved') return;
      oldestMs = Math.max(oldestMs, Date.now() - lastMs);
      lastMs = change.atMs;
      agesMs.push(Date.now() - lastMs);
    });
    await work();
    end();
    say(`${state}, age of ${agesMs.length} resolved timestamps: ${percentiles(agesMs)}`);
    say(`${state}, the newest was at most ${Math.max(oldestMs, Date.now() - lastMs)} ms old`);
  }
}

function usage(): { readonly cpuMs: number; readonly megabytes: number }[] {
  return cluster.pids.map((pid) => {
    const fields = readFileSync(`/proc/${pid}/stat`, 'utf8').split(' ');
    const kilobytes = /RssAnon:\s*(\d+)/.exec(readFileSync(`/proc/${pid}/status`, 'utf8'))?.[1];
    return {
      cpuMs: 10 * (Number(fields[13]) + Number(fields[14])),
      megabytes: Number(kilobytes) / 1_024,
    };
  });
}

/**
 * Measures 1,000 watchers. A write counts as delivered once it, or a later one of its key, arrives.
 */
async function crowd(to: 'new keys' | 'one key'): Promise<void> {
  const before = usage();
  const sentMs: number[] = [];
  /** For each write, the time until the last watcher had it. */
  const tookMs: number[] = [];
  let deliveries = 0;
  const listener =
    (next = 0) =>
    (change: Change<string | undefined>): void => {
      if (change.type !== 'put') return;
      const last = Number(change.value);
      const nowMs = performance.now();
      for (let i = to === 'one key' ? next : last; i <= last; i++, deliveries++)
        tookMs[i] = nowMs - (sentMs[i] as number);
      next = last + 1;
    };
  const put = (prefix: string, i: number): Promise<unknown> =>
    cluster.kv.put(`${prefix}${to === 'one key' ? 0 : i}`, Buffer.from(`${i}`), {
      timeoutMs: 60_000,
    });
  const putWatched = (): Promise<unknown> => put('crowd/', sentMs.push(performance.now()) - 1);
  const ends = await Promise.all(
    Array.from({ length: 1_000 }, () => follow({ prefix: 'crowd/' }, listener())),
  );
  const allHaveAll = () =>
    eventually('all have all', () => deliveries >= ends.length * sentMs.length);
  await paced(WARM_UP_MS, putWatched);
  await allHaveAll();
  const first = sentMs.length;
  const cores = await paced(2 * durationMs, putWatched);
  const more = usage().map(({ megabytes }, at) =>
    Math.round(megabytes - (before[at]?.megabytes ?? 0)),
  );
  await allHaveAll();
  for (const end of ends) end();
  // The first puts share the nodes with the canceling of the watches.
  await paced(500, (i) => put('after/', i));
  const alone = await paced(durationMs / 2, (i) => put('alone/', i));
  say(`1,000 watchers, 100 changes per second to ${to}: ${percentiles(tookMs.slice(first))}`);
  say(`  ${cores}; without watchers: ${alone}; ${more.join(', ')} MB more`);
}

function nodesMs(): number {
  return usage().reduce((sum, node) => sum + node.cpuMs, 0);
}

/** Does 100 puts per second, however long they take. Resolves with the cores used, in words. */
async function paced(forMs: number, put: (i: number) => Promise<unknown>): Promise<string> {
  const [startMs, startNodesMs, startOwn] = [performance.now(), nodesMs(), process.cpuUsage()];
  const puts = [];
  for (let i = 0; i < forMs / 10; i++) {
    const earlyMs = startMs + 10 * i - performance.now();
    if (earlyMs > 0) await sleep(earlyMs);
    puts.push(put(i));
  }
  await Promise.all(puts);
  const { user, system } = process.cpuUsage(startOwn);
  const cores = (ms: number): string => (ms / (performance.now() - startMs)).toFixed(2);
  return `nodes ${cores(nodesMs() - startNodesMs)} cores, client ${cores((user + system) / 1_000)}`;
}

/** The SDK drops repeats. A second watch, from the last token, shows those that nodes send. */
async function failover(): Promise<void> {
  for (const signal of ['SIGSTOP', 'SIGKILL'] as const) {
    const seen: string[] = [];
    let token = '';
    const end = await follow({ prefix: signal }, (change) => {
      if (change.type === 'put') seen.push(change.keyText);
      ({ token } = change);
    });
    const earlier = durationMs / 10;
    await paced(durationMs, (i) => cluster.kv.put(`${signal}/${i}`, VALUE));
    await eventually('all is delivered', () => seen.length >= earlier);
    const from = token;
    let feeder = -1;
    await eventually(
      'a node feeds',
      async () => (feeder = (await Promise.all(cluster.endpoints.map(feeds))).indexOf(true)) >= 0,
    );
    const pid = cluster.pids[feeder] as number;
    const startMs = performance.now();
    const back =
      signal === 'SIGKILL' ? cluster.restart(feeder, signal) : void process.kill(pid, signal);
    const puts = cluster.kv.putMany(
      Array.from({ length: 100 }, (_, i) => [`${signal}/later/${i}`, VALUE]),
    );
    await eventually('the watch goes on', () => seen.some((key) => key.includes('later')));
    const tookMs = performance.now() - startMs;
    await puts;
    await eventually('nothing is missing', () => new Set(seen).size === earlier + 100);
    let [later, repeats] = [0, 0];
    const endSecond = await follow({ prefix: signal, from }, (change) => {
      if (change.type !== 'put') return;
      if (change.keyText.includes('later')) later++;
      else repeats++;
    });
    await eventually('the second watch has caught up', () => later === 100);
    endSecond();
    say(`feeder gets ${signal}: next change after ${Math.round(tookMs)} ms, none missing`);
    say(
      `  ${seen.length - earlier - 100} repeated; from a saved token, those of ${repeats / 100} s`,
    );
    if (signal === 'SIGSTOP') process.kill(pid, 'SIGCONT');
    await back;
    end();
  }
}

async function feeds(endpoint: string): Promise<boolean> {
  const client = openUnaryClient(endpoint, { timeoutMs: 5_000 });
  try {
    return ((await client.status()).watches?.calls ?? 0) > 0;
  } finally {
    client.close();
  }
}
