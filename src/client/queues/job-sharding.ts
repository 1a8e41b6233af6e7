import { hash32 } from '../../core/records/hash.js';
import type { Connection } from '../connection.js';

/** An idle worker leaves a job to a busy one for this time. */
export const STEAL_AFTER_MS = 50;
/** A worker that has claimed nothing for this time is busy or gone, and its share goes to others. */
const ACTIVE_MS = 2_000;

/**
 * Shares out jobs among the workers of a queue, so that they seldom claim the same one.
 *
 * Workers are not registered. Each claim names its worker, and the others see it in their watch. Of
 * those that were seen lately, a job is meant for the one with the highest hash of both names
 * (rendezvous hashing). Workers may disagree about that: it costs a lost claim.
 */
export class JobSharding {
  readonly #own: number;
  readonly #seenAtMs = new Map<number, number>();

  constructor(private readonly connection: Connection) {
    this.#own = connection.anyHash();
  }

  newClaim(): string {
    return `${this.#own}-${this.connection.randomId()}`;
  }

  saw(claim: string): void {
    this.#seenAtMs.set(Number.parseInt(claim, 10), this.connection.nowMs());
  }

  forgetIdle(): void {
    const sinceMs = this.connection.nowMs() - ACTIVE_MS;
    for (const [worker, atMs] of this.#seenAtMs) if (atMs < sinceMs) this.#seenAtMs.delete(worker);
  }

  /** Takes the {@link hashOfJob}. */
  isOwn(job: number): boolean {
    const own = weightOf(this.#own, job);
    for (const worker of this.#seenAtMs.keys()) if (weightOf(worker, job) > own) return false;
    return true;
  }
}

export function hashOfJob(id: string): number {
  return hash32(Buffer.from(id));
}

/** Mixes two hashes, with the constants of MurmurHash3. */
function weightOf(worker: number, job: number): number {
  const mixed = Math.imul(worker ^ job, 0x85eb_ca6b);
  return Math.imul(mixed ^ (mixed >>> 13), 0xc2b2_ae35);
}
