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

/** What the calls of one step have in common. */
export interface StageMessage extends RequestScope, HashedKey {
  readonly source: ApplySource;
  readonly record: Uint8Array;
  onResponse?(peer: PeerState, response: ApplyResponse): void;
}

/** One call of a staged commit to one replica. It counts toward the replica's health and load. */
export class StageCall implements ApplyCall {
  readonly horizon = NO_HORIZON;
  readonly source: ApplySource;
  readonly key: Uint8Array;
  readonly keyHash: KeyHash;
  readonly record: Uint8Array;
  readonly deadlineMs: number;
  readonly traceparent: Uint8Array;
  /** The latest version, because a stage has keys of several partitions. */
  readonly placementVersion: number;
  #sentAtMs = 0;

  constructor(
    context: CoordinatorContext,
    private readonly peer: PeerState,
    private readonly message: StageMessage,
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
    const { peer } = this;
    this.#sentAtMs = nowMs;
    peer.recordCallSent(peer.writes, nowMs, this.key.length + this.record.length);
    peer.peer.apply(this, 0);
  }

  onApplied(_slot: number, response: ApplyResponse): void {
    const { peer } = this;
    peer.recordResponse(
      peer.writes,
      response,
      this.key.length + this.record.length,
      this.#sentAtMs,
    );
    this.message.onResponse?.(peer, response);
  }
}
