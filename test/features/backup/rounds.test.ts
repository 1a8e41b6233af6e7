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
import { holdOn, onQuietCluster } from './quiet-cluster.js';

const key = Buffer.from('k');
const ALL = ['n1', 'n2', 'n3'];
const PUT: LinearChange = { kind: 'write', next: { value: Buffer.from('1') } };
const ADD: LinearChange = { kind: 'add', delta: 1 };

/** A round that has found `found`, and whose proposal reaches these replicas. */
async function round(sim: SimCluster, on: string[], change: LinearChange, found?: Uint8Array) {
  const nowMs = sim.wallMs;
  const id = { wallMs: nowMs, logical: 0, writerHi: 0, writerLo: on.length };
  const prepared = { record: found, horizon: ZERO_VERSION, nowMs, maxAcceptedWallMs: nowMs + 500 };
  const { record } = decide(
    { key, id, change },
    { ...prepared, ballot: { ...id, logical: 1 } },
  ) as Proposal;
  const call = {
    key,
    keyHash: hashKey(key, false),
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
      sim.node(node).replica.apply({ ...call, ...terms, onApplied: resolve }, 0),
    );
  }
  return record;
}

test.each([
  ['put', 1, PUT],
  ['addition', 1, ADD],
  ['put', 2, PUT],
] as const)(
  'a %s on %i of 3 replicas that is completed after the moment is never just left out',
  (_, count, change) =>
    onQuietCluster({}, async (sim, kv) => {
      const old = change === PUT ? await sim.store(ALL, 'k', '0') : undefined;
      const holding = holdOn(kv, 5_000);
      await sim.sleep(1_400);
      const begun = await round(sim, ALL.slice(0, count), change, old);
      await sim.sleep(200);
      await round(sim, ALL, ADD, begun);
      const snapshot = await holding;
      if (count === 1) sim.machine('n1').crash(false);
      const reading = collect(snapshot.scan(NO_BYTES, NO_BYTES, () => 0));
      const found = await reading.then(
        (pages) => Buffer.from(pages.flat()[0]?.value ?? NO_BYTES).toString(),
        String,
      );
      expect(found).toMatch(count === 1 ? /has missed a change/ : /^1$/);
    }),
);
