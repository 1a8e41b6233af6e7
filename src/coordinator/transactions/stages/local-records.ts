import { hashKey } from '../../../core/cluster/key-groups.js';
import { isReplicaFailure, type ReadResponse } from '../../../io/messages/peer.js';
import type { CoordinatorContext } from '../../context.js';
import { InFlightRequest } from '../../in-flight.js';
import type { PeerState } from '../../peers/peer-state.js';
import type { Route } from '../../peers/routes.js';
import type { Attempt } from '../attempt.js';

/** A key's record on the local replica, and that replica's tombstone GC horizon. */
export interface LocalRecord {
  readonly record?: Uint8Array;
  readonly horizon?: Uint8Array;
}

/**
 * Reads a transaction's keys from the local replica, so that the coordinator can build a stage from
 * them. Resolves to one entry per item, or to undefined if a read fails or is overdue. The
 * transaction then uses intents, which do not depend on the local replica.
 */
export function readLocalRecords(
  context: CoordinatorContext,
  route: Route,
  attempt: Attempt,
): Promise<LocalRecord[] | undefined> {
  const local = route.peers.find((peer) => peer.local) as PeerState;
  return new Promise((resolve) => new LocalRead(context, local, attempt, resolve).start());
}

/**
 * Registers the reads as a request in flight. The coordinator then calls `onTick` periodically, and
 * `expire` at the deadline.
 */
class LocalRead extends InFlightRequest {
  /** The reads add nothing to the coordinator's count of bytes in flight. */
  readonly bytes = 0;
  readonly deadlineMs: number;
  readonly #found: LocalRecord[] = [];
  /** The start of the reads, on a clock that excludes pauses of this process. */
  readonly #startedAtActiveTimeMs: number;
  #pendingReads: number;

  constructor(
    private readonly context: CoordinatorContext,
    private readonly local: PeerState,
    private readonly attempt: Attempt,
    private readonly resolve: (found: LocalRecord[] | undefined) => void,
  ) {
    super();
    this.deadlineMs = attempt.request.deadlineMs;
    this.#pendingReads = attempt.items.length;
    this.#startedAtActiveTimeMs = context.hedging.activeTimeMs(context.clock.monotonicMs());
  }

  start(): void {
    const { deadlineMs, traceparent } = this.attempt.request;
    const placementVersion = this.context.routes().placement.version;
    const onRead = (index: number, response: ReadResponse): void => {
      if (isReplicaFailure(response)) return this.#end(undefined);
      this.#found[index] = response;
      if (--this.#pendingReads === 0) this.#end(this.#found);
    };
    this.context.inFlight.add(this);
    this.attempt.items.forEach(({ key }, index) => {
      const call = {
        key,
        keyHash: hashKey(key, this.context.keyGroups),
        deadlineMs,
        placementVersion,
        traceparent,
        onRead,
      };
      this.local.peer.read(call, /* slot */ index, /* part */ 'record');
    });
  }

  override onTick(nowMs: number): void {
    const { local } = this;
    // The reads are judged by the replica's usual response time for writes.
    if (this.context.hedging.isOverdue(local, local.writes, this.#startedAtActiveTimeMs, nowMs))
      this.expire();
  }

  expire(): void {
    this.#end(undefined);
  }

  cancel(): void {
    this.expire();
  }

  #end(found: LocalRecord[] | undefined): void {
    if (!this.isInFlight) return;
    this.context.inFlight.remove(this);
    this.resolve(found);
  }
}
