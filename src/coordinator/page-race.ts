import type { ReplicaFailure, ReplicaPage, ReplicaScan } from '../io/messages/peer.js';
import type { Context } from './context.js';
import type { PeerState } from './peer-state.js';

/**
 * Gathers one page of a scan or snapshot. If a node that it waits for is overdue, the page is also
 * gathered without that node. The first result counts, and an error only if no attempt is left.
 */
export class PageRace<T> {
  readonly result: Promise<T>;
  readonly #waiting = new Set<{ readonly peer: PeerState; readonly sinceMs: number }>();
  readonly #overdue = new Set<PeerState>();
  #attempts = 0;
  /** Of the first attempt, which may use all nodes. */
  #error: unknown;
  #resolve!: (result: T) => void;
  #reject!: (error: unknown) => void;

  constructor(
    private readonly context: Context,
    private readonly gather: (race: PageRace<T>, without: ReadonlySet<PeerState>) => Promise<T>,
  ) {
    this.result = new Promise((resolve, reject) => {
      this.#resolve = resolve;
      this.#reject = reject;
    });
    context.patience.earn();
    this.#attempt(true);
  }

  async ask(
    peer: PeerState,
    request: ReplicaScan,
    deadlineMs: number,
  ): Promise<ReplicaPage | ReplicaFailure> {
    const sentAtMs = this.context.clock.monotonicMs();
    const call = { peer, sinceMs: this.context.patience.runningMs(sentAtMs) };
    this.#waiting.add(call);
    peer.sent(peer.scans, sentAtMs, 0);
    const page = await peer.peer.scan(request, deadlineMs);
    peer.answered(peer.scans, page, 0, sentAtMs);
    this.#waiting.delete(call);
    return page;
  }

  /** Call this every few milliseconds until there is a result. */
  onTick(nowMs: number): void {
    const { size } = this.#overdue;
    for (const { peer, sinceMs } of this.#waiting) {
      if (this.#overdue.has(peer)) continue;
      if (this.context.patience.isOverdue(peer.scans, sinceMs, nowMs)) this.#overdue.add(peer);
    }
    if (this.#overdue.size === size) return;
    this.context.counters.hedges++;
    this.#attempt(false);
  }

  #attempt(isFirst: boolean): void {
    this.#attempts++;
    this.gather(this, this.#overdue).then(this.#resolve, (error: unknown) => {
      if (isFirst) this.#error = error;
      if (--this.#attempts === 0) this.#reject(this.#error);
    });
  }
}
