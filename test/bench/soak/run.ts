import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';
import { runOpenLoop } from '../../../cli/commands/bench/load.js';
import { textCodec } from '../../../src/index.js';
import { eventually } from '../../support/eventually.js';
import { kvctl, kvctlOk } from '../../support/kvctl.js';
import { below } from '../speed/draws.js';
import type { Processes } from '../speed/processes.js';
import type { QuorateCluster } from '../speed/quorate.js';
import { backups } from './backups.js';
import { events } from './events.js';
import { jobs } from './jobs.js';
import { deletedKeys, expiringKeys, overwrittenKeys } from './keys.js';
import { Meter } from './meter.js';
import type { Sample, Settings } from './samples.js';
import { transfers } from './transfers.js';
import { watches } from './watches.js';

export const MAX_IN_FLIGHT = 1_000;
const MINUTE_MS = 60_000;
const PERCENT = { get: 40, put: 35, churn: 12, ttl: 6, scan: 3, transfer: 2, job: 1, append: 1 };
const MIX = Object.entries(PERCENT).flatMap(([kind, length]) =>
  Array.from({ length }, () => kind as keyof typeof PERCENT),
);

/** Fills the cluster, runs the load, and checks the data. Resolves with the problems. */
export async function soak(
  processes: Processes,
  cluster: QuorateCluster,
  settings: Settings,
  onSample: (sample: Sample) => void,
): Promise<string[]> {
  const kv = cluster.kv.withCodec(textCodec);
  // In the order of their checks: the last two need a store that no longer changes.
  const workloads = {
    overwrites: await overwrittenKeys(kv, settings.keys),
    deletes: deletedKeys(kv, 1_000),
    expiry: expiringKeys(kv, 10_000),
    transfers: await transfers(kv),
    jobs: jobs(kv),
    events: events(kv),
    watches: await watches(kv, () => cluster.connect()),
    backups: backups(processes, cluster),
  };
  const meter = new Meter(cluster);
  let restarts = 0;
  const operations = {
    ...workloads.overwrites.operations,
    ...workloads.deletes.operations,
    ...workloads.expiry.operations,
    ...workloads.transfers.operations,
    ...workloads.jobs.operations,
    ...workloads.events.operations,
    ...workloads.watches.operations,
    ...workloads.backups.operations,
    // Always the same node, because a restart hides a leak.
    restart() {
      meter.noteRestart();
      return cluster.restart(2, restarts++ % 2 === 0 ? 'SIGTERM' : 'SIGKILL');
    },
  };

  const durationMs = settings.minutes * MINUTE_MS;
  const sample = async () => onSample(await meter.takeSample());
  const counted = (kind: keyof typeof operations) => () => meter.count(kind, operations[kind]);
  const operate = (dueMs: number) => {
    const kind = MIX[below(MIX.length)] as keyof typeof PERCENT;
    return meter.time(kind, operations[kind], dueMs);
  };
  const limit = { operations: Infinity, durationMs };
  // A short run has shorter periods, so that it still includes every kind of operation.
  await Promise.all([
    runOpenLoop(operate, settings.rate, MAX_IN_FLIGHT, limit).then(sample),
    repeat(sample, Math.min(MINUTE_MS, durationMs / 8), durationMs),
    repeat(() => meter.readMemory(), 200, durationMs),
    repeat(counted('watch'), 1_000, durationMs),
    repeat(counted('connect'), 2_000, durationMs),
    repeat(counted('trim'), Math.min(MINUTE_MS, durationMs / 8), durationMs),
    repeat(counted('backup'), Math.min(4 * MINUTE_MS, durationMs / 8), durationMs),
    repeat(counted('restart'), Math.min(17.5 * MINUTE_MS, durationMs * 0.35), durationMs),
  ]);

  for (const [kind, error] of meter.failing) meter.noteProblem(`the last ${kind}`, error);
  const checked = { ...workloads, nodes: { check: () => checkNodes(cluster) } };
  for (const [name, workload] of Object.entries(checked)) {
    console.error(`checking ${name}`);
    await workload.check().catch((error: unknown) => meter.noteProblem(name, error));
  }
  return [...meter.problems.values()];
}

/** Runs `task` at the multiples of `periodMs` below `durationMs`, unless it is still running. */
async function repeat(
  task: () => Promise<void>,
  periodMs: number,
  durationMs: number,
): Promise<void> {
  const startMs = performance.now();
  for (let period = 1; period * periodMs < durationMs; period++) {
    const waitMs = startMs + period * periodMs - performance.now();
    if (waitMs >= 0) await sleep(waitMs).then(task);
  }
}

async function checkNodes(cluster: QuorateCluster): Promise<void> {
  const options = { endpoints: cluster.endpoints };
  await eventually(
    'the replicas are equal',
    async () => (await kvctl('verify', options)).code === 0,
  );
  await kvctlOk('verify --deep', options);
  assert(!cluster.log.includes('assertion.failed'), 'an assertion has failed in a node');
}
