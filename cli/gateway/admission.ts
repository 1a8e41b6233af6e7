// Admission control: the limits on what a gateway has in flight, and how its identities share them.
//
// An identity is a certificate with which the gateway acts for some of its HTTP clients. A *long
// request* is a watch, or a wait for a lock, job or queue. A *blocked stream* is a watch whose client
// does not read fast enough.

import type { ServerResponse } from 'node:http';

export const MAX_REQUESTS = 1_024;
/** Watches and waits have their own limit, so that they cannot block other requests. */
export const MAX_LONG_REQUESTS = 1_024;
/**
 * Requests that renew or end a lease have their own limit too, so that a flood of other requests
 * cannot make a lease expire.
 */
export const MAX_LEASE_REQUESTS = 1_024;
/** How many watches may be waiting for their clients to read. */
export const MAX_BLOCKED_STREAMS = 64;
/** The total size of the bodies that are being received, processed or sent. */
export const MAX_BUFFERED_BYTES = 128 * 1024 * 1024;

const LIMITS = {
  requests: MAX_REQUESTS,
  longRequests: MAX_LONG_REQUESTS,
  leaseRequests: MAX_LEASE_REQUESTS,
  bufferedBytes: MAX_BUFFERED_BYTES,
};
type Resource = keyof typeof LIMITS;

/** How much of each limit is in use, by one identity or by all identities together. */
export class Usage {
  requests = 0;
  longRequests = 0;
  leaseRequests = 0;
  bufferedBytes = 0;
}

export class AdmissionControl {
  readonly #total = new Usage();
  /** The streams that are waiting for their clients to read, oldest first. */
  readonly #blockedStreams = new Map<ServerResponse, Usage>();
  #onIdle: (() => void) | undefined;

  /** `countIdentities` returns how many identities share the limits. */
  constructor(private readonly countIdentities: () => number) {}

  get inFlight(): number {
    return this.#total.requests + this.#total.longRequests + this.#total.leaseRequests;
  }

  /**
   * Whether the identity with this `usage` may take `amount` more. An identity may use whatever is
   * free, and may always use its equal share of a limit. So no identity can starve another, and the
   * total stays below twice the limit.
   */
  hasRoom(usage: Usage, resource: Resource, amount: number): boolean {
    const limit = LIMITS[resource];
    return (
      this.#total[resource] + amount <= limit ||
      usage[resource] + amount <= Math.ceil(limit / Math.max(this.countIdentities(), 1))
    );
  }

  /** A negative `amount` frees the resource. */
  add(usage: Usage, resource: Resource, amount: number): void {
    usage[resource] += amount;
    this.#total[resource] += amount;
    if (this.#onIdle !== undefined && this.inFlight === 0) this.#onIdle();
  }

  waitUntilIdle(): Promise<void> {
    return new Promise((resolve) => {
      if (this.inFlight === 0) resolve();
      else this.#onIdle = resolve;
    });
  }

  /**
   * Records that a watch waits for its client. Such a watch holds pages of changes in memory. So
   * beyond the limit, the identity with the most blocked watches loses its oldest.
   */
  onStreamBlocked(usage: Usage, stream: ServerResponse): void {
    const streams = this.#blockedStreams.set(stream, usage);
    if (streams.size <= MAX_BLOCKED_STREAMS) return;
    const victim = findOldestOfLargestOwner(streams) ?? stream;
    streams.delete(victim);
    victim.destroy();
  }

  onStreamUnblocked(stream: ServerResponse): void {
    this.#blockedStreams.delete(stream);
  }
}

/**
 * Finds the owner with the most items, and returns that owner's oldest item. `items` are pairs of
 * an item and its owner, oldest first.
 */
export function findOldestOfLargestOwner<T>(items: Iterable<readonly [T, unknown]>): T | undefined {
  const owners = new Map<unknown, { readonly oldest: T; count: number }>();
  let largest: { readonly oldest: T; count: number } | undefined;
  for (const [item, owner] of items) {
    const held = owners.get(owner) ?? { oldest: item, count: 0 };
    owners.set(owner, held);
    if (++held.count > (largest?.count ?? 0)) largest = held;
  }
  return largest?.oldest;
}
