// A watch learns of changes from one replica, its feeder. To find writes that it has missed, the
// feeder compares its records with those of another replica. A stage is not a record yet, so both
// the comparison and the start of a watch must wait for stages.
//
// - `onNodes('abc')` simulates n1, n2 and n3, one node per zone letter, in virtual time.
// - `transactionOf(sim, writes, checks)` builds a transaction. Undefined means deleted or absent.
// - `pauseRecovery` keeps replicas from settling abandoned stages.
// - `holdBack` holds one kind of call to all nodes, or to the given ones. `deliver()` sends the
//   held calls on, and `stop()` only lets later calls pass.
// - `stagedOn` lists the nodes with a stage on disk.
// - `around(Class, 'method', instead)` replaces a method until the test ends. `instead` gets the
//   original method, the arguments and the instance.

import { describe, expect, test, vi } from 'vitest';
import { ReadGate } from '../../../src/replica/reads/read-gate.js';
import { WatchRecorder } from '../watch/watch-recorder.js';
import { around } from '../transactions/interference.js';
import { commit, holdBack, onNodes, pauseRecovery, stagedOn, transactionOf } from './scenes.js';

// The coordinator and one other replica vote, the third replica misses the commit, and then the
// coordinator dies.
describe.each(['the feeder', 'the replica that the feeder compares with'])(
  'an acknowledged commit that is left only as a stage on %s',
  (who) => {
    /**
     * Returns the changes that a watch has delivered when its resolved timestamp passes the commit.
     */
    const watch = ({ hasDefect }: { hasDefect: boolean }) =>
      onNodes(
        'abc',
        async (sim) => {
          const seen = new WatchRecorder((await sim.connect()).watch({ from: 'now' }));
          // Let the watch start, and choose its feeder. `seen.lines` lists its changes as
          // `key=value`.
          await sim.sleep(1_000);
          await sim.until(() => sim.feeders.length === 1);
          const feeder = sim.feeders[0]?.id ?? '';
          const [coordinator = '', peer = ''] = ['n1', 'n2', 'n3'].filter((id) => id !== feeder);
          const [holder, nonVoter] = who === 'the feeder' ? [feeder, peer] : [peer, feeder];
          // A comparison awaits `whenReleased`. With the defect, that resolves despite the stage.
          if (hasDefect)
            vi.spyOn(sim.node(holder).replica.stages, 'whenReleased').mockResolvedValue(undefined);
          const resume = pauseRecovery();
          const held = [holdBack(sim, 'stage', nonVoter), holdBack(sim, 'release')];
          expect(await commit(sim, coordinator, transactionOf(sim, { a: 'new', b: 'new' }))).toBe(
            'applied',
          );
          const committedMs = sim.wallMs;
          sim.machine(coordinator).crash(/* powerLoss */ true);
          // Comparisons run meanwhile, while the stage is still undecided.
          await sim.sleep(2_500);
          expect(stagedOn(sim)).toBe([coordinator, holder].sort().join(' '));
          expect(sim.feeders.map(({ id }) => id)).toEqual([feeder]);
          for (const calls of held) calls.stop();
          resume();
          await sim.until(() => seen.resolvedMs > committedMs);
          return seen.lines.sort();
        },
        { antiEntropyMs: 200 },
      );

    test('is delivered before the resolved timestamp passes it', async () => {
      expect(await watch({ hasDefect: false })).toEqual(['a=new', 'b=new']);
    });

    test('is never delivered with the planted defect that comparisons do not wait for stages', async () => {
      expect(await watch({ hasDefect: true })).toEqual([]);
    });
  },
);

/**
 * Starts a watch between a commit's acknowledgement and its release, and then writes `b`. Returns
 * the changes that the watch delivers.
 */
function watchAfterCommit(): Promise<string[]> {
  return onNodes('abc', async (sim) => {
    const kv = await sim.connect();
    const releases = holdBack(sim, 'release');
    await kv.transaction().put('a', 'before').commit();
    const seen = new WatchRecorder(kv.watch({ from: 'now' }));
    // The watch reaches its feeder before the releases reach the three replicas.
    await sim.sleep(10);
    expect(await releases.deliver()).toHaveLength(3);
    // The first resolved timestamp shows that the watch has started.
    await sim.until(() => seen.resolvedMs > 0);
    await kv.put('b', 'after');
    await sim.until(() => seen.lines.includes('b=after'));
    return seen.lines;
  });
}

describe('a commit that was acknowledged just before a watch starts from now', () => {
  test('is not delivered as a change', async () => {
    expect(await watchAfterCommit()).toEqual(['b=after']);
  });

  test('is delivered as a change with the planted defect that the watch does not wait for the release', async () => {
    // `beforeScan` reports the stages that the start of a watch must wait for. This reports none.
    around(ReadGate, 'beforeScan', () => undefined);
    expect(await watchAfterCommit()).toEqual(['a=before', 'b=after']);
  });
});
