// A backup must contain every commit up to its snapshot's time, even a commit that exists only as
// stages. So a replica *closes* the snapshot (`closeUpTo`): it waits for the release of its stages
// up to that time, and votes for no further stage up to that time.
//
// - `onNodes('abc')` simulates n1, n2 and n3, one node per zone letter, in virtual time.
// - `transactionOf(sim, writes, checks)` builds a transaction. Undefined means deleted or absent.
// - `commitUnreleased` commits through n1, but all nodes, or the given ones, keep the stage. It
//   pauses recovery (the settling of abandoned stages), and returns the function that resumes it.
// - `holdBack` holds one kind of call to all nodes, or to the given ones. `deliver()` sends the
//   held calls on, and `stop()` only lets later calls pass.
// - `stagedOn` lists the nodes with a stage on disk. `sim.store` writes a record directly to the
//   given replicas.
// - `around(Class, 'method', instead)` replaces a method until the test ends. `instead` gets the
//   original method, the arguments and the instance.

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

/** The contents of the first backup, as `key=value`. */
function savedBy({ taken }: SimBackups): string[] {
  return Array.from(taken[0]?.saved ?? [], ([key, { value }]) => `${key}=${value}`);
}

/** Takes a backup while an acknowledged commit is unreleased, and returns the backup's contents. */
function backUpWhileStaged(): Promise<string[]> {
  return onNodes('abc', async (sim) => {
    const resume = await commitUnreleased(sim, transactionOf(sim, { a: 'new', b: 'new' }));
    const closing = vi.spyOn(sim.node('n1').replica.stages, 'closeUpTo');
    const backups = new SimBackups(sim.world);
    const taking = backups.take(await sim.connect());
    await sim.until(() => closing.mock.calls.length > 0);
    // With the planted defect, the snapshot goes ahead during this time, without the commit.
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

  test('is missing from the backup with the planted defect that the snapshot does not wait', async () => {
    // The replica still closes the snapshot, but does not await the release of its stages.
    around(StageTable, 'closeUpTo', async (close, given) => void close(...given));
    expect(await backUpWhileStaged()).toEqual([]);
  });
});

/**
 * Delays a transaction's stages until a backup has finished without it. Returns the laws (checks of
 * the recorded history) that are broken.
 */
function deliverStageAfterBackup(): Promise<string[]> {
  return onNodes('abc', async (sim) => {
    // The SDK must not send the delayed commit to a second coordinator.
    withoutHedging();
    const [log, backups] = [new RecordedTransactions(), new SimBackups(sim.world)];
    const stages = holdBack(sim, 'stage');
    // Commit a transaction that writes `a` and `b`, and record it in the history.
    const committing = log.commit(await sim.connect(), /* checks */ new Map(), ['a', 'b']);
    await backups.take(await sim.connect());
    expect(await stages.deliver()).toHaveLength(3);
    await committing;
    // The commit has succeeded, and the backup is empty. That is consistent only if the commit's
    // version is after the snapshot's time, which the law `atomic-backup` checks.
    expect([log.steps[0]?.status, savedBy(backups)]).toEqual(['ok', []]);
    return log.judge(backups.taken).map(({ law }) => law);
  });
}

describe('a transaction whose stage is sent before a snapshot, but arrives after it has closed,', () => {
  test("commits with a version after the snapshot's time", async () => {
    expect(await deliverStageAfterBackup()).toEqual([]);
  });

  test('breaks the law atomic-backup with the planted defect that replicas still vote', async () => {
    // The replica still waits for its stages, but does not note the time up to which it must
    // refuse.
    around(StageTable, 'closeUpTo', (_, __, stages) => stages.whenReleased());
    expect(await deliverStageAfterBackup()).toEqual(['atomic-backup']);
  });
});

test('a backup has a whole commit, even if a later write to its key shares the batch of the release', () =>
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
    // `isSuperseded` confirms that the later write to `a` did share the batch of n1's release.
    expect([write?.isSuperseded, savedBy(backups)]).toEqual([true, ['a=new', 'b=new']]);
  }));
