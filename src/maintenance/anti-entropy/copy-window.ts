// The repair half of an anti-entropy exchange between two replicas. exchange.ts finds the keys that
// differ, and this file copies each key from the replica with the newer record to the other:
//
// 1. `copy` queues the keys as one batch.
// 2. `CopyFlow` takes keys from the queue, reads each record from its source, and sends it to the
//    receiver. It limits the number of copies in flight, which is called the window.
// 3. `#onEnd` counts each result. After the last key of a batch, it resolves the `copy` call.

import type { ReplicaFailure } from '../../io/messages/peer.js';
import { sleep } from '../../io/ports/timers.js';
import { CopyFlow, type RecordCopy, type CopyResult, type KeyToCopy } from '../copy-flow.js';
import type { ComparisonSession } from './comparison-session.js';
import type { KeyDifference } from './key-difference.js';

/** The maximum number of copies in flight with a nearby peer. */
const MAX_WINDOW = 256;
/** The maximum number of copies in flight while the node is serving requests. */
const BUSY_WINDOW = 4;
/** The pause before retrying a replica that was overloaded. */
const OVERLOAD_PAUSE_MS = 20;
/** The approximate wire size of a call and of a response, excluding the key and record. */
const CALL_BYTES = 20;
const RESPONSE_BYTES = 8;

/** The outcomes of the copies in one partition. */
export interface CopyCounts {
  /** Records that the local replica stored, or for which it already had a newer one. */
  pulled: number;
  /** Records that the peer stored, or for which it already had a newer one. */
  pushed: number;
  /**
   * Records that the receiver refused. For example, the receiver has dropped its tombstones up to
   * some version and the sender has not. An older record could then undo a delete.
   */
  rejected: number;
  /** Keys that one of the replicas cannot read. An unreadable key list counts as one. */
  corrupt: number;
}

/**
 * Copies to each of a session's two replicas whatever is newer on the other, and counts the
 * results.
 */
export class CopyWindow {
  readonly #flow: CopyFlow<CopyBatch>;
  readonly #batches = new Set<CopyBatch>();
  /** Keys whose copy has not started yet, used as a stack. */
  #queue: KeyToCopy<CopyBatch>[] = [];
  #isStopped = false;

  constructor(private readonly session: ComparisonSession) {
    const { clock, pace, self, placementVersion } = session.options;
    this.#flow = new CopyFlow({
      clock,
      pace,
      self,
      placementVersion: () => placementVersion,
      maxWindow: MAX_WINDOW,
      busyWindow: BUSY_WINDOW,
      next: () => this.#queue.pop(),
      onEnd: (copy, result) => this.#onEnd(copy, result),
    });
  }

  /** Resolves when all keys are copied or have failed, or when the window is stopped. */
  copy(keys: readonly KeyDifference[], counts: CopyCounts): Promise<void> {
    if (keys.length === 0 || this.#isStopped) return Promise.resolve();
    const { self, peer } = this.session;
    return new Promise((resolve) => {
      const batch: CopyBatch = { counts, remaining: keys.length, resolve };
      for (const { key, keyHash, winner } of keys) {
        // `winner` is the side with the newer record.
        const [from, to] = winner === 'own' ? [self, peer] : [peer, self];
        this.#queue.push({ context: batch, key, keyHash, from, to });
      }
      this.#batches.add(batch);
      this.#flow.pump();
    });
  }

  /** Starts no new copies, and resolves all pending `copy` calls. Later responses are ignored. */
  stop(): void {
    this.#isStopped = true;
    this.#flow.stop();
    this.#queue = [];
    for (const { resolve } of this.#batches) resolve();
    this.#batches.clear();
  }

  #onEnd(copy: RecordCopy<CopyBatch>, result: CopyResult): void {
    if (this.#isStopped) return;
    const isPull = copy.from === this.session.peer;
    this.#countTraffic(copy, isPull);
    const batch = copy.context;
    if (result === 'stored') {
      // The receiver now has this record or a newer one.
      if (isPull) batch.counts.pulled += 1;
      else batch.counts.pushed += 1;
      this.session.traffic.recordBytes += copy.record.length;
    } else if (result !== 'absent') {
      const wasRequeued = this.#handleFailure(copy, result);
      if (wasRequeued) return;
    }
    // The key is finished: it was copied, has failed for good, or is 'absent' from the source.
    batch.remaining -= 1;
    if (batch.remaining > 0) return;
    this.#batches.delete(batch);
    batch.resolve();
  }

  /** A push without a record is not counted, because nothing was sent to the peer. */
  #countTraffic({ key, record }: RecordCopy<CopyBatch>, isPull: boolean): void {
    const { traffic } = this.session;
    if (isPull) {
      traffic.bytesSent += key.length + CALL_BYTES;
      traffic.bytesReceived += record.length + RESPONSE_BYTES;
    } else if (record.length > 0) {
      traffic.bytesSent += key.length + record.length + CALL_BYTES;
      traffic.bytesReceived += RESPONSE_BYTES;
    }
  }

  /** Returns true if the key was queued again, because a replica was overloaded. */
  #handleFailure(copy: RecordCopy<CopyBatch>, failure: ReplicaFailure): boolean {
    const { counts } = copy.context;
    const { kind, code } = failure;
    if (kind === 'refused' && code === 'OVERLOADED') {
      this.#queue.push(copy.request);
      void this.#flow.pause(sleep(this.session.options.timers, OVERLOAD_PAUSE_MS));
      return true;
    }
    if (kind === 'refused' && code === 'RECORD_CORRUPT') counts.corrupt += 1;
    else if (kind === 'refused' && code === 'REFUSED') counts.rejected += 1;
    else this.session.fail(copy.lastResponder.nodeId, failure);
    return false;
  }
}

/** The keys of one `copy` call. `resolve` is called when none remain. */
interface CopyBatch {
  readonly counts: CopyCounts;
  remaining: number;
  readonly resolve: () => void;
}
