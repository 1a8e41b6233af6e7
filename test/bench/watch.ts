import { readFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { setTimeout as sleep } from 'node:timers/promises';
import { parseArgs } from 'node:util';
import { connect, type Change, type WatchOptions } from '../../src/index.js';
import { openUnaryClient } from '../../src/wire/client/unary-client.js';
import { eventually } from '../integration/processes.js';
import { percentile, percentiles } from './percentiles.js';
import { EtcdCluster, etcdVersion } from './speed/etcd.js';
import { Processes } from './speed/processes.js';
import { QuorateCluster } from './speed/quorate.js';

// What watches cost and how soon they deliver, on three nodes. Needs Linux. With `etcd` on the
// PATH, its latency is measured by turns.
//
// Usage: npm run bench:watch -- [--only idle,crowd,hot,latency,load,failover] [--seconds 5]

const MEASURES = {
  idle,
  crowd: () => crowd('new keys'),
  hot: () => crowd('one key'),
  latency,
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
  const changes = watcher.watch({ ...range, from: 'now' });
  await changes[Symbol.asyncIterator]().next();
  void (async () => {
    for await (const change of changes) onChange(change);
  })();
  return () => changes[Symbol.asyncIterator]().return?.();
}

async function latency(): Promise<void> {
  const key = Buffer.from('latency');
  let onDelivered: ((atMs: number) => void) | undefined;
  const delivered = (): void => onDelivered?.(performance.now());
  const agesMs: number[] = [];
  const end = await follow({ key }, (change) =>
    change.type === 'resolved' ? agesMs.push(Date.now() - change.atMs) : delivered(),
  );
  const etcd = (await etcdVersion()) === undefined ? undefined : await EtcdCluster.start(processes);
  await etcd?.watch(key, delivered);
  const stores = Object.entries({
    quorate: cluster.kv,
    ...(etcd && { etcd: etcd.store('linearizable', 'leader') }),
  }).map(([name, store]) => ({ name, store, sinceAck: [] as number[], sincePut: [] as number[] }));
  for (const untilMs = performance.now() + 2 * durationMs; performance.now() < untilMs;) {
    for (const { store, sinceAck, sincePut } of stores) {
      const arrival = new Promise<number>((resolve) => void (onDelivered = resolve));
      const startMs = performance.now();
      await store.put(key, VALUE);
      const ackMs = performance.now();
      sinceAck.push(Math.max((await arrival) - ackMs, 0));
      sincePut.push((await arrival) - startMs);
      await sleep(2);
    }
  }
  for (const { name, sinceAck, sincePut } of stores) {
    say(`${name}, acknowledged to delivered: ${percentiles(sinceAck)}`);
    say(`${name}, put to delivered: ${percentiles(sincePut)}`);
  }
  say(`age of resolved, nearly idle: ${percentiles(agesMs)}`);
  end();
  await etcd?.stop();
}

/** Puts of new keys, 256 at once. Resolves with their number. */
async function putMany(forMs: number, { kv } = cluster): Promise<number> {
  const untilMs = performance.now() + forMs;
  const prefix = `load/${Math.round(untilMs)}/`;
  let count = 0;
  const write = async (): Promise<void> => {
    while (performance.now() < untilMs) await kv.put(`${prefix}${count++}`, VALUE);
  };
  await Promise.all(Array.from({ length: 256 }, write));
  return count;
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
  const ratios: number[] = [];
  while (ratios.length < 7)
    ratios.push((await putMany(durationMs / 2)) / (await putMany(durationMs / 2, other)));
  const [least, median, most] = [0, 0.5, 1].map((share) => percentile(ratios, share).toFixed(2));
  say(`put-256 after a watcher has left: ${median} of never watched (rounds: ${least} to ${most})`);
  await other.stop();
}

async function load(): Promise<void> {
  for (let round = 0; round < 3; round++) {
    const alone = await putMany(durationMs);
    const agesMs: number[] = [];
    let delivered = 0;
    const end = await follow({}, (change) =>
      change.type === 'resolved' ? agesMs.push(Date.now() - change.atMs) : delivered++,
    );
    const watched = await putMany(durationMs);
    const endMs = performance.now();
    await eventually('all is delivered', () => delivered >= watched);
    end();
    say(
      `put-256 beside a watcher: ${(watched / alone).toFixed(2)} of ${Math.round((alone * 1_000) / durationMs)} a second, ` +
        `${Math.round(performance.now() - endMs)} ms behind; age of resolved: ${percentiles(agesMs)}`,
    );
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

/** A watcher has a write when it has got that, or a later one of the same key. */
async function crowd(to: 'new keys' | 'one key'): Promise<void> {
  const before = usage();
  const sentMs: number[] = [];
  /** For each write: until the last watcher had it. */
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
  const ends = await Promise.all(
    Array.from({ length: 1_000 }, () => follow({ prefix: 'crowd/' }, listener())),
  );
  const cpuMs = (): number => usage().reduce((sum, node) => sum + node.cpuMs, 0);
  const [startMs, startCpuMs] = [performance.now(), cpuMs()];
  const puts = [];
  for (let i = 0; i < (2 * durationMs) / 10; i++) {
    const earlyMs = startMs + 10 * i - performance.now();
    if (earlyMs > 0) await sleep(earlyMs);
    sentMs.push(performance.now());
    puts.push(
      cluster.kv.put(`crowd/${to === 'one key' ? 0 : i}`, Buffer.from(`${i}`), {
        timeoutMs: 60_000,
      }),
    );
  }
  await Promise.all(puts);
  const cores = (cpuMs() - startCpuMs) / (performance.now() - startMs);
  const more = usage().map(({ megabytes }, at) =>
    Math.round(megabytes - (before[at]?.megabytes ?? 0)),
  );
  await eventually('all have all', () => deliveries >= ends.length * puts.length);
  say(
    `1,000 watchers, 100 changes a second to ${to}: all have it after ${percentiles(tookMs)}; nodes use ${cores.toFixed(2)} cores, and ${more.join(', ')} MB more`,
  );
  for (const end of ends) end();
}

async function failover(): Promise<void> {
  for (const signal of ['SIGSTOP', 'SIGKILL'] as const) {
    const seen: string[] = [];
    let isCompared = false;
    const end = await follow({ prefix: signal }, (change) => {
      if (change.type === 'put') seen.push(change.keyText);
      isCompared ||= change.type === 'resolved';
    });
    for (let i = 0; i < 100; i++)
      await Promise.all([cluster.kv.put(`${signal}/${i}`, VALUE), sleep(20)]);
    await eventually('another node could continue', () => isCompared);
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
    await eventually('nothing is missing', () => new Set(seen).size === 200);
    say(
      `feeder gets ${signal}: next change after ${Math.round(tookMs)} ms, none missing, ${seen.length - 200} repeated`,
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
