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

interface EarlierWrites {
  readonly keys: readonly Uint8Array[];
  /** Resolves to the committed writes that the page must show, which may not be stored yet. */
  wait(): Promise<StagedKey[] | ReplicaFailure>;
}

/**
 * Delays a read or scan for the writes that may have been acknowledged, but are not among this
 * replica's records yet: stages and trailing accepts. Only those that came before it count, so a
 * busy key cannot starve it. Each method returns undefined if there is nothing to wait for.
 *
 * A read of a majority waits for the outcome of a stage, but never for the disk: it takes committed
 * records from the stage. All other waits are brief.
 */
export class ReadGate {
  constructor(
    private readonly stages: StageTable,
    private readonly accepts: TrailingAccepts,
    private readonly diskTimes: ResponseTimes,
    private readonly timers: Timers,
  ) {}

  /** Resolves to a committed write if the read must return that one, or a newer record. */
  beforeRead(call: ReadCall): Promise<StagedKey | ReplicaFailure | undefined> | undefined {
    const staged = this.stages.findSynced(call);
    if (staged === undefined || staged.stage.isVoid) {
      const accept = this.accepts.find(call.keyHash);
      return accept && this.#waitBriefly([whenStored(accept)]);
    }
    const { stage } = staged;
    if (isReadable(stage, call)) return Promise.resolve(staged);
    const wait = whenSettled(stage, call);
    return (call.isBelowMajority === true ? this.#waitBriefly([wait]) : wait).then(
      (failure) => failure ?? (isReadable(stage, call) ? staged : undefined),
    );
  }

  /** Returns the writes in the range that a scan which begins now must not miss. */
  beforeScan(
    scan: Pick<ReplicaScan, 'gte' | 'lt' | 'partitions'> & ReadStrength,
  ): EarlierWrites | undefined {
    const covers = ({ key, keyHash }: StagedKey): boolean =>
      isInRange(key, scan) && hasPartition(scan.partitions, partitionOf(keyHash));
    const stages = this.stages.list(({ writes, isVoid }) => !isVoid && writes.some(covers));
    const accepts = this.accepts.listInRange(scan);
    if (stages.length + accepts.length === 0) return undefined;
    const stored = accepts.map(whenStored);
    const staged = stages.flatMap(({ writes }) => writes.filter(covers));
    return {
      keys: [...staged, ...accepts].map(({ key }) => key),
      wait: async () => {
        const settled = whenAll(stages.map((stage) => whenSettled(stage, scan)));
        const failure = await (scan.isBelowMajority === true
          ? this.#waitBriefly([settled, ...stored])
          : this.#waitBriefly(stored).then(() => settled));
        return failure ?? staged.filter(({ stage }) => isReadable(stage, scan));
      },
    };
  }

  /** Gives up when a write to the disk would be overdue, so that reads stay available. */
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

function mayReadStages({ isBelowMajority, mayGoBack }: ReadStrength): boolean {
  return isBelowMajority !== true || mayGoBack === true;
}

function isReadable(stage: Stage, read: ReadStrength): boolean {
  return stage.isCommitted && mayReadStages(read);
}

function whenSettled(stage: Stage, read: ReadStrength): Wait {
  return mayReadStages(read) ? stage.whenDecided() : stage.whenReleased();
}

function whenStored(accept: TrailingAccept): Promise<void> {
  return new Promise((resolve) => void (accept.waiters ??= []).push(resolve));
}
