// The limits on what a gateway has in flight, and how its identities share them.

import type { ServerResponse } from 'node:http';

export const MAX_REQUESTS = 1_024;
/** Watches and waits have their own limit, so that they cannot block other requests. */
export const MAX_LONG_REQUESTS = 1_024;
/** So do the requests that renew or end a lease, so that other requests cannot cost one. */
export const MAX_LEASE_REQUESTS = 1_024;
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

/** What one identity holds, or all together. */
export class Usage {
  requests = 0;
  longRequests = 0;
  leaseRequests = 0;
  bufferedBytes = 0;
}

export class Load {
  readonly #total = new Usage();
  /** The streams that are waiting for their clients to read, oldest first. */
  readonly #blockedStreams = new Map<ServerResponse, Usage>();
  #onIdle: (() => void) | undefined;

  constructor(private readonly countIdentities: () => number) {}

  get inFlight(): number {
    return this.#total.requests + this.#total.longRequests + this.#total.leaseRequests;
  }

  /**
   * An identity may use whatever is free, and always its equal share of a limit. So none can starve
   * another, and the total stays below twice the limit.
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

  /** A blocked watch holds pages of changes, so if there are too many, one is closed. */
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

/** Given items and their owners, oldest first, returns the oldest of the owner that has the most. */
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
