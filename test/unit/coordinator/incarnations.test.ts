// A replica that loses its data gets a new incarnation, and the coordinator must no longer count
// its earlier answers. The coordinator is n1, and requests are at QUORUM.
//
// `peer(id).answer` responds to the oldest call of a replica: `applied` if it stored the record, or
// `kept` if it already had it. A request collects the responses to its client in `answers`, and a
// response without a `code` is a success.

import { describe, expect, test } from 'vitest';
import type { IncarnationChanges } from '../../../src/coordinator/peers/incarnations.js';
import { headerOf } from '../../../src/core/records/record.js';
import { createWorld, getOf, placementOf, putOf, recordAt } from './fixture.js';
import { ScriptedPeer } from './scripted-peer.js';

const NODES = ['n1', 'n2', 'n3'].map((id) => ({ id, zone: 'a' }));

/** Three scripted replicas. The test decides when one loses its data. */
function setUp() {
  const peers = new Map(NODES.map(({ id }) => [id, new ScriptedPeer(id)]));
  // `version` counts all data losses, and `changed` has that count as of each node's last loss.
  const changed = new Map<string, number>();
  const incarnations: IncarnationChanges & { version: number } = {
    version: 0,
    changedAt: (nodeId) => changed.get(nodeId) ?? 0,
  };
  const world = createWorld({
    placement: placementOf(NODES, () => [0, 1, 2]),
    peerOf: (id) => peers.get(id) as ScriptedPeer,
    incarnations,
  });
  return {
    ...world,
    peer: (id: string) => peers.get(id) as ScriptedPeer,
    loseData: (id: string) => changed.set(id, ++incarnations.version),
  };
}

const RECORD = recordAt('k', 'v', 0);

describe('an answer from before a data loss', () => {
  test('does not count for a write if the loss is reported before a quorum is complete', () => {
    const { coordinator, peer, loseData, hinted } = setUp();
    const put = putOf('k', RECORD, { receipt: true });
    coordinator.execute(put);
    peer('n3').answer({ kind: 'applied' });
    loseData('n3');
    peer('n1').answer({ kind: 'applied' });
    expect(put.answers).toEqual([]);
    peer('n2').answer({ kind: 'applied' });
    expect(put.answers).toMatchObject([{ code: undefined, receipt: { needed: 2, answered: 2 } }]);
    // n3 gets a hint for the key k.
    expect(hinted).toEqual(['n3 k']);
  });

  test('leaves the outcome of a failed write unknown', () => {
    const { coordinator, peer, loseData } = setUp();
    const put = putOf('k', RECORD);
    coordinator.execute(put);
    peer('n3').answer({ kind: 'applied' });
    peer('n2').answer({ kind: 'refused', code: 'STORE_FAILED', message: 'full' });
    loseData('n3');
    peer('n1').answer({ kind: 'applied' });
    expect(put.answers).toMatchObject([
      {
        code: 'NO_QUORUM',
        outcome: 'unknown',
        message: expect.stringContaining('n3 failed (it lost data after responding') as string,
      },
    ]);
  });

  test('does not count if it arrives after the loss was reported', () => {
    const { coordinator, peer, loseData } = setUp();
    const put = putOf('k', RECORD);
    coordinator.execute(put);
    loseData('n2');
    peer('n2').answer({ kind: 'applied' });
    peer('n1').answer({ kind: 'applied' });
    expect(put.answers).toEqual([]);
    peer('n3').answer({ kind: 'kept', header: headerOf(RECORD) });
    expect(put.answers).toMatchObject([{ code: undefined }]);
  });

  test('does not count for a read, which asks another replica', () => {
    const { coordinator, peer, loseData } = setUp();
    const get = getOf('k');
    coordinator.execute(get);
    peer('n1').answer({ kind: 'found', header: headerOf(RECORD), record: RECORD });
    loseData('n1');
    peer('n2').answer({ kind: 'found', header: headerOf(RECORD) });
    expect(get.answers).toEqual([]);
    peer('n3').answer({ kind: 'found', header: headerOf(RECORD) });
    expect(get.answers).toMatchObject([{ code: undefined, record: RECORD }]);
  });

  test('does not count for a read whose repair relied on the lost copy', () => {
    const { coordinator, peer, loseData } = setUp();
    const get = getOf('k');
    coordinator.execute(get);
    peer('n1').answer({ kind: 'found', header: headerOf(RECORD), record: RECORD });
    // n2 lacks the record, and gets it. Meanwhile the only replica that had it loses its data.
    peer('n2').answer({ kind: 'absent' });
    loseData('n1');
    peer('n2').answer({ kind: 'applied' });
    expect(get.answers).toEqual([]);
    peer('n3').answer({ kind: 'applied' });
    expect(get.answers).toMatchObject([{ code: undefined, record: RECORD }]);
  });

  test('does not affect later requests', () => {
    const { coordinator, peer, loseData } = setUp();
    loseData('n2');
    const put = putOf('k', RECORD);
    coordinator.execute(put);
    peer('n2').answer({ kind: 'applied' });
    peer('n1').answer({ kind: 'applied' });
    expect(put.answers).toMatchObject([{ code: undefined }]);
  });
});
