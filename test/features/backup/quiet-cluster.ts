import type { BackupChain } from '../../../cli/commands/backup/chain.js';
import { checkRestore, restoreKeys } from '../../../cli/commands/backup/restore-run.js';
import { RestoreTally, type RestoreJob } from '../../../cli/commands/backup/restore-job.js';
import { selectPrefixes } from '../../../cli/commands/backup/selection.js';
import { bytesCodec } from '../../../src/client/api/codecs/codec.js';
import { connectionOf } from '../../../src/client/connect-through.js';
import type { Kv } from '../../../src/client/api/types/kv.js';
import { holdSnapshot, type Snapshot } from '../../../src/client/keys/bulk/snapshot.js';
import { DEFAULT_TIMING } from '../../../src/core/maintenance-timing.js';
import type { Defect } from '../../sim/defects/defect.js';
import { drawShape } from '../../sim/world/shape.js';
import { Trace } from '../../sim/world/trace.js';
import { World } from '../../sim/world/world.js';
import { SimCluster } from '../../sim/world/sim-cluster.js';

interface ClusterOptions {
  readonly nodes?: number;
  readonly replication?: number;
  /** The virtual time that passes before the nodes start. */
  readonly laterMs?: number;
  readonly defect?: Defect;
}

/**
 * Runs a test on a simulated cluster without random faults. Anti-entropy runs only once an hour, so
 * it does not interfere.
 */
export function onQuietCluster<T>(
  { nodes = 3, replication = 3, laterMs = 0, defect }: ClusterOptions,
  run: (sim: SimCluster, kv: Kv<string>) => Promise<T>,
): Promise<T> {
  const shape = {
    ...drawShape({ seed: 1, nodes, clients: 1 }),
    replication,
    tempo: { delayMs: 0.3, grainMs: 0, tailChance: 0 },
    disk: { syncMs: 1, readMs: 0.05, walkMs: 0.2, openMs: 20 },
    skewMs: 0,
    driftRate: 0,
    upkeep: { ...DEFAULT_TIMING, antiEntropyMs: 3_600_000, maxRequestMs: 5_000 },
  };
  const world = new World(shape, new Trace(0), [], defect);
  return world.kernel.run(async () => {
    const sim = new SimCluster(world);
    await sim.sleep(laterMs);
    for (const node of world.nodes) node.start();
    await sim.until(() => world.nodes.every(({ node }) => node?.replica.connected));
    await sim.sleep(2_000);
    return run(sim, await sim.connect());
  });
}

export function holdSnapshotVia(kv: object, retryForMs = 0): Promise<Snapshot> {
  return holdSnapshot(connectionOf(kv), { timeoutMs: 2_000, retryForMs, pageSize: 7 });
}

export function buildRestoreJob(
  kv: Kv<string>,
  chain: BackupChain,
  overrides: Partial<RestoreJob>,
): RestoreJob {
  return {
    ...selectPrefixes(chain),
    kv: kv.withCodec(bytesCodec),
    onConflict: 'refuse',
    time: connectionOf(kv),
    giveUpMs: 20_000,
    onKeys() {},
    ...overrides,
  };
}

/** Checks and runs a restore of the chain, and returns its counts. */
export async function restoreInto(
  kv: Kv<string>,
  chain: BackupChain,
  overrides: Partial<RestoreJob> = {},
) {
  const job = buildRestoreJob(kv, chain, overrides);
  const plan = await checkRestore(job);
  const tally = new RestoreTally();
  await restoreKeys(job, tally, plan);
  return tally.counts;
}

export async function contentsOf(kv: Kv<string>): Promise<Record<string, string>> {
  const contents: Record<string, string> = {};
  for await (const { keyText, value } of kv.scan()) contents[keyText] = value;
  return contents;
}
