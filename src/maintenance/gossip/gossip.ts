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

/** Members probed in one round. Up to this number of others, all are probed in each round. */
const PROBES = 8;
/**
 * How many of these probes go to suspects. They are soon cleared or declared dead, and the others
 * still get their turn.
 */
const SUSPECT_PROBES = 2;
/** Extra pings in one round, to members that others suspect. */
const EXTRA_PINGS = 4;
/** How many others are asked to ping a member that did not answer. */
const RELAYS = 3;
/** Rounds that a seed has to accept the connection and answer. */
const SEED_ROUNDS = 5;
/** Seeds that are asked at the same time. */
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
  /** A peer answered a ping. `sentAtMs` is on the monotonic clock. */
  readonly onPong?: (nodeId: string, pong: PingAnswer, sentAtMs: number) => void;
  /** Gets the round trip, or undefined without an answer. Feeds circuit breakers and latencies. */
  readonly onPing?: (nodeId: string, roundTripMs: number | undefined) => void;
  /** What requests should assume about the member from now on. Initially all are alive. */
  readonly onStatus?: (nodeId: string, believed: MemberStatus) => void;
  /** The member has moved to another address, and no longer answers at the old one. */
  readonly onMoved?: (nodeId: string, address: string) => void;
  /**
   * Whether the peer is connected and, as far as known, belongs to this cluster. Peers that do not
   * exchange only the time with this node. Default: all do.
   */
  readonly isRecognized?: (nodeId: string) => boolean;
  /** Addresses to ask while a member cannot be reached, in case it has moved. */
  readonly seeds?: () => readonly string[];
  /** Asks the node at an address for all that it knows of the members. */
  readonly askSeed?: AskSeed;
}

export type AskSeed = (
  address: string,
  deadlineMs: number,
) => Promise<RpcReply<'members'> | ReplicaFailure>;

/**
 * Failure detector and gossip of one node, by SWIM (Das, Gupta and Motivala 2002; rules in
 * core/cluster/membership.ts).
 *
 * Each round pings a bounded number of members, in a new random order for each pass. If one does
 * not answer in its usual time, three others are asked to ping it too. If nobody gets an answer by
 * the end of the round, it is suspected.
 *
 * A clock that jumps or a process that was paused must not declare others dead. So time is counted
 * in rounds during which this node was awake.
 */
export class Gossip implements BackgroundPart {
  readonly #members: Membership;
  readonly #probes: readonly Probe[];
  readonly #probeOf: ReadonlyMap<string, Probe>;
  readonly #waits: Waits;
  #stopRounds: CancelTimer = () => {};
  /** What {@link GossipOptions.onStatus} was last told, if it is not `alive`. */
  readonly #reported = new Map<string, MemberStatus>();
  /** New addresses of members that still answer at their old ones. */
  readonly #moves = new Map<string, string>();
  /** The order of members in this pass, and the position in it. */
  #pass: readonly Probe[] = [];
  #turn = 0;
  #rounds = 0;
  #roundAtMs: number;
  #extraPings = EXTRA_PINGS;
  #mayAskMembers = true;
  #seedsAsked = 0;
  /** In the first round, links are still opening. */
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

  /** Takes the news in a ping, and returns the news for its answer. */
  exchange({ from, rumours }: PingRequest): readonly Rumour[] {
    if (!this.#probeOf.has(from)) return [];
    this.#take(rumours.slice(0, MAX_RUMOURS));
    return this.#members.news(
      from,
      rumours.find(({ nodeId }) => nodeId === from),
    );
  }

  /** Whether this node can reach `target`, for a node that can't (SWIM's indirect probe). */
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

  /** What this node believes of each member, itself included, sorted by id. */
  beliefs(): readonly MemberBelief[] {
    const nowMs = this.options.clock.monotonicMs();
    return this.#members.all.map((rumour) => ({
      ...rumour,
      forMs: nowMs - this.#members.sinceMs(rumour.nodeId),
    }));
  }

  /**
   * A member can be reached now. It is pinged at once. Once in each round, such a member is also
   * asked for all that it knows.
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

  /** The member has answered a request. If others doubt it, a ping lets it refute that. */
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
      // In the first round links are still opening, so a missing answer is no reason to suspect
      // anybody.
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

  /** Others are asked only about a member that was believed alive. */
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
    // Another node can't reach it. If this node can, the ping tells it of the suspicion, and it
    // can refute it.
    if (status !== 'alive') this.#pingOutOfTurn(probe);
  }

  /**
   * Follows a move only once the old address no longer answers. The news may come from another
   * node with the same name.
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

  /** Whether the member has answered this node since its status last changed. */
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
   * First-hand knowledge counts more than rumours. A member that has answered since the rumour is
   * alive. One whose link still works is at most suspected, until that link fails too.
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

  /** While a member cannot be reached, asks the seeds that are not connected anyway where it is. */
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
