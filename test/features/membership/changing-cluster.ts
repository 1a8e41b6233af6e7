// A simulated cluster for tests of membership changes, and builders for the changes. The members
// are n1, n2, and so on. They are followed by spare nodes, which run but are not members yet.

import { formCells } from '../../../src/core/cluster/cells.js';
import { partitionOf } from '../../../src/core/cluster/placement.js';
import type { MemberChange } from '../../../src/core/members/member-change.js';
import type { MemberList } from '../../../src/core/members/member-list.js';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { encodeRecord } from '../../../src/core/records/record.js';
import { DEFAULT_TIMING, type MaintenanceTiming } from '../../../src/core/maintenance-timing.js';
import type { MemberChangeStarted } from '../../../src/io/messages/member-rpcs.js';
import { isReplicaFailure, type ReplicaFailure } from '../../../src/io/messages/peer.js';
import type { Node } from '../../../src/node/create-node.js';
import { recordKey } from '../../../src/replica/store/layout.js';
import { drawShape } from '../../sim/world/shape.js';
import { SortedEntries } from '../../sim/world/sorted-entries.js';
import { Trace } from '../../sim/world/trace.js';
import { World } from '../../sim/world/world.js';
import { SimCluster } from '../../sim/world/sim-cluster.js';
import { buildCopyCall } from '../../../src/maintenance/bootstrap/rebuild.js';

/** The key that `has` and `write` use, and its partition, which `serves` uses. */
export const KEY = Buffer.from('key');
export const PARTITION = partitionOf(hashKey(KEY, false));

export interface Setting {
  /** The zone of each initial member. Default: a, b and c. */
  readonly zones?: readonly string[];
  readonly replication?: number;
  readonly keyGroups?: boolean;
  readonly cells?: boolean;
  /** The number of spare nodes. Default: 2. */
  readonly spares?: number;
  readonly antiEntropyMs?: number;
  readonly seed?: number;
  readonly upkeep?: Partial<MaintenanceTiming>;
}

/** Plants a defect in a node, each time that the node starts. */
export type Patch = (node: Node) => void;

/** Starts a cluster, runs `scene`, and then fails if a law of the simulation was broken. */
export function withChangingCluster(
  setting: Setting,
  scene: (sim: ChangingCluster) => Promise<void>,
  defect?: Patch,
): Promise<void> {
  // By default, anti-entropy never runs, so that it cannot hide a mistake of a membership change.
  const { zones = ['a', 'b', 'c'], replication = 3, antiEntropyMs = 86_400_000 } = setting;
  const drawn = drawShape({ seed: setting.seed ?? 1, nodes: zones.length, clients: 1 });
  const members = drawn.members.map((member, at) => ({ ...member, zone: zones[at] ?? '' }));
  const shape = {
    ...drawn,
    members: setting.cells ? formCells(members, replication) : members,
    spares: setting.spares ?? 2,
    replication,
    keyGroups: setting.keyGroups ?? false,
    tempo: { delayMs: 0.3, grainMs: 0, tailChance: 0 },
    disk: { syncMs: 1, readMs: 0.05, walkMs: 0.2, openMs: 20 },
    skewMs: 0,
    driftRate: 0,
    upkeep: { ...DEFAULT_TIMING, maxRequestMs: 5_000, antiEntropyMs, ...setting.upkeep },
  };
  const world = new World(shape, new Trace(0), [], defect && { name: '', node: defect });
  return world.kernel.run(async () => {
    const sim = new ChangingCluster(world);
    for (const node of world.nodes) node.start();
    await sim.until(() =>
      world.members.nodes.every(({ node }) => node?.replica.features.report.final.length),
    );
    await sim.until(() => world.nodes.every(({ node }) => node));
    await scene(sim);
    const [broken] = world.broken;
    if (broken !== undefined) throw new Error(`${broken.law}: ${broken.problem}`);
  });
}

export class ChangingCluster extends SimCluster {
  get list(): MemberList {
    return this.world.members.layout.list;
  }

  /** Asks the node `on` to start a change, without waiting for its end. */
  begin(change: MemberChange, on = 'n1'): Promise<MemberChangeStarted> {
    return this.node(on).members.begin(change, this.deadlineOn(on));
  }

  /** Starts a change, and waits until it has ended. */
  async change(change: MemberChange, on = 'n1'): Promise<void> {
    await this.begin(change, on);
    await this.untilChangeEnds();
  }

  untilChangeEnds(): Promise<number> {
    return this.until(
      () =>
        !this.world.members.layout.isChanging &&
        this.world.members.nodes.every(
          ({ node }) =>
            node === undefined || node.replica.memberList.layout.list.version === this.list.version,
        ),
    );
  }

  /**
   * Runs a change up to its switched phase, and keeps it from becoming final. The node `behind`
   * does not record the switched list.
   */
  async switchTo(change: MemberChange, behind?: string): Promise<void> {
    this.node('n1').reconfiguration.finalSync.run = async () => ({
      blocked: 'the scene holds it up',
    });
    if (behind !== undefined) {
      const { memberList } = this.node(behind).replica;
      const learn = memberList.learn.bind(memberList);
      memberList.learn = async (later) => (later.before ? undefined : learn(later));
    }
    await this.begin(change);
    await this.until(() => this.list.before !== undefined);
    await this.sleep(300);
  }

  serves(id: string): boolean {
    const replica = this.machine(id).node?.replica;
    return replica?.connected === true && replica.memberList.serves(PARTITION);
  }

  /** Whether the node's disk has a record of `KEY`. */
  has(id: string): boolean {
    return this.machine(id).disk.holds(recordKey(KEY)) !== undefined;
  }

  /** Restarts the node with an empty disk. */
  wipe(id: string): void {
    const machine = this.machine(id);
    machine.crash(true);
    machine.disk.restore(new SortedEntries(), 'intact');
    machine.start();
  }

  /** Writes `KEY` to one replica, as routed by the member list `placementVersion`. */
  write(id: string, placementVersion: number): Promise<ReplicaFailure | undefined> {
    const version = { wallMs: this.wallMs, logical: 0, writerHi: 1, writerLo: 1 };
    const record = encodeRecord(KEY, { version, tombstone: false, value: KEY });
    return new Promise((resolve) => {
      const call = buildCopyCall(KEY, hashKey(KEY, false), record, {
        deadlineMs: this.deadlineOn(id),
        placementVersion,
        onApplied: (_, answer) => resolve(isReplicaFailure(answer) ? answer : undefined),
      });
      this.node(id).replica.apply(call, 0);
    });
  }
}

// In these builders, `ids` and `texts` are separated by spaces. `absent` lists the nodes that the
// operator declares dead for the change.

export function adding(ids: string, zone = ''): MemberChange {
  return {
    kind: 'add',
    nodes: ids.split(' ').map((id) => ({ id, address: '', zone })),
    absent: [],
  };
}

/** Each node is `ID` or `ID/ZONE`. */
export function addingCells(texts: string): MemberChange {
  const nodes = texts.split(' ').map((text) => {
    const [id = '', zone = ''] = text.split('/');
    return { id, address: '', zone };
  });
  return { kind: 'add', nodes, cells: true, absent: [] };
}

export function removingCell(id: string, ...absent: string[]): MemberChange {
  return { kind: 'remove', id, cell: true, absent };
}

export function replicating(replication: number, ...absent: string[]): MemberChange {
  return { kind: 'replication', replication, absent };
}

export function removing(id: string, ...absent: string[]): MemberChange {
  return { kind: 'remove', id, absent };
}

export function replacing(id: string, by: string, ...absent: string[]): MemberChange {
  return { kind: 'replace', id, by: { id: by, address: '', zone: '' }, absent };
}
