import { describe, expect, test, vi } from 'vitest';
import { ReadGate } from '../../../src/replica/reads/read-gate.js';
import { WatchRecorder } from '../watch/watch-recorder.js';
import { around } from '../transactions/interference.js';
import { commit, holdBack, onNodes, pauseRecovery, stagedOn, transactionOf } from './scenes.js';

// One replica misses the commit, and then the coordinator dies.
describe.each(['the feeder', 'the compared peer'])(
  'an acknowledged commit that only %s has, as a stage',
  (who) => {
    /** Returns what the watcher has when its resolved timestamp passes the commit. */
    const watch = (isPlanted: boolean) =>
      onNodes(
        'abc',
        async (sim) => {
          const seen = new WatchRecorder((await sim.connect()).watch({ from: 'now' }));
          await sim.sleep(1_000);
          await sim.until(() => sim.feeders.length === 1);
          const feeder = sim.feeders[0]?.id ?? '';
          const [coordinator = '', peer = ''] = ['n1', 'n2', 'n3'].filter((id) => id !== feeder);
          const [holder, behind] = who === 'the feeder' ? [feeder, peer] : [peer, feeder];
          if (isPlanted)
            vi.spyOn(sim.node(holder).replica.stages, 'whenReleased').mockResolvedValue(undefined);
          const resume = pauseRecovery();
          const lost = [holdBack(sim, 'stage', behind), holdBack(sim, 'release')];
          expect(await commit(sim, coordinator, transactionOf(sim, { a: 'new', b: 'new' }))).toBe(
            'applied',
          );
          const committedMs = sim.wallMs;
          sim.machine(coordinator).crash(true);
          await sim.sleep(2_500);
          expect(stagedOn(sim)).toBe([coordinator, holder].sort().join(' '));
          expect(sim.feeders.map(({ id }) => id)).toEqual([feeder]);
          for (const calls of lost) calls.stop();
          resume();
          await sim.until(() => seen.resolvedMs > committedMs);
          return seen.lines.sort();
        },
        { antiEntropyMs: 200 },
      );

    test('is delivered before the resolved timestamp passes it', async () => {
      expect(await watch(false)).toEqual(['a=new', 'b=new']);
    });

    test('is skipped if the comparison does not wait', async () => {
      expect(await watch(true)).toEqual([]);
    });
  },
);

function watchAfterCommit(): Promise<string[]> {
  return onNodes('abc', async (sim) => {
    const kv = await sim.connect();
    const releases = holdBack(sim, 'release');
    await kv.transaction().put('a', 'before').commit();
    const seen = new WatchRecorder(kv.watch({ from: 'now' }));
    await sim.sleep(10);
    expect(await releases.deliver()).toHaveLength(3);
    await sim.until(() => seen.resolvedMs > 0);
    await kv.put('b', 'after');
    await sim.until(() => seen.lines.includes('b=after'));
    return seen.lines;
  });
}

describe('a commit that was acknowledged just before a watch from now', () => {
  test('is not a change', async () => {
    expect(await watchAfterCommit()).toEqual(['b=after']);
  });

  test('arrives as a change if the watch does not wait for the release', async () => {
    around(ReadGate, 'beforeScan', () => undefined);
    expect(await watchAfterCommit()).toEqual(['a=before', 'b=after']);
  });
});
