import { KvError } from '../../core/errors.js';
import { majority } from '../../core/quorums/consistency.js';
import type { CancelTimer } from '../../io/ports/timers.js';
import type { Context } from '../context.js';

/** Each check probes the peers, which is most of what idle watches cost. */
const CHECK_MS = 200;
/** Moving thousands of watches is expensive, so a feeder that is merely busy must not count. */
const STALL_MS = 300;

/**
 * A feeder whose disk hangs, or that is cut off in silence, sees no changes. Its watches would take
 * that for a quiet cluster. So while calls wait, it looks for both, and reports them.
 *
 * The checks go on from one page to the next. Their probes also keep the usual answer times of peers
 * fresh: a peer that was frozen would otherwise be expected to take that long again.
 */
export class StallCheck {
  /** For each page that is in progress, the function that rejects it. */
  readonly #calls = new Set<(error: KvError) => void>();
  #cancel: CancelTimer | undefined;
  #wasStalled = false;

  constructor(
    private readonly context: Context,
    private readonly onStalled: (error: KvError) => void,
  ) {}

  /** Ends as `page` does, but rejects if the feeder stalls first. */
  during<T>(page: Promise<T>): Promise<T> {
    this.#cancel ??= this.context.timers.every(CHECK_MS, this.#check);
    return new Promise((resolve, reject) => {
      this.#calls.add(reject);
      page.finally(() => this.#calls.delete(reject)).then(resolve, reject);
    });
  }

  /**
   * A stall counts at its second check. After a blocked event loop, the first check runs before the
   * answers are read.
   */
  readonly #check = (): void => {
    const problem = this.#problem();
    if (problem !== undefined && this.#wasStalled) {
      const error = new KvError('UNAVAILABLE', `${this.context.nodeId} ${problem}`);
      for (const reject of this.#calls) reject(error);
      this.onStalled(error);
    }
    this.#wasStalled = problem !== undefined && this.#calls.size > 0;
    if (this.#calls.size > 0) return;
    this.#cancel?.();
    this.#cancel = undefined;
  };

  /** Probes the replicas of one partition only, so that the cost does not grow with the cluster. */
  #problem(): string | undefined {
    const { clock, isDiskStalled } = this.context;
    if (isDiskStalled?.(STALL_MS) === true) return 'waits for its disk';
    const { routes, placement } = this.context.routes();
    const peers = routes.find((route) => route.peers.some(({ local }) => local))?.peers ?? [];
    const nowMs = clock.monotonicMs();
    const silent = peers.filter(({ reads }) => reads.isSilent(nowMs, STALL_MS));
    for (const peer of peers) peer.probe(placement.version);
    if (peers.length - silent.length >= majority(peers.length)) return undefined;
    return `gets no answer from ${silent.map(({ nodeId }) => nodeId).join(', ')}`;
  }
}
