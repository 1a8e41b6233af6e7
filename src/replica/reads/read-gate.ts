import { hasPartition } from '../../core/cluster/partition-set.js';
import { partitionOf } from '../../core/cluster/placement.js';
import type { ResponseTimes } from '../../core/load/response-times.js';
import { isInRange } from '../../core/scans/key-range.js';
import type {
  ReadCall,
  ReadStrength,
  ReplicaFailure,
  ReplicaScan,
} from '../../io/messages/peer.js';
import type { Timers } from '../../io/ports/timers.js';
import type { TrailingAccept, TrailingAccepts } from '../paxos/trailing-accepts.js';
import { whenAll, type Stage, type StagedKey } from '../stages/stage.js';
import type { StageTable } from '../stages/stage-table.js';

/** Resolves to a failure if the read must be refused. */
type Wait = Promise<ReplicaFailure | undefined>;

/** The stages and trailing accepts that were in a scan's range when the scan began. */
interface EarlierWrites {
  readonly keys: readonly Uint8Array[];
  /** Resolves to the committed writes that the page must show, which may not be stored yet. */
  wait(): Promise<StagedKey[] | ReplicaFailure>;
}

/**
 * A write may have been acknowledged before it is among this replica's records: it may still be in
 * a stage, or in a Paxos accept that this replica gets later than the others
 * (../paxos/trailing-accepts.ts). This class delays a read or scan for such writes. Only writes
 * that arrived before the read count, so a busy key cannot starve it. Each method returns undefined
 * if there is nothing to wait for.
 *
 * A read that needs a majority (`isBelowMajority` is not set) waits until a stage is decided, and
 * then takes the committed record from the stage, without waiting for the disk. All other waits
 * have a short time limit.
 */
export class ReadGate {
  constructor(
    private readonly stages: StageTable,
    private readonly accepts: TrailingAccepts,
    private readonly diskTimes: ResponseTimes,
    private readonly timers: Timers,
  ) {}

  /**
   * Resolves to a committed stage's write if the read must return that write or a newer record.
   * Resolves to undefined if the stored record is enough.
   */
  beforeRead(call: ReadCall): Promise<StagedKey | ReplicaFailure | undefined> | undefined {
    // `staged` is the key's write in a stage on disk. A *void* stage will never turn into records:
    // its transaction has aborted, or this replica has withdrawn its vote.
    const staged = this.stages.findSynced(call);
    if (staged === undefined || staged.stage.isVoid) {
      const accept = this.accepts.find(call.keyHash);
      return accept && this.#waitBriefly([whenStored(accept)]);
    }
    const { stage } = staged;
    if (isReadable(stage, call)) return Promise.resolve(staged);
    const wait = whenResolved(stage, call);
    return (call.isBelowMajority === true ? this.#waitBriefly([wait]) : wait).then(
      (failure) => failure ?? (isReadable(stage, call) ? staged : undefined),
    );
  }

  /** Returns the writes in the range that a scan which begins now must not miss. */
  beforeScan(
    scan: Pick<ReplicaScan, 'gte' | 'lt' | 'partitions'> & ReadStrength,
  ): EarlierWrites | undefined {
    const isScanned = ({ key, keyHash }: StagedKey): boolean =>
      isInRange(key, scan) && hasPartition(scan.partitions, partitionOf(keyHash));
    const stages = this.stages.list(({ writes, isVoid }) => !isVoid && writes.some(isScanned));
    const accepts = this.accepts.listInRange(scan);
    if (stages.length + accepts.length === 0) return undefined;
    const stored = accepts.map(whenStored);
    const staged = stages.flatMap(({ writes }) => writes.filter(isScanned));
    return {
      keys: [...staged, ...accepts].map(({ key }) => key),
      wait: async () => {
        const resolved = whenAll(stages.map((stage) => whenResolved(stage, scan)));
        const failure = await (scan.isBelowMajority === true
          ? this.#waitBriefly([resolved, ...stored])
          : this.#waitBriefly(stored).then(() => resolved));
        return failure ?? staged.filter(({ stage }) => isReadable(stage, scan));
      },
    };
  }

  /**
   * Waits for the writes, but gives up once they take much longer than a disk sync usually does.
   * Reads thus stay available while the disk is slow.
   */
  #waitBriefly(writes: readonly Promise<unknown>[]): Wait {
    return new Promise((resolve) => {
      const end = (): void => {
        cancelTimer();
        resolve(undefined);
      };
      const cancelTimer = this.timers.after(this.diskTimes.silenceThresholdMs(), end);
      void Promise.all(writes).then(end);
    });
  }
}

/**
 * Whether the read may take a record from a stage that is committed, but not released yet. A
 * restart forgets that the stage has committed, so a later read of less than a majority could
 * return the older record again. Such reads take the record only if the caller tolerates that
 * (`mayGoBack`).
 */
function mayReadUnreleased({ isBelowMajority, mayGoBack }: ReadStrength): boolean {
  return isBelowMajority !== true || mayGoBack === true;
}

function isReadable(stage: Stage, read: ReadStrength): boolean {
  return stage.isCommitted && mayReadUnreleased(read);
}

/** Resolves when the stage is decided or, if the read cannot use it before that, released. */
function whenResolved(stage: Stage, read: ReadStrength): Wait {
  return mayReadUnreleased(read) ? stage.whenDecided() : stage.whenReleased();
}

function whenStored(accept: TrailingAccept): Promise<void> {
  return new Promise((resolve) => void (accept.waiters ??= []).push(resolve));
}
