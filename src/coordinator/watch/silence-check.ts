import { KvError } from '../../core/errors.js';
import { majority } from '../../core/quorums/consistency.js';
import type { CancelTimer } from '../../io/ports/timers.js';
import type { CoordinatorContext } from '../context.js';

/** Each check probes the peers, which accounts for most of the cost of idle watches. */
const CHECK_INTERVAL_MS = 200;
/**
 * How long the disk must be overdue, or a peer silent. Moving thousands of watches is expensive, so
 * a node that is merely busy must not be reported.
 */
const MIN_REPORTED_SILENCE_MS = 300;

/**
 * Detects that this node can no longer serve watches. If its disk hangs or it is silently cut off
 * from its peers, it sees no changes, and clients would mistake that for an idle cluster. While
 * watch calls are in flight, this class checks for both conditions and fails the calls, so that
 * clients move to another node.
 *
 * The timer is not restarted for each call: it runs until a check finds no call in flight. Its
 * probes (dummy reads) also keep the peers' mean response times current. Without them, a peer that
 * was once frozen would keep a high mean, and its next silence would be noticed late.
 */
export class SilenceCheck {
  /** For each page that is in progress, the function that rejects it. */
  readonly #rejectCallbacks = new Set<(error: KvError) => void>();
  #cancelTimer: CancelTimer | undefined;
  #lastCheckFoundProblem = false;

  constructor(
    private readonly context: CoordinatorContext,
    /** Called after the monitored calls were failed, with the same error. */
    private readonly onSilence: (error: KvError) => void,
  ) {}

  /** Settles as `page` does, but rejects if a check finds a problem first. */
  monitor<T>(page: Promise<T>): Promise<T> {
    this.#cancelTimer ??= this.context.timers.every(CHECK_INTERVAL_MS, this.#check);
    return new Promise((resolve, reject) => {
      this.#rejectCallbacks.add(reject);
      page.finally(() => this.#rejectCallbacks.delete(reject)).then(resolve, reject);
    });
  }

  /**
   * Fails the calls only if two consecutive checks find a problem. One check is not enough: after a
   * blocked event loop, it runs before the responses that have arrived are read, so healthy peers
   * would seem silent.
   */
  readonly #check = (): void => {
    const problem = this.#findProblem();
    if (problem !== undefined && this.#lastCheckFoundProblem) {
      const error = new KvError('UNAVAILABLE', `${this.context.nodeId} ${problem}`);
      for (const reject of this.#rejectCallbacks) reject(error);
      this.onSilence(error);
    }
    this.#lastCheckFoundProblem = problem !== undefined && this.#rejectCallbacks.size > 0;
    if (this.#rejectCallbacks.size > 0) return;
    this.#cancelTimer?.();
    this.#cancelTimer = undefined;
  };

  /**
   * Returns the reason why this node cannot serve watches, or undefined. It probes the replicas of
   * one partition only, so that the cost does not grow with the cluster.
   */
  #findProblem(): string | undefined {
    const { clock, isDiskOverdue } = this.context;
    if (isDiskOverdue(MIN_REPORTED_SILENCE_MS)) return 'is waiting for its disk';
    const { routes, placement } = this.context.routes();
    const peers = routes.find((route) => route.peers.some(({ local }) => local))?.peers ?? [];
    const nowMs = clock.monotonicMs();
    const silent = peers.filter(({ reads }) => reads.isSilent(nowMs, MIN_REPORTED_SILENCE_MS));
    for (const peer of peers) peer.probe(placement.version);
    if (peers.length - silent.length >= majority(peers.length)) return undefined;
    return `is getting no response from ${silent.map(({ nodeId }) => nodeId).join(', ')}`;
  }
}
