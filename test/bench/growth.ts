import { randomBytes } from 'node:crypto';
import { writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { parseArgs } from 'node:util';
import { withNode } from '../../cli/admin/node-reports.js';
import { withScratchCluster } from '../../cluster/demo/growth-demo.js';
import { listNodeSpecs } from '../../cluster/state/layout.js';
import { down, start } from '../../cluster/lifecycle.js';
import { createChangeClient, startSpares } from '../../cluster/members.js';
import { nodeRecordOf } from '../../cluster/state/state.js';
import { requireState, type ClusterContext } from '../../cluster/state/context.js';
import type { Member } from '../../src/core/cluster/placement.js';
import { HEADER_BYTES } from '../../src/core/records/record.js';
import { connect, type Kv } from '../../src/index.js';
import { measureTraffic } from '../features/membership/traffic.js';
import { bytesSentAmong } from './speed/kernel-counts.js';
import { untilQuiet } from './speed/measured.js';

// What clients notice while a cluster of real processes grows. With `--idle`: how fast records are
// copied without clients. With `--full`: the same while clients overwrite as fast as they can.
// With `--traffic 100`: what so many simulated nodes send.
const { values } = parseArgs({
  options: {
    megabytes: { type: 'string', default: '30' },
    idle: { type: 'boolean', default: false },
    full: { type: 'boolean', default: false },
    traffic: { type: 'string' },
  },
});
const RECORDS = Number(values.megabytes) * 1_000;
const CLIENTS = values.full ? 256 : 16;
const PUT_SHARE = values.full ? 1 : 0.1;
const WARM_UP_MS = 6_000;
const CALM_MS = 4_000;
const keyOf = (index: number): string => `key/${String(index).padStart(8, '0')}`;
const newValue = (): string => randomBytes(750).toString('base64');
const RECORD_BYTES = keyOf(0).length + HEADER_BYTES + newValue().length;

/** The requests that ended in one phase. */
interface Phase {
  readonly name: string;
  readonly beganMs: number;
  readonly waits: Record<'QUORUM' | 'ALL', number[]>;
  errors: number;
}

await (values.traffic === undefined
  ? withScratchCluster(1, values.idle ? addToIdle : grow)
  : measureTraffic(Number(values.traffic)));

async function connectAndFill(at: ClusterContext): Promise<Kv<string>> {
  const kv = await connect({
    endpoints: listNodeSpecs(requireState(at)).map(({ endpoint }) => endpoint),
  });
  for (let from = 0; from < RECORDS; from += 500)
    await Promise.all(Array.from({ length: 500 }, (_, i) => kv.put(keyOf(from + i), newValue())));
  await createChangeClient(at).execute({ kind: 'replication', replication: 3, absent: [] });
  return kv;
}

async function grow(at: ClusterContext): Promise<void> {
  const kv = await connectAndFill(at);
  const client = createChangeClient(at);
  const add = (name: string, nodes: Member[]) =>
    underLoad(kv, async (enter) => {
      await sleep(WARM_UP_MS);
      enter(`${name}, before`);
      await sleep(CALM_MS);
      await client.execute(
        { kind: 'add', nodes, absent: [] },
        {
          onProgress: ({ step }) =>
            enter(`${name}, ${step === 'copying' ? 'copying ahead' : 'switched'}`),
        },
      );
    });
  if (values.full) {
    await add('1 node to 2', await startSpares(at, 1));
  } else {
    await add('1 node to 3', await startSpares(at, 2));
    await add('3 nodes to 4', await startSpares(at, 1));
    await underLoad(kv, async (enter) => {
      enter('a restart');
      await down(at, ['n2']);
      await start(at, ['n2']);
    });
  }
  await kv.close();
}

/** What comes before the first `enter` only warms the nodes up. */
async function underLoad(
  kv: Kv<string>,
  work: (enter: (name: string) => void) => Promise<void>,
): Promise<void> {
  const phases: Phase[] = [];
  const done = new AbortController();
  const load = Array.from({ length: CLIENTS }, async (_, index) => {
    const consistency = index === 0 ? 'ALL' : 'QUORUM';
    while (!done.signal.aborted) {
      const key = keyOf(Math.floor(Math.random() * RECORDS));
      const askedMs = performance.now();
      const request =
        Math.random() < PUT_SHARE
          ? kv.put(key, newValue(), { consistency })
          : kv.get(key, { consistency });
      const errors = await request.then(
        () => 0,
        () => 1,
      );
      const phase = phases.at(-1);
      if (phase === undefined) continue;
      phase.errors += errors;
      phase.waits[consistency].push(performance.now() - askedMs);
    }
  });
  await work((name) => {
    if (name === phases.at(-1)?.name) return;
    phases.push({ name, beganMs: performance.now(), waits: { QUORUM: [], ALL: [] }, errors: 0 });
  }).finally(() => done.abort());
  await Promise.all(load);
  for (const [at, { name, beganMs, waits, errors }] of phases.entries()) {
    const seconds = ((phases[at + 1]?.beganMs ?? performance.now()) - beganMs) / 1_000;
    console.log(
      `${name}: ${seconds.toFixed(1)} s, ${Math.round(waits.QUORUM.length / seconds)} requests/s, ` +
        `p99 ${quantile(waits.QUORUM, 0.99)} ms, longest ${quantile(waits.QUORUM, 1)} ms, ` +
        `at ALL ${quantile(waits.ALL, 1)} ms, ${errors} errors`,
    );
  }
}

async function addToIdle(at: ClusterContext): Promise<void> {
  await (await connectAndFill(at)).close();
  const [node] = (await startSpares(at, 1)) as [Member];
  const state = requireState(at);
  const pids = listNodeSpecs(state).flatMap(({ id }) => nodeRecordOf(state, id).process?.pid ?? []);
  const sent = async (): Promise<number> =>
    [...((await bytesSentAmong(pids))?.values() ?? [])].reduce((sum, bytes) => sum + bytes, 0);
  await untilQuiet(pids);
  const before = await sent();
  const ms = await timed(() =>
    createChangeClient(at).execute({ kind: 'add', nodes: [node], absent: [] }),
  );
  const copied = (await sent()) - before;
  const { contents } = await withNode(
    node.address,
    { timeoutMs: 10_000, identity: undefined },
    (client) => client.status(),
  );
  const gained = (contents?.keys ?? 0) * RECORD_BYTES;
  const sample = randomBytes(256e6);
  const diskMs = await timed(() =>
    writeFile(join(at.stateFolder, 'sample'), sample, { flush: true }),
  );
  console.log(
    `1 node to 2, idle: ${(gained / 1e6).toFixed(1)} MB at ${(gained / ms / 1e3).toFixed(1)} MB/s; ` +
      `the disk writes ${Math.round(sample.length / diskMs / 1e3)} MB/s`,
  );
  console.log(
    `bytes sent for each byte gained: ${copied > 0 ? (copied / gained).toFixed(3) : 'needs ss'}`,
  );
}

async function timed(work: () => Promise<unknown>): Promise<number> {
  const beganMs = performance.now();
  await work();
  return performance.now() - beganMs;
}

function quantile(waits: readonly number[], share: number): string {
  return (waits.toSorted((a, b) => a - b)[Math.ceil(waits.length * share) - 1] ?? 0).toFixed(1);
}
