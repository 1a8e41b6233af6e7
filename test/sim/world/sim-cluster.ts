import type { Kv } from '../../../src/client/api/types/kv.js';
import { partitionOf } from '../../../src/core/cluster/placement.js';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { encodeRecord } from '../../../src/core/records/record.js';
import { DEFAULT_TIMING, type MaintenanceTiming } from '../../../src/core/maintenance-timing.js';
import type { ApplyResponse } from '../../../src/io/messages/peer.js';
import type { Node } from '../../../src/node/create-node.js';
import { recordKey } from '../../../src/replica/store/layout.js';
import type { SimNode } from './node.js';
import { drawShape } from './shape.js';
import { Trace } from './trace.js';
import { World } from './world.js';
import { connectTo } from '../../features/watch/sim-watcher.js';

export const NO_BYTES = new Uint8Array(0);

/** Runs `scene` in virtual time, on simulated nodes with correct clocks and no faults. */
export function withSimCluster<T>(
  nodes: number,
  upkeep: Partial<MaintenanceTiming>,
  scene: (fixture: SimCluster) => Promise<T>,
  replication = 3,
): Promise<T> {
  const shape = {
    ...drawShape({ seed: 1, nodes, clients: 1 }),
    replication,
    tempo: { delayMs: 0.3, grainMs: 0, tailChance: 0 },
    disk: { syncMs: 1, readMs: 0.05, walkMs: 0.2, openMs: 20 },
    skewMs: 0,
    driftRate: 0,
    upkeep: { ...DEFAULT_TIMING, maxRequestMs: 5_000, ...upkeep },
  };
  const world = new World(shape, new Trace(0), [], undefined);
  return world.kernel.run(async () => {
    const fixture = new SimCluster(world);
    for (const node of world.nodes) node.start();
    await fixture.until(() => world.nodes.every(({ node }) => node?.replica.connected));
    await fixture.sleep(2_000);
    return scene(fixture);
  });
}

/** A test's handle on a running simulated cluster. Nodes are named n1, n2, and so on. */
export class SimCluster {
  #count = 0;

  constructor(readonly world: World) {}

  get wallMs(): number {
    return this.world.clockOf(0).wallMs();
  }

  /** The nodes that have a pending long poll of a watch. */
  get feeders(): SimNode[] {
    return this.world.nodes.filter(
      ({ node }) => (node?.coordinator.feeder.status().calls ?? 0) > 0,
    );
  }

  machine(id: string): SimNode {
    return this.world.nodes.find((node) => node.id === id) as SimNode;
  }

  node(id: string): Node {
    return this.machine(id).node as Node;
  }

  deadlineOn(id: string, inMs = 5_000): number {
    return this.machine(id).clock.monotonicMs() + inMs;
  }

  /** Connects an SDK. With `awaitsAll`, waits until it is connected to every member. */
  async connect(awaitsAll = true): Promise<Kv<string>> {
    const kv = await connectTo(this.world, `c${this.#count++}`, (link, ...call) =>
      link.fetchPage(...call),
    );
    if (awaitsAll) await this.until(() => kv.cluster().members.every(({ connected }) => connected));
    return kv;
  }

  sleep(ms: number): Promise<void> {
    return this.world.kernel.sleep(ms);
  }

  /** Waits until `holds` is true, and returns how many virtual ms that took. */
  async until(holds: () => boolean): Promise<number> {
    for (let ms = 0; ms < 30_000; ms += 5) {
      if (holds()) return ms;
      await this.sleep(5);
    }
    throw new Error(`never so: ${String(holds)}`);
  }

  /** Flips a bit of a record on disk, and starts a sweep so that the replica notices. */
  damage(id: string, name: string): void {
    const key = Buffer.from(name, 'latin1');
    this.machine(id).disk.flipBit((storeKey) => Buffer.compare(storeKey, recordKey(key)) === 0);
    void this.node(id).replica.sweeper.sweep(
      partitionOf(hashKey(key, this.world.shape.keyGroups)),
      { isThrottled: false, signal: new AbortController().signal },
    );
  }

  /** Writes one record to the disks of these replicas only, one after another, and returns it. */
  async store(
    ids: readonly string[],
    name: string,
    value: string | undefined,
  ): Promise<Uint8Array> {
    const key = Buffer.from(name, 'latin1');
    const version = { wallMs: this.wallMs, logical: this.#count++, writerHi: 1, writerLo: 1 };
    const record = encodeRecord(key, {
      version,
      tombstone: value === undefined,
      value: Buffer.from(value ?? ''),
    });
    const call = {
      key,
      keyHash: hashKey(key, this.world.shape.keyGroups),
      record,
      horizon: NO_BYTES,
      traceparent: NO_BYTES,
      placementVersion: 1,
    };
    for (const id of ids) {
      await new Promise<ApplyResponse>((resolve) => {
        this.node(id).replica.apply(
          {
            ...call,
            source: 'copy',
            deadlineMs: this.deadlineOn(id),
            onApplied: (_, answer) => resolve(answer),
          },
          0,
        );
      });
    }
    return record;
  }
}
