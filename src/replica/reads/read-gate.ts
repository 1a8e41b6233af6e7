import type { ResponseTimes } from '../../core/load/response-times.js';
import type { ReadCall, ReplicaScan } from '../../io/messages/peer.js';
import type { Timers } from '../../io/ports/timers.js';
import type { TrailingAccept, TrailingAccepts } from '../paxos/trailing-accepts.js';

/**
 * Delays a read or scan for the writes that may have been acknowledged, but are not among this
 * replica's records yet. Only writes that came before it count, so a busy key cannot starve it.
 * Each method returns undefined if there is nothing to wait for.
 */
export class ReadGate {
  constructor(
    private readonly accepts: TrailingAccepts,
    private readonly diskTimes: ResponseTimes,
    private readonly timers: Timers,
  ) {}

  beforeRead({ keyHash }: ReadCall): Promise<undefined> | undefined {
    const accept = this.accepts.find(keyHash);
    return accept && this.#waitBriefly([whenStored(accept)]);
  }

  beforeScan(range: ReplicaScan): Promise<undefined> | undefined {
    const accepts = this.accepts.listInRange(range);
    return accepts.length === 0 ? undefined : this.#waitBriefly(accepts.map(whenStored));
  }

  /** Gives up when a write to the disk would be overdue, so that reads stay available. */
  #waitBriefly(writes: readonly Promise<unknown>[]): Promise<undefined> {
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

function whenStored(accept: TrailingAccept): Promise<void> {
  return new Promise((resolve) => void (accept.waiters ??= []).push(resolve));
}
