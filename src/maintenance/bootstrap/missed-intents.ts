import { hasPartition, type PartitionSet } from '../../core/cluster/partition-set.js';
import { partitionOf } from '../../core/cluster/placement.js';
import { hashKey } from '../../core/cluster/key-groups.js';
import { KeyRecord } from '../../core/records/key-record.js';
import { compareRecords, isPlainRecord } from '../../core/records/record.js';
import { withMissedIntent } from '../../core/transactions/intents/intent.js';
import { KvError } from '../../core/errors.js';
import { isReplicaFailure, type Peer } from '../../io/messages/peer.js';
import type { Clock } from '../../io/ports/clock.js';
import type { LocalReplica } from '../../replica/local-replica.js';
import { readStoredRecord } from '../repair-source.js';

const READ_TIMEOUT_MS = 10_000;

interface IntentPorts {
  /** The local replica, through the same interface as the sources. */
  readonly self: Peer;
  /** The local replica's Paxos state. `openRecords.intents` lists the keys that have an intent. */
  readonly promises: Pick<LocalReplica, 'openRecords'>;
  readonly keyGroups: boolean;
  readonly clock: Clock;
  readonly placementVersion: () => number;
}

/**
 * Keeps a rebuild from losing intents. A rebuild restores this replica by copying from other
 * replicas, its *sources*, and keeps only the newest record of each key.
 *
 * For example, this replica and n1 accepted an intent. n2 missed it, but has a newer plain write.
 * The rebuild would keep only that write. The intent would then be on n1 alone, and a majority
 * could miss it although its transaction committed. To prevent that, the rebuild (rebuild.ts) takes
 * these steps:
 *
 * 1. While it copies, it calls `trackKey` and `recordSourceCopied` to note the keys with intents.
 * 2. After the last source, `buildMergedRecords` attaches each intent to the plain write that
 *    missed it.
 * 3. The rebuild stores those records. A later Paxos round decides which of the two writes counts.
 */
export class MissedIntents {
  /** The keys on which an intent was seen, indexed by their Latin-1 string. */
  readonly #keys = new Map<string, Uint8Array>();
  readonly #sources: { readonly source: Peer; readonly partitions: PartitionSet }[] = [];

  constructor(private readonly ports: IntentPorts) {}

  /** Records that a source had an intent on this key. */
  trackKey(key: Uint8Array): void {
    this.#keys.set(Buffer.from(key).toString('latin1'), Uint8Array.from(key));
  }

  /**
   * Records that a source has been copied, and tracks the intents now stored, since the next source
   * may overwrite them.
   */
  recordSourceCopied(source: Peer, partitions: PartitionSet): void {
    this.#sources.push({ source, partitions });
    for (const { key } of this.ports.promises.openRecords.intents) this.trackKey(key);
  }

  /** Returns the merged records to store after the last source. Rejects with a KvError. */
  async buildMergedRecords(rebuiltPartitions: PartitionSet): Promise<KeyRecord[]> {
    const results = await Promise.all(
      [...this.#keys.values()].map((key) => this.#mergeKey(key, rebuiltPartitions)),
    );
    return results.filter((record) => record !== undefined);
  }

  /**
   * If the key's newest record is a plain write, attaches the intent that this write has missed.
   * Returns undefined if there is nothing to merge: only a plain write can miss an intent.
   */
  async #mergeKey(
    key: Uint8Array,
    rebuiltPartitions: PartitionSet,
  ): Promise<KeyRecord | undefined> {
    const partition = partitionOf(hashKey(key, this.ports.keyGroups));
    if (!hasPartition(rebuiltPartitions, partition)) return undefined;
    const localRecord = await this.#read(this.ports.self, key);
    if (localRecord === undefined || !isPlainRecord(localRecord)) return undefined;
    const sources = this.#sources.filter(({ partitions }) => hasPartition(partitions, partition));
    const sourceRecords = await Promise.all(sources.map(({ source }) => this.#read(source, key)));
    const copies = [localRecord, ...sourceRecords];
    const newest = copies
      .filter((record) => record !== undefined)
      .sort(compareRecords)
      .at(-1);
    // If `newest` is a plain write, this attaches the latest intent that is found in `copies`.
    const merged = withMissedIntent(key, newest, copies) as Uint8Array;
    if (compareRecords(merged, localRecord) >= 0) return new KeyRecord(key, merged);
    // The local record already has another intent attached. Both records have the same version, and
    // the local one wins the tie, so the replica would ignore the merged record. The rebuild must
    // wait until a transaction's decision has resolved the conflict.
    throw new KvError('UNAVAILABLE', 'other replicas must first settle a transaction');
  }

  async #read(peer: Peer, key: Uint8Array): Promise<Uint8Array | undefined> {
    const { clock, placementVersion } = this.ports;
    const deadlineMs = clock.monotonicMs() + READ_TIMEOUT_MS;
    const keyHash = hashKey(key, this.ports.keyGroups);
    const read = await readStoredRecord(peer, key, keyHash, placementVersion(), deadlineMs);
    if (isReplicaFailure(read)) throw new KvError(read.code, `${peer.nodeId}: ${read.message}`);
    return read.kind === 'found' ? read.record : undefined;
  }
}
