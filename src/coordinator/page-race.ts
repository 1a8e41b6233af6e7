import type { ReplicaScan, ScanAnswer } from '../io/messages/peer.js';
import type { Context } from './context.js';
import type { PeerState } from './peer-state.js';

/**
 * Hedges the read of one page of a scan or snapshot. The first attempt may use all nodes. If every
 * node that is still pending is overdue, another attempt starts in parallel, without those nodes.
 * The first attempt to succeed provides the result, and the read fails only if all attempts fail.
 */
export class PageRace<T> {
  readonly result: Promise<T>;
  /** The peer of each call in flight. A peer appears once per call. */
  readonly #waiting: PeerState[] = [];
  /** For each attempt so far, the ids of the nodes that it excluded, joined into one string. */
  readonly #tried = new Set<string>();
  /**
   * The time of the last call or response. Waits are measured from here, because a large page is
   * slow on every node.
   */
  #sinceMs = 0;
  #attempts = 0;
  /** The error of the first attempt, which may use all nodes. */
  #error: unknown;
  #resolve!: (result: T) => void;
  #reject!: (error: unknown) => void;

  constructor(
    private readonly context: Context,
    /**
     * Runs one attempt. It must call replicas through {@link scanReplica}, and skip the `excluded`
     * ones.
     */
    private readonly gather: (race: PageRace<T>, without: readonly PeerState[]) => Promise<T>,
  ) {
    this.result = new Promise((resolve, reject) => {
      this.#resolve = resolve;
      this.#reject = reject;
    });
    context.hedging.budget.deposit();
    this.#attempt([]);
  }

  /** Requests a page from one replica, and tracks the call so that it can be hedged. */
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

  /**
   * Starts another attempt if all pending calls are overdue. Call it every few milliseconds until
   * there is a result.
   */
  onTick(nowMs: number): void {
    const { hedging, counters } = this.context;
    const late = [...new Set(this.#waiting)];
    if (this.#tried.has(namesOf(late))) return;
    if (!late.every((peer) => hedging.isOverdue(peer, peer.scans, this.#sinceMs, nowMs))) return;
    const calls = this.#waiting.length;
    this.#attempt(late);
    // If the remaining nodes do not suffice, the attempt has sent no call, and is not a hedge.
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
