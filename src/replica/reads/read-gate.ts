import { hasPartition } from '../../core/cluster/partition-set.js';
import { partitionOf } from '../../core/cluster/placement.js';
import type { ResponseTimes } from '../../core/load/response-times.js';
import { isInRange } from '../../core/scans/key-range.js';
import type { ReadCall, ReplicaFailure, ReplicaScan } from '../../io/messages/peer.js';
import type { Timers } from '../../io/ports/timers.js';
import type { TrailingAccept, TrailingAccepts } from '../paxos/trailing-accepts.js';
import { whenAllReleased, type StagedKey } from '../stages/stage.js';
import type { Stages } from '../stages/stages.js';

/** Resolves to a failure if the read must be refused. */
type Wait = Promise<ReplicaFailure | undefined>;

interface EarlierWrites {
  readonly keys: readonly Uint8Array[];
  wait(): Wait;
}

/**
 * Delays a read or scan for the writes that may have been acknowledged, but are not among this
 * replica's records yet: stages and trailing accepts. Only those that came before it count, so a
 * busy key cannot starve it. Each method returns undefined if there is nothing to wait for.
 *
 * A read of a majority relies on the wait for a stage. All other waits are brief.
 */
export class ReadGate {
  constructor(
    private readonly stages: Stages,
    private readonly accepts: TrailingAccepts,
    private readonly diskTimes: ResponseTimes,
    private readonly timers: Timers,
  ) {}

  /** Resolves to a record if the read is to return that one: its stage has committed. */
  beforeRead(call: ReadCall): Promise<Uint8Array | ReplicaFailure | undefined> | undefined {
    const staged = this.stages.findSynced(call);
    if (staged === undefined || staged.stage.isAborted) {
      const accept = this.accepts.find(call.keyHash);
      return accept && this.#waitBriefly([whenStored(accept)]);
    }
    // A restart forgets that the stage has committed, and the next weak read could go backward.
    if (call.isWeak === true) return this.#waitBriefly([staged.stage.whenReleased()]);
    return readStaged(staged);
  }

  /** Returns the writes in the range that a scan which begins now must not miss. */
  beforeScan(
    scan: Pick<ReplicaScan, 'gte' | 'lt' | 'partitions' | 'isWeak'>,
  ): EarlierWrites | undefined {
    const covers = ({ key, keyHash }: StagedKey): boolean =>
      isInRange(key, scan) && hasPartition(scan.partitions, partitionOf(keyHash));
    const stages = this.stages.list(({ writes, isAborted }) => !isAborted && writes.some(covers));
    const accepts = this.accepts.listInRange(scan);
    if (stages.length + accepts.length === 0) return undefined;
    const stored = accepts.map(whenStored);
    const writes = [...stages.flatMap((stage) => stage.writes.filter(covers)), ...accepts];
    return {
      keys: writes.map(({ key }) => key),
      wait: () => {
        const released = whenAllReleased(stages);
        if (scan.isWeak === true) return this.#waitBriefly([released, ...stored]);
        return this.#waitBriefly(stored).then(() => released);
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

async function readStaged(staged: StagedKey): Promise<Uint8Array | ReplicaFailure | undefined> {
  const { stage } = staged;
  const failure = stage.isCommitted ? undefined : await stage.whenChanged();
  if (failure !== undefined || stage.isAborted) return failure;
  return stage.isCommitted && !staged.isSuperseded ? staged.record : stage.whenReleased();
}

function whenStored(accept: TrailingAccept): Promise<void> {
  return new Promise((resolve) => void (accept.waiters ??= []).push(resolve));
}
