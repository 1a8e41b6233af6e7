import type { Connection } from '../../../src/client/connection/connection.js';
import type { LoadStatus } from '../../../src/wire/messages/reports.js';

const POLL_INTERVAL_MS = 1_000;
/**
 * A node is idle if it served fewer requests than this between two polls. Lease renewals alone stay
 * below it.
 */
const IDLE_REQUEST_THRESHOLD = 20;
/**
 * The bounds of one pause, which normally lasts as long as the work before it. Work shorter than
 * `min` accumulates, because timers cannot wait that briefly. Work longer than `max` was mostly
 * spent waiting for a node, so the pause does not grow with it.
 */
const PAUSE_MS = { min: 4, max: 1_000 };

export interface PolledNode {
  status(): Promise<{ readonly load: Pick<LoadStatus, 'requests'> }>;
}

/**
 * Throttles `kvctl backup` so that it does not slow down applications. The backup pauses for half
 * of the time, unless every node reports that it has few other requests.
 */
export class BackupThrottle {
  readonly #idleNodes = new Set<PolledNode>();
  #workingSinceMs: number | undefined;

  /**
   * `nodeCount` is the number of nodes for which the caller runs `monitor`. With 0, the backup
   * never pauses.
   */
  constructor(
    private readonly nodeCount: number,
    private readonly time: Pick<Connection, 'nowMs' | 'pause'>,
    private readonly signal: AbortSignal,
  ) {}

  get isClusterIdle(): boolean {
    return this.#idleNodes.size === this.nodeCount;
  }

  /**
   * Is called after each batch. Pauses for as long as the backup has worked since the last pause,
   * unless the cluster is idle.
   */
  async pauseIfBusy(): Promise<void> {
    const nowMs = this.time.nowMs();
    this.#workingSinceMs ??= nowMs;
    const workedMs = nowMs - this.#workingSinceMs;
    if (workedMs < PAUSE_MS.min) return;
    if (!this.isClusterIdle) await this.time.pause(Math.min(workedMs, PAUSE_MS.max), this.signal);
    this.#workingSinceMs = this.time.nowMs();
  }

  /** Polls one node's request count to track whether the node is idle, until the signal aborts. */
  async monitor(node: PolledNode): Promise<void> {
    for (let previousCount: number | undefined; !this.signal.aborted;) {
      const currentCount = await fetchRequestCount(node);
      // The difference is absolute, because the count falls when a node restarts.
      const isIdle =
        currentCount !== undefined &&
        previousCount !== undefined &&
        Math.abs(currentCount - previousCount) < IDLE_REQUEST_THRESHOLD;
      if (isIdle) this.#idleNodes.add(node);
      else this.#idleNodes.delete(node);
      previousCount = currentCount;
      await this.time.pause(POLL_INTERVAL_MS, this.signal);
    }
  }
}

/**
 * Returns the node's total count of requests other than backups. Returns undefined if the node is
 * down.
 */
async function fetchRequestCount(node: PolledNode): Promise<number | undefined> {
  const status = await node.status().catch(() => undefined);
  return status?.load.requests
    .filter(({ operation }) => operation !== 'backup')
    .reduce((sum, { count }) => sum + count, 0);
}
