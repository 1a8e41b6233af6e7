// Wraps the connection to another member, and rejects calls until the two nodes have completed a
// handshake:
//
// 1. On each new connection, the transport exchanges a *greeting*. It reports the peer's cluster
//    identity (`#onGreeted`), incarnations (`#onIncarnations`) and commit counter.
// 2. `#onConnected` starts the loop `#keepIntroducing`.
// 3. `#introduce` sends an *introduction*: this node's state, and what it remembers of the peer.
// 4. Once the peer responds that it is serving, `#servingIncarnation` is set and calls pass.
// 5. A reconnect or a new incarnation of the peer starts over with `#startIntroducing`.
//
// A node's *progress* is its incarnation together with its commit counter.

import { KvError } from '../../core/errors.js';
import { compareIncarnations } from '../../core/cluster/incarnation.js';
import { backoffMs, type Backoff } from '../../core/load/backoff.js';
import {
  ForwardingPeer,
  isReplicaFailure,
  type ApplyCall,
  type Incarnations,
  type Peer,
  type PeerEvents,
  type PrepareCall,
  type ReadCall,
  type ReplicaFailure,
  type ReplicaScan,
  type ScanResponse,
} from '../../io/messages/peer.js';
import {
  RPC_RULES,
  type RpcKind,
  type RpcResponse,
  type RpcRequest,
  type Introduction,
  type IntroductionResponse,
} from '../../io/messages/peer-rpcs.js';
import { refused } from '../failure.js';
import { isAhead, type PeerMemory } from './peer-memory.js';
import type { PeerIdentity, ClusterAffiliation } from './peer-classifier.js';
import type { SystemPorts } from '../../io/ports/system-ports.js';

const TIMEOUT_MS = 2_000;
const RETRY_BACKOFF: Backoff = { baseMs: 50, maxMs: 1_000 };
/**
 * The pause before retrying a node of another cluster, in case an operator has fixed the mistake.
 */
const FOREIGN_PAUSE_MS = 5_000;

/**
 * Returns whether a rejection lasts until an operator acts. All other failures may be transient.
 */
export function needsOperator(refusal: ReplicaFailure): boolean {
  return (
    refusal.code === 'WRONG_CLUSTER' || refusal.code === 'INCOMPATIBLE' || isNameClash(refusal)
  );
}

/**
 * Returns whether the rejection says that another process is the member that this one claims to be:
 * that process is either serving (LOCKED), or has newer data than this one (STALE).
 */
export function isNameClash({ code }: ReplicaFailure): boolean {
  return code === 'LOCKED' || code === 'STALE';
}

export interface IntroductionPorts extends Pick<SystemPorts, 'clock' | 'timers'> {
  readonly nodeId: string;
  /** Opens the connection to that node. */
  readonly connect: (events: PeerEvents) => Peer;
  /** The last known progress of every other node. */
  readonly memory: PeerMemory;
  /** Builds this node's introduction: its own state, and what it remembers of the peer. */
  readonly buildIntroduction: () => Introduction;
  /** Determines whether the peer belongs to this cluster. */
  readonly classify: (other: PeerIdentity) => ClusterAffiliation;
  /** Compares the two nodes' features. Returns a rejection if either is too old for the other. */
  readonly checkFeatures: (response: IntroductionResponse) => ReplicaFailure | undefined;
  /** Called on each new connection, and again when the peer turns out to belong to this cluster. */
  readonly onReachable: () => void;
  /**
   * Called when either node rejects the other because it belongs to another cluster, runs too old a
   * release, or is a second process under the same name.
   */
  readonly onRefused: (refusal: ReplicaFailure) => void;
  /** Called when the peer has responded to an introduction, whether or not it is serving. */
  readonly onIntroductionResponse: (response: IntroductionResponse) => void;
  /** Called once per connection, when the handshake is complete and the peer is serving. */
  readonly onHandshakeComplete: () => void;
}

/**
 * The handshake reveals data loss. Suppose that n2 restarts from an old copy of its disk, without
 * knowing it. If n2 served requests, a coordinator could combine responses from before and after
 * the loss in one quorum. But n1 remembers how far n2 had progressed, and its introduction tells
 * n2. Requests are sent only if both nodes belong to the same cluster and neither has lost data.
 */
export class IntroducedPeer extends ForwardingPeer {
  readonly nodeId: string;
  protected readonly inner: Peer;
  #closed = false;
  /** The incarnation in which the peer is serving. Undefined until the handshake is complete. */
  #servingIncarnation: Uint8Array | undefined;
  /**
   * Whether the peer has proved, on this connection, to belong to this cluster. Only then are its
   * reports about other nodes trusted.
   */
  #isInSameCluster = false;
  #refusal: ReplicaFailure | undefined;
  /** Whether the peer said in its last response to an introduction that it is being rebuilt. */
  #isRebuilding = false;
  /** The cluster identity that the peer sent when it connected. */
  #clusterIdentity = '';
  /** The incarnations that the peer sent last: its own, and those it knows of other nodes. */
  #reportedIncarnations: Incarnations | undefined;
  /**
   * The peer's latest commit counter. `PeerMemory` gets each counter only when the next one
   * arrives.
   *
   * Suppose that n2 loses data, restarts, and sends its new counter in the greeting. `PeerMemory`
   * must still hold n2's counter from before the restart, because the introduction sends that
   * counter to n2 to reveal the loss.
   */
  #commitCounter: number | undefined;
  /** Incremented by each new connection or incarnation, which invalidates earlier introductions. */
  #generation = 0;
  /** Cuts the pause before the next attempt short. Undefined unless a pause is in progress. */
  #retryNow: (() => void) | undefined;
  /** The commit counter in the peer's last introduction, or -1 if it has sent none. */
  #lastIntroducedCounter = -1;

  constructor(private readonly ports: IntroductionPorts) {
    super();
    this.nodeId = ports.nodeId;
    this.inner = ports.connect({
      onGreeted: (clusterIdentity) => this.#onGreeted(clusterIdentity),
      onConnected: () => this.#onConnected(),
      onIncarnations: (incarnations) => this.#onIncarnations(incarnations),
      onCommitCounter: (commitCounter) => {
        this.#rememberCommitCounter();
        this.#commitCounter = commitCounter;
      },
    });
  }

  /** The connection without the handshake check, for requests that are not about stored data. */
  get raw(): Peer {
    return this.inner;
  }

  override get connected(): boolean {
    return this.#servingIncarnation !== undefined && this.inner.connected;
  }

  /** Whether the peer is connected and belongs to this cluster, even if it does not serve yet. */
  get reachable(): boolean {
    return this.#isInSameCluster && this.inner.connected;
  }

  /** The reason, if known, why the two nodes do not work together although they are connected. */
  get refusal(): ReplicaFailure | undefined {
    return this.inner.connected ? this.#refusal : undefined;
  }

  /** The peer's latest commit counter. */
  override get seenCommit(): number | undefined {
    return this.#commitCounter;
  }

  /** The failure that calls get while the connection is open but the handshake is incomplete. */
  get unavailable(): ReplicaFailure | undefined {
    return this.inner.connected && !this.connected ? this.#buildUnavailableFailure() : undefined;
  }

  override apply(call: ApplyCall, slot: number): void {
    if (this.#servingIncarnation !== undefined) this.inner.apply(call, slot);
    else this.ports.timers.turn(() => call.onApplied(slot, this.#buildUnavailableFailure()));
  }

  override read(call: ReadCall, slot: number, part: 'record' | 'header'): void {
    if (this.#servingIncarnation !== undefined) this.inner.read(call, slot, part);
    else this.ports.timers.turn(() => call.onRead(slot, this.#buildUnavailableFailure()));
  }

  override prepare(call: PrepareCall, slot: number): void {
    if (this.#servingIncarnation !== undefined) this.inner.prepare(call, slot);
    else this.ports.timers.turn(() => call.onPrepared(slot, this.#buildUnavailableFailure()));
  }

  override async scan(request: ReplicaScan, deadlineMs: number): Promise<ScanResponse> {
    return this.#servingIncarnation !== undefined
      ? this.inner.scan(request, deadlineMs)
      : this.#buildUnavailableFailure();
  }

  override async callRpc<K extends RpcKind>(
    kind: K,
    request: RpcRequest<K>,
    deadlineMs: number,
  ): Promise<RpcResponse<K> | ReplicaFailure> {
    if (this.#servingIncarnation === undefined && !RPC_RULES[kind].beforeIntroduction)
      return this.#buildUnavailableFailure();
    return this.inner.callRpc(kind, request, deadlineMs);
  }

  /**
   * Called when this node has handled an introduction from the peer. A new commit counter shows
   * that the peer's state has changed, so this node retries its own introduction at once.
   */
  onPeerIntroduction({ commitCounter }: Introduction): void {
    // LOCKED means that the peer had mistaken another process for this node. It has now reached
    // this process, so start over.
    if (this.refusal?.code === 'LOCKED') return this.#startIntroducing();
    if (commitCounter === this.#lastIntroducedCounter) return;
    this.#lastIntroducedCounter = commitCounter;
    this.#retryNow?.();
  }

  /**
   * Sends an introduction now rather than at the next retry, because this node's state has changed.
   */
  announce(): void {
    if (this.#retryNow !== undefined) this.#retryNow();
    else if (this.#servingIncarnation !== undefined && this.inner.connected) void this.#introduce();
  }

  /**
   * Called when another node reports a later incarnation of the peer. If the peer is still serving
   * in an earlier one, it runs on an old copy of its folder without knowing that. Calls to it then
   * stop, and a new introduction informs it.
   */
  onLaterIncarnation(): void {
    if (this.#servingIncarnation !== undefined && this.#isSuperseded(this.#servingIncarnation))
      this.#startIntroducing();
  }

  /** Stops sending introductions. The connection itself is closed by its owner. */
  close(): void {
    this.#rememberCommitCounter();
    this.#closed = true;
    this.#retryNow?.();
  }

  /**
   * Handles the incarnations that the peer sends with its messages. The incarnations of other nodes
   * are recorded at once. The peer's own incarnation is recorded only after an introduction,
   * because the introduction needs the earlier incarnation to reveal a data loss.
   */
  #onIncarnations(incarnations: Incarnations): void {
    const { incarnation, known } = incarnations;
    this.#reportedIncarnations = incarnations;
    if (this.#isInSameCluster) this.ports.memory.learnAll(known);
    if (this.#servingIncarnation === undefined) return;
    if (compareIncarnations(incarnation, this.#servingIncarnation) === 0) return;
    // The peer has lost data since the handshake, so repeat the handshake.
    this.#servingIncarnation = undefined;
    if (this.inner.connected) this.#startIntroducing();
  }

  /**
   * Returns an error if both nodes know their cluster identity (it is not empty), and the
   * identities differ.
   */
  #onGreeted(clusterIdentity: string): KvError | undefined {
    this.#clusterIdentity = clusterIdentity;
    this.#isInSameCluster = false;
    this.#refusal = undefined;
    const ownClusterIdentity = this.ports.buildIntroduction().clusterIdentity ?? '';
    if (
      ownClusterIdentity === '' ||
      clusterIdentity === '' ||
      ownClusterIdentity === clusterIdentity
    )
      return undefined;
    return new KvError('WRONG_CLUSTER', `this ${this.nodeId} belongs to another cluster`);
  }

  #onConnected(): void {
    if (this.#closed) return;
    this.ports.onReachable();
    this.#startIntroducing();
  }

  #rememberCommitCounter(): void {
    if (this.#servingIncarnation === undefined || this.#commitCounter === undefined) return;
    this.ports.memory.learn(this.nodeId, this.#servingIncarnation, this.#commitCounter);
  }

  #startIntroducing(): void {
    this.#servingIncarnation = undefined;
    this.#commitCounter = undefined;
    this.#generation++;
    this.#retryNow?.();
    void this.#keepIntroducing(this.#generation);
  }

  async #keepIntroducing(generation: number): Promise<void> {
    const isCurrent = (): boolean =>
      !this.#closed && generation === this.#generation && this.inner.connected;
    for (let retry = 0; isCurrent(); retry++) {
      const incarnation = await this.#introduce();
      if (!isCurrent()) return;
      if (incarnation !== undefined) {
        this.#servingIncarnation = incarnation;
        this.ports.onHandshakeComplete();
        return;
      }
      // LOCKED means that another process serves under this node's name. Stop retrying, or this
      // process would take the name over as soon as the other process restarts.
      if (this.#refusal?.code === 'LOCKED') return;
      const isForeign = this.#refusal?.code === 'WRONG_CLUSTER';
      // The 1 selects the full backoff, without jitter.
      await this.#pause(isForeign ? FOREIGN_PAUSE_MS : backoffMs(RETRY_BACKOFF, retry, 1));
    }
  }

  /**
   * Performs one introduction. Returns the peer's incarnation if the peer is serving and has all
   * the commits that this node remembers of it.
   */
  async #introduce(): Promise<Uint8Array | undefined> {
    const { clock, memory, buildIntroduction, onIntroductionResponse } = this.ports;
    const sent = buildIntroduction();
    const generation = this.#generation;
    // Send nothing to a node of another cluster.
    if (this.#isOfOtherCluster(sent.nodeId)) return this.refuse(this.#buildWrongClusterFailure());
    const response = await this.inner.callRpc('introduce', sent, clock.monotonicMs() + TIMEOUT_MS);
    if (this.#closed || generation !== this.#generation) return undefined;
    if (isReplicaFailure(response)) {
      // STALE says that the peer remembers more of this node than `sent` stated. That is harmless
      // if this node has made further commits since it built `sent`, so just retry.
      if (response.code === 'STALE' && isAhead(buildIntroduction(), sent)) return undefined;
      return this.refuse(response);
    }
    const { incarnation } = response;
    // The affiliation is 'member', 'foreign' (of another cluster), or 'unsure' (this node cannot
    // tell yet). `remembers` is what the peer remembers of this node's progress.
    const affiliation = this.#classify({ ...response, remembers: response.remembers?.incarnation });
    if (affiliation === 'foreign') return this.refuse(this.#buildWrongClusterFailure());
    const tooOld = this.ports.checkFeatures(response);
    if (tooOld !== undefined) return this.refuse(tooOld);
    this.#refusal = undefined;
    if (affiliation === 'member') this.#markInSameCluster();
    this.#isRebuilding = response.state === 'refilling';
    onIntroductionResponse(response);
    if (affiliation !== 'member' || response.state !== 'serving') return undefined;
    // The peer lacks commits that this node remembers, was told so, and still claims to be serving.
    // Do not rely on it.
    if (sent.remembers !== undefined && isAhead(sent.remembers, response)) return undefined;
    memory.learn(this.nodeId, incarnation, response.commitCounter);
    // Another node may have reported a later incarnation meanwhile.
    return this.#isSuperseded(incarnation) ? undefined : incarnation;
  }

  /** Builds the response to a request that is not sent because the handshake is incomplete. */
  #buildUnavailableFailure(): ReplicaFailure {
    const activity = this.#isRebuilding ? 'it is being rebuilt' : 'not known to be serving yet';
    const state = this.inner.connected ? activity : 'not connected';
    return { kind: 'unreachable', code: 'UNAVAILABLE', message: this.refusal?.message ?? state };
  }

  #classify(identity: Omit<PeerIdentity, 'nodeId'>): ClusterAffiliation {
    return this.ports.classify({ nodeId: this.nodeId, ...identity });
  }

  /** Returns whether the peer's greeting shows that it belongs to another cluster. */
  #isOfOtherCluster(selfId: string): boolean {
    if (this.#reportedIncarnations === undefined || this.#isInSameCluster) return false;
    const { incarnation, known } = this.#reportedIncarnations;
    const remembers = known.find(({ nodeId }) => nodeId === selfId)?.incarnation;
    const clusterIdentity = this.#clusterIdentity;
    return this.#classify({ incarnation, remembers, clusterIdentity }) === 'foreign';
  }

  #buildWrongClusterFailure(): ReplicaFailure {
    return refused('WRONG_CLUSTER', `this ${this.nodeId} belongs to another cluster`);
  }

  #markInSameCluster(): void {
    if (this.#isInSameCluster) return;
    this.#isInSameCluster = true;
    if (this.#reportedIncarnations !== undefined)
      this.ports.memory.learnAll(this.#reportedIncarnations.known);
    this.ports.onReachable();
  }

  /**
   * Records why the nodes cannot work together. A reason that needs an operator also stops further
   * requests. Always returns undefined, so that `#introduce` can fail with `return this.refuse(…)`.
   */
  refuse(failure: ReplicaFailure): undefined {
    // After the handshake, a transient failure can only come from `announce`. Ignore it: the nodes
    // still work together, and nothing would ever clear the recorded reason.
    if (this.#servingIncarnation !== undefined && !needsOperator(failure)) return undefined;
    const isNewReason = this.#refusal?.message !== failure.message;
    this.#refusal = failure;
    if (!needsOperator(failure)) return undefined;
    this.#isInSameCluster = false;
    if (isNewReason) this.ports.onRefused(failure);
    // The handshake completed before the rejection was known, so repeat it.
    if (this.#servingIncarnation !== undefined) this.#startIntroducing();
    return undefined;
  }

  /** Returns whether a later incarnation of the peer than this one is known. */
  #isSuperseded(incarnation: Uint8Array): boolean {
    const known = this.ports.memory.of(this.nodeId)?.incarnation;
    return known !== undefined && compareIncarnations(known, incarnation) > 0;
  }

  #pause(pauseMs: number): Promise<void> {
    return new Promise((resolve) => {
      const retryNow = (): void => {
        this.#retryNow = undefined;
        cancel();
        resolve();
      };
      const cancel = this.ports.timers.after(pauseMs, retryNow);
      this.#retryNow = retryNow;
    });
  }
}
