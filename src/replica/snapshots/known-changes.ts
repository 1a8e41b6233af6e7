import { withoutSum } from '../../core/paxos/addition.js';
import { listAllTables } from '../../core/paxos/writer-tables.js';
import { RESULT_CODES, SERIAL_FLAG, DedupTableReader } from '../../core/paxos/dedup-table.js';
import { changedVersionOf, decodeRecord, isPlainRecord } from '../../core/records/record.js';
import { compareVersions, ZERO_VERSION, type Version } from '../../core/records/version.js';
import { isReserved } from '../../core/reserved-keys.js';
import { hasPartition } from '../../core/cluster/partition-set.js';
import { partitionOf } from '../../core/cluster/placement.js';
import { hashKey } from '../../core/cluster/key-groups.js';
import type { ReplicaPage, ReplicaScan } from '../../io/messages/peer.js';
import { toLatin1 } from '../../core/bytes.js';

/** The memory that a known change takes in addition to its key. */
const OVERHEAD_BYTES = 200;

/**
 * Detects LINEARIZABLE writes that are missing from this replica's part of a backup snapshot.
 *
 * For example, write W1 from before the snapshot time reaches only a minority. W2, after the
 * snapshot time, builds on W1 and reaches a majority, so W1 is acknowledged too. The backup must
 * then have W1, but most replicas never stored it. They do find W1 in the deduplication table of
 * W2's record. They then abstain on that key, rather than report an older value.
 */
export class KnownChanges {
  /**
   * For each key, the version of the last change up to the snapshot time that a later record has
   * listed.
   */
  readonly #versions = new Map<string, Version>();

  /** `reserve` counts memory, and throws if there is none left. */
  constructor(
    private readonly keyGroups: boolean,
    private readonly reserve: (bytes: number) => void,
  ) {}

  /**
   * Collects the changes listed by a record from after the snapshot time. Throws if memory is
   * exhausted.
   */
  collect(key: Uint8Array, record: Uint8Array, snapshotMs: number): void {
    // Records written without Paxos have no table, and the store's internal keys are skipped.
    if (isPlainRecord(record) || isReserved(key)) return;
    const table = decodeRecord(record)?.dedupTable;
    if (table === undefined) return;
    // A deduplication table may have further tables nested in it, which list requests too.
    for (const listedTable of listAllTables(table))
      this.#collectFromTable(toLatin1(key), listedTable, snapshotMs);
  }

  /** `name` is the key as a Latin-1 string, which sorts like the key's bytes. */
  #collectFromTable(name: string, table: Uint8Array, snapshotMs: number): void {
    for (const request = new DedupTableReader(table); request.next();) {
      // The result is a code plus a flag bit, which is irrelevant here.
      const code = request.result & ~SERIAL_FLAG;
      // Only successful writes and counter additions have changed the key.
      if (code !== RESULT_CODES.applied && code !== RESULT_CODES.added) continue;
      // A counter addition stores its sum in the writer id of its version, so clear that part.
      const version = code === RESULT_CODES.added ? withoutSum(request.version) : request.version;
      const newestKnown = this.#versions.get(name);
      if (version.wallMs > snapshotMs || compareVersions(version, newestKnown ?? ZERO_VERSION) <= 0)
        continue;
      if (newestKnown === undefined) this.reserve(name.length + OVERHEAD_BYTES);
      this.#versions.set(name, { ...version });
    }
  }

  /**
   * Abstains on each key in the page's range whose record is missing or older than a known change.
   * It does so by adding the key to `corrupt`, the page's list of keys not to be trusted.
   */
  flagMissingChanges(page: ReplicaPage, { gte, lt, partitions }: ReplicaScan): ReplicaPage {
    if (this.#versions.size === 0) return page;
    // The page covers the keys in [from, to). Appending a zero byte gives the key just after the
    // last one scanned. An empty `to` means no upper bound.
    const from = toLatin1(gte);
    const to = page.scannedTo === undefined ? toLatin1(lt) : `${toLatin1(page.scannedTo)}\0`;
    const corrupt = [...page.corrupt];
    let records: Map<string, Uint8Array> | undefined;
    for (const [name, version] of this.#versions) {
      if (name < from || (to !== '' && name >= to)) continue;
      records ??= new Map(page.entries.map(({ key, record }) => [toLatin1(key), record]));
      const found = records.get(name);
      if (found !== undefined && compareVersions(changedVersionOf(found), version) >= 0) continue;
      const key = Buffer.from(name, 'latin1');
      if (hasPartition(partitions, partitionOf(hashKey(key, this.keyGroups)))) corrupt.push(key);
    }
    return { ...page, corrupt };
  }
}
