import { leasedUntilMs } from '../../core/paxos/ballot-lease.js';
import { isLeased, versionOf } from '../../core/records/record.js';
import { compareVersions, type Version } from '../../core/records/version.js';

/** Beyond this number, or the limit in bytes, the oldest keys are evicted. */
const MAX_RECORDS = 16_384;

/** A record that this coordinator proposed and a majority accepted ("chosen", in Paxos terms). */
export interface ChosenRecord {
  readonly record: Uint8Array;
  /**
   * The count of known replica data losses (`IncarnationChanges.version`) when the record was
   * chosen. If the count has changed, a replica may have lost the record.
   */
  readonly incarnationsVersion: number;
  /**
   * The version of the replica placement when the record was chosen. A ballot lease is a promise by
   * the replicas of that placement only.
   */
  readonly placementVersion: number;
}

/**
 * Caches, for each key, the record that this coordinator's last CASPaxos round chose. Keys are
 * given as Latin-1 strings.
 *
 * The record may carry a ballot lease, with which the next round on the key can skip its prepare
 * phase. Even without a lease, replicas that still hold the record need not read or send it.
 *
 * During a round, the key stays in the map with the value undefined. Constantly adding and removing
 * entries would keep garbage in a Map from being collected (core/hash-chains.ts).
 */
export class ChosenRecords {
  readonly #records = new Map<string, ChosenRecord | undefined>();
  /**
   * Yields keys oldest first. A Map iterator is live, so it also sees keys added later. It is
   * reused for all evictions, because a new one would first have to skip thousands of deleted
   * entries.
   */
  readonly #evictionOrder = this.#records.keys();
  #bytes = 0;

  constructor(private readonly maxBytes: number) {}

  put(
    keyName: string,
    record: Uint8Array,
    incarnationsVersion: number,
    placementVersion: number,
  ): void {
    // Release the bytes of the key's previous record, if any.
    this.take(keyName);
    if (keyName.length + record.length > this.maxBytes) return;
    // Copied, because a view would keep a larger buffer in memory.
    const copy = new Uint8Array(record);
    this.#records.set(keyName, { record: copy, incarnationsVersion, placementVersion });
    this.#bytes += keyName.length + copy.length;
    while (this.#records.size > MAX_RECORDS || this.#bytes > this.maxBytes) {
      const oldest = this.#evictionOrder.next().value as string;
      this.take(oldest);
      this.#records.delete(oldest);
    }
  }

  peek(keyName: string): Uint8Array | undefined {
    return this.#records.get(keyName)?.record;
  }

  /**
   * Removes and returns the record of a key. The key has no cached record until another round
   * succeeds.
   */
  take(keyName: string): ChosenRecord | undefined {
    const chosen = this.#records.get(keyName);
    if (chosen === undefined) return undefined;
    this.#records.set(keyName, undefined);
    this.#bytes -= keyName.length + chosen.record.length;
    return chosen;
  }
}

/**
 * Whether the ballot lease of the cached record includes `ballot`, so that a round may skip its
 * prepare phase (core/paxos/ballot-lease.ts). The replicas must be unchanged and must have lost no
 * data, and the ballot must be a later one of the same writer, before the lease ends.
 */
export function canSkipPrepare(
  { record, incarnationsVersion, placementVersion }: ChosenRecord,
  ballot: Version,
  currentIncarnationsVersion: number,
  route: { readonly placementVersion: number },
): boolean {
  const cachedVersion = versionOf(record);
  return (
    isLeased(record) &&
    placementVersion === route.placementVersion &&
    incarnationsVersion === currentIncarnationsVersion &&
    ballot.writerHi === cachedVersion.writerHi &&
    ballot.writerLo === cachedVersion.writerLo &&
    compareVersions(ballot, cachedVersion) > 0 &&
    ballot.wallMs < leasedUntilMs(record)
  );
}
