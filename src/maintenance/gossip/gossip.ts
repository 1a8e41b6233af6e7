// The gossip protocol of one node. It detects failed members, and spreads each member's status
// (alive, suspected or dead) and address as gossip updates that are piggybacked on pings.
//
// A round is one gossip interval. A seed is an address that is only asked where the members are.

import {
  MAX_GOSSIP_UPDATES,
  Membership,
  type MemberGossipStatus,
  type MemberStatus,
  type GossipUpdate,
} from '../../core/cluster/membership.js';
import type { Member } from '../../core/cluster/placement.js';
import {
  isReplicaFailure,
  type Peer,
  type PingResponse,
  type PingRequest,
  type ReplicaFailure,
} from '../../io/messages/peer.js';
import type { RpcResponse } from '../../io/messages/peer-rpcs.js';
import { PROBES_PER_ROUND, SUSPECT_PROBES_PER_ROUND } from '../../core/maintenance-timing.js';
import type { SystemPorts } from '../../io/ports/system-ports.js';
import type { CancelTimer } from '../../io/ports/timers.js';
import type { BackgroundComponent } from '../loop.js';
import { MemberProber, wasPausedSince, type ProbePorts } from './probe.js';

/**
 * The most pings per round that go, besides the regular probes, to members that gossip calls
 * suspected or dead. Such a ping lets the member refute that.
 */
const EXTRA_PINGS_PER_ROUND = 4;
/**
 * How many other members are asked to ping a member that did not respond (SWIM's indirect probe).
 */
const INDIRECT_PROBES = 3;
/** The number of rounds that a seed has to accept the connection and respond. */
const SEED_TIMEOUT_ROUNDS = 5;
/** The number of seeds that are queried at the same time. */
const MAX_CONCURRENT_SEEDS = 8;

export interface GossipOptions extends SystemPorts {
  readonly nodeId: string;
  /** The agreed member list. This node's own entry says where others reach it. */
  readonly members: readonly Member[];
  /** A peer for each other member. */
  readonly peers: readonly Peer[];
  readonly intervalMs: number;
  readonly onRound: () => void;
  /** Called when a peer responds to a ping. `sentAtMs` is on the monotonic clock. */
  readonly onPong: (nodeId: string, pong: PingResponse, sentAtMs: number) => void;
  /**
   * Called with a ping's round-trip time, or undefined if there was no response. Feeds circuit
   * breakers and latency estimates.
   */
  readonly onPingEnded: (nodeId: string, roundTripMs: number | undefined) => void;
  /**
   * Called with the status that requests should assume for the member from now on. Initially all
   * are alive.
   */
  readonly onStatus: (nodeId: string, gossipStatus: MemberStatus) => void;
  /** Called when this node should reconnect to a member at its new address. */
  readonly onMoved: (nodeId: string, address: string) => void;
  /**
   * Whether the peer is connected and, as far as is known, belongs to this cluster. Other peers
   * exchange only clock readings with this node, not gossip updates.
   */
  readonly isRecognized: (nodeId: string) => boolean;
  /** The addresses to query while a member is unreachable, in case it has moved. */
  readonly seeds: () => readonly string[];
  /** Requests everything that the node at an address knows about the members. */
  readonly askSeed: AskSeed;
}

export type AskSeed = (
  address: string,
  deadlineMs: number,
) => Promise<RpcResponse<'members'> | ReplicaFailure>;

/**
 * Implements SWIM (Das, Gupta and Motivala 2002). `Membership` holds the gossiped statuses and
 * their rules. Each other member has a `MemberProber`, which pings it and remembers its responses.
 *
 * 1. `#runRound` pings a bounded number of members, which `#pickTargets` selects.
 * 2. If a member does not respond in its usual time, three others ping it too (`#pickRelays`).
 * 3. If nobody gets a response by the end of the round, `#onMissed` marks the member as suspected.
 * 4. Pings and responses spread the suspicion (`#applyUpdates`). A member that hears of it refutes
 *    it by announcing that it is alive. Otherwise a later round declares the member dead.
 * 5. `#reportStatus` passes each change on to the code that routes requests.
 *
 * A clock jump or a paused process must not cause others to be declared dead, so time is counted in
 * rounds during which this node was running.
 */
export class Gossip implements BackgroundComponent {
  readonly #membership: Membership;
  readonly #probes: readonly MemberProber[];
  readonly #probesById: ReadonlyMap<string, MemberProber>;
  readonly #stopping = new AbortController();
  #stopRounds: CancelTimer = () => {};
  /**
   * The members that were last reported to {@link GossipOptions.onStatus} as suspect or dead, with
   * that status. A member without an entry counts as alive.
   */
  readonly #reportedNonAlive = new Map<string, MemberStatus>();
  /** The new addresses of members that are still connected at their old ones. */
  readonly #pendingMoves = new Map<string, string>();
  /**
   * All members in random order. Successive rounds probe them from `#passIndex` on, and the list is
   * shuffled again once each has been probed.
   */
  #pass: readonly MemberProber[] = [];
  #passIndex = 0;
  #rounds = 0;
  /** When the current round began, on the monotonic clock. */
  #roundAtMs: number;
  #extraPingsLeft = EXTRA_PINGS_PER_ROUND;
  /** Whether this round may still request a peer's full membership state. */
  #mayRequestMembers = true;
  /** The total number of seed queries, which is used to rotate through the seeds. */
  #seedsQueried = 0;
  /**
   * The first round in which seeds may be queried. Round 1 is skipped, because connections are
   * still opening.
   */
  #nextSeedRound = 2;

  constructor(private readonly options: GossipOptions) {
    const { nodeId, members, clock, timers, intervalMs } = options;
    this.#roundAtMs = clock.monotonicMs();
    // Each update about a member carries that member's generation, which grows with each restart.
    // The higher generation wins, so using the wall time lets a restarted node override what was
    // said about it before. The minimum is 1, because 0 means "never heard from".
    const generation = Math.max(1, clock.wallMs());
    this.#membership = new Membership(nodeId, generation, members, this.#roundAtMs);
    const ports: ProbePorts = {
      nodeId,
      intervalMs,
      clock,
      timers,
      stopping: this.#stopping.signal,
      updatesToSend: (to) =>
        this.options.isRecognized(to) ? this.#membership.selectUpdates(to) : [],
      applyUpdates: (from, updates) => {
        if (this.options.isRecognized(from)) this.#applyUpdates(updates);
      },
      onPong: options.onPong,
      onPingEnded: options.onPingEnded,
      onResponded: (probe) => this.#reportStatus(probe),
      onMissed: (probe) => this.#onMissed(probe),
    };
    this.#probes = options.peers.map((peer) => new MemberProber(peer, ports));
    this.#probesById = new Map(this.#probes.map((probe) => [probe.nodeId, probe]));
  }

  /** Starts with a round at once. */
  start(): void {
    const { timers, intervalMs } = this.options;
    this.#stopRounds = timers.every(intervalMs, () => this.#runRound());
    this.#runRound();
  }

  async stop(): Promise<void> {
    this.#stopRounds();
    this.#stopping.abort();
  }

  /**
   * Handles an incoming ping: applies its gossip updates, and returns the updates for the response.
   */
  handlePing({ from, gossipUpdates: updates }: PingRequest): readonly GossipUpdate[] {
    if (!this.#probesById.has(from)) return [];
    this.#applyUpdates(updates.slice(0, MAX_GOSSIP_UPDATES));
    // If what the sender says about itself is outdated, the response corrects it.
    const senderSelfReport = updates.find(({ nodeId }) => nodeId === from);
    return this.#membership.selectUpdates(from, senderSelfReport);
  }

  /**
   * Pings `target` on behalf of a node that cannot reach it (SWIM's indirect probe), and returns
   * whether it responded.
   */
  async probeOnBehalf(target: string, deadlineMs: number): Promise<boolean> {
    if (target === this.options.nodeId) return true;
    return this.#probesById.get(target)?.ping(deadlineMs) ?? false;
  }

  /** Everything that this node knows of the members. */
  get updates(): readonly GossipUpdate[] {
    return this.#membership.all;
  }

  addressOf(nodeId: string): string | undefined {
    return this.#membership.get(nodeId)?.address;
  }

  /** Returns this node's view of each member, including itself, sorted by id. */
  memberStatuses(): readonly MemberGossipStatus[] {
    const nowMs = this.options.clock.monotonicMs();
    return this.#membership.all.map((update) => ({
      ...update,
      // How long the member has had this status.
      forMs: nowMs - this.#membership.sinceMs(update.nodeId),
    }));
  }

  /**
   * Pings a member that has just become reachable. At most once per round, such a member is also
   * asked for its full membership state.
   */
  onConnected(nodeId: string): void {
    const probe = this.#probesById.get(nodeId);
    if (probe === undefined || this.#stopping.signal.aborted) return;
    const deadlineMs = this.options.clock.monotonicMs() + this.options.intervalMs;
    void probe.ping(deadlineMs);
    if (!this.#mayRequestMembers || !this.options.isRecognized(nodeId)) return;
    this.#mayRequestMembers = false;
    void this.#applyMembersResponse(
      probe.peer.callRpc('members', { from: this.options.nodeId }, deadlineMs),
    );
  }

  /**
   * Records that a member responded to a request. If it is suspected or declared dead, a ping lets
   * it refute that.
   */
  recordResponse(nodeId: string): void {
    const probe = this.#probesById.get(nodeId);
    if (probe === undefined || this.#stopping.signal.aborted) return;
    probe.recordResponse();
    if (this.#membership.get(nodeId)?.status !== 'alive') this.#sendExtraPing(probe);
  }

  #runRound(): void {
    const { clock, intervalMs, onRound, log } = this.options;
    const nowMs = clock.monotonicMs();
    // If this process was paused, refutations may be waiting unread, so suspected members get their
    // full time again.
    if (wasPausedSince(/* dueAtMs */ this.#roundAtMs + intervalMs, nowMs, intervalMs))
      this.#membership.restartSuspicions();
    this.#roundAtMs = nowMs;
    this.#rounds++;
    this.#extraPingsLeft = EXTRA_PINGS_PER_ROUND;
    this.#mayRequestMembers = true;
    onRound();
    for (const nodeId of this.#pendingMoves.keys()) this.#followMoveIfDisconnected(nodeId);
    // `endRound` returns the members whose time to refute has run out, and which are now dead.
    for (const nodeId of this.#membership.endRound((id) => this.#hasResponded(id), nowMs)) {
      log.warn(
        { event: 'peer.dead', peer: nodeId },
        `${nodeId} is considered dead: it was suspected and has not answered since`,
      );
      this.#reportStatus(this.#probesById.get(nodeId));
    }
    for (const probe of this.#pickTargets()) {
      // In the first round, connections are still opening, so a missing response is no reason for
      // suspicion.
      if (this.#rounds === 1) void probe.ping(nowMs + intervalMs);
      else void probe.run(() => this.#pickRelays(probe));
    }
    this.#querySeeds();
  }

  /** The members to probe in this round. */
  #pickTargets(): Iterable<MemberProber> {
    if (this.#probes.length <= PROBES_PER_ROUND) return this.#probes;
    const { suspects } = this.#membership;
    const targets = new Set<MemberProber>();
    // The starting index advances with each round, so that all suspected members take turns.
    for (let i = 0; i < Math.min(suspects.length, SUSPECT_PROBES_PER_ROUND); i++) {
      const nodeId = suspects[
        (this.#rounds * SUSPECT_PROBES_PER_ROUND + i) % suspects.length
      ] as string;
      targets.add(this.#probesById.get(nodeId) as MemberProber);
    }
    while (targets.size < PROBES_PER_ROUND) {
      if (this.#passIndex === this.#pass.length) {
        this.#pass = this.#pickRandom(this.#probes, this.#probes.length);
        this.#passIndex = 0;
      }
      targets.add(this.#pass[this.#passIndex++] as MemberProber);
    }
    return targets;
  }

  /**
   * Picks the relays, which are asked to ping the given member on this node's behalf. They must be
   * connected and alive. A member that is already suspected or dead gets none.
   */
  #pickRelays({ nodeId }: MemberProber): readonly MemberProber[] {
    if (this.#membership.get(nodeId)?.status !== 'alive') return [];
    const candidates = this.#probes.filter(
      (probe) =>
        probe.nodeId !== nodeId &&
        probe.peer.connected &&
        !this.#reportedNonAlive.has(probe.nodeId),
    );
    return this.#pickRandom(candidates, INDIRECT_PROBES);
  }

  #onMissed(probe: MemberProber): void {
    const { nodeId } = probe;
    if (this.#membership.suspect(nodeId, probe.missedAtMs)) {
      this.options.log.info(
        { event: 'peer.suspected', peer: nodeId },
        `${nodeId} is suspected: direct and indirect probes failed`,
      );
    }
    this.#reportStatus(probe);
  }

  #applyUpdates(updates: readonly GossipUpdate[]): void {
    const { clock, log } = this.options;
    const nowMs = clock.monotonicMs();
    for (const update of updates) {
      const { nodeId } = update;
      const before = this.#membership.get(nodeId);
      const outcome = this.#membership.apply(update, nowMs);
      // `refuted`: the update was a false claim about this node. `news`: it was newer than what
      // this node knew about another member, and has been applied.
      if (outcome === 'refuted') {
        log.info(
          { event: 'node.suspected', said: update.status },
          'other nodes suspected this node or considered it dead; announcing that it is alive',
        );
      }
      if (outcome === 'news')
        this.#onMemberChanged(this.#probesById.get(nodeId) as MemberProber, before as GossipUpdate);
    }
  }

  #onMemberChanged(probe: MemberProber, before: GossipUpdate): void {
    const { nodeId } = probe;
    const { address, status } = this.#membership.get(nodeId) as GossipUpdate;
    if (address !== before.address) {
      this.options.log.info({ event: 'peer.moved', peer: nodeId, address }, `${nodeId} has moved`);
      this.#pendingMoves.set(nodeId, address);
      this.#followMoveIfDisconnected(nodeId);
    }
    this.#reportStatus(probe);
    // Another node cannot reach this member. If this node can, the ping notifies the member of the
    // suspicion, so that it can refute it.
    if (status !== 'alive') this.#sendExtraPing(probe);
  }

  /**
   * Switches to a member's pending new address, unless this node still has a recognized connection
   * to it at the old one. In that case, the new address may have come from another process with the
   * same name, so the move stays pending and is checked again in every round.
   */
  #followMoveIfDisconnected(nodeId: string): void {
    const address = this.#pendingMoves.get(nodeId);
    if (address === undefined) return;
    const isConnectedAtOldAddress = this.options.isRecognized(nodeId);
    if (isConnectedAtOldAddress) return;
    this.#pendingMoves.delete(nodeId);
    this.options.onMoved(nodeId, address);
  }

  #sendExtraPing(probe: MemberProber): void {
    if (this.#extraPingsLeft === 0 || probe.pinging) return;
    this.#extraPingsLeft--;
    void probe.ping(this.options.clock.monotonicMs() + this.options.intervalMs);
  }

  /** Whether the member has responded to this node since its gossiped status last changed. */
  #hasResponded(nodeId: string): boolean {
    const lastResponseAtMs = this.#probesById.get(nodeId)?.lastResponseAtMs ?? -Infinity;
    return lastResponseAtMs >= this.#membership.sinceMs(nodeId);
  }

  /** Reports what requests should assume about the member, if that has changed. */
  #reportStatus(probe: MemberProber | undefined): void {
    if (probe === undefined) return;
    const { nodeId } = probe;
    const gossipStatus = this.#computeStatus(probe);
    if (gossipStatus === (this.#reportedNonAlive.get(nodeId) ?? 'alive')) return;
    if (gossipStatus === 'alive') this.#reportedNonAlive.delete(nodeId);
    else this.#reportedNonAlive.set(nodeId, gossipStatus);
    this.options.onStatus(nodeId, gossipStatus);
  }

  /**
   * Returns the status that requests should assume. Direct observation overrides gossip:
   *
   * - A member that has responded to this node since its status changed is alive.
   * - A member that gossip calls dead counts as dead only if this node has evidence too: a closed
   *   connection, or a probe that has failed since then. Otherwise it is only suspected.
   */
  #computeStatus({ nodeId, peer, missedAtMs }: MemberProber): MemberStatus {
    const status = this.#membership.get(nodeId)?.status ?? 'alive';
    if (status === 'alive' || this.#hasResponded(nodeId)) return 'alive';
    const hasFailed = !peer.connected || missedAtMs >= this.#membership.sinceMs(nodeId);
    return status === 'dead' && !hasFailed ? 'suspect' : status;
  }

  /** Picks `count` probes at random, or all if there are fewer (Fisher-Yates shuffle). */
  #pickRandom(probes: readonly MemberProber[], count: number): readonly MemberProber[] {
    const drawn = [...probes];
    const size = Math.min(count, drawn.length);
    for (let i = 0; i < size; i++) {
      const j = i + Math.floor(this.options.random.fraction() * (drawn.length - i));
      [drawn[i], drawn[j]] = [drawn[j] as MemberProber, drawn[i] as MemberProber];
    }
    return drawn.slice(0, size);
  }

  /**
   * While any member is unreachable, asks seeds for its address. Seeds that are already connected
   * are skipped.
   */
  #querySeeds(): void {
    const { nodeId, seeds, askSeed, clock, intervalMs } = this.options;
    if (this.#rounds < this.#nextSeedRound) return;
    const connectedProbes = this.#probes.filter(({ peer }) => peer.connected);
    if (connectedProbes.length === this.#probes.length) return;
    const ids = [nodeId, ...connectedProbes.map((probe) => probe.nodeId)];
    const connectedAddresses = new Set(ids.map((id) => this.addressOf(id)));
    const candidateSeeds = [...new Set(seeds())].filter((seed) => !connectedAddresses.has(seed));
    const deadlineMs = clock.monotonicMs() + SEED_TIMEOUT_ROUNDS * intervalMs;
    this.#nextSeedRound = this.#rounds + SEED_TIMEOUT_ROUNDS;
    for (let i = 0; i < Math.min(candidateSeeds.length, MAX_CONCURRENT_SEEDS); i++) {
      const seed = candidateSeeds[this.#seedsQueried++ % candidateSeeds.length] as string;
      void this.#applyMembersResponse(askSeed(seed, deadlineMs));
    }
  }

  async #applyMembersResponse(
    response: Promise<RpcResponse<'members'> | ReplicaFailure>,
  ): Promise<void> {
    const result = await response;
    if (!isReplicaFailure(result) && !this.#stopping.signal.aborted)
      this.#applyUpdates(result.members);
  }
}
