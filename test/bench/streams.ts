// Appends per second, and the speed and memory of a consumer that rebuilds a read model.
//
//     npm run bench -- streams [--streams 10000] [--events 10] [--only MODEL]
//
// `--events` is per stream. Each event is a commit of its own, which is the slowest case.

import { setTimeout as sleep } from 'node:timers/promises';
import { parseArgs } from 'node:util';
import { setFlagsFromString } from 'node:v8';
import { runInNewContext } from 'node:vm';
import { connect, json, type ConsumeOptions, type Kv } from '../../src/index.js';
import { ProcessCluster } from '../support/process-cluster.js';

type Apply = NonNullable<ConsumeOptions<{ to: number }, number>['apply']>;

const MODELS: Record<string, Apply> = {
  async index({ stream, event }, tx) {
    const previous = await tx.get(`assignee/${stream}`);
    if (previous !== undefined) tx.delete(`by-assignee/${previous}/${stream}`);
    tx.put(`assignee/${stream}`, event.to);
    tx.put(`by-assignee/${event.to}/${stream}`, 1);
  },
  async counters({ event }, tx) {
    const key = `count/${event.to % 20}`;
    tx.put(key, ((await tx.get(key)) ?? 0) + 1);
  },
};
const APPEND_MS = 7_000;

const { values } = parseArgs({
  options: {
    streams: { type: 'string', default: '10000' },
    events: { type: 'string', default: '10' },
    only: { type: 'string' },
  },
});
const [streams, events] = [Number(values.streams), Number(values.events)];
setFlagsFromString('--expose-gc');
const collectGarbage = runInNewContext('gc') as () => void;

await using cluster = await ProcessCluster.start(3);
const open = () => connect({ endpoints: cluster.endpoints, codec: json<number>() });
const clients = await Promise.all([open(), open(), open()]);
const [root] = clients;

if (values.only === undefined) await measureAppends();
await store();
console.log('| read model | events/s | peak heap (MB) | restart (s) |');
for (const [name, apply] of Object.entries(MODELS))
  if (name === (values.only ?? name)) await rebuild(name, apply);
await Promise.all(clients.map((client) => client.close()));

async function measureAppends(): Promise<void> {
  console.log('| 24 callers on 3 connections | per second | failed |');
  const ways: Record<string, (kv: Kv<number>, caller: number) => Promise<unknown>> = {
    'warm-up': (kv, caller) => kv.stream(`warm/${caller}`).append([1]),
    'append, each to its own stream': (kv, caller) => kv.stream(`own/${caller}`).append([1]),
    'append, all to one stream': (kv) => kv.stream('chat').append([1]),
    'tx.append to its own stream and a shared one': (kv, caller) =>
      kv.transaction((tx) => {
        tx.append(kv.stream(`own/${caller}`), [1]);
        tx.append(kv.stream('feed'), [1]);
      }),
  };
  for (const [name, append] of Object.entries(ways)) {
    const untilMs = performance.now() + APPEND_MS;
    let [done, failed] = [0, 0];
    const call = async (_: unknown, caller: number): Promise<void> => {
      while (performance.now() < untilMs)
        await append(clients[caller % 3] as Kv<number>, caller).then(
          () => done++,
          () => failed++,
        );
    };
    await Promise.all(Array.from({ length: 24 }, call));
    console.log(`| ${name} | ${Math.round((done / APPEND_MS) * 1_000)} | ${failed} |`);
  }
}

/** Writes the commits in their stored format, which is faster than appending them. */
async function store(): Promise<void> {
  const raw = root.withCodec(json()).with({ timeoutMs: 60_000 });
  const entries: [string, unknown][] = [];
  for (let n = 0; n < streams * events; n++) {
    const key = `stream/issue/${Math.floor(n / events)}/#at/${`${n % events}`.padStart(16, '0')}`;
    if (entries.push([key, { events: [{ to: (n * 7_919) % 1_000 }] }]) === 2_000)
      await raw.putMany(entries.splice(0));
  }
  await raw.putMany(entries);
}

async function rebuild(name: string, apply: Apply): Promise<void> {
  const issues = root.streams<{ to: number }>('issue/');
  const ended = new Set<string>();
  let [peakBytes, beganMs] = [0, performance.now()];
  const consumer = issues.consume(name, {
    apply(event, tx) {
      if (event.position === events - 1) ended.add(event.stream);
      return apply(event, tx);
    },
    onError: console.error,
  });
  for (let tick = 0; ended.size < streams; tick++) {
    await sleep(100);
    if (tick % 50 !== 0) continue;
    collectGarbage();
    peakBytes = Math.max(peakBytes, process.memoryUsage().heapUsed);
  }
  const perSecond = Math.round(((streams * events) / (performance.now() - beganMs)) * 1_000);
  while ((await consumer.status()).lag > 0) await sleep(100);
  await consumer.stop();

  // This stream sorts last, so a restart reaches it after all others.
  await root.stream('issue/z').append([{ to: 0 }]);
  const position = (await root.stream('issue/z').length()) - 1;
  beganMs = performance.now();
  let isCaughtUp = false;
  await using _ = issues.consume(name, {
    handle: (event) => void (isCaughtUp = event.position === position),
  });
  // oxlint-disable-next-line no-unmodified-loop-condition -- the handler sets it
  while (!isCaughtUp) await sleep(20);
  const restartS = ((performance.now() - beganMs) / 1_000).toFixed(1);
  console.log(`| ${name} | ${perSecond} | ${Math.round(peakBytes / 1e6)} | ${restartS} |`);
  await root.deletePrefix('stream/issue/z/#');
}
