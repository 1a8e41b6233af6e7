// The gRPC implementation of `Peer`, the interface through which a node calls another node's
// replica. Calls travel over a channel. This is also where injected network faults are applied to
// outgoing calls.

import { KvError } from '../../core/errors.js';
import type { ClusterFacts, LinkState } from '../../io/messages/link.js';
import type {
  ApplyCall,
  Incarnations,
  Peer,
  PeerEvents,
  PingResponse,
  PingRequest,
  PrepareCall,
  ReadCall,
  ReplicaFailure,
  ReplicaScan,
  ScanResponse,
} from '../../io/messages/peer.js';
import type { RpcKind, RpcResponse, RpcRequest } from '../../io/messages/peer-rpcs.js';
import { ChannelClient, type ChannelClientOptions } from '../channel/channel-client.js';
import { gossipUpdatesToWire } from '../messages/rpc-fields.js';
import { decodeRpcResponse, encodeRpc } from '../messages/rpc-codecs.js';
import { buildNodeHello } from '../messages/handshake.js';
import { v1 } from '../messages/messages.js';
import { encodeReplicaScan, decodeReplicaPage } from '../messages/range-codec.js';
import type { LinkFaults } from './link-faults.js';
import type { OutgoingCall } from '../channel/outgoing-call.js';
import {
  OutgoingApply,
  OutgoingPrepare,
  OutgoingRead,
  OutgoingPeerQuery,
  pongFromWire,
  type CallCarrier,
  type PeerQuery,
} from './outgoing-peer-calls.js';
import { PEER_SERVICE } from '../messages/services.js';

type InheritedOptions = Pick<
  ChannelClientOptions,
  'clock' | 'timers' | 'random' | 'limits' | 'tls' | 'bounds' | 'dialer' | 'maxBackoffMs'
>;

export interface PeerLinkOptions
  extends InheritedOptions, Partial<Omit<PeerEvents, 'onConnected'>> {
  /** The id of the other node in the member list, or {@link ANY_NODE} to accept any node. */
  readonly nodeId: string;
  /** `host:port`. */
  readonly address: string;
  /** The id of this node. */
  readonly selfId: string;
  /** The configuration that all nodes of the cluster must share. It is sent in the handshake. */
  readonly facts: ClusterFacts;
  /** Returns the random id of this node's cluster. It is empty while unknown. */
  readonly clusterIdentity: () => string;
  readonly faults: LinkFaults;
  readonly onState: (state: PeerLinkState) => void;
}

export interface PeerLinkState {
  /**
   * `refused` means that the other side rejected this node, belongs to another cluster, uses
   * another protocol, or is not the expected node. It is retried periodically.
   */
  readonly kind: 'connected' | 'connecting' | 'refused';
  /** Why the link is not connected; empty if it is. */
  readonly reason: string;
}

/** A `nodeId` that matches any node. No real node has this id. */
export const ANY_NODE = '';

const CONNECTING: PeerLinkState = { kind: 'connecting', reason: 'it is still connecting' };
const CONNECTED: PeerLinkState = { kind: 'connected', reason: '' };

/**
 * A link to one other node. It connects immediately, and keeps reconnecting until it is closed.
 * Headers and records in responses are views into their frame, so copy any that are retained.
 */
export class PeerLink implements Peer, CallCarrier {
  readonly nodeId: string;
  /** The node's current `host:port`. */
  address: string;
  state = CONNECTING;
  /** The round trip of the last ping or of the handshake. Undefined before the first connection. */
  roundTripMs: number | undefined;
  #channel: ChannelClient;
  readonly #faults: LinkFaults;
  #closed = false;
  /** Incarnations that were received but not yet reported. */
  #pendingIncarnations: Incarnations | undefined;

  constructor(private readonly options: PeerLinkOptions) {
    this.nodeId = options.nodeId;
    this.#faults = options.faults;
    this.address = options.address;
    this.#channel = this.#connect();
  }

  /** The `ip:port` of the current connection, if there is one. */
  get resolvedAddress(): string | undefined {
    return this.#channel.resolvedAddress;
  }

  /** Whether a large message is in transit on a slow connection, which explains late responses. */
  get isTransferring(): boolean {
    return this.#channel.isTransferring;
  }

  get connected(): boolean {
    return this.#channel.open;
  }

  /**
   * Stores a record on the replica. Like `read` and `prepare`, it responds through a callback of
   * `call`.
   */
  apply(call: ApplyCall, slot: number): void {
    this.#send(new OutgoingApply(this, call, slot));
  }

  /** Reads a key's record, or only its header. */
  read(call: ReadCall, slot: number, part: 'record' | 'header'): void {
    this.#send(new OutgoingRead(this, call, slot, part));
  }

  /** Requests the replica's promise for a Paxos ballot. */
  prepare(call: PrepareCall, slot: number): void {
    this.#send(new OutgoingPrepare(this, call, slot));
  }

  scan(request: ReplicaScan, deadlineMs: number): Promise<ScanResponse> {
    const { placementVersion, traceparent = null } = request;
    const body = encodeReplicaScan(request);
    const isBelowMajority = request.isBelowMajority === true;
    return this.#request(deadlineMs, {
      fields: {
        kind: v1.CallKind.CALL_REPLICA_SCAN,
        body,
        // On the wire, the level ONE stands for any read below a majority. `mayGoBack` says that
        // the caller accepts that a later read returns an older value. Null omits a field.
        consistency: isBelowMajority ? v1.Consistency.ONE : null,
        mayGoBack: (isBelowMajority && request.mayGoBack) || null,
        placementVersion,
        traceparent,
      },
      decode: decodeReplicaPage,
      malformedDescription: 'a scan that cannot be read',
    });
  }

  /** Pings the node. Gossip updates travel in both directions. */
  async ping(request: PingRequest, deadlineMs: number): Promise<PingResponse | ReplicaFailure> {
    const { clock } = this.options;
    const startedMs = clock.monotonicMs();
    const body = v1.Ping.encode({
      ...request,
      rumours: gossipUpdatesToWire(request.gossipUpdates),
    }).finish();
    const response = await this.#request(deadlineMs, {
      fields: { kind: v1.CallKind.CALL_PING, body },
      decode: (pong) => pongFromWire(v1.Pong.decode(pong)),
      malformedDescription: 'a ping that cannot be read',
    });
    if (response.kind === 'pong') this.roundTripMs = clock.monotonicMs() - startedMs;
    return response;
  }

  /** Makes a background call, such as one for repair or membership. */
  callRpc<K extends RpcKind>(
    kind: K,
    request: RpcRequest<K>,
    deadlineMs: number,
  ): Promise<RpcResponse<K> | ReplicaFailure> {
    return this.#request(deadlineMs, {
      fields: { kind: v1.CallKind.CALL_ASK, body: encodeRpc(kind, request) },
      decode: (response) => decodeRpcResponse(kind, request, response),
      malformedDescription: `"${kind}" with a response that cannot be read`,
    });
  }

  /**
   * Called when the other node has connected to this one. If it was down, it is dialed immediately.
   */
  reconnectNow(): void {
    this.#channel.reconnectNow();
  }

  /** Connects to the node's new address. Calls in flight fail as if the channel had broken. */
  moveTo(address: string): void {
    if (address === this.address || this.#closed) return;
    void this.#channel.close(/* graceMs */ 0);
    this.address = address;
    this.#channel = this.#connect();
    this.state = CONNECTING;
    this.options.onState(this.state);
  }

  /** Waits up to `graceMs` for calls in flight, then closes. */
  close(graceMs: number): Promise<void> {
    this.#closed = true;
    return this.#channel.close(graceMs);
  }

  /**
   * Returns false if an injected fault drops the call's response. The call then waits until its
   * deadline.
   */
  acceptsResponse(call: OutgoingCall): boolean {
    if (!this.#faults.dropsFrom(this.nodeId)) return true;
    this.#channel.simulateLoss(call);
    return false;
  }

  #connect(): ChannelClient {
    const { nodeId, selfId, facts, clusterIdentity, onGreeted } = this.options;
    const { address } = this;
    return new ChannelClient({
      ...this.options,
      endpoint: address,
      path: PEER_SERVICE.channel.path,
      hello: buildNodeHello(selfId, facts, clusterIdentity),
      // Refuse a node other than the expected one.
      checkPeer: (welcome) =>
        nodeId === ANY_NODE || welcome.nodeId === nodeId
          ? undefined
          : new KvError(
              'WRONG_CLUSTER',
              `${address} is the address of node ${welcome.nodeId}, not ${nodeId}`,
            ),
      // The owner may refuse the node too, by its cluster identity.
      onWelcome: (welcome) => onGreeted?.(welcome.clusterIdentity ?? ''),
      onState: (state) => this.#onState(state),
      onSenderState: (incarnations, commitCounter) =>
        this.#onSenderState(incarnations, commitCounter),
      retryRefused: true,
    });
  }

  /**
   * Passes on the state that the other node reports in each frame: its incarnations, if they have
   * changed, and its commit counter.
   */
  #onSenderState(incarnations: Incarnations | undefined, commitCounter: number): void {
    if (incarnations !== undefined) this.#pendingIncarnations = incarnations;
    // While an injected fault drops everything from the other node, report nothing. Its
    // incarnations are reported with the first frame after the fault ends.
    if (this.#faults.dropsFrom(this.nodeId)) return;
    const { onIncarnations, onCommitCounter } = this.options;
    if (this.#pendingIncarnations !== undefined) {
      onIncarnations?.(this.#pendingIncarnations);
      this.#pendingIncarnations = undefined;
    }
    onCommitCounter?.(commitCounter);
  }

  #request<T>(deadlineMs: number, query: PeerQuery<T>): Promise<T | ReplicaFailure> {
    return new Promise((resolve) => {
      this.#send(new OutgoingPeerQuery(this, query, deadlineMs, resolve));
    });
  }

  /** Sends the call after any injected delay, which never extends beyond the call's deadline. */
  #send(call: OutgoingCall): void {
    const { delayMs } = this.#faults;
    if (delayMs === 0) this.#sendNow(call);
    else {
      const remainingMs = Math.max(0, call.deadlineMs - this.options.clock.monotonicMs());
      this.options.timers.after(Math.min(delayMs, remainingMs), () => this.#sendNow(call));
    }
  }

  #sendNow(call: OutgoingCall): void {
    if (this.#faults.dropsTo(this.nodeId)) this.#channel.simulateLoss(call);
    else this.#channel.send(call);
  }

  #onState(state: LinkState): void {
    if (state.kind === 'open') {
      this.state = CONNECTED;
      this.roundTripMs = state.roundTripMs;
    } else {
      const refused = state.code !== 'UNAVAILABLE';
      this.state = { kind: refused ? 'refused' : 'connecting', reason: state.message };
    }
    this.options.onState(this.state);
  }
}
