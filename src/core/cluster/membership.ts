/**
 * What gossip says about one member. The higher generation is newer. If generations are equal, the
 * worse status wins.
 */
export interface Rumour {
  readonly nodeId: string;
  /** `host:port`. A member may return with another address. */
  readonly address: string;
  /**
   * Grows with every start of the node, and whenever the node refutes a suspicion. 0: nobody has
   * heard from it yet.
   */
  readonly generation: number;
  readonly status: MemberStatus;
}

/**
 * `suspect`: the member did not answer, and may still refute that. `dead`: it did not refute it in
 * time. Neither changes placement.
 */
export type MemberStatus = 'alive' | 'suspect' | 'dead';

/** What a node believes about one member. */
export interface MemberBelief extends Rumour {
  /** How long the node has believed this, by its monotonic clock. */
  readonly forMs: number;
}

/**
 * What a node did with a rumour. `refuted`: the rumour was about the node itself and untrue.
 * `stranger`: it was about a node that is no member.
 */
export type RumourOutcome = 'old' | 'news' | 'refuted' | 'stranger';

/**
 * The most rumours in one message: the sender, the receiver, new ones, and one member in
 * round-robin order.
 */
export const MAX_RUMOURS = 8;

/**
 * Generations are wall times. One above this bound cannot be a wall time, and if it were accepted,
 * the node could soon not refute it any more.
 */
const MAX_GENERATION = 2 ** 52;

const RANK: Readonly<Record<MemberStatus, number>> = { alive: 0, suspect: 1, dead: 2 };

/** A total order, so that the order in which rumours arrive does not change what nodes believe. */
function isNewer(rumour: Rumour, than: Rumour): boolean {
  return rumour.generation === than.generation
    ? RANK[rumour.status] > RANK[than.status]
    : rumour.generation > than.generation;
}

/** How often a node passes on a new rumour, so that almost surely every member hears it. */
function sendsOf(members: number): number {
  return 3 * Math.ceil(Math.log2(members + 1));
}

/**
 * How many gossip rounds a suspect has to refute the suspicion. This is several times what the
 * suspicion and its refutation need to spread.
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
 * What a node believes about every member, by the rules of SWIM (Das, Gupta and Motivala 2002). A
 * member is suspected before it is declared dead. It refutes a suspicion with a higher generation.
 * Pings carry new rumours, each a bounded number of times.
 *
 * A member can miss all of these messages. So each message also carries the rumour about one
 * member, old or new, in round-robin order. The list of members is agreed on elsewhere: this class
 * adds and removes nobody.
 */
export class Membership {
  readonly #entries = new Map<string, Entry>();
  readonly #maxSends: number;
  readonly #suspicionRounds: number;
  /** For each suspect, how many rounds it has had to refute the suspicion. */
  readonly #suspects = new Map<string, number>();
  /** New rumours by member, and how often each was passed on. The first entry is passed on next. */
  readonly #fresh = new Map<string, number>();
  readonly #order: readonly string[];
  #next = 0;

  /** `generation` is the node's own. The others count as alive until something is known of them. */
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

  /** The rumours about all members, ordered by id. */
  get all(): readonly Rumour[] {
    return this.#order.map((id) => this.of(id) as Rumour);
  }

  /** Undefined if the node is no member. */
  of(nodeId: string): Rumour | undefined {
    return this.#entries.get(nodeId)?.rumour;
  }

  /** Since when the member has had its present status. */
  sinceMs(nodeId: string): number {
    return this.#entries.get(nodeId)?.sinceMs ?? 0;
  }

  /** The suspected members, the longest suspected first. */
  get suspects(): readonly string[] {
    return [...this.#suspects.keys()];
  }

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
   * Suspects a member that answered neither a direct nor an indirect probe. Returns false if it
   * was already suspected or dead.
   */
  suspect(nodeId: string, nowMs: number): boolean {
    const rumour = this.of(nodeId);
    if (rumour === undefined || rumour.status !== 'alive' || nodeId === this.selfId) return false;
    this.#believe({ ...rumour, status: 'suspect' }, nowMs);
    return true;
  }

  /**
   * Ends a gossip round in which this node was awake. Every suspect has used up one more round,
   * except those for which `answers` is true. Returns the members that are now declared dead.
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
   * The rumours for a message to `to`, at most {@link MAX_RUMOURS}: this node, the receiver if
   * something untrue or outdated is believed about it, some new rumours, and one member in
   * round-robin order. `itself` is what the receiver has just said about itself.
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

  /** Moves a rumour behind the other new ones, or drops it once it was passed on often enough. */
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
