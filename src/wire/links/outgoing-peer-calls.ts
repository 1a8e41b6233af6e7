// The calls that a node sends to another node's replica through a `PeerLink`, with one class for
// each kind of call. The link's channel drives a call:
//
// 1. It calls `message` to build the protobuf request, and sends the request.
// 2. It passes the response to `onResponse`. If no response will come, it calls `onFailure`.
// 3. `onSuccess` validates the response and hands it to the caller's callback. Every error reaches
//    the same callback through `deliverFailure`.
//
// The proto file calls a horizon `fence`.

import { INCARNATION_BYTES } from '../../core/cluster/incarnation.js';
import type { ErrorCode } from '../../core/errors.js';
import { HORIZON_BYTES } from '../../core/records/horizon.js';
import { HEADER_BYTES, headerOf } from '../../core/records/record.js';
import { readVersion, VERSION_BYTES } from '../../core/records/version.js';
import type {
  ApplyResponse,
  ApplyCall,
  PingResponse,
  PrepareResponse,
  PrepareCall,
  ReadResponse,
  ReadCall,
  ReadStrength,
  ReplicaFailure,
} from '../../io/messages/peer.js';
import {
  hexFromWire,
  requireBytes,
  requireCount,
  requireBytesCopy,
  gossipUpdatesFromWire,
  START_BYTES,
} from '../messages/rpc-fields.js';
import type { Exhaustive } from '../messages/call-options.js';
import { v1 } from '../messages/messages.js';
import { OutgoingCall } from '../channel/outgoing-call.js';
import { codeFromWire } from '../messages/status.js';

/** The link that carries a call. */
export interface CallCarrier {
  readonly nodeId: string;
  /** Returns false if an injected fault drops the response. The call then keeps waiting. */
  acceptsResponse(call: OutgoingCall): boolean;
}

/**
 * The base class of calls to a replica. A failure's kind states whether the call can have taken
 * effect: `unreachable` was never sent, `refused` was rejected without effect, and `failed` may
 * have been applied.
 */
abstract class OutgoingReplicaCall extends OutgoingCall {
  constructor(
    protected readonly peer: CallCarrier,
    deadlineMs: number,
    payloadBytes: number,
  ) {
    super(deadlineMs, payloadBytes);
  }

  protected abstract deliverFailure(failure: ReplicaFailure): void;
  protected abstract onSuccess(response: v1.Answer): void;

  onResponse(response: v1.Answer): void {
    if (!this.peer.acceptsResponse(this)) return;
    const code = codeFromWire(response.code);
    if (code === undefined) this.onSuccess(response);
    else {
      this.deliverFailure({
        kind: response.outcome === v1.Outcome.NONE ? 'refused' : 'failed',
        code,
        message: response.message,
        // A replica that refuses a Paxos ballot returns the version that the next ballot must
        // exceed.
        ...(response.version.length === VERSION_BYTES ? { promised: response.version } : {}),
      });
    }
  }

  onFailure(code: ErrorCode, message: string, sent: boolean): void {
    this.deliverFailure({ kind: sent ? 'failed' : 'unreachable', code, message });
  }

  protected failMalformed(what: string): void {
    const message = `${this.peer.nodeId} answered ${what}`;
    this.deliverFailure({ kind: 'failed', code: 'INTERNAL', message });
  }
}

/**
 * The fields that all replica calls have. `placementVersion` is the version of the member list by
 * which the caller chose the replicas.
 *
 * `Exhaustive<Call, Fields>` below stops compiling when `Call` gains a field that is not listed.
 * Send the new field in `message`. For an `ApplyCall`, also compare it in `tryBatch`.
 */
type CommonField = 'key' | 'keyHash' | 'deadlineMs' | 'placementVersion' | 'traceparent';

const APPLY_KINDS = {
  write: v1.CallKind.CALL_APPLY,
  accept: v1.CallKind.CALL_ACCEPT,
  copy: v1.CallKind.CALL_COPY,
  stage: v1.CallKind.CALL_STAGE,
  release: v1.CallKind.CALL_RELEASE,
  drop: v1.CallKind.CALL_DROP,
} as const;
const APPLIED: ApplyResponse = { kind: 'applied' };
const ABSENT = { kind: 'absent' } as const;

/**
 * Sends a record to the replica. Its `source` says what it is: a plain `write`, a Paxos `accept`, a
 * `copy` made by repair, or a step of a transaction. The steps are `stage`, `release` and `drop`,
 * which discards a stage.
 */
export class OutgoingApply extends OutgoingReplicaCall {
  constructor(
    peer: CallCarrier,
    readonly call: Exhaustive<
      ApplyCall,
      CommonField | 'record' | 'source' | 'horizon' | 'guard' | 'replacesUpTo' | 'onApplied'
    >,
    readonly slot: number,
  ) {
    super(peer, call.deadlineMs, call.key.length + call.record.length);
  }

  message(id: number, timeoutMs: number): v1.Call.$Properties {
    const { key, record, source, horizon, guard, placementVersion, traceparent } = this.call;
    const version = this.call.replacesUpTo ?? null;
    // A guard makes a Paxos accept conditional. The caller is one vote short of a majority, and the
    // receiver stores the record only if it can cast that vote itself. A stage has a guard too, of
    // which only `seenCommit` is set.
    if (guard !== undefined) {
      return {
        id,
        kind: source === 'stage' ? APPLY_KINDS.stage : v1.CallKind.CALL_GUARDED_ACCEPT,
        timeoutMs,
        key,
        record,
        version,
        fence: guard.horizon,
        placementVersion,
        traceparent,
        // The header of the record that the proposal builds on. If `decisionKey` is set, this is
        // the header of the transaction decision that is stored under that key.
        expect: guard.base,
        body: guard.decisionKey ?? null,
        // The receiver's commit counter, as the caller last saw it. The counter tells the
        // receiver how old the guard is, so that it can reject an outdated guard.
        seenCommit: guard.seenCommit,
      };
    }
    const kind = APPLY_KINDS[source];
    const fence = horizon;
    return { id, kind, timeoutMs, key, record, version, fence, placementVersion, traceparent };
  }

  /**
   * Returns the next call if both can share one message. Only untraced plain writes are batched.
   * Copies and accepts are rare, and some carry a horizon.
   */
  override tryBatch(next: OutgoingCall): ApplyCall | undefined {
    if (!(next instanceof OutgoingApply)) return undefined;
    const { call } = this;
    const other = next.call;
    const canShareMessage =
      call.source === 'write' &&
      other.source === 'write' &&
      call.placementVersion === other.placementVersion &&
      call.traceparent.length + other.traceparent.length === 0;
    return canShareMessage ? other : undefined;
  }

  protected onSuccess({ header, lockAgeMs }: v1.Answer): void {
    // The response has a header only if the replica kept its existing record. `lockAgeMs` is set
    // only for the record of a distributed lock, and says how long the record has been unchanged.
    if (header.length === 0) {
      this.call.onApplied(this.slot, lockAgeMs === 0 ? APPLIED : { kind: 'applied', lockAgeMs });
    } else if (header.length === HEADER_BYTES) {
      this.call.onApplied(this.slot, { kind: 'kept', header });
    } else this.failMalformed(`an apply with a header of ${header.length} bytes`);
  }

  protected deliverFailure(failure: ReplicaFailure): void {
    this.call.onApplied(this.slot, failure);
  }
}

/** Reads a key's record, or only its header, from the replica. */
export class OutgoingRead extends OutgoingReplicaCall {
  constructor(
    peer: CallCarrier,
    readonly call: Exhaustive<ReadCall, CommonField | keyof ReadStrength | 'isHedging' | 'onRead'>,
    readonly slot: number,
    readonly part: 'record' | 'header',
  ) {
    super(peer, call.deadlineMs, call.key.length);
  }

  message(id: number, timeoutMs: number): v1.Call.$Properties {
    const { key, placementVersion, traceparent } = this.call;
    const kind = this.part === 'record' ? v1.CallKind.CALL_READ : v1.CallKind.CALL_READ_HEADER;
    const isBelowMajority = this.call.isBelowMajority === true;
    // On the wire, the level ONE stands for any read below a majority.
    const consistency = isBelowMajority ? v1.Consistency.ONE : null;
    // `mayGoBack` says that the caller accepts that a later read returns an older value. Null omits
    // a field from the message.
    const mayGoBack = (isBelowMajority && this.call.mayGoBack) || null;
    return { id, kind, timeoutMs, key, consistency, mayGoBack, placementVersion, traceparent };
  }

  protected onSuccess({ header, record, fence: horizon }: v1.Answer): void {
    if (horizon.length !== 0 && horizon.length !== HORIZON_BYTES) {
      this.failMalformed(`a read with a horizon of ${horizon.length} bytes`);
    } else if (record.length >= HEADER_BYTES) {
      this.#deliver({ kind: 'found', header: headerOf(record), record }, horizon);
    } else if (record.length > 0) {
      this.failMalformed(`a read with a record of ${record.length} bytes`);
    } else if (header.length === HEADER_BYTES) {
      this.#deliver({ kind: 'found', header }, horizon);
    } else if (header.length > 0) {
      this.failMalformed(`a read with a header of ${header.length} bytes`);
    } else this.#deliver(ABSENT, horizon);
  }

  /**
   * Delivers the response. It adds the horizon only if there is one, and most partitions have none.
   */
  #deliver(response: ReadResponse & { kind: 'found' | 'absent' }, horizon: Uint8Array): void {
    this.call.onRead(this.slot, horizon.length === 0 ? response : { ...response, horizon });
  }

  protected deliverFailure(failure: ReplicaFailure): void {
    this.call.onRead(this.slot, failure);
  }
}

/** The prepare phase of Paxos: requests the replica's promise for a ballot. */
export class OutgoingPrepare extends OutgoingReplicaCall {
  constructor(
    peer: CallCarrier,
    readonly call: Exhaustive<
      PrepareCall,
      CommonField | 'ballot' | 'above' | 'known' | 'onPrepared'
    >,
    readonly slot: number,
  ) {
    super(peer, call.deadlineMs, call.key.length + call.known.length);
  }

  message(id: number, timeoutMs: number): v1.Call.$Properties {
    // `known` is the header of a record that the caller already has. A replica that holds the same
    // record returns only its header.
    // `above` is the version that a replica told the caller to exceed when it refused an earlier
    // ballot. That version justifies a ballot far ahead of the receiver's clock.
    const { key, known: record, ballot: version, above, placementVersion, traceparent } = this.call;
    const kind = v1.CallKind.CALL_PREPARE;
    return { id, kind, timeoutMs, key, record, version, above, placementVersion, traceparent };
  }

  protected onSuccess({ record, header, fence: horizon, version, restarted }: v1.Answer): void {
    if (horizon.length !== 0 && horizon.length !== HORIZON_BYTES) {
      this.failMalformed(`a prepare with a horizon of ${horizon.length} bytes`);
    } else if (record.length > 0 && record.length < HEADER_BYTES) {
      this.failMalformed(`a prepare with a record of ${record.length} bytes`);
    } else if (header.length !== 0 && header.length !== HEADER_BYTES) {
      this.failMalformed(`a prepare with a header of ${header.length} bytes`);
    } else if (version.length !== 0 && version.length !== VERSION_BYTES) {
      this.failMalformed(`a prepare with a version of ${version.length} bytes`);
    } else {
      const response: PrepareResponse = {
        kind: 'promised',
        record: record.length === 0 ? undefined : record,
        header: header.length === 0 ? undefined : header,
        horizon: horizon.length === 0 ? undefined : horizon,
        // These two are only for the key of a transaction's decision: the version of the replica's
        // stage, and whether the replica has restarted, and so may have lost its stage.
        staged: version.length === 0 ? undefined : version,
        hasRestarted: restarted || undefined,
      };
      this.call.onPrepared(this.slot, response);
    }
  }

  protected deliverFailure(failure: ReplicaFailure): void {
    this.call.onPrepared(this.slot, failure);
  }
}

/**
 * A scan, a ping or a background RPC. Both its request and its response are encoded in the `body`
 * field.
 */
export interface PeerQuery<T> {
  readonly fields: v1.Call.$Properties & { readonly body: Uint8Array };
  readonly decode: (body: Uint8Array) => T;
  /** Describes the response in the error message if it cannot be decoded. */
  readonly malformedDescription: string;
}

export class OutgoingPeerQuery<T> extends OutgoingReplicaCall {
  constructor(
    peer: CallCarrier,
    private readonly query: PeerQuery<T>,
    deadlineMs: number,
    private readonly resolve: (response: T | ReplicaFailure) => void,
  ) {
    super(peer, deadlineMs, query.fields.body.length);
  }

  message(id: number, timeoutMs: number): v1.Call.$Properties {
    return { id, timeoutMs, ...this.query.fields };
  }

  protected onSuccess({ body }: v1.Answer): void {
    try {
      this.resolve(this.query.decode(body));
    } catch (error) {
      this.failMalformed(`${this.query.malformedDescription} (${String(error)})`);
    }
  }

  protected deliverFailure(failure: ReplicaFailure): void {
    this.resolve(failure);
  }
}

/** Validates and converts the response to a ping. `start` is a random id of the node's process. */
export function pongFromWire(pong: v1.Pong): PingResponse {
  return {
    kind: 'pong',
    nodeId: pong.nodeId,
    wallMs: requireCount(pong.wallMs, 'wall_ms'),
    hlc: readVersion(requireBytes(pong.hlc, VERSION_BYTES, 'hlc'), 0),
    quarantined: pong.quarantined,
    ...(pong.diskFull && { diskFull: true }),
    commitCounter: requireCount(pong.commitCounter, 'commit_counter'),
    incarnation: requireBytesCopy(pong.incarnation, INCARNATION_BYTES, 'incarnation'),
    placementVersion: pong.placementVersion,
    gossipUpdates: gossipUpdatesFromWire(pong.rumours, 'rumours'),
    ...(pong.start.length === 0 ? {} : { start: hexFromWire(pong.start, START_BYTES, 'start') }),
  };
}
