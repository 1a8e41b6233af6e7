import type { Connection } from '../../../src/client/connection.js';
import type { LoadStatus } from '../../../src/wire/messages/reports.js';

const ASK_EVERY_MS = 1_000;
/** A node is idle with fewer requests between two of its answers. Renewals of leases are fewer. */
const FEW_REQUESTS = 20;
/** Timers cannot wait for less. A longer time of work was mostly spent waiting for a node. */
const REST_MS = { least: 4, most: 1_000 };

export interface AskedNode {
  status(): Promise<{ readonly load?: Pick<LoadStatus, 'requests'> | undefined }>;
}

/** Makes a backup rest half of the time, unless every node says that it has few other requests. */
export class BackupPace {
  readonly #idle = new Set<AskedNode>();
  #workingSinceMs: number | undefined;

  /** With a `nodeCount` of 0, the backup never rests. */
  constructor(
    private readonly nodeCount: number,
    private readonly time: Pick<Connection, 'nowMs' | 'pause'>,
    private readonly signal: AbortSignal,
  ) {}

  get isClusterIdle(): boolean {
    return this.#idle.size === this.nodeCount;
  }

  /** Called after each piece of work. */
  async rest(): Promise<void> {
    const nowMs = this.time.nowMs();
    const workedMs = nowMs - (this.#workingSinceMs ??= nowMs);
    if (workedMs < REST_MS.least) return;
    if (!this.isClusterIdle) await this.time.pause(Math.min(workedMs, REST_MS.most), this.signal);
    this.#workingSinceMs = this.time.nowMs();
  }

  /** Asks one of the nodes until the signal fires. */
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

/** Undefined if the node is down, or of a release that does not count them. */
async function requestsOf(node: AskedNode): Promise<number | undefined> {
  const status = await node.status().catch(() => undefined);
  return status?.load?.requests
    .filter(({ operation }) => operation !== 'backup')
    .reduce((sum, { count }) => sum + count, 0);
}
