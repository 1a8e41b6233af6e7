import type { Connection } from '../../../src/client/connection.js';
import type { LoadStatus } from '../../../src/wire/messages/reports.js';

const ASK_EVERY_MS = 1_000;
/**
 * A node is idle if it served fewer requests than this between two polls. Lease renewals alone stay
 * below it.
 */
const FEW_REQUESTS = 20;
/**
 * The bounds of one pause. Timers cannot wait for less than `min`, and a work period longer than
 * `max` was mostly spent waiting for a node.
 */
const REST_MS = { least: 4, most: 1_000 };

export interface AskedNode {
  status(): Promise<{ readonly load?: Pick<LoadStatus, 'requests'> | undefined }>;
}

/**
 * Throttles `kvctl backup` so that it does not slow down applications. The backup pauses for half
 * of the time, unless every node reports that it has few other requests.
 */
export class BackupPace {
  readonly #idle = new Set<AskedNode>();
  #workingSinceMs: number | undefined;

  /** With a `nodeCount` of 0, the backup never pauses. */
  constructor(
    private readonly nodeCount: number,
    private readonly time: Pick<Connection, 'nowMs' | 'pause'>,
    private readonly signal: AbortSignal,
  ) {}

  get isClusterIdle(): boolean {
    return this.#idle.size === this.nodeCount;
  }

  /**
   * Is called after each batch. Pauses for as long as the backup has worked since the last pause,
   * unless the cluster is idle.
   */
  async rest(): Promise<void> {
    const nowMs = this.time.nowMs();
    const workedMs = nowMs - (this.#workingSinceMs ??= nowMs);
    if (workedMs < REST_MS.least) return;
    if (!this.isClusterIdle) await this.time.pause(Math.min(workedMs, REST_MS.most), this.signal);
    this.#workingSinceMs = this.time.nowMs();
  }

  /** Polls one node's request count to track whether the node is idle, until the signal aborts. */
  async follow(node: AskedNode): Promise<void> {
    for (let before: number | undefined; !this.signal.aborted;) {
      const now = await requestsOf(node);
      // The count falls when a node restarts.
      const isIdle =
        now !== undefined && before !== undefined && Math.abs(now - before) < FEW_REQUESTS;
      if (isIdle) this.#idle.add(node);
      else this.#idle.delete(node);
      before = now;
      await this.time.pause(ASK_EVERY_MS, this.signal);
    }
  }
}

/**
 * Returns the node's total count of requests other than backups. Returns undefined if the node is
 * down, or runs a release that does not count requests.
 */
async function requestsOf(node: AskedNode): Promise<number | undefined> {
  const status = await node.status().catch(() => undefined);
  return status?.load?.requests
    .filter(({ operation }) => operation !== 'backup')
    .reduce((sum, { count }) => sum + count, 0);
}
