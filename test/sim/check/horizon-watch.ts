import { compareHorizons, isAtOrBelow, readHorizons } from '../../../src/core/records/horizon.js';
import {
  compareRecords,
  formatDigest,
  isTombstone,
  versionOf,
} from '../../../src/core/records/record.js';
import { isExpired } from '../../../src/core/records/expiry.js';
import { formatVersion, readVersion, readWallMs } from '../../../src/core/records/version.js';
import { ALL_HORIZONS, recordKey } from '../../../src/replica/store/layout.js';
import type { ReplicaPlace } from './evidence.js';
import type { SimDisk } from '../world/disk.js';

/** The length of the checksum at the start of a stored horizon entry. */
const SEAL_BYTES = 4;

/** The parts of the world that {@link HorizonWatch} reads. */
export interface HorizonWorld {
  readonly keys: readonly string[];
  readonly partitionOf: (key: string) => number;
  replicasOf(key: string): readonly ReplicaPlace[];
  /** The disk of a node, unless it was lost and has not been rebuilt. */
  diskOf(node: string): SimDisk | undefined;
}

/**
 * Law `safe-tombstone-gc`. When a horizon is first committed on any node, all replicas must agree
 * on each live value below it. Otherwise, dropping tombstones could bring a deleted value back.
 */
export class HorizonWatch {
  /** The violations: keys on which a replica was behind when the horizon was committed. */
  readonly behind: { readonly key: string; readonly problem: string }[] = [];
  /** Every horizon that was committed anywhere, as text. */
  readonly committed = new Set<string>();
  readonly #world: HorizonWorld;
  /** The highest committed horizon of each partition. */
  readonly #highest = new Map<number, Uint8Array>();

  constructor(world: HorizonWorld) {
    this.#world = world;
  }

  /** The highest horizon that any replica of the key has committed, as text; empty: none. */
  committedFor(key: string): string {
    const horizon = this.#highest.get(this.#world.partitionOf(key));
    return horizon === undefined ? '' : formatVersion(readVersion(horizon, 0));
  }

  /** Called for each change to a node's disk. */
  onStored(node: string, storeKey: Uint8Array, value: Uint8Array | undefined): void {
    if (storeKey[0] !== ALL_HORIZONS.gte[0] || value === undefined) return;
    const partition = storeKey.at(-1) as number;
    const { committed } = readHorizons(value, SEAL_BYTES);
    if (committed.length > 0) this.committed.add(formatVersion(readVersion(committed, 0)));
    const highest = this.#highest.get(partition) ?? new Uint8Array(0);
    if (compareHorizons(committed, highest) <= 0) return;
    this.#highest.set(partition, committed);
    for (const key of this.#world.keys) {
      if (this.#world.partitionOf(key) === partition) this.#checkKey(node, key, committed);
    }
  }

  #checkKey(node: string, key: string, horizon: Uint8Array): void {
    const storeKey = recordKey(Buffer.from(key));
    const held: { readonly node: string; readonly record: Uint8Array | undefined }[] = [];
    for (const place of this.#world.replicasOf(key)) {
      const disk = this.#world.diskOf(place.node);
      if (disk === undefined || disk.isFlipped(storeKey)) continue;
      const record = disk.holds(storeKey);
      if (record === undefined || isAtOrBelow(record, horizon)) {
        held.push({ node: place.node, record });
      }
    }
    const horizonMs = readWallMs(horizon, 0);
    const alive = held.find(
      ({ record }) => record !== undefined && !isTombstone(record) && !isExpired(record, horizonMs),
    );
    if (alive === undefined) return;
    const other = held.find(
      ({ record }) =>
        record === undefined || compareRecords(record, alive.record as Uint8Array) !== 0,
    );
    if (other === undefined) return;
    this.behind.push({
      key,
      problem: `${node} committed the horizon ${formatVersion(readVersion(horizon, 0))} while ${alive.node} has ${describeRecord(alive.record)} and ${other.node} has ${describeRecord(other.record)}`,
    });
  }
}

function describeRecord(record: Uint8Array | undefined): string {
  if (record === undefined) return 'nothing';
  const what = isTombstone(record) ? 'the tombstone' : formatDigest(record);
  return `${formatVersion(versionOf(record))} ${what}`;
}
