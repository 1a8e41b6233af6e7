// The server side of calls between nodes. Each peer opens one channel to this node.
//
// 1. `greet` checks the peer's handshake.
// 2. For each call, the channel calls `start`, which checks that the peer may make the call.
// 3. `#serve` validates the call, and passes it to this node's replica.
// 4. The replica responds through a callback of an `Incoming…` object, or through a promise. The
//    response is then encoded and sent on the channel.
//
// All kinds of call share the protobuf message `Call`, so its fields mean different things for
// different kinds. The proto file calls a horizon `fence`. The level ONE marks any read below a
// majority, whose flag `mayGoBack` says that the caller accepts that a later read returns an older
// value.

import { invalidArgument, KvError } from '../../core/errors.js';
import { hashKey, type KeyHash } from '../../core/cluster/key-groups.js';
import { hasKeyGroups } from '../../core/cluster/cluster-id.js';
import {
  DEFAULT_TIMEOUT_MS,
  FRAME_CUT_BYTES,
  MAX_TIMEOUT_MS,
  type Limits,
} from '../../core/limits.js';
import type { AcceptGuard } from '../../core/paxos/accept-guard.js';
import { HORIZON_BYTES } from '../../core/records/horizon.js';
import { HEADER_BYTES } from '../../core/records/record.js';
import { encodeVersion, VERSION_BYTES } from '../../core/records/version.js';
import type { Welcome } from '../../io/messages/link.js';
import {
  isReplicaFailure,
  type ApplyResponse,
  type ApplyCall,
  type ApplySource,
  type Peer,
  type PrepareResponse,
  type PrepareCall,
  type ReadResponse,
  type ReadCall,
  type ReplicaFailure,
} from '../../io/messages/peer.js';
import type { AccessGuard } from '../access/access-guard.js';
import { gossipUpdatesFromWire, gossipUpdatesToWire } from '../messages/rpc-fields.js';
import { decodeRpc, encodeRpcResponse } from '../messages/rpc-codecs.js';
import { RPC_RULES } from '../../io/messages/peer-rpcs.js';
import type { ChannelHost, SenderState, CallSource } from '../channel/channel-host.js';
import { welcomeToWire } from '../messages/codec.js';
import { createResponse, type OutgoingResponse } from '../messages/frame-writer.js';
import { checkHello } from '../messages/handshake.js';
import type { ForwarderOptions } from './forwarder.js';
import { ChannelResponder } from './channel-responder.js';
import type { LinkFaults } from '../links/link-faults.js';
import { hexToWire, v1 } from '../messages/messages.js';
import { decodeBody, decodeReplicaScan, buildReplicaPageBody } from '../messages/range-codec.js';
import { codeToWire } from '../messages/status.js';
import { listMissing, explainTooOld } from '../../core/cluster/features.js';
import type { SystemPorts } from '../../io/ports/system-ports.js';

/**
 * A replica echoes a call's slot number in its response, so that a caller can tell several calls
 * apart. Here every call has its own object, so the number is not needed.
 */
const UNUSED_SLOT = 0;

const NOT_A_MEMBER: ReplicaFailure = {
  kind: 'refused',
  code: 'PLACEMENT_CHANGED',
  message: 'the sender is not in the member list of the replica',
};

export interface PeerChannelOptions
  extends Pick<SystemPorts, 'clock' | 'timers'>, Pick<ForwarderOptions, 'links'> {
  /** Access control: checks the peer's node id against its TLS certificate. */
  readonly guard: AccessGuard;
  /** This node's own replica. */
  readonly replica: Peer;
  /** Returns this node's current description of itself and its cluster, for the handshake. */
  readonly welcome: () => Welcome;
  /** The version of the package. */
  readonly release: string;
  /** Returns the features that other nodes must currently support. */
  readonly needs: () => readonly string[];
  /**
   * Returns whether a node is in the member list. Nodes outside the list may connect too, but
   * can only ping and make the RPCs that are open to non-members.
   */
  readonly isListed: (nodeId: string) => boolean;
  /** What this node reports along with its responses, so that peers can tell if it lost writes. */
  readonly sender: SenderState;
  readonly limits: Limits;
  /** The injected network faults, which drop or delay calls. */
  readonly faults: LinkFaults;
}

/** Serves the calls of other nodes to this node's replica. */
export class PeerChannelHost extends ChannelResponder implements ChannelHost {
  readonly nodeId: string;
  readonly keyGroups: boolean;
  readonly sender: SenderState;
  readonly #replica: Peer;

  constructor(readonly options: PeerChannelOptions) {
    super(options);
    const { nodeId, clusterId } = options.welcome();
    this.nodeId = nodeId;
    this.keyGroups = hasKeyGroups(clusterId);
    this.sender = options.sender;
    this.#replica = options.replica;
  }

  /** Handles the peer's handshake. Returns the response, or the error that ends the channel. */
  greet(hello: v1.Hello, channel: CallSource): v1.Welcome.$Properties | KvError {
    const welcome = this.options.welcome();
    const refusal =
      this.options.guard.checkNodeId('Peer.Channel', hello.nodeId) ??
      checkHello(hello, this.nodeId, welcome) ??
      this.#admitPeer(hello, welcome);
    if (refusal !== undefined) return refusal;
    // In a handshake, `knows` lists the features that the sender supports.
    if (listMissing(hello.knows, welcome.knows ?? []).length > 0)
      channel.olderPeerFeatures = hello.knows;
    // The peer is evidently running, so this node's own link to it can skip its reconnect backoff.
    this.options.links?.find(({ nodeId }) => nodeId === hello.nodeId)?.reconnectNow();
    return welcomeToWire(welcome, this.options.release);
  }

  /** Starts a call. Returns no handle, because replica calls cannot be cancelled. */
  start(call: v1.Call, channel: CallSource): undefined {
    // `CALL_ASK` carries a background RPC. `#handleRpc` checks whether non-members may make it.
    const isOpenToNonMembers =
      call.kind === v1.CallKind.CALL_PING || call.kind === v1.CallKind.CALL_ASK;
    const tooOld = this.#tooOldReason(channel);
    if (this.options.faults.dropsFrom(channel.peerNodeId)) channel.simulateLoss(call.id);
    else if (tooOld !== undefined) this.refuse(channel, call, new KvError('INCOMPATIBLE', tooOld));
    else if (!isOpenToNonMembers && this.#isNonMember(channel))
      this.respond(channel, buildReplicaFailureResponse(call.id, NOT_A_MEMBER));
    else this.#serve(call, channel);
  }

  #serve(call: v1.Call, channel: CallSource): void {
    switch (call.kind) {
      // A client's write, sent by its coordinator.
      case v1.CallKind.CALL_APPLY:
        return this.#replica.apply(new IncomingApply(this, call, channel, 'write'), UNUSED_SLOT);
      // An existing record that another replica passes on, by read repair, a hint or anti-entropy.
      case v1.CallKind.CALL_COPY:
        return this.#applyCopy(call, channel);
      // The next three are the Paxos phases of a LINEARIZABLE request.
      case v1.CallKind.CALL_ACCEPT:
        return this.#accept(call, channel);
      case v1.CallKind.CALL_GUARDED_ACCEPT:
        return this.#applyGuarded(call, channel, 'accept');
      case v1.CallKind.CALL_PREPARE:
        return this.#prepare(call, channel);
      // The next three store a transaction's stage, release it, or discard it without a decision.
      case v1.CallKind.CALL_STAGE:
        return this.#applyGuarded(call, channel, 'stage');
      case v1.CallKind.CALL_RELEASE:
        return this.#replica.apply(new IncomingApply(this, call, channel, 'release'), UNUSED_SLOT);
      case v1.CallKind.CALL_DROP:
        return this.#replica.apply(new IncomingApply(this, call, channel, 'drop'), UNUSED_SLOT);
      case v1.CallKind.CALL_READ:
        return this.#replica.read(new IncomingRead(this, call, channel), UNUSED_SLOT, 'record');
      case v1.CallKind.CALL_READ_HEADER:
        return this.#replica.read(new IncomingRead(this, call, channel), UNUSED_SLOT, 'header');
      case v1.CallKind.CALL_REPLICA_SCAN:
        return this.respondAsync(channel, call, this.#scan(call));
      case v1.CallKind.CALL_PING:
        return this.respondAsync(channel, call, this.#ping(call, channel));
      case v1.CallKind.CALL_ASK:
        return this.respondAsync(channel, call, this.#handleRpc(call, channel));
      default:
        return this.refuseKind(channel, call);
    }
  }

  computeDeadline(call: v1.Call): number {
    const timeoutMs = call.timeoutMs || DEFAULT_TIMEOUT_MS;
    return this.options.clock.monotonicMs() + Math.min(timeoutMs, MAX_TIMEOUT_MS);
  }

  #isNonMember({ peerNodeId }: CallSource): boolean {
    return !this.options.isListed(peerNodeId);
  }

  /** Checks that the peer is a member, or a node that may ask to join. */
  #admitPeer(hello: v1.Hello, welcome: Welcome): KvError | undefined {
    const { nodeId } = hello;
    if (nodeId === this.nodeId) {
      const clash = `another node also uses the id ${nodeId}, or this node dialed its own address`;
      return new KvError('WRONG_CLUSTER', clash, { node: this.nodeId });
    }
    if (hello.clusterId !== '' && nodeId !== '') return undefined;
    const who = nodeId === '' ? 'a client' : `node ${nodeId}`;
    const message = `${who} is not a member of cluster "${welcome.clusterName}", and only members use this channel`;
    return new KvError('WRONG_CLUSTER', message, { node: this.nodeId });
  }

  /**
   * Explains why the peer's release is too old, or returns undefined. The handshake check is not
   * enough: while n2 is declared dead, the others may finalize an upgrade. The old channel of n2
   * may still be open, although n2 lacks features that are now required.
   */
  #tooOldReason({ peerNodeId, olderPeerFeatures }: CallSource): string | undefined {
    return olderPeerFeatures && explainTooOld(peerNodeId, olderPeerFeatures, this.options.needs());
  }

  /** Stores a record that comes from another replica. `fence` is that replica's horizon. */
  #applyCopy(call: v1.Call, channel: CallSource): void {
    const invalid = checkOptionalBytes('fence', call.fence, HORIZON_BYTES);
    if (invalid !== undefined) return this.refuse(channel, call, invalid);
    this.#replica.apply(new IncomingApply(this, call, channel, 'copy'), UNUSED_SLOT);
  }

  #accept(call: v1.Call, channel: CallSource): void {
    const invalid = checkOptionalBytes('version', call.version, VERSION_BYTES);
    if (invalid !== undefined) return this.refuse(channel, call, invalid);
    this.#replica.apply(new IncomingApply(this, call, channel, 'accept'), UNUSED_SLOT);
  }

  /**
   * Handles a conditional ("guarded") Paxos accept, which saves a round trip. Suppose that
   * coordinator n1 lacks one vote of a majority. Instead of waiting, n1 sends the accept to n2 at
   * once. n2 stores the record only if n2 can cast the missing vote itself.
   *
   * The condition describes the missing vote:
   *
   * - `decisionKey`: if undefined, the vote is a Paxos promise. Otherwise the vote is the
   *   acceptance of a transaction's commit decision, which is stored under this key.
   * - `base`: the header of the record on which the proposal builds, or the header of the decision.
   * - `horizon`: for a promise, the highest horizon among the replicas that have already voted.
   * - `seenCommit`: this replica's commit counter, as the coordinator last saw it. The replica
   *   uses the counter to reject a condition that is out of date.
   *
   * A transaction's stage is handled here too. Its condition has only `seenCommit`.
   */
  #applyGuarded(call: v1.Call, channel: CallSource, source: 'accept' | 'stage'): void {
    const { expect: base, fence: horizon, body, seenCommit } = call;
    const invalid =
      checkOptionalBytes('version', call.version, VERSION_BYTES) ??
      checkOptionalBytes('expect', base, HEADER_BYTES) ??
      checkOptionalBytes('fence', horizon, HORIZON_BYTES);
    if (invalid !== undefined) return this.refuse(channel, call, invalid);
    const decisionKey = body.length === 0 ? undefined : body;
    const condition = { decisionKey, base, horizon, seenCommit };
    this.#replica.apply(new IncomingApply(this, call, channel, source, condition), UNUSED_SLOT);
  }

  /** Handles a Paxos prepare. Its ballot is sent in the field `version`. */
  #prepare(call: v1.Call, channel: CallSource): void {
    const { version, above } = call;
    const invalid =
      version.length === VERSION_BYTES
        ? checkOptionalBytes('above', above, VERSION_BYTES)
        : invalidArgument('version', `${version.length} bytes, a ballot has ${VERSION_BYTES}`);
    if (invalid !== undefined) return this.refuse(channel, call, invalid);
    this.#replica.prepare(new IncomingPrepare(this, call, channel), UNUSED_SLOT);
  }

  async #scan(call: v1.Call): Promise<OutgoingResponse> {
    const request = decodeReplicaScan(call.body, call.placementVersion);
    const { traceparent, mayGoBack } = call;
    const isBelowMajority = call.consistency === v1.Consistency.ONE;
    const page = await this.#replica.scan(
      traceparent.length === 0 && !isBelowMajority
        ? request
        : { ...request, traceparent, isBelowMajority, mayGoBack },
      this.computeDeadline(call),
    );
    return page.kind === 'page'
      ? { id: call.id, body: buildReplicaPageBody(page) }
      : buildReplicaFailureResponse(call.id, page);
  }

  async #ping(call: v1.Call, channel: CallSource): Promise<OutgoingResponse> {
    const ping = decodeBody(() => v1.Ping.decode(call.body), 'Ping');
    const pong = await this.#replica.ping(
      {
        from: channel.peerNodeId,
        gossipUpdates: gossipUpdatesFromWire(ping.rumours, 'rumours'),
        ...(ping.diskFull && { diskFull: true }),
      },
      this.computeDeadline(call),
    );
    if (pong.kind !== 'pong') return buildReplicaFailureResponse(call.id, pong);
    const { kind: _, hlc, gossipUpdates, start, ...rest } = pong;
    const wire = {
      ...rest,
      hlc: encodeVersion(hlc),
      rumours: gossipUpdatesToWire(gossipUpdates),
      start: hexToWire(start),
    };
    return { id: call.id, body: v1.Pong.encode(wire).finish() };
  }

  async #handleRpc(call: v1.Call, channel: CallSource): Promise<OutgoingResponse> {
    const { kind, request } = decodeRpc(call.body, channel.peerNodeId);
    if (!RPC_RULES[kind].toNonMembers && this.#isNonMember(channel))
      return buildReplicaFailureResponse(call.id, NOT_A_MEMBER);
    const response = await this.#replica.callRpc(kind, request, this.computeDeadline(call));
    if (isReplicaFailure(response)) {
      // `LOCKED` means that another process already uses the sender's node id. Log the address, so
      // that the operator can find the duplicate.
      if (response.code === 'LOCKED') {
        const who = `a second process claims to be ${channel.peerNodeId}`;
        channel.logRefusal(response.code, `${who}, and is refused: ${response.message}`);
      }
      return buildReplicaFailureResponse(call.id, response);
    }
    const body = encodeRpcResponse(kind, response);
    // Leave room for the other responses that may share the frame.
    const maxBytes = this.options.limits.maxFrameBytes - FRAME_CUT_BYTES;
    if (body.length <= maxBytes) return { id: call.id, body };
    // A frame that exceeds the limit would close the whole channel, so fail only this call.
    throw new KvError(
      'INTERNAL',
      `the reply to "${kind}" has ${body.length} bytes, the limit is ${maxBytes}`,
    );
  }
}

/** Returns an error unless the field is empty or has exactly `size` bytes. */
function checkOptionalBytes(field: string, bytes: Uint8Array, size: number): KvError | undefined {
  if (bytes.length === 0 || bytes.length === size) return undefined;
  return invalidArgument(field, `${bytes.length} bytes, it must be ${size}, or 0 for none`);
}

/** A call from another node. It doubles as the replica's call object, which saves an allocation. */
abstract class IncomingCall {
  readonly key: Uint8Array;
  readonly keyHash: KeyHash;
  readonly deadlineMs: number;
  readonly placementVersion: number;
  readonly traceparent: Uint8Array;
  protected readonly id: number;

  constructor(
    protected readonly host: PeerChannelHost,
    call: v1.Call,
    protected readonly channel: CallSource,
  ) {
    this.id = call.id;
    this.key = call.key;
    this.keyHash = hashKey(call.key, host.keyGroups);
    this.deadlineMs = host.computeDeadline(call);
    this.placementVersion = call.placementVersion;
    this.traceparent = call.traceparent;
  }
}

/** A call that stores a record: a client's write, a copy from a replica, or a Paxos accept. */
class IncomingApply extends IncomingCall implements ApplyCall {
  readonly record: Uint8Array;
  readonly horizon: Uint8Array;
  readonly replacesUpTo: Uint8Array;

  constructor(
    host: PeerChannelHost,
    call: v1.Call,
    channel: CallSource,
    readonly source: ApplySource,
    /** The condition of a guarded accept. It is unrelated to access control. */
    readonly guard?: AcceptGuard,
  ) {
    super(host, call, channel);
    this.record = call.record;
    this.horizon = call.fence;
    this.replacesUpTo = call.version;
  }

  /**
   * `applied` means that the record was stored. `kept` means that the replica kept an equal or
   * newer one. For a lock's record, `lockAgeMs` is how long it has been unchanged.
   */
  onApplied(_slot: number, response: ApplyResponse): void {
    const { host, channel, id } = this;
    if (response.kind === 'applied') {
      const { lockAgeMs } = response;
      if (lockAgeMs === undefined) host.respondSuccess(channel, id);
      else host.respond(channel, { id, lockAgeMs });
    } else if (response.kind === 'kept') host.respond(channel, buildRecordResponse(id, response));
    else host.respond(channel, buildReplicaFailureResponse(id, response));
  }
}

class IncomingPrepare extends IncomingCall implements PrepareCall {
  readonly ballot: Uint8Array;
  /**
   * After a refused ballot: the version that the next ballot had to exceed. It explains why
   * `ballot` may be far ahead of this node's clock. Otherwise empty.
   */
  readonly above: Uint8Array;
  /**
   * The header of a record that the coordinator already has, or empty. If the replica stores that
   * same record, it responds with only the header.
   */
  readonly known: Uint8Array;

  constructor(host: PeerChannelHost, call: v1.Call, channel: CallSource) {
    super(host, call, channel);
    this.ballot = call.version;
    this.above = call.above;
    this.known = call.record;
  }

  onPrepared(_slot: number, response: PrepareResponse): void {
    const { id } = this;
    const reply =
      response.kind === 'promised'
        ? buildRecordResponse(id, response)
        : buildReplicaFailureResponse(id, response);
    this.host.respond(this.channel, reply);
  }
}

class IncomingRead extends IncomingCall implements ReadCall {
  readonly isBelowMajority: boolean;
  readonly mayGoBack: boolean;

  constructor(host: PeerChannelHost, call: v1.Call, channel: CallSource) {
    super(host, call, channel);
    this.isBelowMajority = call.consistency === v1.Consistency.ONE;
    this.mayGoBack = call.mayGoBack;
  }

  onRead(_slot: number, response: ReadResponse): void {
    const { id } = this;
    const reply = isReplicaFailure(response)
      ? buildReplicaFailureResponse(id, response)
      : buildRecordResponse(id, response);
    this.host.respond(this.channel, reply);
  }
}

/**
 * Builds a response with what the replica stores: a record, only its header if that is enough, or
 * neither.
 */
function buildRecordResponse(
  id: number,
  stored: Omit<Extract<PrepareResponse, { kind: 'promised' }>, 'kind'>,
): OutgoingResponse {
  const response = createResponse(id);
  if (stored.record !== undefined) response.record = stored.record;
  else if (stored.header !== undefined) response.header = stored.header;
  if (stored.horizon !== undefined) response.fence = stored.horizon;
  // These two are only for a prepare of a transaction's decision: the version of the replica's
  // stage, and whether the replica has restarted, and so may have lost its stage.
  if (stored.staged !== undefined) response.version = stored.staged;
  if (stored.hasRestarted === true) response.restarted = true;
  return response;
}

/**
 * Encodes a replica's failure. The kind `failed` has an unknown outcome, and the other kinds mean
 * that nothing was applied. If a ballot was too low, `promised` is the version that the next ballot
 * must exceed.
 */
function buildReplicaFailureResponse(
  id: number,
  { kind, code, message, promised }: ReplicaFailure,
): OutgoingResponse {
  const outcome = kind === 'failed' ? v1.Outcome.UNKNOWN : v1.Outcome.NONE;
  const version = promised === undefined ? {} : { version: promised };
  return { id, code: codeToWire(code), outcome, message, ...version };
}
