// A Paxos round may reach only some replicas before the snapshot time, and be completed by the next
// round after that time. The first round's write then belongs in the snapshot, although the other
// replicas have seen it only as the predecessor of a later record.

import { expect, test } from 'vitest';
import {
  decide,
  type LinearChange,
  type Proposal,
} from '../../../src/core/paxos/linear-decision.js';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { ZERO_VERSION } from '../../../src/core/records/version.js';
import { collect } from '../../support/set-access.js';
import { NO_BYTES, type SimCluster } from '../../sim/world/sim-cluster.js';
import { holdSnapshotVia, onQuietCluster } from './quiet-cluster.js';

const key = Buffer.from('k');
const ALL = ['n1', 'n2', 'n3'];
/** Both changes result in the value 1: the put replaces 0, and the addition finds no key. */
const PUT: LinearChange = { kind: 'write', next: { value: Buffer.from('1') } };
const ADD: LinearChange = { kind: 'add', delta: 1 };

/**
 * Stores the record of one Paxos round on the replicas `on`, and returns that record. `found` is
 * the record that the round read in its prepare phase.
 */
async function storeRound(sim: SimCluster, on: string[], change: LinearChange, found?: Uint8Array) {
  const nowMs = sim.wallMs;
  const id = { wallMs: nowMs, logical: 0, writerHi: 0, writerLo: on.length };
  const prepared = { record: found, horizon: ZERO_VERSION, nowMs, maxAcceptedWallMs: nowMs + 500 };
  // `decide` computes the record that a round proposes.
  const { record } = decide(
    { key, id, change },
    { ...prepared, ballot: { ...id, logical: 1 } },
  ) as Proposal;
  const call = {
    key,
    keyHash: hashKey(key, /* keyGroups */ false),
    record,
    horizon: NO_BYTES,
    traceparent: NO_BYTES,
  };
  for (const node of on) {
    const terms = {
      source: 'copy',
      placementVersion: 1,
      deadlineMs: sim.deadlineOn(node),
    } as const;
    await new Promise((resolve) =>
      sim.node(node).replica.apply({ ...call, ...terms, onApplied: resolve }, /* slot */ 0),
    );
  }
  return record;
}

test.each([
  ['put', 1, PUT],
  ['addition', 1, ADD],
  ['put', 2, PUT],
] as const)(
  'a snapshot includes the %s that reached %i of 3 replicas before the snapshot time, or else fails',
  (_, replicasReached, change) =>
    onQuietCluster({}, async (sim, kv) => {
      const old = change === PUT ? await sim.store(ALL, 'k', '0') : undefined;
      const holding = holdSnapshotVia(kv, /* retryForMs */ 5_000);
      // The snapshot time is 1,500 ms ahead. The first round runs just before it, and the second
      // just after it.
      await sim.sleep(1_400);
      const begun = await storeRound(sim, ALL.slice(0, replicasReached), change, old);
      await sim.sleep(200);
      await storeRound(sim, ALL, ADD, begun);
      const snapshot = await holding;
      // Without the only replica that has the first record, the scan must fail.
      if (replicasReached === 1) sim.machine('n1').crash(/* powerLoss */ false);
      const reading = collect(snapshot.scan(NO_BYTES, NO_BYTES, /* valuesAfterMs */ () => 0));
      const found = await reading.then(
        (pages) => Buffer.from(pages.flat()[0]?.value ?? NO_BYTES).toString(),
        String,
      );
      expect(found).toMatch(replicasReached === 1 ? /too few replicas agree/ : /^1$/);
    }),
);
