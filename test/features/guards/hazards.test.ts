// Scripted tests of guarded accepts (src/core/paxos/accept-guard.ts): what can go wrong when a
// guard is delayed or a replica loses its promise, and how many round trips and syncs guards save.
//
// `onNodes` simulates the nodes n1, n2, ..., one for each zone letter, in virtual time. Most tests
// send a compare-and-set through n1, whose own replica promises first.
//
// `around` wraps a method until the test ends. `withoutSettling` stops replicas from completing
// abandoned rounds, `withoutStages` makes transactions use intents, and `withoutHedging` and
// `withoutNextOutcomeQuery` stop the SDK from finishing a commit by another request. `sim.store`
// writes a record directly to the given replicas, and `sim.wipe` restarts a node with an empty
// disk. The network numbers its hosts from 0, so host 0 is n1. Sleeps of seconds let the nodes
// connect, measure their distances or notice a fault.

import { describe, expect, test } from 'vitest';
import { Round } from '../../../src/coordinator/paxos/round.js';
import { NO_BYTES } from '../../../src/core/bytes.js';
import { allPartitions } from '../../../src/core/cluster/partition-set.js';
import { partitionOf } from '../../../src/core/cluster/placement.js';
import { RESULT_CODES } from '../../../src/core/paxos/dedup-table.js';
import { encodeExpectation } from '../../../src/core/paxos/expectation.js';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { decodeRecord, hasIntent, headerOf } from '../../../src/core/records/record.js';
import { isDecisionKey } from '../../../src/core/transactions/decision.js';
import { type NodeResponse } from '../../../src/io/messages/link.js';
import type { ApplyResponse, ApplyCall } from '../../../src/io/messages/peer.js';
import { PartitionTransfer } from '../../../src/maintenance/members/partition-transfer.js';
import { RecordGroup } from '../../../src/replica/commit/record-group.js';
import { LocalReplica } from '../../../src/replica/local-replica.js';
import { PlacementGate } from '../../../src/replica/membership/placement-gate.js';
import { Guards } from '../../../src/replica/paxos/guards.js';
import { PromisedBallots } from '../../../src/replica/paxos/promised-ballots.js';
import { recordKey } from '../../../src/replica/store/layout.js';
import { termsOf } from '../../sim/defects/wrap.js';
import { SimDisk } from '../../sim/world/disk.js';
import { takeFailedAssertions, letDefectPassAssertions } from '../../support/assertions.js';
import { putOf, recordAt, type OperationInput } from '../../unit/coordinator/fixture.js';
import { applyCall } from '../../unit/replica/fixtures.js';
import {
  KEY,
  withChangingCluster,
  replacing,
  type ChangingCluster,
  type Setting,
} from '../membership/changing-cluster.js';
import {
  around,
  withoutHedging,
  withoutNextOutcomeQuery,
  withoutSettling,
  withoutStages,
} from '../transactions/interference.js';

const LINEARIZABLE = { consistency: 'LINEARIZABLE' } as const;
const IF_ABSENT = { level: 'LINEARIZABLE', expect: encodeExpectation({ kind: 'absent' }) } as const;
/**
 * The request with which a rebuild lists a replica's promises. The replica then refuses all earlier
 * guards.
 */
const ALL_PROMISES = { partitions: allPartitions(), after: NO_BYTES, placementVersion: 1 };
const ROUND_TRIP_MS = 80;

/** Plays a scene on one node for each of `zones`, each of which holds every key. */
function onNodes(
  zones: string,
  scene: (sim: ChangingCluster) => Promise<void>,
  setting: Setting = {},
): Promise<void> {
  const layout = { zones: Array.from(zones), replication: zones.length, spares: 1 };
  return withChangingCluster({ ...layout, ...setting }, async (sim) => {
    await sim.sleep(2_000);
    await scene(sim);
  });
}

/** Gives all links between zones a round trip of `ROUND_TRIP_MS`. */
function setZonesApart({ world }: ChangingCluster): void {
  for (const [from, one] of world.shape.members.entries()) {
    for (const [to, other] of world.shape.members.entries())
      if (one.zone !== other.zone) world.network.delay(from, to, ROUND_TRIP_MS / 2);
  }
}

async function countRoundTrips(
  sim: ChangingCluster,
  work: () => Promise<unknown>,
): Promise<number> {
  const { wallMs } = sim;
  await work();
  return Math.round((sim.wallMs - wallMs) / ROUND_TRIP_MS);
}

interface PutInput extends OperationInput {
  readonly key?: string;
  readonly wallMs?: number;
}

/** Puts a value through the coordinator of one node. No SDK retries it elsewhere. */
function put(
  sim: ChangingCluster,
  id: string,
  value: string,
  { wallMs = sim.wallMs, key = 'key', ...input }: PutInput = {},
): Promise<NodeResponse> {
  const version = { wallMs, logical: 0, writerHi: 7, writerLo: 7 };
  const record = recordAt(key, value, 0, { version });
  const operation = putOf(key, record, { deadlineMs: sim.deadlineOn(id, 1_000), ...input });
  return new Promise((onResponse) =>
    sim.node(id).coordinator.execute({ ...operation, onResponse }),
  );
}

function valueOn(sim: ChangingCluster, id: string): string | undefined {
  const record = sim.machine(id).disk.holds(recordKey(KEY));
  return record && Buffer.from(decodeRecord(record)?.value ?? []).toString();
}

/** Holds back the calls that `isDelayed` selects, and collects them by their receiver. */
function holdBack(isDelayed: (call: ApplyCall, id: string) => boolean): Map<string, ApplyCall> {
  const delayed = new Map<string, ApplyCall>();
  around(LocalReplica, 'apply', (apply, [call, slot], { nodeId }) => {
    // A call without a deadline comes from `deliver`, and must pass.
    if (call.deadlineMs !== Infinity && isDelayed(call, nodeId)) delayed.set(nodeId, call);
    else apply(call, slot);
  });
  return delayed;
}

/**
 * Delivers a call that was held back. It gets a new deadline, because on the network a call carries
 * only its timeout, which a delay does not use up.
 */
function deliver(
  sim: ChangingCluster,
  id: string,
  call: ApplyCall | undefined,
): Promise<ApplyResponse> {
  return new Promise((resolve) => {
    const late = { ...termsOf(call as ApplyCall), deadlineMs: Infinity };
    sim.node(id).replica.apply({ ...late, onApplied: (_, answer) => resolve(answer) }, 0);
  });
}

describe('a guarded accept that is delayed until its promise is lost', () => {
  interface Loss {
    /** Makes n1 lose its promise, and returns the replica that then accepts an older write. */
    readonly lose: (sim: ChangingCluster) => Promise<string>;
    /** Turns off a second safeguard, which would otherwise hide the planted defect. */
    readonly plant?: () => void;
  }
  const LOSSES: Record<string, Loss> = {
    'with a disk': {
      async lose(sim) {
        sim.wipe('n1');
        await sim.until(() => sim.serves('n1'));
        return 'n1';
      },
    },
    'with a damaged record that had replaced the promise': {
      async lose(sim) {
        await sim.store(['n1'], 'key', 'newer');
        sim.damage('n1', 'key');
        await sim.until(() => !sim.has('n1'));
        return 'n1';
      },
    },
    'with a member that is replaced': {
      async lose(sim) {
        sim.machine('n1').crash(/* powerLoss */ true);
        await sim.sleep(8_000);
        await sim.change(replacing('n1', 'n4', /* dead */ 'n1'), /* via */ 'n2');
        return 'n4';
      },
      plant: () => around(PlacementGate, 'checkCall', () => undefined),
    },
  };

  /**
   * Delays the guarded accept of a compare-and-set that expects no value. n1 then loses its
   * promise, and an older put is acknowledged. Returns what n2 stores once the guarded accept
   * arrives.
   */
  async function playLoss({ lose }: Loss): Promise<string | undefined> {
    let value: string | undefined;
    withoutSettling();
    // n2 gets no other write either, so that only the guard can protect the put.
    const delayed = holdBack((call, id) => call.guard !== undefined || id === 'n2');
    await onNodes(
      'abc',
      async (sim) => {
        // The time of the later put's version, which is just below the ballot of the guarded
        // accept.
        const wallMs = sim.wallMs - 1;
        expect(await put(sim, 'n1', 'cas', IF_ABSENT)).toMatchObject({ outcome: 'unknown' });
        const guarded = delayed.get('n2');
        const writer = await lose(sim);
        await sim.sleep(1_000);
        expect(await put(sim, writer, 'put', { wallMs })).toMatchObject({ code: undefined });
        await deliver(sim, 'n2', guarded);
        value = valueOn(sim, 'n2');
      },
      { antiEntropyMs: 1_000 },
    );
    return value;
  }

  test.each(Object.entries(LOSSES))('%s is refused', async (_, loss) => {
    expect(await playLoss(loss)).toBeUndefined();
  });

  test.each(Object.entries(LOSSES))(
    '%s replaces an acknowledged write, with the planted defect that guards do not expire',
    async (_, loss) => {
      letDefectPassAssertions();
      around(Guards, 'expire', () => {});
      loss.plant?.();
      expect(await playLoss(loss)).toBe('cas');
    },
  );
});

test('a rebuild waits for a guarded accept that is on its way to the disk of a source', () =>
  onNodes('abc', async (sim) => {
    withoutSettling();
    holdBack(({ guard }, id) => guard !== undefined && id === 'n3');
    const { disk } = sim.machine('n2');
    const { replica } = sim.node('n2');
    around(LocalReplica, 'apply', (apply, given, self) => {
      if (self === replica) disk.hangs = 'writes';
      apply(...given);
    });
    await put(sim, 'n1', 'cas', IF_ABSENT);
    let isListed = false;
    void replica.callRpc('promises', ALL_PROMISES, Infinity).then(() => (isListed = true));
    sim.wipe('n1');
    await sim.sleep(3_000);
    expect([isListed, sim.serves('n1')]).toEqual([false, false]);
    disk.hangs = 'nothing';
    await sim.until(() => sim.serves('n1'));
    expect([isListed, valueOn(sim, 'n1')]).toEqual([true, 'cas']);
  }));

/**
 * Sends a replica a transaction's guarded value before the decision, which the replica must refuse.
 * Then delivers the decision, calls `meanwhile`, and sends the value again. Returns whether it is
 * stored.
 */
async function isValueStored(meanwhile: (replica: LocalReplica, decision: ApplyCall) => void) {
  let stored = false;
  withoutStages();
  withoutHedging();
  withoutSettling();
  withoutNextOutcomeQuery();
  const values = holdBack(({ guard }) => guard?.decisionKey !== undefined);
  let coordinator = '';
  const decisions = holdBack(({ key }, id) => isDecisionKey(key) && id !== coordinator);
  around(LocalReplica, 'prepare', (prepare, given, { nodeId }) => {
    coordinator ||= nodeId;
    prepare(...given);
  });
  await onNodes('abc', async (sim) => {
    const kv = await sim.connect();
    // The commit times out, because its decision is held back.
    const commit = kv.transaction().put('key', 'new').commit({ timeoutMs: 15 });
    await expect(commit).rejects.toMatchObject({ outcome: 'unknown' });
    const [id = ''] = values.keys();
    const decision = decisions.get(id) as ApplyCall;
    expect(await deliver(sim, id, values.get(id))).toMatchObject({ kind: 'refused' });
    expect(hasIntent(sim.machine(id).disk.holds(recordKey(KEY)) as Uint8Array)).toBe(true);
    await deliver(sim, id, decision);
    meanwhile(sim.node(id).replica, decision);
    await deliver(sim, id, values.get(id));
    stored = valueOn(sim, id) === 'new';
  });
  return stored;
}

/**
 * Puts the decision in doubt, as a rebuild does if it copies both the decision and a higher
 * promise.
 */
function putInDoubt({ promises }: LocalReplica, { key, keyHash }: ApplyCall): void {
  promises.raise(key, keyHash, new Uint8Array(16).fill(2));
  promises.markInDoubt(key, keyHash);
}

/** Lists the replica's promises, as a rebuild does. The replica then refuses earlier guards. */
function listPromises(replica: LocalReplica): void {
  void replica.callRpc('promises', ALL_PROMISES, Infinity);
}

describe('the values of a transaction, sent before its decision is chosen,', () => {
  test('are stored only by a replica that has accepted the decision', async () => {
    expect(await isValueStored(() => {})).toBe(true);
  });

  test('are refused by a replica that is in doubt of the decision', async () => {
    expect(await isValueStored(putInDoubt)).toBe(false);
  });

  test('are stored by a replica in doubt, with the planted defect that guards ignore doubt', async () => {
    letDefectPassAssertions();
    around(PromisedBallots, 'checkNotInDoubt', () => undefined);
    expect(await isValueStored(putInDoubt)).toBe(true);
  });

  test('are refused by a replica that has listed its promises since', async () => {
    expect(await isValueStored(listPromises)).toBe(false);
  });

  test('are sent again with a prepare if no guard holds', () =>
    onNodes('abc', async (sim) => {
      const kv = await sim.connect();
      setZonesApart(sim);
      withoutStages();
      around(Guards, 'check', (check, [call, guard, holds, find]) =>
        // Hides the decision from every guard that depends on it.
        check(call, guard, holds, guard.decisionKey ? () => undefined : find),
      );
      const commit = () => kv.transaction().put('a', '1').put('b', '2').commit();
      expect(await countRoundTrips(sim, commit)).toBe(4);
      expect(await kv.getMany(['a', 'b'])).toEqual(['1', '2']);
    }));
});

test('a coordinator whose replica is out of date falls back to an ordinary round without a backoff', () =>
  onNodes('abc', async (sim) => {
    setZonesApart(sim);
    // The coordinator learns the distance, or it would take its peers for silent.
    for (let count = 0; count < 20; count++) await put(sim, 'n1', 'v', { key: `other ${count}` });
    await sim.store(['n2', 'n3'], 'key', 'missed');
    await sim.sleep(5);
    let answer: NodeResponse | undefined;
    const cas = async () => (answer = await put(sim, 'n1', 'cas', IF_ABSENT));
    expect(await countRoundTrips(sim, cas)).toBe(3);
    // `lost` means that the compare-and-set did not match.
    expect([answer?.result, valueOn(sim, 'n1')]).toEqual([RESULT_CODES.lost, 'missed']);
  }));

test('a snapshot is not given a guarded record that loses to the one on disk', () =>
  onNodes('abc', async (sim) => {
    const delayed = holdBack(({ guard }) => guard !== undefined);
    await put(sim, 'n1', 'cas', IF_ABSENT);
    await sim.store(['n2'], 'key', 'newer');
    const accepted: ApplyCall[] = [];
    around(
      RecordGroup,
      'respond',
      (answer, _, group) => (accepted.push(...group.accepted()), answer()),
    );
    expect(await deliver(sim, 'n2', delayed.get('n2'))).toMatchObject({ kind: 'refused' });
    expect(accepted).toEqual([]);
  }));

test('a replica refuses a guarded ballot that is ahead of its clock', () =>
  onNodes('abc', async (sim) => {
    const delayed = holdBack(({ guard }) => guard !== undefined);
    await put(sim, 'n1', 'cas', IF_ABSENT);
    sim.machine('n2').clock.setSkew(-60_000);
    const answer = await deliver(sim, 'n2', delayed.get('n2'));
    expect(answer).toMatchObject({ kind: 'refused', code: 'CLOCK_DRIFT' });
  }));

test('an isolated coordinator reports the outcome unknown for its first write, and none once its peers are silent', () =>
  onNodes('abc', async (sim) => {
    for (const other of [1, 2]) {
      sim.world.network.cut(0, other);
      sim.world.network.cut(other, 0);
    }
    const outcomes = [];
    for (let i = 0; i < 40; i++) {
      const answer = put(sim, 'n1', '', { ...IF_ABSENT, key: `key ${i}` });
      outcomes.push(answer.then(({ outcome }) => outcome));
      await sim.sleep(250);
    }
    expect(await Promise.all(outcomes)).toEqual(['unknown', ...Array<string>(39).fill('none')]);
  }));

test('a coordinator whose guarded accepts go unanswered reports its own replica as ok', () =>
  onNodes('abc', async (sim) => {
    for (const other of [1, 2]) sim.world.network.cut(0, other);
    const { message } = await put(sim, 'n1', '', IF_ABSENT);
    expect(message).toMatch(/needs 2 of 3 replicas, 1 answered: .*n1 ok/);
  }));

test.each([
  { zones: 'abc', write: 1, transaction: 1 },
  { zones: 'aaabbb', write: 1, transaction: 2 },
  { zones: 'abcde', write: 2, transaction: 1 },
  { zones: 'aaabbbccc', write: 2, transaction: 1 },
])(
  'across the zones $zones, round trips are $write for a write, $transaction for a transaction, and 1 for a read after either',
  ({ zones, write, transaction }) =>
    onNodes(zones, async (sim) => {
      setZonesApart(sim);
      await sim.sleep(20_000);
      const kv = await sim.connect();
      const counts = [];
      for (const work of [
        () => kv.put('a', '', LINEARIZABLE),
        () => kv.get('a', LINEARIZABLE),
        () => kv.transaction().put('b', '').put('c', '').put('d', '').commit(),
        () => kv.get('b', LINEARIZABLE),
      ])
        counts.push(await countRoundTrips(sim, work));
      expect(counts).toEqual([write, 1, transaction, 1]);
    }),
);

describe('the syncs that a write waits for in sequence', () => {
  const SYNC_MS = 80;

  /** Makes syncs outweigh all other delays. Returns a function that counts those of one write. */
  async function slowSyncs(sim: ChangingCluster): Promise<(key: string) => Promise<number>> {
    around(SimDisk, 'commit', (commit, given) => sim.sleep(SYNC_MS).then(() => commit(...given)));
    // The first write also syncs a bound of the coordinator's clock, and shows how slow syncs are.
    await put(sim, 'n1', 'v', IF_ABSENT);
    await sim.sleep(2 * SYNC_MS);
    return async (key) => {
      const { wallMs } = sim;
      const response = await put(sim, 'n1', 'v', { ...IF_ABSENT, key });
      expect(response).toMatchObject({ result: RESULT_CODES.applied });
      return Math.round((sim.wallMs - wallMs) / SYNC_MS);
    };
  }

  test('are two, or three if the coordinator is still storing the previous write', () =>
    onNodes('abc', async (sim) => {
      const countSyncs = await slowSyncs(sim);
      expect([await countSyncs('a'), await countSyncs('b')]).toEqual([2, 3]);
    }));

  test("are three if another replica does not respond, because the majority then needs the coordinator's own sync", () =>
    onNodes('abc', async (sim) => {
      const countSyncs = await slowSyncs(sim);
      holdBack((_, id) => id === 'n3');
      expect(await countSyncs('a')).toBe(3);
    }));
});

describe('the near replicas, which store a write last,', () => {
  test.each(['abc', 'aabbc', 'aaabbb'])(
    'have it in time for a following LOCAL_QUORUM scan, in the zones %s',
    (zones) =>
      onNodes(zones, async (sim) => {
        setZonesApart(sim);
        // n1 and its neighbors store accepts one after another, and none is overdue.
        around(LocalReplica, 'apply', (apply, given, { nodeId }) => {
          const { host } = sim.machine(nodeId);
          if (zones[host] === 'a') void sim.sleep(4 + 4 * host).then(() => apply(...given));
          else apply(...given);
        });
        await sim.sleep(3_000);
        const kv = (await sim.connect()).with({ zone: 'a' });
        for (let n = 0; n < 5; n++) {
          const view = kv.namespace(`${n}/`);
          await view.cas('k1', { expect: 'absent' }, 'v');
          expect(await view.count('k', { consistency: 'LOCAL_QUORUM' })).toBe(1);
          await view.transaction().put('k2', 'v').put('k3', 'v').commit();
          expect(await view.count('k', { consistency: 'LOCAL_QUORUM' })).toBe(3);
          await view.counter('k4').add();
          expect(await view.count('k', { consistency: 'LOCAL_QUORUM' })).toBe(4);
        }
      }),
  );

  test.each([
    // Each row: the case, the zones, the write's timeout, and the limit for its duration, in ms.
    ['once they are overdue', 'aaabbb', 1_000, 35],
    ['until the deadline', 'aaabbb', 18, 18],
    ['if the coordinator is the only one', 'abc', 1_000, 10],
    ['if a local majority cannot miss it', 'aabbc', 1_000, 10],
    ['in a cluster with one zone', 'aaa', 1_000, 10],
  ])('are not awaited %s', (_, zones, timeoutMs, boundMs) =>
    onNodes(zones, async (sim) => {
      // The near replicas whose accepts never arrive.
      const heldBackOn = zones === 'aaabbb' ? ['n2', 'n3'] : ['n1'];
      const delayed = holdBack((call, id) => call.source === 'accept' && heldBackOn.includes(id));
      const { wallMs } = sim;
      const input = { ...IF_ABSENT, deadlineMs: sim.deadlineOn('n1', timeoutMs) };
      expect(await put(sim, 'n1', 'v', input)).toMatchObject({ result: RESULT_CODES.applied });
      expect(sim.wallMs - wallMs).toBeLessThan(boundMs);
      expect([...delayed.keys()].sort()).toEqual(heldBackOn);
    }),
  );

  test('delay a read only briefly if their disk hangs', () =>
    onNodes('abc', async (sim) => {
      const kv = (await sim.connect()).with({ zone: 'a', consistency: 'LOCAL_QUORUM' });
      holdBack((_, id) => id === 'n1');
      await put(sim, 'n1', 'v', IF_ABSENT);
      const { wallMs } = sim;
      expect(
        await Promise.all([kv.get('key'), kv.count('key', { consistency: 'LOCAL_QUORUM' })]),
      ).toEqual([undefined, 0]);
      expect(sim.wallMs - wallMs).toBeLessThan(35);
    }));
});

test('a transaction whose keys have different replicas takes three or four round trips', () =>
  onNodes(
    'abcdef',
    async (sim) => {
      setZonesApart(sim);
      await sim.sleep(20_000);
      const kv = await sim.connect();
      const counts = new Set<number>();
      for (let i = 0; i < 20; i++) {
        const commit = kv.transaction().put(`a${i}`, '').put(`b${i}`, '').put(`c${i}`, '');
        counts.add(await countRoundTrips(sim, () => commit.commit()));
      }
      expect(counts).toEqual(new Set([3, 4]));
    },
    { replication: 3 },
  ));

test('a replica whose guard has failed gets the record once another guard has held', () =>
  onNodes('abc', async (sim) => {
    await sim.node('n2').replica.callRpc('promises', ALL_PROMISES, Infinity);
    await put(sim, 'n1', 'cas', IF_ABSENT);
    await sim.sleep(10);
    expect(['n1', 'n2', 'n3'].map((id) => valueOn(sim, id))).toEqual(['cas', 'cas', 'cas']);
  }));

test("a retry gets the original result, even if its coordinator's replica has missed the first attempt", () =>
  onNodes('abc', async (sim) => {
    withoutSettling();
    const { wallMs } = sim;
    await sim.sleep(5);
    await sim.store(['n1'], 'key', 'on a minority');
    sim.world.network.delay(1, 0, 30);
    await sim.sleep(3_000);
    // n1 misses the first attempt. Both attempts have the same `wallMs`, and so the same id.
    let isBehind = true;
    holdBack((_, id) => isBehind && id === 'n1');
    const first = await put(sim, 'n2', 'cas', { ...IF_ABSENT, wallMs });
    await sim.sleep(100);
    isBehind = false;
    const retry = await put(sim, 'n1', 'cas', { ...IF_ABSENT, wallMs });
    expect([first.result, retry.result]).toEqual([RESULT_CODES.applied, RESULT_CODES.applied]);
  }));

test('a replica does not count its copy of a decision whose partition it does not hold yet', () =>
  onNodes('abc', async (sim) => {
    // The joining node n4 gets a copy of the decision, but never finishes copying its partition. It
    // must refuse a value that this decision guards, although it accepts the value without a guard.
    const decisionKey = Buffer.from('decision');
    const arriving = partitionOf(hashKey(decisionKey, /* keyGroups */ false));
    around(
      PartitionTransfer,
      'isFilled',
      (isFilled, [one]) => one.partition !== arriving && isFilled(one),
    );
    await sim.begin(replacing('n2', 'n4'));
    await sim.until(() => sim.serves('n4'));
    const { replica } = sim.node('n4');
    const version = { wallMs: sim.wallMs, logical: 0, writerHi: 7, writerLo: 7 };
    const decision = recordAt('decision', 'commit', 0, { version });
    const terms = { placementVersion: replica.memberList.layout.placement.version };
    const copy = applyCall(decisionKey, decision, { ...terms, source: 'copy' });
    replica.whileRebuilding.apply(copy, 0);
    await sim.until(() => copy.answers[0]?.kind === 'applied');

    const value = applyCall(KEY, recordAt('key', 'new', 0, { version }), {
      ...terms,
      source: 'accept',
    });
    const { commitCounter: seenCommit } = replica;
    const guard = { decisionKey, base: headerOf(decision), horizon: NO_BYTES, seenCommit };
    expect(await deliver(sim, 'n4', { ...value, guard })).toMatchObject({ kind: 'refused' });
    expect(await deliver(sim, 'n4', value)).toMatchObject({ kind: 'applied' });
  }));

test('a near replica other than the coordinator gets its lost promise back in a rebuild', () =>
  onNodes('aaabbb', async (sim) => {
    withoutSettling();
    setZonesApart(sim);
    await sim.sleep(20_000);
    const delayed = holdBack(({ guard }) => guard !== undefined);
    await put(sim, 'n1', 'cas', IF_ABSENT);
    expect([...delayed.keys()].sort()).toEqual(['n4', 'n5', 'n6']);
    const promiseOn = (id: string) =>
      sim.node(id).replica.promises.of(KEY, hashKey(KEY, /* keyGroups */ false));
    sim.wipe('n2');
    await sim.until(() => sim.serves('n2'));
    // The fallback makes the test fail if neither node has a promise.
    expect(promiseOn('n2')).toEqual(promiseOn('n1') ?? 'a promise');
  }));

test('a replica whose disk hangs lists its promises, unless it is writing a guarded accept', () =>
  onNodes('abc', async (sim) => {
    sim.machine('n2').disk.hangs = 'writes';
    await put(sim, 'n1', 'plain');
    const listing = await sim.node('n2').replica.callRpc('promises', ALL_PROMISES, Infinity);
    expect(listing).toMatchObject({ kind: 'reply' });
  }));

test('a lock that expired before all nodes restarted is taken at the first attempt', () =>
  onNodes('aaa', async (sim) => {
    // Writes the record of a lock whose holder never renews it.
    await put(sim, 'n1', JSON.stringify({ holder: 'dead', ttlMs: 10_000 }), IF_ABSENT);
    await sim.sleep(100);
    for (const id of ['n1', 'n2', 'n3']) sim.machine(id).crash(/* powerLoss */ false);
    for (const id of ['n1', 'n2', 'n3']) sim.machine(id).start();
    await sim.sleep(15_000);
    const kv = await sim.connect();
    expect(await kv.tryLock('key', { ttlMs: 10_000 })).toBeDefined();
  }));

test('with a planted defect that leaves a guard two votes short, an assertion fails and no guarded value is sent', () =>
  onNodes('abc', async (sim) => {
    withoutStages();
    around(Round, 'describeAlmostChosen', (describeVotes) => {
      const decision = describeVotes();
      return decision && { ...decision, near: [] };
    });
    const values = holdBack(({ guard }) => guard?.decisionKey !== undefined);
    const kv = await sim.connect();
    // The guard is used only if the coordinator's own replica accepts first.
    setZonesApart(sim);
    await kv.transaction().put('a', '1').put('b', '1').commit();
    expect(takeFailedAssertions()).toEqual(['a guard would stand for more than one missing vote']);
    expect([values.size, await kv.get('b')]).toEqual([0, '1']);
  }));
