// The state of the SWIM gossip protocol on one node: which members it considers alive, suspect or
// dead, and which updates it still has to spread. maintenance/gossip sends the messages.

/**
 * What gossip says about one member (`GossipUpdate` in the proto file). The update with the higher
 * generation is newer. If the generations are equal, the worse status wins.
 */
export interface GossipUpdate {
  readonly nodeId: string;
  /** `host:port`. A member may return with another address. */
  readonly address: string;
  /**
   * Increases whenever the node starts or refutes a suspicion, like SWIM's incarnation number. 0
   * means that no node has heard from it yet.
   */
  readonly generation: number;
  readonly status: MemberStatus;
}

/**
 * `suspect`: the member did not respond, and may still refute the suspicion. `dead`: it did not
 * refute it in time. Neither status changes data placement.
 */
export type MemberStatus = 'alive' | 'suspect' | 'dead';

/** A node's current view of one member, as shown in its status report. */
export interface MemberGossipStatus extends GossipUpdate {
  /** How long the node has held this view, by its monotonic clock. */
  readonly forMs: number;
}

/**
 * The result of applying a gossip update.
 *
 * - `old`: it was not newer than what the node knew.
 * - `news`: it was newer, and was applied.
 * - `refuted`: it was about the node itself, and false.
 * - `stranger`: it was ignored, because it was about a non-member or had an invalid generation.
 */
export type GossipUpdateOutcome = 'old' | 'news' | 'refuted' | 'stranger';

/**
 * The maximum number of updates in one message. They cover the sender, the receiver, recent
 * changes, and one member in round-robin order.
 */
export const MAX_GOSSIP_UPDATES = 8;

/**
 * Generations are wall times. A value above this bound cannot be a wall time, and if it were
 * accepted, the node might soon be unable to refute it with a higher one.
 */
const MAX_GENERATION = 2 ** 52;

const STATUS_SEVERITY: Readonly<Record<MemberStatus, number>> = { alive: 0, suspect: 1, dead: 2 };

/** Orders updates totally, so that the order in which they arrive does not affect the result. */
function isNewer(update: GossipUpdate, other: GossipUpdate): boolean {
  return update.generation === other.generation
    ? STATUS_SEVERITY[update.status] > STATUS_SEVERITY[other.status]
    : update.generation > other.generation;
}

/**
 * Returns how often a node retransmits a new update, so that every member almost surely gets it. As
 * in SWIM, this is a small multiple of the logarithm of the member count.
 */
function computeMaxSends(memberCount: number): number {
  return 3 * Math.ceil(Math.log2(memberCount + 1));
}

/**
 * Returns how many gossip rounds a suspect has to refute the suspicion. This is several times what
 * the suspicion and its refutation need to spread, which grows with the logarithm of the member
 * count.
 */
export function computeSuspicionRounds(memberCount: number): number {
  return 2 * Math.ceil(Math.log2(memberCount + 1));
}

interface Entry {
  update: GossipUpdate;
  /**
   * Since when the member has had this status. A new generation of a member that stays alive does
   * not change it.
   */
  sinceMs: number;
}

/**
 * A node's view of every member, following SWIM (Das, Gupta and Motivala 2002). A member is
 * suspected before it is declared dead, and refutes a suspicion with a higher generation. New
 * updates are piggybacked on pings, each a bounded number of times.
 *
 * A member can miss all of those messages. So each message also carries the state of one member in
 * round-robin order, even if it is old. The member list is agreed on elsewhere: this class never
 * adds or removes members.
 */
export class Membership {
  readonly #entries = new Map<string, Entry>();
  readonly #maxSends: number;
  readonly #suspicionRounds: number;
  /** For each suspect, how many rounds it has had to refute the suspicion. */
  readonly #suspects = new Map<string, number>();
  /**
   * The members with updates to spread, and how often each was sent. The first entry is sent next.
   */
  readonly #sendCounts = new Map<string, number>();
  /** All member ids, sorted. */
  readonly #memberIds: readonly string[];
  #roundRobinIndex = 0;

  /**
   * `generation` is the node's own. Other members count as alive until something is known about
   * them.
   */
  constructor(
    private readonly selfId: string,
    generation: number,
    members: readonly { readonly id: string; readonly address: string }[],
    nowMs: number,
  ) {
    for (const { id, address } of members) {
      const update: GossipUpdate = {
        nodeId: id,
        address,
        generation: id === selfId ? generation : 0,
        status: 'alive',
      };
      this.#entries.set(id, { update, sinceMs: nowMs });
    }
    this.#memberIds = [...this.#entries.keys()].sort();
    this.#maxSends = computeMaxSends(members.length);
    this.#suspicionRounds = computeSuspicionRounds(members.length);
  }

  get self(): GossipUpdate {
    return this.get(this.selfId) as GossipUpdate;
  }

  /** The current state of all members, ordered by id. */
  get all(): readonly GossipUpdate[] {
    return this.#memberIds.map((id) => this.get(id) as GossipUpdate);
  }

  /** Returns the current state of a member, or undefined if the node is not a member. */
  get(nodeId: string): GossipUpdate | undefined {
    return this.#entries.get(nodeId)?.update;
  }

  /** Returns the time since which the member has had its current status. */
  sinceMs(nodeId: string): number {
    return this.#entries.get(nodeId)?.sinceMs ?? 0;
  }

  /** The suspected members, the longest suspected first. */
  get suspects(): readonly string[] {
    return [...this.#suspects.keys()];
  }

  /** Applies an update that was received from another node. */
  apply(update: GossipUpdate, nowMs: number): GossipUpdateOutcome {
    const { nodeId, generation } = update;
    const entry = this.#entries.get(nodeId);
    // The negated comparison also rejects NaN.
    if (entry === undefined || !(generation <= MAX_GENERATION)) return 'stranger';
    if (nodeId === this.selfId) return this.#applyToSelf(update, entry.update, nowMs);
    if (!isNewer(update, entry.update)) return 'old';
    // Only the node itself announces its address, always with a new generation.
    const { address } = generation > entry.update.generation ? update : entry.update;
    this.#setState({ nodeId, address, generation, status: update.status }, nowMs);
    return 'news';
  }

  /**
   * Suspects a member that responded to neither a direct nor an indirect probe. Returns false if it
   * was already suspected or dead.
   */
  suspect(nodeId: string, nowMs: number): boolean {
    const update = this.get(nodeId);
    if (update === undefined || update.status !== 'alive' || nodeId === this.selfId) return false;
    this.#setState({ ...update, status: 'suspect' }, nowMs);
    return true;
  }

  /**
   * Ends a gossip round during which this node was running. Every suspect uses up one round, unless
   * `isResponding` is true for it. Returns the members that are now declared dead.
   */
  endRound(isResponding: (nodeId: string) => boolean, nowMs: number): readonly string[] {
    const dead: string[] = [];
    for (const [nodeId, rounds] of this.#suspects) {
      if (isResponding(nodeId)) continue;
      if (rounds < this.#suspicionRounds) this.#suspects.set(nodeId, rounds + 1);
      else dead.push(nodeId);
    }
    for (const nodeId of dead) {
      this.#setState({ ...(this.get(nodeId) as GossipUpdate), status: 'dead' }, nowMs);
    }
    return dead;
  }

  /**
   * Gives every suspect its full time again after this process was suspended. Their refutations
   * may have arrived meanwhile and still be unread.
   */
  restartSuspicions(): void {
    for (const nodeId of this.#suspects.keys()) this.#suspects.set(nodeId, 0);
  }

  /**
   * Selects at most {@link MAX_GOSSIP_UPDATES} updates for a message to `to`: this node, the
   * receiver if it has something to refute, some recent changes, and one member in round-robin
   * order. `selfReport` is what the receiver has just said about itself.
   */
  selectUpdates(to: string, selfReport?: GossipUpdate): GossipUpdate[] {
    const updates = [this.self];
    const receiverState = this.get(to);
    if (
      receiverState !== undefined &&
      (receiverState.status !== 'alive' ||
        (selfReport !== undefined && isNewer(receiverState, selfReport)))
    ) {
      updates.push(receiverState);
    }
    const sentIds: string[] = [];
    for (const id of this.#sendCounts.keys()) {
      // The last place is kept for the round-robin update.
      if (updates.length === MAX_GOSSIP_UPDATES - 1) break;
      if (id === to) continue;
      updates.push(this.get(id) as GossipUpdate);
      sentIds.push(id);
    }
    for (const id of sentIds) this.#countSend(id);
    const roundRobinUpdate = this.get(
      this.#memberIds[this.#roundRobinIndex++ % this.#memberIds.length] as string,
    ) as GossipUpdate;
    if (!updates.includes(roundRobinUpdate)) updates.push(roundRobinUpdate);
    return updates;
  }

  /** Moves an update to the back of the queue, or drops it once it has been sent often enough. */
  #countSend(nodeId: string): void {
    const sends = (this.#sendCounts.get(nodeId) ?? 0) + 1;
    this.#sendCounts.delete(nodeId);
    if (sends < this.#maxSends) this.#sendCounts.set(nodeId, sends);
  }

  #applyToSelf(update: GossipUpdate, self: GossipUpdate, nowMs: number): GossipUpdateOutcome {
    const isAccurate = update.status === 'alive' && update.address === self.address;
    if (update.generation < self.generation) return 'old';
    if (update.generation === self.generation && isAccurate) return 'old';
    // Refute the update by announcing a generation above it.
    // A generation higher than our own can only come from an earlier start of this node, when its
    // clock was ahead.
    this.#setState({ ...self, generation: update.generation + 1 }, nowMs);
    return 'refuted';
  }

  #setState(update: GossipUpdate, nowMs: number): void {
    const { nodeId, status } = update;
    const before = this.#entries.get(nodeId);
    const staysAlive = status === 'alive' && before?.update.status === 'alive';
    this.#entries.set(nodeId, { update, sinceMs: staysAlive ? before.sinceMs : nowMs });
    if (nodeId !== this.selfId) this.#sendCounts.set(nodeId, 0);
    this.#suspects.delete(nodeId);
    if (status === 'suspect') this.#suspects.set(nodeId, 0);
  }
}
