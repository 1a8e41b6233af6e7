import { describe, expect, test, vi } from 'vitest';
import { StageTable } from '../../../src/replica/stages/stage-table.js';
import { SimBackups } from '../backup/sim-backups.js';
import { around, withoutHedging } from '../transactions/interference.js';
import { RecordedTransactions } from '../transactions/recorded-transactions.js';
import {
  commit,
  commitUnreleased,
  holdBack,
  onNodes,
  pauseRecovery,
  stagedOn,
  transactionOf,
} from './scenes.js';

function savedBy({ taken }: SimBackups): string[] {
  return Array.from(taken[0]?.saved ?? [], ([key, { value }]) => `${key}=${value}`);
}

function backUpWhileStaged(): Promise<string[]> {
  return onNodes('abc', async (sim) => {
    const resume = await commitUnreleased(sim, transactionOf(sim, { a: 'new', b: 'new' }));
    const closing = vi.spyOn(sim.node('n1').replica.stages, 'closeUpTo');
    const backups = new SimBackups(sim.world);
    const taking = backups.take(await sim.connect());
    await sim.until(() => closing.mock.calls.length > 0);
    await sim.sleep(50);
    expect(stagedOn(sim)).toBe('n1 n2 n3');
    resume();
    await taking;
    return savedBy(backups);
  });
}

describe('an acknowledged commit that is still staged when a snapshot closes', () => {
  test('is in the backup', async () => {
    expect(await backUpWhileStaged()).toEqual(['a=new', 'b=new']);
  });

  test('is missing if the snapshot does not wait', async () => {
    around(StageTable, 'closeUpTo', async (close, given) => void close(...given));
    expect(await backUpWhileStaged()).toEqual([]);
  });
});

function judgeLateStage(): Promise<string[]> {
  return onNodes('abc', async (sim) => {
    withoutHedging();
    const [log, backups] = [new RecordedTransactions(), new SimBackups(sim.world)];
    const stages = holdBack(sim, 'stage');
    const committing = log.commit(await sim.connect(), new Map(), ['a', 'b']);
    await backups.take(await sim.connect());
    expect(await stages.deliver()).toHaveLength(3);
    await committing;
    expect([log.steps[0]?.status, savedBy(backups)]).toEqual(['ok', []]);
    return log.judge(backups.taken).map(({ law }) => law);
  });
}

describe('a stage from before the moment that arrives after the snapshot has closed', () => {
  test('commits with a version after the moment', async () => {
    expect(await judgeLateStage()).toEqual([]);
  });

  test('commits into the past of the backup if replicas still vote', async () => {
    around(StageTable, 'closeUpTo', (_, __, stages) => stages.whenReleased());
    expect(await judgeLateStage()).toEqual(['atomic-backup']);
  });
});

test('a backup has all of a commit whose key is overwritten in the batch of the release', () =>
  onNodes('abc', async (sim) => {
    pauseRecovery();
    const releases = holdBack(sim, 'release');
    expect(await commit(sim, 'n1', transactionOf(sim, { a: 'new', b: 'new' }))).toBe('applied');
    const closing = vi.spyOn(sim.node('n1').replica.stages, 'closeUpTo');
    const backups = new SimBackups(sim.world);
    const taking = backups.take(await sim.connect());
    await sim.until(() => closing.mock.calls.length > 0);
    const [write] = sim.node('n1').replica.stages.list()[0]?.writes ?? [];
    await Promise.all([
      releases.deliver(),
      ...['n1', 'n2', 'n3'].map((id) => sim.store([id], 'a', 'later')),
    ]);
    await taking;
    expect([write?.isSuperseded, savedBy(backups)]).toEqual([true, ['a=new', 'b=new']]);
  }));
