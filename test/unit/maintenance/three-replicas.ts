import { compareRecords, encodeRecord } from '../../../src/core/records/record.js';
import { createMemoryStoreOpener } from '../../../src/io/memory-store.js';
import type { Peer } from '../../../src/io/messages/peer.js';
import type { StoreOpener } from '../../../src/io/ports/store.js';
import {
  runExchange,
  type ExchangeOptions,
  type ExchangePorts,
  type ExchangeResult,
} from '../../../src/maintenance/anti-entropy/exchange.js';
import type { LocalReplica } from '../../../src/replica/local-replica.js';
import {
  applyCall,
  bytes,
  IDENTITY,
  openTestReplica,
  scanOf,
  START_WALL_MS,
} from '../replica/fixtures.js';
import { createVirtualTime, type VirtualTime } from '../../support/virtual-time.js';
import { FarPeer } from './far-peer.js';

export const NODES = ['n1', 'n2', 'n3'] as const;
export const ALL_PARTITIONS = new Uint8Array(32).fill(0xff);

/**
 * Describes a record that a test stores on a replica. If versions are equal, the writer id decides.
 */
export interface Held {
  readonly key: string;
  readonly atMs: number;
  readonly writer: number;
  readonly tombstone: boolean;
  readonly valueBytes?: number;
}

export function put(key: string, atMs = 0, valueBytes = 8): Held {
  return { key, atMs, writer: 1, tombstone: false, valueBytes };
}

function recordFor({ key, atMs, writer, tombstone, valueBytes = 8 }: Held): Uint8Array {
  const version = { wallMs: START_WALL_MS + atMs, logical: 0, writerHi: 0, writerLo: writer };
  return encodeRecord(bytes(key), { version, tombstone, value: Buffer.alloc(valueBytes, writer) });
}

/** The records of one replica, by key and in key order. */
export type Contents = ReadonlyMap<string, Uint8Array>;

/** Returns the newest record of each key, which all replicas should hold in the end. */
export function merged(contents: readonly Contents[]): Contents {
  const all = new Map<string, Uint8Array>();
  for (const [key, record] of contents.flatMap((held) => [...held])) {
    const before = all.get(key);
    if (before === undefined || compareRecords(record, before) > 0) all.set(key, record);
  }
  return new Map([...all].sort(([a], [b]) => (a < b ? -1 : 1)));
}

/** Three replicas with stores in memory and one virtual time. The test decides what each holds. */
export class ThreeReplicas {
  readonly time: VirtualTime = createVirtualTime(START_WALL_MS);
  readonly #replicas: LocalReplica[] = [];

  /** `disk` is the disk of the first replica. */
  static async open(disk: StoreOpener = createMemoryStoreOpener()): Promise<ThreeReplicas> {
    const three = new ThreeReplicas();
    for (const nodeId of NODES) {
      const identity = { ...IDENTITY, nodeId };
      const opener = nodeId === 'n1' ? disk : createMemoryStoreOpener();
      const { replica } = await openTestReplica(opener, { identity }, three.time);
      three.#replicas.push(replica);
    }
    return three;
  }

  of(node: number): LocalReplica {
    return this.#replicas[node] as LocalReplica;
  }

  /** A peer that reaches the replica over a network. */
  far(node: number): FarPeer {
    return new FarPeer(this.of(node), this.time);
  }

  /** Stores records on one replica only. */
  async hold(node: number, held: readonly Held[]): Promise<void> {
    for (const one of held) {
      this.of(node).apply(applyCall(bytes(one.key), recordFor(one), { source: 'copy' }), 0);
    }
    await this.time.runReady();
  }

  async contents(node: number): Promise<Contents> {
    const scan = this.of(node).scan(
      scanOf({ limit: 10_000, maxBytes: 1e9 }),
      Number.POSITIVE_INFINITY,
    );
    await this.time.runReady();
    const page = await scan;
    if (page.kind !== 'page') throw new Error(page.message);
    return new Map(
      page.entries.map(({ key, record }) => [Buffer.from(key).toString(), Buffer.from(record)]),
    );
  }

  ports(node: number): ExchangePorts {
    const { clock, timers } = this.time;
    return { keyGroups: false, self: this.of(node), clock, timers, placementVersion: () => 1 };
  }

  /** Runs until `work` is done. */
  async finish<T>(work: Promise<T>): Promise<T> {
    let isDone = false;
    const done = work.finally(() => {
      isDone = true;
    });
    await this.time.until(() => isDone, 600_000);
    return done;
  }

  /** Runs one exchange, and then waits until the peer no longer counts as busy. */
  async exchange(
    node: number,
    peer: Peer,
    options: Partial<ExchangeOptions> = {},
  ): Promise<ExchangeResult> {
    const deadlineMs = this.time.clock.monotonicMs() + 60_000;
    const all = { deadlineMs, ...options };
    const result = await this.finish(runExchange(this.ports(node), peer, ALL_PARTITIONS, all));
    await this.time.advance(1_000);
    return result;
  }

  /** Starts an exchange as a node does: others are told that it is busy until the end. */
  async begin(node: number, peer: Peer): Promise<ExchangeResult> {
    const end = this.of(node).treeRpcs.beginOwnComparison();
    const deadlineMs = this.time.clock.monotonicMs() + 60_000;
    const result = await runExchange(this.ports(node), peer, ALL_PARTITIONS, { deadlineMs });
    end();
    return result;
  }
}
