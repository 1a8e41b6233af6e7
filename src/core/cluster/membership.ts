// The state of the SWIM gossip protocol on one node: which members it considers alive, suspect or
// dead, and which updates it still has to spread. maintenance/gossip sends the messages.

/**
 * What gossip says about one member (`Rumour` in the proto file). The update with the higher
 * generation is newer. If the generations are equal, the worse status wins.
 */
export interface Rumour {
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
export interface MemberBelief extends Rumour {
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
export type RumourOutcome = 'old' | 'news' | 'refuted' | 'stranger';

/**
 * The maximum number of updates in one message. They cover the sender, the receiver, recent
 * changes, and one member in round-robin order.
 */
export const MAX_RUMOURS = 8;

/**
 * Generations are wall times. A value above this bound cannot be a wall time, and if it were
 * accepted, the node might soon be unable to refute it with a higher one.
 */
const MAX_GENERATION = 2 ** 52;

const RANK: Readonly<Record<MemberStatus, number>> = { alive: 0, suspect: 1, dead: 2 };

/** Orders updates totally, so that the order in which they arrive does not affect the result. */
function isNewer(rumour: Rumour, than: Rumour): boolean {
  return rumour.generation === than.generation
    ? RANK[rumour.status] > RANK[than.status]
    : rumour.generation > than.generation;
}

/**
 * Returns how often a node retransmits a new update, so that every member almost surely gets it.
 */
function sendsOf(members: number): number {
  return 3 * Math.ceil(Math.log2(members + 1));
}

/**
 * Returns how many gossip rounds a suspect has to refute the suspicion. This is several times what
 * the suspicion and its refutation need to spread.
 */
export function suspicionRoundsOf(members: number): number {
  return 2 * Math.ceil(Math.log2(members + 1));
}

interface Entry {
  rumour: Rumour;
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
  readonly #fresh = new Map<string, number>();
  readonly #order: readonly string[];
  #next = 0;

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
      const rumour: Rumour = {
        nodeId: id,
        address,
        generation: id === selfId ? generation : 0,
        status: 'alive',
      };
      this.#entries.set(id, { rumour, sinceMs: nowMs });
    }
    this.#order = [...this.#entries.keys()].sort();
    this.#maxSends = sendsOf(members.length);
    this.#suspicionRounds = suspicionRoundsOf(members.length);
  }

  get self(): Rumour {
    return this.of(this.selfId) as Rumour;
  }

  /** The current state of all members, ordered by id. */
  get all(): readonly Rumour[] {
    return this.#order.map((id) => this.of(id) as Rumour);
  }

  /** Returns the current state of a member, or undefined if the node is not a member. */
  of(nodeId: string): Rumour | undefined {
    return this.#entries.get(nodeId)?.rumour;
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
  take(rumour: Rumour, nowMs: number): RumourOutcome {
    const { nodeId, generation } = rumour;
    const entry = this.#entries.get(nodeId);
    if (entry === undefined || !(generation <= MAX_GENERATION)) return 'stranger';
    if (nodeId === this.selfId) return this.#takeAboutSelf(rumour, entry.rumour, nowMs);
    if (!isNewer(rumour, entry.rumour)) return 'old';
    // Only the node itself announces its address, always with a new generation.
    const { address } = generation > entry.rumour.generation ? rumour : entry.rumour;
    this.#believe({ nodeId, address, generation, status: rumour.status }, nowMs);
    return 'news';
  }

  /**
   * Suspects a member that responded to neither a direct nor an indirect probe. Returns false if it
   * was already suspected or dead.
   */
  suspect(nodeId: string, nowMs: number): boolean {
    const rumour = this.of(nodeId);
    if (rumour === undefined || rumour.status !== 'alive' || nodeId === this.selfId) return false;
    this.#believe({ ...rumour, status: 'suspect' }, nowMs);
    return true;
  }

  /**
   * Ends a gossip round during which this node was running. Every suspect uses up one round, unless
   * `isResponding` is true for it. Returns the members that are now declared dead.
   */
  passRound(answers: (nodeId: string) => boolean, nowMs: number): readonly string[] {
    const dead: string[] = [];
    for (const [nodeId, rounds] of this.#suspects) {
      if (answers(nodeId)) continue;
      if (rounds < this.#suspicionRounds) this.#suspects.set(nodeId, rounds + 1);
      else dead.push(nodeId);
    }
    for (const nodeId of dead) {
      this.#believe({ ...(this.of(nodeId) as Rumour), status: 'dead' }, nowMs);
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
  news(to: string, itself?: Rumour): Rumour[] {
    const news = [this.self];
    const ofReceiver = this.of(to);
    if (
      ofReceiver !== undefined &&
      (ofReceiver.status !== 'alive' || (itself !== undefined && isNewer(ofReceiver, itself)))
    ) {
      news.push(ofReceiver);
    }
    const passedOn: string[] = [];
    for (const id of this.#fresh.keys()) {
      if (news.length === MAX_RUMOURS - 1) break;
      if (id === to) continue;
      news.push(this.of(id) as Rumour);
      passedOn.push(id);
    }
    for (const id of passedOn) this.#countSend(id);
    const inTurn = this.of(this.#order[this.#next++ % this.#order.length] as string) as Rumour;
    if (!news.includes(inTurn)) news.push(inTurn);
    return news;
  }

  /** Moves an update to the back of the queue, or drops it once it has been sent often enough. */
  #countSend(nodeId: string): void {
    const sends = (this.#fresh.get(nodeId) ?? 0) + 1;
    this.#fresh.delete(nodeId);
    if (sends < this.#maxSends) this.#fresh.set(nodeId, sends);
  }

  #takeAboutSelf(rumour: Rumour, self: Rumour, nowMs: number): RumourOutcome {
    const isTrue = rumour.status === 'alive' && rumour.address === self.address;
    if (rumour.generation < self.generation) return 'old';
    if (rumour.generation === self.generation && isTrue) return 'old';
    // A generation higher than our own can only come from an earlier start of this node, when its
    // clock was ahead.
    this.#believe({ ...self, generation: rumour.generation + 1 }, nowMs);
    return 'refuted';
  }

  #believe(rumour: Rumour, nowMs: number): void {
    const { nodeId, status } = rumour;
    const before = this.#entries.get(nodeId);
    const stays = status === 'alive' && before?.rumour.status === 'alive';
    this.#entries.set(nodeId, { rumour, sinceMs: stays ? before.sinceMs : nowMs });
    if (nodeId !== this.selfId) this.#fresh.set(nodeId, 0);
    this.#suspects.delete(nodeId);
    if (status === 'suspect') this.#suspects.set(nodeId, 0);
  }
}
