// The safety rules of membership changes. changes.test.ts checks that each rule's scene passes, and
// defects.virtual.test.ts that it fails with each planted defect.
//
// A change creates three member lists. In a new cluster, whose list has version 1, these are
// version 2 (planned), 3 (switched) and 4 (final). A *source* is a node that data is copied from.

import { expect } from 'vitest';
import { maxVersionAt } from '../../../src/core/clocks/hlc.js';
import { ballotAbove } from '../../../src/core/cluster/votes.js';
import { nextIncarnation } from '../../../src/core/cluster/incarnation.js';
import { isFilled, type SourceProgress } from '../../../src/core/members/sources.js';
import { Layout } from '../../../src/core/members/layout.js';
import {
  EVERY_PARTITION,
  advanceChange,
  type MemberList,
} from '../../../src/core/members/member-list.js';
import type { PartitionState } from '../../../src/core/members/partition-states.js';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { encodeVersion } from '../../../src/core/records/version.js';
import type { PartitionUse } from '../../../src/replica/membership/placement-gate.js';
import {
  adding,
  KEY,
  PARTITION,
  removing,
  replacing,
  type ChangingCluster,
  type Patch,
  type Setting,
} from './changing-cluster.js';

/** A rule, with the cluster setting and scene that test it, and planted defects that break it. */
interface Rule extends Setting {
  /** The rule as a sentence, which is the name of its test. */
  readonly says: string;
  readonly scene: (sim: ChangingCluster) => Promise<void>;
  readonly defects: Readonly<Record<string, Patch>>;
}

const WRONG_PLACEMENT = { code: 'PLACEMENT_CHANGED' };
const BALLOT = ballotAbove('', new Uint8Array(8));

/** A defect that distorts the facts from which a node decides that it has copied enough. */
const distortProgress =
  (distort: (progress: SourceProgress) => Partial<SourceProgress>): Patch =>
  ({ reconfiguration }) => {
    reconfiguration.transfer.isFilled = (progress) =>
      isFilled({ ...progress, ...distort(progress) });
  };
/** A defect that makes a node believe that it has already copied from this source. */
const skipSource = (skipped: string): Patch =>
  distortProgress(({ hasCopiedFrom }) => ({
    hasCopiedFrom: (id) => id === skipped || hasCopiedFrom(id),
  }));
/** A defect that distorts the list version or the kind of use by which a call is checked. */
const distortPlacementCheck =
  (distort: (version: number, use: PartitionUse, own: number) => [number, PartitionUse]): Patch =>
  ({ replica: { placementGate, memberList } }) => {
    const check = placementGate.check.bind(placementGate);
    placementGate.check = (partition, version, use) =>
      check(partition, ...distort(version, use, memberList.layout.list.version));
  };
/** A defect that serves calls which were routed by a later list than the replica has. */
const serveLaterLists = distortPlacementCheck((version, use, own) => [Math.min(version, own), use]);
/** A defect that proposes a change without validating it. */
const skipValidation: Patch = ({ members, reconfiguration, replica }) => {
  members.begin = async () => {
    const { layout } = replica.memberList;
    await reconfiguration.ballots.propose(layout, planned(layout.list, 3));
    return { listVersion: 2, change: '', again: false, endangered: [], withoutCopy: [] };
  };
};

export const RULES: readonly Rule[] = [
  {
    says: 'a joining replica waits until the leaving one has recorded the switch',
    async scene(sim) {
      await sim.switchTo(replacing('n3', 'n4'), 'n3');
      expect(sim.serves('n4')).toBe(false);
    },
    defects: {
      'leaving-not-source': skipSource('n3'),
      'open-source'(node) {
        serveLaterLists(node);
        const { exchange } = node.reconfiguration;
        const collectReports = exchange.collectReports.bind(exchange);
        const partitionStates = EVERY_PARTITION.map((): PartitionState => 'held');
        exchange.collectReports = async (...asked) =>
          new Map(
            [...(await collectReports(...asked))].map(([id, report]) => [
              id,
              id === 'n3' ? { ...report, partitionStates } : report,
            ]),
          );
      },
    },
  },
  {
    says: 'one source of three is not enough, even if another one was declared dead',
    async scene(sim) {
      sim.machine('n3').crash(true);
      await sim.switchTo(replacing('n3', 'n4', 'n3'), 'n2');
      expect(sim.serves('n4')).toBe(false);
    },
    defects: { 'one-source': skipSource('n3') },
  },
  {
    says: 'a joining replica waits for the replica of its own zone',
    replication: 5,
    async scene(sim) {
      await sim.switchTo(adding('n4', 'c'), 'n3');
      expect(sim.serves('n4')).toBe(false);
    },
    defects: {
      'no-zone-rule': distortProgress(({ layout }) => ({
        layout: new Layout({
          ...layout.list,
          members: layout.list.members.map((member) => ({ ...member, zone: '' })),
        }),
      })),
    },
  },
  {
    says: 'a joining replica takes over the Paxos promises of the former replicas',
    async scene(sim) {
      const ballot = encodeVersion(maxVersionAt(sim.wallMs));
      for (const id of ['n2', 'n3'])
        sim.node(id).replica.promises.raise(KEY, hashKey(KEY, false), ballot);
      for (const { node } of sim.world.nodes)
        if (node) node.replica.promises.collectUnsettled = () => [];
      await sim.change(replacing('n3', 'n4'));
      expect(sim.node('n4').replica.promises.of(KEY, hashKey(KEY, false))).toEqual(
        new Uint8Array(ballot),
      );
    },
    defects: {
      'no-promises'({ replica }) {
        replica.promiseTransfer.adopt = async () => replica.promises.enforce();
      },
    },
  },
  {
    says: 'a write that waits for its group commit is refused if the switch is recorded first',
    async scene(sim) {
      void sim.node('n1').replica.memberList.learn(advanceChange(planned(sim.list, 2)));
      expect(await sim.write('n1', 1)).toMatchObject(WRONG_PLACEMENT);
    },
    defects: {
      'no-rejudge'({ replica }) {
        replica.placementGate.recheck = () => undefined;
      },
    },
  },
  {
    says: 'a replica refuses a list that it does not know yet',
    async scene(sim) {
      expect(await sim.write('n1', 3)).toMatchObject(WRONG_PLACEMENT);
    },
    defects: { 'serves-later': serveLaterLists },
  },
  {
    says: 'after a change, a replica promises no horizon that was requested under the old list',
    async scene(sim) {
      await sim.change(replacing('n3', 'n4'));
      expect(await requestHorizon(sim, 1)).toMatchObject(WRONG_PLACEMENT);
      expect(await requestHorizon(sim, 3)).toMatchObject({ kind: 'reply' });
    },
    defects: {
      'horizon-any-list': distortPlacementCheck((version, use, own) => [
        use === 'horizon' ? own : version,
        use,
      ]),
    },
  },
  {
    says: 'no horizon is promised between the switch and the end of the change',
    async scene(sim) {
      await sim.switchTo(removing('n3'));
      expect(await requestHorizon(sim, 3)).toMatchObject(WRONG_PLACEMENT);
    },
    defects: {
      'horizon-too-soon': distortPlacementCheck((version, use) => [
        version,
        use === 'horizon' ? 'write' : use,
      ]),
    },
  },
  {
    says: 'a write outlives the removal of both replicas that acknowledged it',
    async scene(sim) {
      await sim.store(['n2', 'n3'], 'key', 'value');
      await sim.change(removing('n3'));
      await sim.change(removing('n2'));
      expect(sim.has('n1')).toBe(true);
    },
    defects: {
      'no-equalising'({ reconfiguration }) {
        reconfiguration.finalSync.run = async () => undefined;
      },
    },
  },
  {
    says: 'a replica that missed a change is filled before it serves by the new list',
    async scene(sim) {
      await sim.store(['n1', 'n3'], 'key', 'value');
      sim.machine('n2').crash(false);
      await sim.change(replacing('n3', 'n4', 'n2'));
      sim.machine('n2').start();
      await sim.until(() => sim.serves('n2') && sim.node('n2').members.status().listVersion > 1);
      expect(sim.has('n2')).toBe(true);
    },
    defects: {
      'missed-holds'({ reconfiguration }) {
        reconfiguration.transfer.isFilled = (progress) =>
          progress.stateOf(progress.nodeId) === 'lacking' || isFilled(progress);
      },
    },
  },
  {
    says: 'a joining replica that loses its disk gets back what it acknowledged by the new list',
    zones: ['a'],
    async scene(sim) {
      await sim.switchTo(adding('n2 n3', 'a'));
      for (const id of ['n2', 'n3']) await sim.write(id, 3);
      sim.wipe('n2');
      await sim.until(() => sim.serves('n2'));
      expect(sim.has('n2')).toBe(true);
    },
    defects: {
      'forgot-as-new': distortProgress(({ stateOf, nodeId }) => ({
        stateOf: (id) => (id === nodeId ? 'arriving' : stateOf(id)),
      })),
    },
  },
  {
    says: 'a replica that lost its disk does not wait for one that has never served',
    zones: ['a'],
    async scene(sim) {
      sim.node('n3').reconfiguration.transfer.isFilled = () => false;
      await sim.switchTo(adding('n2 n3'));
      sim.wipe('n2');
      await sim.sleep(6_000);
      expect(sim.serves('n2')).toBe(true);
    },
    defects: {
      'waits-for-silent': distortProgress(({ stateOf, nodeId }) => ({
        stateOf: (id) => (id === nodeId ? stateOf(id) : undefined),
      })),
    },
  },
  {
    says: 'no partition loses two replicas at once',
    zones: ['a', 'b', 'c', 'd', 'e'],
    replication: 5,
    async scene(sim) {
      expect(
        await sim.begin({ kind: 'replication', replication: 3, absent: [] }).catch(String),
      ).toEqual(expect.stringMatching(/two replicas at once$/));
    },
    defects: { 'removes-two': skipValidation },
  },
  {
    says: 'no zone loses two replicas at once',
    zones: ['a', 'a', 'a'],
    async scene(sim) {
      const nodes = ['n4', 'n5'].map((id) => ({ id, address: '', zone: id }));
      expect(await sim.begin({ kind: 'add', nodes, absent: [] }).catch(String)).toEqual(
        expect.stringMatching(/in zone a/),
      );
    },
    defects: { 'zone-loses-two': skipValidation },
  },
  {
    says: 'a write at ALL needs a leaving replica to record the switch, if no other replica joins',
    async scene(sim) {
      const kv = await sim.connect();
      await sim.switchTo(removing('n3'), 'n3');
      expect(
        await kv.put('key', 'value', { consistency: 'ALL' }).catch((error: unknown) => error),
      ).toHaveProperty('code');
    },
    defects: {
      'all-at-once'({ replica: { memberList } }) {
        const { onChange } = memberList;
        memberList.onChange = () => {
          memberList.layout.mustWaitForChange = () => false;
          onChange();
        };
      },
    },
  },
  {
    says: 'a node with an empty folder neither serves nor votes until a member of every majority has responded',
    zones: ['a', 'b', 'c'],
    replication: 1,
    async scene(sim) {
      await sim.change(replacing('n3', 'n4'));
      sim.machine('n2').crash(true);
      sim.wipe('n1');
      await sim.sleep(6_000);
      const { replica } = sim.node('n1');
      expect(replica.connected).toBe(false);
      expect(await replica.memberList.vote(sim.list.version, { ballot: BALLOT })).toBeUndefined();
    },
    defects: {
      'believes-members'({ reconfiguration }) {
        reconfiguration.ballots.findNewest = async () => undefined;
      },
      'votes-at-once'({ replica: { memberList } }) {
        memberList.mayVote = (version) => version === memberList.layout.list.version;
      },
    },
  },
  {
    says: 'a node with an empty folder finishes an open vote before it serves',
    async scene(sim) {
      const proposal = { ...sim.list, version: 2 };
      for (const id of ['n2', 'n3']) sim.node(id).reconfiguration.ballots.propose = async () => {};
      for (const id of ['n1', 'n2'])
        await sim.node(id).replica.memberList.vote(1, { ballot: BALLOT, proposal });
      sim.wipe('n1');
      await sim.until(() => sim.serves('n1'));
      expect(sim.list.version).toBe(2);
    },
    defects: {
      'trusted-too-soon'({ reconfiguration: { exchange } }) {
        const vote = exchange.vote.bind(exchange);
        exchange.vote = async (...asked) => {
          const votes = await vote(...asked);
          return votes && { ...votes, proposal: undefined };
        };
      },
    },
  },
  {
    says: 'a ballot is given up when a member turns out to have lost its votes',
    async scene(sim) {
      const { reconfiguration, replica } = sim.node('n1');
      const proposing = reconfiguration.ballots.propose(replica.memberList.layout, {
        ...sim.list,
        version: 2,
      });
      replica.peerMemory.learn('n2', nextIncarnation(undefined, sim.wallMs, new Uint8Array(2)), 0);
      await proposing;
      expect(sim.list.version).toBe(1);
    },
    defects: {
      'earlier-incarnation'({ replica }) {
        Object.defineProperty(replica.peerMemory, 'version', { get: () => 0, set() {} });
      },
    },
  },
  {
    says: 'a member does not vote on a ballot that builds on an earlier list',
    async scene(sim) {
      const first = sim.list;
      await sim.change(adding('n4'));
      expect(
        await sim.node('n1').reconfiguration.exchange.vote('n2', first, { ballot: BALLOT }),
      ).toBeUndefined();
    },
    defects: {
      'any-base'({ replica }) {
        replica.memberList.mayVote = () => replica.connected;
      },
    },
  },
];

function planned(list: MemberList, replication: number): MemberList {
  return { ...list, version: list.version + 1, next: { members: list.members, replication } };
}

/** Asks n1 to promise a horizon, in a request that was routed by the list of this version. */
function requestHorizon(sim: ChangingCluster, version: number): Promise<object> {
  const request = {
    partition: PARTITION,
    horizon: encodeVersion(maxVersionAt(sim.wallMs - 600_000)),
  };
  return sim
    .node('n1')
    .replica.callRpc(
      'promise-horizon',
      { ...request, placementVersion: version },
      sim.deadlineOn('n1'),
    );
}
