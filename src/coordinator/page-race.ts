import type { ReplicaScan, ScanAnswer } from '../io/messages/peer.js';
import type { Context } from './context.js';
import type { PeerState } from './peer-state.js';

/**
 * Gathers one page of a scan or snapshot. If all nodes that it still waits for are overdue, the page
 * is also gathered without them. The first result counts, and an error only if no attempt is left.
 */
export class PageRace<T> {
  readonly result: Promise<T>;
  /** One entry for each call that is not answered. */
  readonly #waiting: PeerState[] = [];
  /** For each attempt so far, the names of the nodes that it has left out. */
  readonly #tried = new Set<string>();
  /** The last call or answer. A large page takes long everywhere, so waits count from here. */
  #sinceMs = 0;
  #attempts = 0;
  /** The error of the first attempt, which may use all nodes. */
  #error: unknown;
  #resolve!: (result: T) => void;
  #reject!: (error: unknown) => void;

  constructor(
    private readonly context: Context,
    private readonly gather: (race: PageRace<T>, without: readonly PeerState[]) => Promise<T>,
  ) {
    this.result = new Promise((resolve, reject) => {
      this.#resolve = resolve;
      this.#reject = reject;
    });
    context.hedging.budget.deposit();
    this.#attempt([]);
  }

  async ask(peer: PeerState, request: ReplicaScan, deadlineMs: number): Promise<ScanAnswer> {
    const { clock, hedging } = this.context;
    const sentAtMs = clock.monotonicMs();
    this.#sinceMs = hedging.runningMs(sentAtMs);
    this.#waiting.push(peer);
    peer.sent(peer.scans, sentAtMs, 0);
    const page = await peer.peer.scan(request, deadlineMs);
    peer.answered(peer.scans, page, 0, sentAtMs);
    this.#waiting.splice(this.#waiting.indexOf(peer), 1);
    this.#sinceMs = hedging.runningMs(clock.monotonicMs());
    return page;
  }

  /** Call this every few milliseconds until there is a result. */
  onTick(nowMs: number): void {
    const { hedging, counters } = this.context;
    const late = [...new Set(this.#waiting)];
    if (this.#tried.has(namesOf(late))) return;
    if (!late.every((peer) => hedging.isOverdue(peer, peer.scans, this.#sinceMs, nowMs))) return;
    const calls = this.#waiting.length;
    this.#attempt(late);
    // If the other nodes do not suffice, the attempt has asked nobody.
    if (this.#waiting.length > calls) counters.hedges++;
  }

  #attempt(without: readonly PeerState[]): void {
    this.#attempts++;
    this.#tried.add(namesOf(without));
    this.gather(this, without).then(this.#resolve, (error: unknown) => {
      if (without.length === 0) this.#error = error;
      if (--this.#attempts === 0) this.#reject(this.#error);
    });
  }
}

function namesOf(peers: readonly PeerState[]): string {
  return peers
    .map(({ nodeId }) => nodeId)
    .sort()
    .join();
}
