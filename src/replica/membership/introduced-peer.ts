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
  type ScanAnswer,
} from '../../io/messages/peer.js';
import {
  RPC_RULES,
  type RpcKind,
  type RpcReply,
  type RpcRequest,
  type Introduction,
  type IntroductionReply,
} from '../../io/messages/peer-rpcs.js';
import { refused } from '../failure.js';
import { isAhead, type PeerMemory } from './peer-memory.js';
import type { PeerIdentity, Belonging } from './recognition.js';
import type { SystemPorts } from '../../io/ports/system-ports.js';

const TIMEOUT_MS = 2_000;
const PAUSE: Backoff = { baseMs: 50, maxMs: 1_000 };
/** The pause until a node of another cluster is asked again, in case an operator has mended it. */
const FOREIGN_PAUSE_MS = 5_000;

/** Whether a refusal lasts until an operator acts. All other failures may be over soon. */
export function needsOperator(refusal: ReplicaFailure): boolean {
  return (
    refusal.code === 'WRONG_CLUSTER' || refusal.code === 'INCOMPATIBLE' || isNameClash(refusal)
  );
}

/** Whether the refusal says that another process is the member that this one claims to be. */
export function isNameClash({ code }: ReplicaFailure): boolean {
  return code === 'LOCKED' || code === 'STALE';
}

export interface IntroductionPorts extends Pick<SystemPorts, 'clock' | 'timers'> {
  readonly nodeId: string;
  /** Opens the connection to that node. */
  readonly connect: (events: PeerEvents) => Peer;
  readonly memory: PeerMemory;
  /** What this node tells the other now: its own state, and what it remembers of the other. */
  readonly introduction: () => Introduction;
  readonly classify: (other: PeerIdentity) => Belonging;
  /** Compares the features of the two. Returns a refusal if one is too old for the other. */
  readonly checkFeatures: (reply: IntroductionReply) => ReplicaFailure | undefined;
  /** Called at each new connection, and again when the other turns out to be of this cluster. */
  readonly onReachable: () => void;
  /**
   * One of the two refuses the other, because it belongs to another cluster, runs too old a
   * release, or is a second process under the same name.
   */
  readonly onRefused: (refusal: ReplicaFailure) => void;
  /** The other has answered the introduction, whether it serves or not. */
  readonly onMet: (reply: IntroductionReply) => void;
  /** Called once for each connection when the other has been introduced and serves. */
  readonly onIntroduced: () => void;
}

/**
 * A connection to another member, usable only after an introduction.
 *
 * A node that has lost its data may not know it, but other nodes remember how far it had come. If
 * it answered requests before it heard of that, a coordinator could count answers from before and
 * after the data loss. So both nodes first tell each other who they are and what they remember of
 * each other. Requests are sent only if both belong to the same cluster and neither has lost
 * data.
 */
export class IntroducedPeer extends ForwardingPeer {
  readonly nodeId: string;
  protected readonly inner: Peer;
  #closed = false;
  /** The incarnation in which the other serves; undefined while it is not introduced. */
  #incarnation: Uint8Array | undefined;
  /**
   * Whether the other has turned out, on this connection, to belong to this cluster. Only then is
   * it believed what it says of other nodes.
   */
  #recognized = false;
  #refusal: ReplicaFailure | undefined;
  /** Whether the other has said in its last introduction that it is being rebuilt. */
  #isRebuilding = false;
  /** The cluster identity that the other named when it connected. */
  #clusterIdentity = '';
  /** The incarnations that the other named last: its own and those of others. */
  #incarnations: Incarnations | undefined;
  /**
   * The last commit counter of the other. It is remembered only when the next one comes: it may
   * belong to the greeting of a new connection, and it must not replace the earlier one, by which
   * the other finds out that it has lost data.
   */
  #counter: number | undefined;
  /** Grows with each connection and each new incarnation, which void earlier introductions. */
  #attempts = 0;
  /** Ends the pause before the next attempt at once; undefined while there is no pause. */
  #retryNow: (() => void) | undefined;
  /** The commit counter that the other named when it introduced itself last. */
  #heardAt = -1;

  constructor(private readonly ports: IntroductionPorts) {
    super();
    this.nodeId = ports.nodeId;
    this.inner = ports.connect({
      onGreeted: (clusterIdentity) => this.#onGreeted(clusterIdentity),
      onConnected: () => this.#onConnected(),
      onIncarnations: (incarnations) => this.#onIncarnations(incarnations),
      onCommitCounter: (commitCounter) => {
        this.#learnCounter();
        this.#counter = commitCounter;
      },
    });
  }

  /** The connection without the check of introductions, for requests not about stored data. */
  get raw(): Peer {
    return this.inner;
  }

  override get connected(): boolean {
    return this.#incarnation !== undefined && this.inner.connected;
  }

  /** Whether the peer is connected and belongs to this cluster, even if it does not serve yet. */
  get reachable(): boolean {
    return this.#recognized && this.inner.connected;
  }

  /** Why the two do not work together although they are connected, if a reason is known. */
  get refusal(): ReplicaFailure | undefined {
    return this.inner.connected ? this.#refusal : undefined;
  }

  override get seenCommit(): number | undefined {
    return this.#counter;
  }

  get unavailable(): ReplicaFailure | undefined {
    return this.inner.connected && !this.connected ? this.#unusable() : undefined;
  }

  override apply(call: ApplyCall, slot: number): void {
    if (this.#incarnation !== undefined) this.inner.apply(call, slot);
    else this.ports.timers.turn(() => call.onApplied(slot, this.#unusable()));
  }

  override read(call: ReadCall, slot: number, part: 'record' | 'header'): void {
    if (this.#incarnation !== undefined) this.inner.read(call, slot, part);
    else this.ports.timers.turn(() => call.onRead(slot, this.#unusable()));
  }

  override prepare(call: PrepareCall, slot: number): void {
    if (this.#incarnation !== undefined) this.inner.prepare(call, slot);
    else this.ports.timers.turn(() => call.onPrepared(slot, this.#unusable()));
  }

  override async scan(request: ReplicaScan, deadlineMs: number): Promise<ScanAnswer> {
    return this.#incarnation !== undefined
      ? this.inner.scan(request, deadlineMs)
      : this.#unusable();
  }

  override async ask<K extends RpcKind>(
    kind: K,
    request: RpcRequest<K>,
    deadlineMs: number,
  ): Promise<RpcReply<K> | ReplicaFailure> {
    if (this.#incarnation === undefined && !RPC_RULES[kind].beforeIntroduction)
      return this.#unusable();
    return this.inner.ask(kind, request, deadlineMs);
  }

  /** The other has introduced itself. If it has changed since, it is asked again at once. */
  heard({ commitCounter }: Introduction): void {
    // The other took another process for this node, and has now found this one.
    if (this.refusal?.code === 'LOCKED') return this.#startIntroducing();
    if (commitCounter === this.#heardAt) return;
    this.#heardAt = commitCounter;
    this.#retryNow?.();
  }

  /** The own node has changed. The other is told now, not at the next attempt. */
  announce(): void {
    if (this.#retryNow !== undefined) this.#retryNow();
    else if (this.#incarnation !== undefined && this.inner.connected) void this.#introduce();
  }

  /**
   * This node has heard of a later incarnation of the other than the one in which it serves. So
   * its folder is an old copy, and it has not yet met the nodes that recorded the later
   * incarnation. Its answers no longer count, and it is told.
   */
  onLaterIncarnation(): void {
    if (this.#incarnation !== undefined && this.#isSuperseded(this.#incarnation))
      this.#startIntroducing();
  }

  /** Ends the introductions. The connection is closed by its owner. */
  close(): void {
    this.#learnCounter();
    this.#closed = true;
    this.#retryNow?.();
  }

  /**
   * A frame names the incarnation of its sender. That is not yet remembered: the sender may not
   * serve in it, and only what is remembered of earlier ones tells it that it has lost data.
   */
  #onIncarnations(incarnations: Incarnations): void {
    const { incarnation, known } = incarnations;
    this.#incarnations = incarnations;
    if (this.#recognized) this.ports.memory.learnAll(known);
    if (!this.#incarnation || compareIncarnations(incarnation, this.#incarnation) === 0) return;
    this.#incarnation = undefined;
    if (this.inner.connected) this.#startIntroducing();
  }

  #onGreeted(clusterIdentity: string): KvError | undefined {
    this.#clusterIdentity = clusterIdentity;
    this.#recognized = false;
    this.#refusal = undefined;
    const own = this.ports.introduction().clusterIdentity ?? '';
    if (own === '' || clusterIdentity === '' || own === clusterIdentity) return undefined;
    return new KvError('WRONG_CLUSTER', `this ${this.nodeId} belongs to another cluster`);
  }

  #onConnected(): void {
    if (this.#closed) return;
    this.ports.onReachable();
    this.#startIntroducing();
  }

  #learnCounter(): void {
    if (this.#incarnation === undefined || this.#counter === undefined) return;
    this.ports.memory.learn(this.nodeId, this.#incarnation, this.#counter);
  }

  #startIntroducing(): void {
    this.#incarnation = undefined;
    this.#counter = undefined;
    this.#attempts++;
    this.#retryNow?.();
    void this.#keepIntroducing(this.#attempts);
  }

  async #keepIntroducing(attempts: number): Promise<void> {
    const isCurrent = (): boolean =>
      !this.#closed && attempts === this.#attempts && this.inner.connected;
    for (let retry = 0; isCurrent(); retry++) {
      const incarnation = await this.#introduce();
      if (!isCurrent()) return;
      if (incarnation !== undefined) {
        this.#incarnation = incarnation;
        this.ports.onIntroduced();
        return;
      }
      // Another process serves under this node's name. If this one went on, it would take the
      // other's place at the other's next restart.
      if (this.#refusal?.code === 'LOCKED') return;
      const isForeign = this.#refusal?.code === 'WRONG_CLUSTER';
      await this.#pause(isForeign ? FOREIGN_PAUSE_MS : backoffMs(PAUSE, retry, 1));
    }
  }

  /**
   * Introduces the two. Returns the incarnation of the other if it serves and has everything that
   * is remembered of it here.
   */
  async #introduce(): Promise<Uint8Array | undefined> {
    const { clock, memory, introduction, onMet } = this.ports;
    const said = introduction();
    const attempts = this.#attempts;
    // A node of another cluster with an earlier release would conclude from an introduction that
    // it has lost data.
    if (this.#isOfOtherCluster(said.nodeId)) return this.refuse(this.#wrongCluster());
    const reply = await this.inner.ask('introduce', said, clock.monotonicMs() + TIMEOUT_MS);
    if (this.#closed || attempts !== this.#attempts) return undefined;
    if (isReplicaFailure(reply)) {
      // Commits since the introduction was sent may be all that made the folder look old.
      return reply.code === 'STALE' && isAhead(introduction(), said)
        ? undefined
        : this.refuse(reply);
    }
    const { incarnation } = reply;
    const belonging = this.#classify({ ...reply, remembers: reply.remembers?.incarnation });
    if (belonging === 'foreign') return this.refuse(this.#wrongCluster());
    const tooOld = this.ports.checkFeatures(reply);
    if (tooOld !== undefined) return this.refuse(tooOld);
    this.#refusal = undefined;
    if (belonging === 'member') this.#recognize();
    this.#isRebuilding = reply.state === 'refilling';
    onMet(reply);
    if (belonging !== 'member' || reply.state !== 'serving') return undefined;
    // The peer lacks what this node remembers of it, was told so, and still claims to serve. Do not
    // rely on it.
    if (said.remembers !== undefined && isAhead(said.remembers, reply)) return undefined;
    memory.learn(this.nodeId, incarnation, reply.commitCounter);
    // Another node may have reported a later incarnation meanwhile.
    return this.#isSuperseded(incarnation) ? undefined : incarnation;
  }

  /** The answer to a request that is not sent, because the other is not introduced. */
  #unusable(): ReplicaFailure {
    const doing = this.#isRebuilding ? 'it is being rebuilt' : 'not known to serve yet';
    const state = this.inner.connected ? doing : 'not connected';
    return { kind: 'unreachable', code: 'UNAVAILABLE', message: this.refusal?.message ?? state };
  }

  #classify(identity: Omit<PeerIdentity, 'nodeId'>): Belonging {
    return this.ports.classify({ nodeId: this.nodeId, ...identity });
  }

  /** Whether what the other said when it connected shows that it belongs to another cluster. */
  #isOfOtherCluster(selfId: string): boolean {
    if (this.#incarnations === undefined || this.#recognized) return false;
    const { incarnation, known } = this.#incarnations;
    const remembers = known.find(({ nodeId }) => nodeId === selfId)?.incarnation;
    const clusterIdentity = this.#clusterIdentity;
    return this.#classify({ incarnation, remembers, clusterIdentity }) === 'foreign';
  }

  #wrongCluster(): ReplicaFailure {
    return refused('WRONG_CLUSTER', `this ${this.nodeId} belongs to another cluster`);
  }

  #recognize(): void {
    if (this.#recognized) return;
    this.#recognized = true;
    if (this.#incarnations !== undefined) this.ports.memory.learnAll(this.#incarnations.known);
    this.ports.onReachable();
  }

  /** Notes why the two cannot work together. If that lasts, no more requests are sent. */
  refuse(failure: ReplicaFailure): undefined {
    // After a lost announcement the two still work together, and nothing would clear the note.
    if (this.#incarnation !== undefined && !needsOperator(failure)) return undefined;
    const isNews = this.#refusal?.message !== failure.message;
    this.#refusal = failure;
    if (!needsOperator(failure)) return undefined;
    this.#recognized = false;
    if (isNews) this.ports.onRefused(failure);
    // The peer was introduced before the refusal was known, so introduce it anew.
    if (this.#incarnation !== undefined) this.#startIntroducing();
    return undefined;
  }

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
