import type { AcceptGuard } from '../../../core/paxos/accept-guard.js';
import type { KeyHash } from '../../../core/cluster/key-groups.js';
import { NO_HORIZON } from '../../../core/records/horizon.js';
import type {
  ApplyCall,
  ApplyResponse,
  ApplySource,
  HashedKey,
} from '../../../io/messages/peer.js';
import type { CoordinatorContext, RequestScope } from '../../context.js';
import type { PeerState } from '../../peers/peer-state.js';

/**
 * A message of the stage protocol, which may go to several replicas. `source` says what it asks
 * for:
 *
 * - `stage`: to vote for the stage in `record`.
 * - `release`: to replace the stage with the decision in `record`.
 * - `drop`: to delete the stage that has the version of `record`.
 * - `accept`: to store one committed record, on a replica that has not voted.
 */
export interface StageMessage extends RequestScope, HashedKey {
  readonly source: ApplySource;
  readonly record: Uint8Array;
  onResponse?(peer: PeerState, response: ApplyResponse): void;
}

/**
 * Sends a {@link StageMessage} to one replica, and records the call in that replica's load and
 * response times.
 */
export class StageCall implements ApplyCall {
  /** The call has no horizon of its own. A stage contains one for each of its keys. */
  readonly horizon = NO_HORIZON;
  readonly source: ApplySource;
  readonly key: Uint8Array;
  readonly keyHash: KeyHash;
  readonly record: Uint8Array;
  readonly deadlineMs: number;
  readonly traceparent: Uint8Array;
  /**
   * The version of the whole placement, and not that of one partition, because a stage may have
   * keys in several partitions.
   */
  readonly placementVersion: number;
  #sentAtMs = 0;

  constructor(
    context: CoordinatorContext,
    private readonly replica: PeerState,
    private readonly message: StageMessage,
    /** Set only when asking for a vote. It lets the replica refuse a call that is too old. */
    readonly guard?: AcceptGuard,
  ) {
    this.source = message.source;
    this.key = message.key;
    this.keyHash = message.keyHash;
    this.record = message.record;
    this.deadlineMs = message.deadlineMs;
    this.traceparent = message.traceparent;
    this.placementVersion = context.routes().placement.version;
  }

  send(nowMs: number): void {
    const { replica } = this;
    this.#sentAtMs = nowMs;
    replica.recordCallSent(replica.writes, nowMs, this.key.length + this.record.length);
    replica.peer.apply(this, /* slot */ 0);
  }

  /** Receives the replica's response. The slot is unused, because this object is a single call. */
  onApplied(_slot: number, response: ApplyResponse): void {
    const { replica } = this;
    replica.recordResponse(
      replica.writes,
      response,
      this.key.length + this.record.length,
      this.#sentAtMs,
    );
    this.message.onResponse?.(replica, response);
  }
}
