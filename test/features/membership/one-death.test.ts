import { expect, test } from 'vitest';
import { adding, onChangeStage, replacing, type ChangeStage } from './change-stage.js';
import type { MemberChange } from '../../../src/core/members/member-change.js';

/** Kills a node after the switch, before any joining replica has read it. */
async function dieAtSwitch(stage: ChangeStage, change: MemberChange, id: string): Promise<void> {
  await stage.switchTo(change, id);
  stage.machine(id).crash(true);
}

test.each([
  ['stays', 'abc', 'n2'],
  ['stays', 'aaa', 'n2'],
  ['leaves', 'abc', 'n3'],
])('QUORUM outlives a replica that %s and dies at the switch, in zones %s', (_, zones, id) =>
  onChangeStage({ zones: zones.split(''), spares: 1 }, async (stage) => {
    const kv = await stage.connect();
    await kv.put('key', 'value');
    await dieAtSwitch(stage, replacing('n3', 'n4'), id);
    expect(await kv.get('key')).toBe('value');
  }),
);

test('keys whose joining replica needs a dead node have QUORUM again once it is declared dead', () =>
  onChangeStage({ zones: ['a', 'a', 'b'], spares: 1 }, async (stage) => {
    const kv = await stage.connect();
    await kv.put('key', 'value');
    const firstPage = () => kv.scan({ timeoutMs: 300 })[Symbol.asyncIterator]().next();
    await dieAtSwitch(stage, adding('n4', 'b'), 'n3');
    await expect(firstPage()).rejects.toMatchObject({ retryable: true });
    await stage.begin({ ...adding('n4', 'b'), absent: ['n3'] });
    await stage.until(() => stage.node('n4').replica.list.isWhole);
    expect(await firstPage()).toMatchObject({ value: { keyText: 'key' } });
  }));
