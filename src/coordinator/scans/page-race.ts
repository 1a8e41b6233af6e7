import type { ReplicaScan, ScanResponse } from '../../io/messages/peer.js';
import type { CoordinatorContext } from '../context.js';
import type { PeerState } from '../peers/peer-state.js';

/**
 * Hedges the read of one page of a scan or snapshot, so that a slow node does not delay the page.
 *
 * 1. The constructor starts the first attempt, which may use all nodes.
 * 2. The attempt calls replicas through `scanReplica`, which tracks the pending calls.
 * 3. The owner calls `onTick` periodically. If all pending calls are overdue, another attempt
 *    starts in parallel, without their nodes.
 * 4. The first attempt to succeed resolves `result`. It rejects only if all attempts fail.
 */
export class PageRace<T> {
  readonly result: Promise<T>;
  /** The peer of each call in flight. A peer appears once per call. */
  readonly #pendingPeers: PeerState[] = [];
  /** For each attempt so far, the ids of the nodes that it excluded, joined into one string. */
  readonly #triedExclusions = new Set<string>();
  /**
   * When the last call was sent or the last response arrived, not counting pauses of this process.
   * A call becomes overdue relative to this time, rather than to when it was sent, because a large
   * page is slow on every node.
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
    // `peer.scans` holds the node's scan response times. A scan request carries no value.
    const requestBytes = 0;
    peer.recordCallSent(peer.scans, sentAtMs, requestBytes);
    const page = await peer.peer.scan(request, deadlineMs);
    peer.recordResponse(peer.scans, page, requestBytes, sentAtMs);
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
    // Never repeat an attempt with the same exclusions. If no call is pending, the exclusions are
    // empty like those of the first attempt, so nothing starts.
    if (this.#triedExclusions.has(joinNodeIds(pendingPeers))) return;
    const areAllOverdue = pendingPeers.every((peer) =>
      hedging.tryHedge(peer, peer.scans, this.#lastActivityMs, nowMs),
    );
    if (!areAllOverdue) return;
    const callsBeforeAttempt = this.#pendingPeers.length;
    this.#attempt(pendingPeers);
    // An attempt sends no call if too few nodes remain. Count it as a hedge only if it sent one.
    if (this.#pendingPeers.length > callsBeforeAttempt) counters.hedges++;
  }

  #attempt(excluded: readonly PeerState[]): void {
    this.#runningAttempts++;
    this.#triedExclusions.add(joinNodeIds(excluded));
    this.gather(this, excluded).then(this.#resolve, (error: unknown) => {
      if (excluded.length === 0) this.#firstAttemptError = error;
      this.#runningAttempts--;
      if (this.#runningAttempts === 0) this.#reject(this.#firstAttemptError);
    });
  }
}

function joinNodeIds(peers: readonly PeerState[]): string {
  return peers
    .map(({ nodeId }) => nodeId)
    .sort()
    .join();
}
