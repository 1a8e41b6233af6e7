// A randomized test of staged commits. Three clients increment counters in transactions, while
// stage messages are lost or delayed, and one node after another suffers a fault. No read may miss
// an acknowledged increment, and each counter must end at the number of its committed increments.
//
// `onNodes` simulates one node per zone letter, in virtual time. `stream` is a seeded random
// generator.
// `around(Class, 'method', instead)` replaces a method until the test ends. `instead` gets the
// original method, the arguments and the instance.

import { expect, test } from 'vitest';
import { KvError } from '../../../src/core/errors.js';
import { isStageStep } from '../../../src/io/messages/peer.js';
import { StageGroup } from '../../../src/replica/stages/stage-group.js';
import { LocalReplica } from '../../../src/replica/local-replica.js';
import { createStream, type Stream } from '../../sim/world/seed.js';
import type { ChangingCluster } from '../membership/changing-cluster.js';
import { around } from '../transactions/interference.js';
import { isConnected, neighborOf } from './safeguards.js';
import { onNodes, stagedOn } from './scenes.js';

/** Two of the keys share a partition. */
const COUNTERS = ['a', 'b', 'c', neighborOf('a')];
const SEEDS = 24;
const FAULTS_PER_RUN = 5;
const MIN_VOTES = 20;
const MEAN_DELAY_MS = 40;
const MAX_CLIENT_PAUSE_MS = 250;
const BETWEEN_FAULTS_MS = 700;
const MAX_FAULT_MS = 600;

/** Injects a random fault into a random node, and returns once the cluster has recovered. */
async function injectFault(sim: ChangingCluster, stream: Stream): Promise<void> {
  const machine = stream.pick(sim.world.nodes);
  const { id, disk } = machine;
  const fault = stream.pick([
    'power failure',
    'wiped disk',
    'old folder',
    'damaged record',
    'failing syncs',
    'hanging writes',
  ]);
  const folder = disk.backup();
  if (fault === 'power failure') machine.crash(/* powerLoss */ true);
  if (fault === 'wiped disk') sim.wipe(id);
  if (fault === 'damaged record') sim.damage(id, stream.pick(COUNTERS));
  if (fault === 'failing syncs') disk.failureChance = 0.3;
  if (fault === 'hanging writes') disk.hangs = 'writes';
  await sim.sleep(stream.below(MAX_FAULT_MS));
  if (fault === 'old folder') {
    machine.crash(/* powerLoss */ true);
    disk.restore(folder, 'damaged');
  }
  Object.assign(disk, { failureChance: 0, hangs: 'nothing' });
  machine.start();
  // Wait until all nodes serve, and no damaged record is left.
  await sim.until(() => isConnected(sim) && disk.flippedKeys().length === 0);
}

test.each(Array.from({ length: SEEDS }, (_, seed) => seed))(
  'transactions increment their counters exactly once despite faults, with seed %i',
  (seed) =>
    onNodes(
      // Every fourth run has five replicas.
      seed % 4 === 3 ? 'abcde' : 'abc',
      async (sim) => {
        const stream = createStream(seed, 'faults');
        let [isOver, votes] = [false, 0];
        // A replica reserves space once for each vote.
        around(StageGroup, 'reserveSpace', (reserve, given) => (votes++, reserve(...given)));
        // 30% of the stage messages are delayed, and half of those are then lost. That keeps stages
        // on disk, so that faults meet them far more often than usual.
        around(LocalReplica, 'apply', (apply, [call, slot], { nodeId }) => {
          if (!isStageStep(call.source) || stream.chance(0.7)) return apply(call, slot);
          const lose = () =>
            call.onApplied(slot, { kind: 'failed', code: 'UNAVAILABLE', message: 'lost' });
          sim
            .machine(nodeId)
            .process?.post(
              stream.exponential(MEAN_DELAY_MS),
              stream.chance(0.5) ? lose : () => apply(call, slot),
            );
        });
        // By key: the number of increments that are known to have committed.
        const acknowledged = new Map(COUNTERS.map((key) => [key, 0]));
        const countIncrements = (keys: string[]): void => {
          for (const key of keys) acknowledged.set(key, Number(acknowledged.get(key)) + 1);
        };
        // By request id: the keys of each commit whose outcome is unknown.
        const unknown = new Map<string, string[]>();
        const staleReads: string[] = [];
        const runClient = async (): Promise<void> => {
          const kv = await sim.connect();
          for (;;) {
            await sim.sleep(stream.below(MAX_CLIENT_PAUSE_MS));
            if (isOver) return;
            const keys = [...new Set([stream.pick(COUNTERS), stream.pick(COUNTERS)])];
            try {
              let builder = kv.transaction();
              for (const key of keys) {
                const least = Number(acknowledged.get(key));
                const value = (await kv.get(key)) as string;
                if (!(Number(value) >= least)) staleReads.push(`${key}: ${value} < ${least}`);
                builder = builder.check(key, { value }).put(key, `${Number(value) + 1}`);
              }
              if ((await builder.commit({ timeoutMs: 500 })).committed) countIncrements(keys);
            } catch (error) {
              if (!(error instanceof KvError)) throw error;
              if (error.outcome === 'unknown') unknown.set(error.requestId as string, keys);
            }
          }
        };
        const kv = await sim.connect();
        for (const key of COUNTERS) await kv.put(key, '0', { consistency: 'ALL' });
        const clients = [runClient(), runClient(), runClient()];
        for (let i = 0; i < FAULTS_PER_RUN; i++) {
          await sim.sleep(BETWEEN_FAULTS_MS);
          await injectFault(sim, stream);
        }
        isOver = true;
        await Promise.all(clients);
        for (const [id, keys] of unknown)
          if ((await kv.outcome(id)).result === 'applied') countIncrements(keys);
        await sim.until(() => stagedOn(sim) === '');
        expect([staleReads, await kv.getMany(COUNTERS)]).toEqual([
          [],
          [...acknowledged.values()].map(String),
        ]);
        // The run must really have used stages.
        expect(votes).toBeGreaterThan(MIN_VOTES);
      },
      { antiEntropyMs: 1_000 },
    ),
);
