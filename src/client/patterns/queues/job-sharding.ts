// A queue worker *claims* a job with a compare-and-set before it runs the job. This file keeps the
// workers from all claiming the same job, in which case all but one would fail.

import { hash32 } from '../../../core/records/hash.js';
import type { Connection } from '../../connection/connection.js';

/**
 * How long a worker without jobs of its own waits before it takes one assigned to another worker.
 */
export const STEAL_AFTER_MS = 50;
/**
 * A worker that has claimed nothing for this long is busy or gone, and its jobs are assigned to
 * others.
 */
const WORKER_IDLE_AFTER_MS = 2_000;

/**
 * Assigns each job to one of the recently active workers by rendezvous hashing: the worker with the
 * highest combined hash of worker and job gets it.
 *
 * Workers do not register. Each claim names its worker, and the others see it through their watch
 * of the queue. Workers may disagree about an assignment, which only costs a failed claim.
 */
export class JobSharding {
  readonly #workerId: number;
  /** When each worker, by id, was last seen to claim a job. */
  readonly #seenAtMs = new Map<number, number>();

  constructor(private readonly connection: Connection) {
    this.#workerId = connection.randomHash();
  }

  /** Returns a unique id for a claim, of the form `WORKER-RANDOM`. */
  newClaimId(): string {
    return `${this.#workerId}-${this.connection.randomId()}`;
  }

  /** Records that the worker that made this claim is active. */
  recordClaim(claim: string): void {
    // `parseInt` stops at the dash, and so returns the worker's id.
    this.#seenAtMs.set(Number.parseInt(claim, 10), this.connection.nowMs());
  }

  forgetIdleWorkers(): void {
    const sinceMs = this.connection.nowMs() - WORKER_IDLE_AFTER_MS;
    for (const [worker, atMs] of this.#seenAtMs) if (atMs < sinceMs) this.#seenAtMs.delete(worker);
  }

  /** Returns whether the job with this {@link hashJobKey} is assigned to this worker. */
  isAssignedToSelf(jobHash: number): boolean {
    const ownWeight = computeWeight(this.#workerId, jobHash);
    for (const worker of this.#seenAtMs.keys())
      if (computeWeight(worker, jobHash) > ownWeight) return false;
    return true;
  }
}

export function hashJobKey(keyText: string): number {
  return hash32(Buffer.from(keyText));
}

/** Mixes two hashes, with the constants of MurmurHash3. */
function computeWeight(worker: number, jobHash: number): number {
  const mixed = Math.imul(worker ^ jobHash, 0x85eb_ca6b);
  return Math.imul(mixed ^ (mixed >>> 13), 0xc2b2_ae35);
}
