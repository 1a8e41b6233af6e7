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

const ACCOUNTS = ['a', 'b', 'c', neighborOf('a')];

/** Strikes one node, and returns once it has recovered. */
async function strike(sim: ChangingCluster, stream: Stream): Promise<void> {
  const machine = stream.pick(sim.world.nodes);
  const { id, disk } = machine;
  const fault = stream.pick(['power', 'wipe', 'old folder', 'record', 'syncs', 'hang']);
  const folder = disk.backup();
  if (fault === 'power') machine.crash(true);
  if (fault === 'wipe') sim.wipe(id);
  if (fault === 'record') sim.damage(id, stream.pick(ACCOUNTS));
  if (fault === 'syncs') disk.failureChance = 0.3;
  if (fault === 'hang') disk.hangs = 'writes';
  await sim.sleep(stream.below(600));
  if (fault === 'old folder') {
    machine.crash(true);
    disk.restore(folder, 'damaged');
  }
  Object.assign(disk, { failureChance: 0, hangs: 'nothing' });
  machine.start();
  await sim.until(() => isConnected(sim) && disk.flippedKeys().length === 0);
}

// Lost and late calls keep stages on disk, so that faults meet them far more often than usual.
test.each(Array.from({ length: 24 }, (_, seed) => seed))(
  'increments are atomic and counted once through faults, seed %i',
  (seed) =>
    onNodes(
      seed % 4 === 3 ? 'abcde' : 'abc',
      async (sim) => {
        const stream = createStream(seed, 'faults');
        let [isOver, votes] = [false, 0];
        around(StageGroup, 'reserveSpace', (reserve, given) => (votes++, reserve(...given)));
        around(LocalReplica, 'apply', (apply, [call, slot], { nodeId }) => {
          if (!isStageStep(call.source) || stream.chance(0.7)) return apply(call, slot);
          const lose = () =>
            call.onApplied(slot, { kind: 'failed', code: 'UNAVAILABLE', message: 'lost' });
          sim
            .machine(nodeId)
            .process?.post(
              stream.exponential(40),
              stream.chance(0.5) ? lose : () => apply(call, slot),
            );
        });
        const acknowledged = new Map(ACCOUNTS.map((key) => [key, 0]));
        const count = (keys: string[]): void => {
          for (const key of keys) acknowledged.set(key, Number(acknowledged.get(key)) + 1);
        };
        const unknown = new Map<string, string[]>();
        const staleReads: string[] = [];
        const work = async (): Promise<void> => {
          const kv = await sim.connect();
          for (;;) {
            await sim.sleep(stream.below(250));
            if (isOver) return;
            const keys = [...new Set([stream.pick(ACCOUNTS), stream.pick(ACCOUNTS)])];
            try {
              let builder = kv.transaction();
              for (const key of keys) {
                const least = Number(acknowledged.get(key));
                const value = (await kv.get(key)) as string;
                if (!(Number(value) >= least)) staleReads.push(`${key}: ${value} < ${least}`);
                builder = builder.check(key, { value }).put(key, `${Number(value) + 1}`);
              }
              if ((await builder.commit({ timeoutMs: 500 })).committed) count(keys);
            } catch (error) {
              if (!(error instanceof KvError)) throw error;
              if (error.outcome === 'unknown') unknown.set(error.requestId as string, keys);
            }
          }
        };
        const kv = await sim.connect();
        for (const key of ACCOUNTS) await kv.put(key, '0', { consistency: 'ALL' });
        const workers = [work(), work(), work()];
        for (let i = 0; i < 5; i++) {
          await sim.sleep(700);
          await strike(sim, stream);
        }
        isOver = true;
        await Promise.all(workers);
        for (const [id, keys] of unknown)
          if ((await kv.outcome(id)).result === 'applied') count(keys);
        await sim.until(() => stagedOn(sim) === '');
        expect([staleReads, await kv.getMany(ACCOUNTS)]).toEqual([
          [],
          [...acknowledged.values()].map(String),
        ]);
        expect(votes).toBeGreaterThan(20);
      },
      { antiEntropyMs: 1_000 },
    ),
);
