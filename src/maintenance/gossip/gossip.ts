// The gossip protocol of one node. It detects failed members, and spreads each member's status
// (alive, suspect or dead) and address as gossip updates that are piggybacked on pings.

import {
  MAX_RUMOURS,
  Membership,
  type MemberBelief,
  type MemberStatus,
  type Rumour,
} from '../../core/cluster/membership.js';
import type { Member } from '../../core/cluster/placement.js';
import {
  isReplicaFailure,
  type Peer,
  type PingAnswer,
  type PingRequest,
  type ReplicaFailure,
} from '../../io/messages/peer.js';
import type { RpcReply } from '../../io/messages/peer-rpcs.js';
import type { SystemPorts } from '../../io/ports/system-ports.js';
import type { CancelTimer } from '../../io/ports/timers.js';
import type { BackgroundPart } from '../loop.js';
import { Probe, sleptSince, type ProbePorts } from './probe.js';
import { Waits } from '../waits.js';

/**
 * The number of members that are probed per round. With at most this many peers, all are probed
 * every round.
 */
const PROBES = 8;
/**
 * How many of a round's probes go to suspects. This clears them or declares them dead quickly,
 * without starving the other members.
 */
const SUSPECT_PROBES = 2;
/** Extra pings in one round, to members that others suspect. */
const EXTRA_PINGS = 4;
/**
 * How many other members are asked to ping a member that did not respond (SWIM's indirect probe).
 */
const RELAYS = 3;
/** The number of rounds that a seed has to accept the connection and respond. */
const SEED_ROUNDS = 5;
/** The number of seeds that are queried at the same time. */
const SEEDS_AT_ONCE = 8;

/**
 * How many rounds can pass between two pings to a healthy member. In a large cluster, its turn can
 * come first in one pass and last in the next.
 */
export function maxRoundsBetweenPings(peers: number): number {
  return peers <= PROBES ? 1 : Math.ceil((2 * peers) / (PROBES - SUSPECT_PROBES));
}

export interface GossipOptions extends SystemPorts {
  readonly nodeId: string;
  /** The agreed member list. This node's own entry says where others reach it. */
  readonly members: readonly Member[];
  /** A peer for each other member. */
  readonly peers: readonly Peer[];
  readonly intervalMs: number;
  readonly onRound?: () => void;
  /** Called when a peer responds to a ping. `sentAtMs` is on the monotonic clock. */
  readonly onPong?: (nodeId: string, pong: PingAnswer, sentAtMs: number) => void;
  /**
   * Called with a ping's round-trip time, or undefined if there was no response. Feeds circuit
   * breakers and latency estimates.
   */
  readonly onPing?: (nodeId: string, roundTripMs: number | undefined) => void;
  /**
   * Called with the status that requests should assume for the member from now on. Initially all
   * are alive.
   */
  readonly onStatus?: (nodeId: string, believed: MemberStatus) => void;
  /** Called when a member has a new address, and no longer responds at the old one. */
  readonly onMoved?: (nodeId: string, address: string) => void;
  /**
   * Whether the peer is connected and, as far as is known, belongs to this cluster. Other peers
   * exchange only clock readings with this node, not gossip updates. Default: all peers are
   * recognized.
   */
  readonly isRecognized?: (nodeId: string) => boolean;
  /** The addresses to query while a member is unreachable, in case it has moved. */
  readonly seeds?: () => readonly string[];
  /** Requests everything that the node at an address knows about the members. */
  readonly askSeed?: AskSeed;
}

export type AskSeed = (
  address: string,
  deadlineMs: number,
) => Promise<RpcReply<'members'> | ReplicaFailure>;

/**
 * Implements SWIM (Das, Gupta and Motivala 2002). The status rules are in
 * core/cluster/membership.ts.
 *
 * Each round pings a bounded number of members. A pass covers all members once, in a new random
 * order. If a member does not respond in its usual time, three others are asked to ping it too. If
 * nobody gets a response by the end of the round, it becomes a suspect.
 *
 * A clock jump or a paused process must not cause others to be declared dead, so time is counted in
 * rounds during which this node was running.
 */
export class Gossip implements BackgroundPart {
  readonly #members: Membership;
  readonly #probes: readonly Probe[];
  readonly #probeOf: ReadonlyMap<string, Probe>;
  readonly #waits: Waits;
  #stopRounds: CancelTimer = () => {};
  /**
   * The status that was last passed to {@link GossipOptions.onStatus}, for members that are not
   * `alive`.
   */
  readonly #reported = new Map<string, MemberStatus>();
  /** The new addresses of members that still respond at their old ones. */
  readonly #moves = new Map<string, string>();
  /** The order of members in this pass, and the position in it. */
  #pass: readonly Probe[] = [];
  #turn = 0;
  #rounds = 0;
  #roundAtMs: number;
  #extraPings = EXTRA_PINGS;
  /** Whether this round may still request a peer's full membership state. */
  #mayAskMembers = true;
  #seedsAsked = 0;
  /**
   * The first round in which seeds may be queried. Round 1 is skipped, because connections are
   * still opening.
   */
  #nextSeedRound = 2;

  constructor(private readonly options: GossipOptions) {
    const { nodeId, members, clock, timers, intervalMs } = options;
    this.#roundAtMs = clock.monotonicMs();
    this.#members = new Membership(nodeId, Math.max(1, clock.wallMs()), members, this.#roundAtMs);
    this.#waits = new Waits(clock, timers);
    const ports: ProbePorts = {
      nodeId,
      intervalMs,
      clock,
      waits: this.#waits,
      news: (to) => (this.#isRecognized(to) ? this.#members.news(to) : []),
      take: (from, rumours) => {
        if (this.#isRecognized(from)) this.#take(rumours);
      },
      onPong: options.onPong ?? (() => {}),
      onPing: options.onPing ?? (() => {}),
      onAnswered: (probe) => this.#reportStatus(probe),
      onMissed: (probe) => this.#onMissed(probe),
    };
    this.#probes = options.peers.map((peer) => new Probe(peer, ports));
    this.#probeOf = new Map(this.#probes.map((probe) => [probe.nodeId, probe]));
  }

  /** Starts with a round at once. */
  start(): void {
    const { timers, intervalMs } = this.options;
    this.#stopRounds = timers.every(intervalMs, () => this.#round());
    this.#round();
  }

  async stop(): Promise<void> {
    this.#stopRounds();
    this.#waits.stop();
  }

  /**
   * Handles an incoming ping: applies its gossip updates, and returns the updates for the response.
   */
  exchange({ from, rumours }: PingRequest): readonly Rumour[] {
    if (!this.#probeOf.has(from)) return [];
    this.#take(rumours.slice(0, MAX_RUMOURS));
    return this.#members.news(
      from,
      rumours.find(({ nodeId }) => nodeId === from),
    );
  }

  /**
   * Pings `target` on behalf of a node that cannot reach it (SWIM's indirect probe), and returns
   * whether it responded.
   */
  async reaches(target: string, deadlineMs: number): Promise<boolean> {
    if (target === this.options.nodeId) return true;
    return this.#probeOf.get(target)?.ping(deadlineMs) ?? false;
  }

  /** Everything that this node knows of the members. */
  get rumours(): readonly Rumour[] {
    return this.#members.all;
  }

  addressOf(nodeId: string): string | undefined {
    return this.#members.of(nodeId)?.address;
  }

  /** Returns this node's view of each member, including itself, sorted by id. */
  beliefs(): readonly MemberBelief[] {
    const nowMs = this.options.clock.monotonicMs();
    return this.#members.all.map((rumour) => ({
      ...rumour,
      forMs: nowMs - this.#members.sinceMs(rumour.nodeId),
    }));
  }

  /**
   * Pings a member that has just become reachable. At most once per round, such a member is also
   * asked for its full membership state.
   */
  connected(nodeId: string): void {
    const probe = this.#probeOf.get(nodeId);
    if (probe === undefined || this.#waits.stopped) return;
    const deadlineMs = this.options.clock.monotonicMs() + this.options.intervalMs;
    void probe.ping(deadlineMs);
    if (!this.#mayAskMembers || !this.#isRecognized(nodeId)) return;
    this.#mayAskMembers = false;
    void this.#learnFrom(probe.peer.ask('members', { from: this.options.nodeId }, deadlineMs));
  }

  /**
   * Records that a member responded to a request. If it is suspected or declared dead, a ping lets
   * it refute that.
   */
  heard(nodeId: string): void {
    const probe = this.#probeOf.get(nodeId);
    if (probe === undefined || this.#waits.stopped) return;
    probe.answered();
    if (this.#members.of(nodeId)?.status !== 'alive') this.#pingOutOfTurn(probe);
  }

  #isRecognized(nodeId: string): boolean {
    return this.options.isRecognized?.(nodeId) ?? true;
  }

  #round(): void {
    const { clock, intervalMs, onRound, log } = this.options;
    const nowMs = clock.monotonicMs();
    if (sleptSince(this.#roundAtMs + intervalMs, nowMs, intervalMs))
      this.#members.restartSuspicions();
    this.#roundAtMs = nowMs;
    this.#rounds++;
    this.#extraPings = EXTRA_PINGS;
    this.#mayAskMembers = true;
    onRound?.();
    for (const nodeId of this.#moves.keys()) this.#followMove(nodeId);
    for (const nodeId of this.#members.passRound((id) => this.#hasAnswered(id), nowMs)) {
      log.warn(
        { event: 'peer.dead', peer: nodeId },
        `${nodeId} is considered dead: it was suspected and has not answered since`,
      );
      this.#reportStatus(this.#probeOf.get(nodeId));
    }
    for (const probe of this.#targets()) {
      // In the first round, connections are still opening, so a missing response is no reason for
      // suspicion.
      if (this.#rounds === 1) void probe.ping(nowMs + intervalMs);
      else void probe.run(() => this.#relaysFor(probe));
    }
    this.#askSeeds();
  }

  /** The members to probe in this round. */
  #targets(): Iterable<Probe> {
    if (this.#probes.length <= PROBES) return this.#probes;
    const { suspects } = this.#members;
    const targets = new Set<Probe>();
    for (let i = 0; i < Math.min(suspects.length, SUSPECT_PROBES); i++) {
      const nodeId = suspects[(this.#rounds * SUSPECT_PROBES + i) % suspects.length] as string;
      targets.add(this.#probeOf.get(nodeId) as Probe);
    }
    while (targets.size < PROBES) {
      if (this.#turn === this.#pass.length) {
        this.#pass = this.#some(this.#probes, this.#probes.length);
        this.#turn = 0;
      }
      targets.add(this.#pass[this.#turn++] as Probe);
    }
    return targets;
  }

  /**
   * Picks the members that will ping this one indirectly. There are none unless it is currently
   * considered alive.
   */
  #relaysFor({ nodeId }: Probe): readonly Probe[] {
    if (this.#members.of(nodeId)?.status !== 'alive') return [];
    const able = this.#probes.filter(
      (probe) =>
        probe.nodeId !== nodeId && probe.peer.connected && !this.#reported.has(probe.nodeId),
    );
    return this.#some(able, RELAYS);
  }

  #onMissed(probe: Probe): void {
    const { nodeId } = probe;
    if (this.#members.suspect(nodeId, probe.missedAtMs)) {
      this.options.log.info(
        { event: 'peer.suspected', peer: nodeId },
        `${nodeId} is suspected: it answers neither this node nor others`,
      );
    }
    this.#reportStatus(probe);
  }

  #take(rumours: readonly Rumour[]): void {
    const { clock, log } = this.options;
    const nowMs = clock.monotonicMs();
    for (const rumour of rumours) {
      const { nodeId } = rumour;
      const before = this.#members.of(nodeId);
      const outcome = this.#members.take(rumour, nowMs);
      if (outcome === 'refuted') {
        log.info(
          { event: 'node.suspected', said: rumour.status },
          'others did not believe that this node is alive; they are told that it is',
        );
      }
      if (outcome === 'news') this.#onNews(this.#probeOf.get(nodeId) as Probe, before as Rumour);
    }
  }

  #onNews(probe: Probe, before: Rumour): void {
    const { nodeId } = probe;
    const { address, status } = this.#members.of(nodeId) as Rumour;
    if (address !== before.address) {
      this.options.log.info({ event: 'peer.moved', peer: nodeId, address }, `${nodeId} has moved`);
      this.#moves.set(nodeId, address);
      this.#followMove(nodeId);
    }
    this.#reportStatus(probe);
    // Another node cannot reach this member. If this node can, the ping notifies the member of the
    // suspicion, so that it can refute it.
    if (status !== 'alive') this.#pingOutOfTurn(probe);
  }

  /**
   * Switches to a member's new address, but only once the old one no longer responds. The update
   * may have come from another process with the same name.
   */
  #followMove(nodeId: string): void {
    const address = this.#moves.get(nodeId);
    if (address === undefined || this.options.isRecognized?.(nodeId) === true) return;
    this.#moves.delete(nodeId);
    this.options.onMoved?.(nodeId, address);
  }

  #pingOutOfTurn(probe: Probe): void {
    if (this.#extraPings === 0 || probe.pinging) return;
    this.#extraPings--;
    void probe.ping(this.options.clock.monotonicMs() + this.options.intervalMs);
  }

  /** Whether the member has responded to this node since its status last changed. */
  #hasAnswered(nodeId: string): boolean {
    const heardAtMs = this.#probeOf.get(nodeId)?.heardAtMs ?? -Infinity;
    return heardAtMs >= this.#members.sinceMs(nodeId);
  }

  /** Reports what requests should assume about the member, if that has changed. */
  #reportStatus(probe: Probe | undefined): void {
    if (probe === undefined) return;
    const { nodeId } = probe;
    const believed = this.#statusOf(probe);
    if (believed === (this.#reported.get(nodeId) ?? 'alive')) return;
    if (believed === 'alive') this.#reported.delete(nodeId);
    else this.#reported.set(nodeId, believed);
    this.options.onStatus?.(nodeId, believed);
  }

  /**
   * Direct observation overrides gossip. A member that has responded since its status changed is
   * alive. A member whose connection still works is at most a suspect, until that connection or a
   * probe fails.
   */
  #statusOf({ nodeId, peer, missedAtMs }: Probe): MemberStatus {
    const status = this.#members.of(nodeId)?.status ?? 'alive';
    if (status === 'alive' || this.#hasAnswered(nodeId)) return 'alive';
    const hasFailed = !peer.connected || missedAtMs >= this.#members.sinceMs(nodeId);
    return status === 'dead' && !hasFailed ? 'suspect' : status;
  }

  /** Picks `count` probes at random, or all if there are fewer (Fisher-Yates shuffle). */
  #some(probes: readonly Probe[], count: number): readonly Probe[] {
    const drawn = [...probes];
    const size = Math.min(count, drawn.length);
    for (let i = 0; i < size; i++) {
      const j = i + Math.floor(this.options.random.fraction() * (drawn.length - i));
      [drawn[i], drawn[j]] = [drawn[j] as Probe, drawn[i] as Probe];
    }
    return drawn.slice(0, size);
  }

  /**
   * While any member is unreachable, asks seeds for its address. Seeds that are already connected
   * are skipped.
   */
  #askSeeds(): void {
    const { nodeId, seeds, askSeed, clock, intervalMs } = this.options;
    if (askSeed === undefined || this.#rounds < this.#nextSeedRound) return;
    const reached = this.#probes.filter(({ peer }) => peer.connected);
    if (reached.length === this.#probes.length) return;
    const ids = [nodeId, ...reached.map((probe) => probe.nodeId)];
    const known = new Set(ids.map((id) => this.addressOf(id)));
    const others = [...new Set(seeds?.())].filter((seed) => !known.has(seed));
    const deadlineMs = clock.monotonicMs() + SEED_ROUNDS * intervalMs;
    this.#nextSeedRound = this.#rounds + SEED_ROUNDS;
    for (let i = 0; i < Math.min(others.length, SEEDS_AT_ONCE); i++) {
      const seed = others[this.#seedsAsked++ % others.length] as string;
      void this.#learnFrom(askSeed(seed, deadlineMs));
    }
  }

  async #learnFrom(reply: Promise<RpcReply<'members'> | ReplicaFailure>): Promise<void> {
    const answer = await reply;
    if (!isReplicaFailure(answer) && !this.#waits.stopped) this.#take(answer.members);
  }
}
