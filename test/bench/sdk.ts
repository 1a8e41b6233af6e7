import { fork, type ChildProcess } from 'node:child_process';
import { once } from 'node:events';
import { resolve } from 'node:path';
import { fileURLToPath, pathToFileURL } from 'node:url';
import type * as Quorate from '../../src/index.js';
import { startFakeNode } from '../support/fake-node.js';
import { freePorts } from '../support/ports.js';
import { percentile } from './percentiles.js';

// The CPU time that the SDK takes for a call, beside that of another built checkout: `npm run bench
// -- sdk OTHER_CHECKOUT [rounds]`. A fake node answers at once. Each SDK has a process of its own,
// and they take turns, so that both meet the same machine.

const CALLERS = 256;
const CALLS = 15_000;
const WARM_UP_ROUNDS = 3;
const VALUE = 'v'.repeat(100);
const KEYS = Array.from({ length: 10_000 }, (_, n) => `user/${n}`);

const medianOf = (values: readonly number[]) => percentile(values, 0.5);

type Kv = Quorate.Kv<string>;
const keyOf = (n: number) => KEYS[n % KEYS.length] as string;

/** Each makes `CALLS` calls, or one with as many items. */
const WORKLOADS: Record<string, (kv: Kv) => Promise<unknown>> = {
  put: (kv) => byCallers((n) => kv.put(keyOf(n), VALUE)),
  get: (kv) => byCallers((n) => kv.get(keyOf(n))),
  'put and get of 10 keys': (kv) =>
    byCallers((n) => (n % 3 === 0 ? kv.put(keyOf(n % 10), VALUE) : kv.get(keyOf(n % 10)))),
  putMany: (kv) => kv.putMany(Array.from({ length: CALLS }, (_, n) => [keyOf(n), VALUE])),
};

function byCallers(call: (n: number) => Promise<unknown>): Promise<unknown> {
  let next = 0;
  const caller = async (): Promise<void> => {
    while (next < CALLS) await call(next++);
  };
  return Promise.all(Array.from({ length: CALLERS }, caller));
}

/** Runs the workloads that its parent names, and answers with microseconds for a call. */
async function work(checkout: string, endpoint: string): Promise<void> {
  const sdk = (await import(pathToFileURL(`${checkout}/dist/src/index.js`).href)) as typeof Quorate;
  const kv = await sdk.connect({ endpoints: [endpoint], timeoutMs: 60_000 });
  process.on('disconnect', () => process.exit());
  process.on('message', (name: string) => {
    const before = process.cpuUsage();
    void WORKLOADS[name]?.(kv).then(() => {
      const { user, system } = process.cpuUsage(before);
      return process.send?.((user + system) / CALLS);
    });
  });
  process.send?.(0);
}

const replyOf = async (child: ChildProcess) => (await once(child, 'message'))[0] as number;

async function compare(other: string, rounds: number): Promise<void> {
  const address = `127.0.0.1:${(await freePorts(1))[0]}`;
  const members = [{ id: 'n1', address, zone: 'z1' }];
  const { coordinator } = await startFakeNode({ listen: address, members });
  coordinator.execute = (operation) => operation.onResponse(coordinator.answerOf(operation));
  const sdks = [other, '.'].map((checkout) =>
    fork(fileURLToPath(import.meta.url), [resolve(checkout), address]).on('exit', () =>
      process.exit(1),
    ),
  );
  await Promise.all(sdks.map(replyOf));
  for (const name of Object.keys(WORKLOADS)) {
    const pairs: number[][] = [];
    for (let round = -WARM_UP_ROUNDS; round < rounds; round++) {
      const pair = [0, 0];
      for (const at of round % 2 === 0 ? [0, 1] : [1, 0]) {
        const sdk = sdks[at] as ChildProcess;
        sdk.send(name);
        pair[at] = await replyOf(sdk);
      }
      if (round >= 0) pairs.push(pair);
    }
    const [theirs, ours] = [0, 1].map((at) =>
      medianOf(pairs.map((pair) => pair[at] as number)).toFixed(2),
    );
    const more = 100 * (medianOf(pairs.map(([first = 0, second = 0]) => second / first)) - 1);
    console.log(
      `${name}: other ${theirs} µs, this ${ours} µs; median of the rounds ${more > 0 ? '+' : ''}${more.toFixed(1)} %`,
    );
  }
  process.exit(0);
}

const [checkout = '.', second = '21'] = process.argv.slice(2);
await (second.includes(':') ? work(checkout, second) : compare(checkout, Number(second)));
