import { expect, test } from 'vitest';
import { KNOWS } from '../../../src/io/messages/link.js';
import { NEEDS_KEY } from '../../../src/replica/store/meta.js';
import {
  adding,
  onChangeStage,
  replicating,
  type ChangeStage,
} from '../membership/change-stage.js';

const FEATURE = 'nine-replicas';
const EARLIER = KNOWS.filter((name) => name !== FEATURE);

async function restartWith(
  stage: ChangeStage,
  id: string,
  knows: readonly string[],
): Promise<void> {
  const machine = stage.machine(id);
  machine.crash(false);
  machine.knows = knows;
  machine.start();
  await stage.sleep(3_000);
}

/** The nodes whose folders the earlier release refuses. */
function upgradedFolders({ world }: ChangeStage): string[] {
  return world.members.nodes
    .filter(({ disk }) => Buffer.from(disk.holds(NEEDS_KEY) ?? []).includes(FEATURE))
    .map(({ id }) => id);
}

test('finalizing, five replicas and a dry run with six all keep the way back', () =>
  onChangeStage({ spares: 0 }, async (stage) => {
    await stage.node('n1').finalizer.finalize([], stage.deadlineOn('n1'));
    await stage.change(replicating(5));
    await stage.node('n1').members.begin(replicating(6), stage.deadlineOn('n1'), true);
    expect(upgradedFolders(stage)).toEqual([]);
  }));

test('six replicas are refused until every member has been upgraded', () =>
  onChangeStage({ spares: 0 }, async (stage) => {
    await restartWith(stage, 'n3', EARLIER);
    await expect(stage.begin(replicating(6))).rejects.toMatchObject({
      code: 'NOT_SUPPORTED',
      message: 'an earlier release still runs on n3',
    });
    expect(upgradedFolders(stage)).toEqual([]);
    await restartWith(stage, 'n3', KNOWS);
    await stage.change(replicating(6));
    expect(upgradedFolders(stage)).toEqual(['n1', 'n2', 'n3']);
  }));

test('a member that is down must be declared absent, and catches up later', () =>
  onChangeStage({ spares: 0 }, async (stage) => {
    stage.machine('n3').crash(false);
    await stage.sleep(1_000);
    await expect(stage.begin(replicating(6))).rejects.toMatchObject({
      code: 'UNAVAILABLE',
      outcome: 'none',
    });
    await stage.change(replicating(6, 'n3'));
    await restartWith(stage, 'n3', KNOWS);
    expect(upgradedFolders(stage)).toEqual(['n1', 'n2', 'n3']);
  }));

test('a cluster that starts with six replicas needs the feature, also on nodes that join', () =>
  onChangeStage({ replication: 6, spares: 1 }, async (stage) => {
    expect(upgradedFolders(stage)).toEqual(['n1', 'n2', 'n3']);
    await stage.change(adding('n4'));
    expect(upgradedFolders(stage)).toEqual(['n1', 'n2', 'n3', 'n4']);
  }));
