// One node of a simulated cluster dies just as a membership change switches to the new replicas.
import { expect, test } from 'vitest';
import {
  adding,
  withChangingCluster,
  replacing,
  type ChangingCluster,
} from './changing-cluster.js';
import type { MemberChange } from '../../../src/core/members/member-change.js';

/** Kills a node after the switch, before any joining replica has finished copying from it. */
async function dieAtSwitch(sim: ChangingCluster, change: MemberChange, id: string): Promise<void> {
  await sim.switchTo(change, /* misses the switch */ id);
  sim.machine(id).crash(/* powerLoss */ true);
}

test.each([
  // n4 replaces n3. Each row: the role of the node that dies, the zone of each member, and that
  // node.
  ['stays', 'abc', 'n2'],
  ['stays', 'aaa', 'n2'],
  ['leaves', 'abc', 'n3'],
])(
  'a QUORUM read succeeds although a replica that %s dies at the switch, in zones %s',
  (_, zones, id) =>
    withChangingCluster({ zones: zones.split(''), spares: 1 }, async (sim) => {
      const kv = await sim.connect();
      await kv.put('key', 'value');
      await dieAtSwitch(sim, replacing('n3', 'n4'), id);
      expect(await kv.get('key')).toBe('value');
    }),
);

test('keys whose joining replica needs a dead node have QUORUM again once it is declared dead', () =>
  withChangingCluster({ zones: ['a', 'a', 'b'], spares: 1 }, async (sim) => {
    const kv = await sim.connect();
    await kv.put('key', 'value');
    const firstPage = () => kv.scan({ timeoutMs: 300 })[Symbol.asyncIterator]().next();
    // n4 must copy from n3, the only other node of its zone.
    await dieAtSwitch(sim, adding('n4', /* zone */ 'b'), 'n3');
    await expect(firstPage()).rejects.toMatchObject({ retryable: true });
    // Repeating the request with `absent` declares n3 dead.
    await sim.begin({ ...adding('n4', /* zone */ 'b'), absent: ['n3'] });
    await sim.until(() => sim.node('n4').replica.memberList.hasAllPartitions);
    expect(await firstPage()).toMatchObject({ value: { keyText: 'key' } });
  }));
