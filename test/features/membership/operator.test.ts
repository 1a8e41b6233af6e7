import { expect, test } from 'vitest';
import { EVERY_PARTITION } from '../../../src/core/members/member-list.js';
import { memberStateOf } from '../../../src/node/status.js';
import {
  adding,
  KEY,
  onChangeStage,
  removing,
  replacing,
  type ChangeStage,
} from './change-stage.js';

const FIVE = { zones: ['a', 'a', 'a', 'a', 'a'] };
const RESCUE = { kind: 'rescue', lost: ['n3', 'n4', 'n5'], absent: [] } as const;

async function crash(stage: ChangeStage, ids: readonly string[]): Promise<void> {
  for (const id of ids) stage.machine(id).crash(true);
  await stage.sleep(3_000);
}

async function start(stage: ChangeStage, ids: readonly string[]): Promise<void> {
  for (const id of ids) stage.machine(id).start();
  await stage.sleep(35_000);
}

test('nodes that a rescue has given up stay out, also if they restart among themselves', () =>
  onChangeStage(FIVE, async (stage) => {
    await (await stage.connect()).put('key', 'value', { consistency: 'ALL' });
    const holders = RESCUE.lost.filter((id) => stage.has(id));
    await crash(stage, RESCUE.lost);
    await stage.change(RESCUE);
    await start(stage, RESCUE.lost);
    await crash(stage, ['n1', 'n2', ...RESCUE.lost]);
    await start(stage, RESCUE.lost);
    for (const id of RESCUE.lost) {
      expect(memberStateOf(stage.node(id))).toEqual({
        state: 'removed',
        reason: expect.stringMatching(/rescue.*empty its folder/),
      });
      expect(await stage.write(id, 1)).toMatchObject({ kind: 'refused' });
    }
    expect(RESCUE.lost.filter((id) => stage.has(id))).toEqual(holders);
  }));

test('a node that a rescue has given up can be added again, but only with an empty folder', () =>
  onChangeStage(FIVE, async (stage) => {
    await crash(stage, RESCUE.lost);
    await stage.change(RESCUE);
    await start(stage, ['n3']);
    await expect(stage.begin(adding('n3'))).rejects.toThrow('from before the rescue');
    stage.wipe('n3');
    await stage.sleep(5_000);
    await stage.change(adding('n3'));
    expect(memberStateOf(stage.node('n3'))).toBeUndefined();
  }));

test('a removed node stays out when it restarts alone', () =>
  onChangeStage({}, async (stage) => {
    await stage.change(removing('n3'));
    await stage.sleep(3_000);
    await crash(stage, ['n1', 'n2', 'n3']);
    await start(stage, ['n3']);
    expect(memberStateOf(stage.node('n3'))?.reason).toContain('Stop it');
    expect(await stage.write('n3', 1)).toMatchObject({ kind: 'refused' });
  }));

test('a rescue names the partitions of which no copy is left', () =>
  onChangeStage(FIVE, async (stage) => {
    await crash(stage, RESCUE.lost);
    const { layout } = stage.world.members;
    const gone = EVERY_PARTITION.filter((at) => layout.replicasOf(at).every(({ id }) => id > 'n2'));
    expect(gone).not.toEqual([]);
    expect((await stage.begin(RESCUE)).withoutCopy).toEqual(gone);
  }));

test('a replacement or a rescue that is over can be repeated, and changes nothing', () =>
  onChangeStage({}, async (stage) => {
    const rescue = { kind: 'rescue', lost: ['n2', 'n4'], absent: [] } as const;
    await crash(stage, ['n3']);
    await stage.change(replacing('n3', 'n4', 'n3'));
    expect((await stage.begin(replacing('n3', 'n4', 'n3'))).change).toBe('');
    await expect(stage.begin(replacing('n9', 'n2'))).rejects.toThrow('none of the members');
    await crash(stage, rescue.lost);
    await stage.change(rescue);
    expect(await stage.begin(rescue)).toMatchObject({ change: '', endangered: [] });
  }));

test('a node that answers cannot be declared dead or absent', () =>
  onChangeStage({}, async (stage) => {
    const request = (...absent: string[]) =>
      stage.node('n1').members.request(replacing('n3', 'n4', ...absent), stage.deadlineOn('n1'));
    for (const id of ['n1', 'n2', 'n3'])
      await expect(request(id)).rejects.toThrow(`${id} is not down`);
    expect(stage.list.version).toBe(1);
    await crash(stage, ['n3']);
    expect((await request('n3')).change).toContain('n3 leaves');
  }));

test('explain says of a replica that is being rebuilt that it is', () =>
  onChangeStage({}, async (stage) => {
    await crash(stage, ['n2']);
    stage.wipe('n3');
    await stage.sleep(10_000);
    const copies = await stage.node('n1').coordinator.explain(KEY, stage.deadlineOn('n1'));
    const of = (id: string) => JSON.stringify(copies.find(({ node }) => node === id));
    expect(of('n3')).toContain('being rebuilt');
    expect(of('n2')).toContain('not connected');
  }));
