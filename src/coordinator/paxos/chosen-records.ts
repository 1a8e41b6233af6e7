import { leasedUntilMs } from '../../core/paxos/ballot-lease.js';
import { isLeased, versionOf } from '../../core/records/record.js';
import { compareVersions, type Version } from '../../core/records/version.js';

/** Bounds on what is kept. Beyond them, the oldest keys are dropped. */
const MAX_RECORDS = 16_384;
const MAX_BYTES = 16 * 1024 * 1024;

/** A record of this coordinator that a majority has accepted. */
export interface Chosen {
  readonly record: Uint8Array;
  /** `IncarnationChanges.version` at that time. If it has changed, a replica may have lost it. */
  readonly incarnationsVersion: number;
  /** A lease is a promise of the replicas of this placement version, and of no others. */
  readonly placementVersion: number;
}

/**
 * The record that this coordinator's last round has chosen, by key.
 *
 * The next round of a key can then often skip its prepare phase (core/paxos/ballot-lease.ts). If it
 * can't, replicas that still hold the record need not read or send it.
 *
 * A key keeps its entry during a round. Adding and removing entries all the time would keep
 * garbage in a Map from being collected (core/hash-chains.ts).
 */
export class ChosenRecords {
  readonly #records = new Map<string, Chosen | undefined>();
  /** One iterator for good: each new one would first step over thousands of deleted entries. */
  readonly #oldest = this.#records.keys();
  #bytes = 0;

  keep(
    keyName: string,
    record: Uint8Array,
    incarnationsVersion: number,
    placementVersion = 1,
  ): void {
    this.take(keyName);
    // Copied, because a view would keep a larger buffer in memory.
    const own = new Uint8Array(record);
    this.#records.set(keyName, { record: own, incarnationsVersion, placementVersion });
    this.#bytes += keyName.length + own.length;
    while (this.#records.size > MAX_RECORDS || this.#bytes > MAX_BYTES) {
      const oldest = this.#oldest.next().value as string;
      this.take(oldest);
      this.#records.delete(oldest);
    }
  }

  peek(keyName: string): Uint8Array | undefined {
    return this.#records.get(keyName)?.record;
  }

  /** Returns the record of a key and forgets it, until the next round has chosen another. */
  take(keyName: string): Chosen | undefined {
    const chosen = this.#records.get(keyName);
    if (chosen === undefined) return undefined;
    this.#records.set(keyName, undefined);
    this.#bytes -= keyName.length + chosen.record.length;
    return chosen;
  }
}

/** Whether a round may propose at `ballot` without a prepare phase (core/paxos/ballot-lease.ts). */
export function canSkipPrepare(
  { record, incarnationsVersion, placementVersion }: Chosen,
  ballot: Version,
  knownIncarnations: number,
  route: { readonly placementVersion: number },
): boolean {
  const held = versionOf(record);
  return (
    isLeased(record) &&
    placementVersion === route.placementVersion &&
    incarnationsVersion === knownIncarnations &&
    ballot.writerHi === held.writerHi &&
    ballot.writerLo === held.writerLo &&
    compareVersions(ballot, held) > 0 &&
    ballot.wallMs < leasedUntilMs(record)
  );
}
