import type { ReplicaScan, ScanResponse } from '../io/messages/peer.js';
import type { CoordinatorContext } from './context.js';
import type { PeerState } from './peer-state.js';

/**
 * Hedges the read of one page of a scan or snapshot. The first attempt may use all nodes. If every
 * node that is still pending is overdue (much slower than usual), another attempt starts in
 * parallel, without those nodes. The first attempt to succeed provides the result, and the read
 * fails only if all attempts fail.
 */
export class PageRace<T> {
  readonly result: Promise<T>;
  /** The peer of each call in flight. A peer appears once per call. */
  readonly #pendingPeers: PeerState[] = [];
  /** For each attempt so far, the ids of the nodes that it excluded, joined into one string. */
  readonly #triedExclusions = new Set<string>();
  /**
   * The time of the last call or response, on the hedging clock, which excludes pauses of this
   * process. Waits are measured from here, because a large page is slow on every node.
   */
  #lastActivityMs = 0;
  #runningAttempts = 0;
  /** The error of the first attempt, which may use all nodes. */
  #firstAttemptError: unknown;
  #resolve!: (result: T) => void;
  #reject!: (error: unknown) => void;

  constructor(
    private readonly context: CoordinatorContext,
    /**
     * Runs one attempt. It must call replicas through {@link scanReplica}, and skip the `excluded`
     * ones.
     */
    private readonly gather: (race: PageRace<T>, excluded: readonly PeerState[]) => Promise<T>,
  ) {
    this.result = new Promise((resolve, reject) => {
      this.#resolve = resolve;
      this.#reject = reject;
    });
    // Each request adds to the budget that limits how many hedges the node may send.
    context.hedging.budget.deposit();
    this.#attempt([]);
  }

  /** Requests a page from one replica, and tracks the call so that it can be hedged. */
  async scanReplica(
    peer: PeerState,
    request: ReplicaScan,
    deadlineMs: number,
  ): Promise<ScanResponse> {
    const { clock, hedging } = this.context;
    const sentAtMs = clock.monotonicMs();
    this.#lastActivityMs = hedging.activeTimeMs(sentAtMs);
    this.#pendingPeers.push(peer);
    peer.recordCallSent(peer.scans, sentAtMs, 0);
    const page = await peer.peer.scan(request, deadlineMs);
    peer.recordResponse(peer.scans, page, 0, sentAtMs);
    this.#pendingPeers.splice(this.#pendingPeers.indexOf(peer), 1);
    this.#lastActivityMs = hedging.activeTimeMs(clock.monotonicMs());
    return page;
  }

  /**
   * Starts another attempt if all pending calls are overdue. Call it every few milliseconds until
   * there is a result.
   */
  onTick(nowMs: number): void {
    const { hedging, counters } = this.context;
    const pendingPeers = [...new Set(this.#pendingPeers)];
    // Never repeat an attempt. This also returns if no call is pending, because the first attempt
    // excluded no nodes.
    if (this.#triedExclusions.has(joinNodeIds(pendingPeers))) return;
    if (
      !pendingPeers.every((peer) =>
        hedging.isOverdue(peer, peer.scans, this.#lastActivityMs, nowMs),
      )
    )
      return;
    const callsBeforeAttempt = this.#pendingPeers.length;
    this.#attempt(pendingPeers);
    // If the remaining nodes do not suffice, the attempt has sent no call, and is not a hedge.
    if (this.#pendingPeers.length > callsBeforeAttempt) counters.hedges++;
  }

  #attempt(excluded: readonly PeerState[]): void {
    this.#runningAttempts++;
    this.#triedExclusions.add(joinNodeIds(excluded));
    this.gather(this, excluded).then(this.#resolve, (error: unknown) => {
      if (excluded.length === 0) this.#firstAttemptError = error;
      if (--this.#runningAttempts === 0) this.#reject(this.#firstAttemptError);
    });
  }
}

function joinNodeIds(peers: readonly PeerState[]): string {
  return peers
    .map(({ nodeId }) => nodeId)
    .sort()
    .join();
}
