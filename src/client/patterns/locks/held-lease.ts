import type { Leadership, Lock } from '../../api/types/linearizable.js';
import { checkListenerOptions } from '../../api/unknown-options.js';
import type { Lease } from './lease.js';

/**
 * The base of the handles that `kv.lock` and `election.campaign` return to the application. It
 * exposes the public part of a `Lease`, the object that renews a lock or leadership in the
 * background.
 */
class HeldLease {
  readonly token: string;
  readonly #lease: Lease;

  constructor(lease: Lease) {
    this.token = lease.token;
    this.#lease = lease;
  }

  get signal(): AbortSignal {
    return this.#lease.signal;
  }

  get held(): boolean {
    return this.#lease.held;
  }

  async release(extra?: unknown): Promise<boolean> {
    checkListenerOptions('release', extra);
    return this.#lease.release();
  }

  /** Releases the lease and ignores failures, because an unreleased lease expires after its TTL. */
  async [Symbol.asyncDispose](): Promise<void> {
    await this.release().catch(() => undefined);
  }
}

export class HeldLock extends HeldLease implements Lock {
  constructor(
    readonly name: string,
    lease: Lease,
  ) {
    super(lease);
  }
}

export class HeldLeadership extends HeldLease implements Leadership {
  constructor(
    readonly value: string,
    lease: Lease,
  ) {
    super(lease);
  }

  async resign(extra?: unknown): Promise<boolean> {
    checkListenerOptions('resign', extra);
    return this.release();
  }
}
