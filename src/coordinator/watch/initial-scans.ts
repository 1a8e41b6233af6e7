import type { PartitionSet } from '../../core/cluster/partition-set.js';
import { KvError } from '../../core/errors.js';
import { Window, type WindowTicket } from '../../core/load/window.js';
import { toKeyString } from '../../core/watch/range-table.js';
import type { RangeCall } from '../../io/messages/link.js';
import type { CoordinatorContext } from '../context.js';
import { ScanOperation } from '../scan-operation.js';
import { ScanPlans } from '../scan-plan.js';
import type { KeyReads } from './key-reads.js';
import type { WatchCall } from './page-reads.js';

/**
 * Limits concurrent initial scans. After a restart, the watches of all clients scan at once. They
 * may fill about a third of a replica's queue, so that other scans are still admitted. The limiter
 * calls its size limit `bytes`, but here it bounds the total number of keys that the scans request.
 */
const SCAN_WINDOW = { calls: 96, bytes: 10_000 };
/**
 * The size of the plan cache: enough for each single partition, and for the partition sets into
 * which clients split a range.
 */
const MAX_CACHED_PLANS = 1_024;

/**
 * Runs the scans that deliver the existing keys when a watch begins, with a limit on their
 * concurrency. The node that serves the watch calls it once per page.
 */
export class InitialScans {
  /** A semaphore with a queue, which rejects waiting scans under overload. */
  readonly #limiter = new Window(SCAN_WINDOW);
  /**
   * Caches the choice of nodes to scan, by partition set, because computing it costs more than a
   * short scan.
   */
  readonly #plans = new Map<string, ScanPlans>();

  constructor(
    private readonly context: CoordinatorContext,
    private readonly reads: KeyReads,
  ) {}

  /**
   * Adds the page at `request.token` to `call.entries`. Returns the token of the next page, which is
   * empty after the last.
   */
  async addPage(call: WatchCall, request: RangeCall): Promise<Uint8Array> {
    const { clock, nodeId } = this.context;
    const { deadlineMs } = call;
    const arrivedMs = clock.monotonicMs();
    // Wait until `#limiter` calls `start` or `refuse` on the ticket. The ticket's state is
    // 'outside' until it enters, and 'running' once it is admitted.
    let onAdmittedOrRefused!: () => void;
    const admittedOrRefused = new Promise<void>((resolve) => void (onAdmittedOrRefused = resolve));
    const ticket: WindowTicket = {
      state: 'outside',
      bytes: request.limit,
      arrivedMs,
      deadlineMs,
      start: onAdmittedOrRefused,
      refuse: onAdmittedOrRefused,
    };
    this.#limiter.enter(ticket, arrivedMs);
    try {
      await admittedOrRefused;
      if (ticket.state !== 'running' || clock.monotonicMs() >= deadlineMs)
        throw new KvError('OVERLOADED', `too many watches are starting on ${nodeId}`);
      const plans = this.#getPlans(call.partitions);
      // The callback fails the scan if rereading a key might skip a version that only the local
      // replica holds.
      const scan = new ScanOperation(this.context, plans, request, deadlineMs, (response) =>
        this.reads.rejectUnsafeStale(response),
      );
      scan.start();
      const page = await scan.response;
      if (page.kind === 'failure') throw new KvError(page.code, page.message);
      for (const entry of page.entries) call.entries.push(entry);
      return page.token;
    } finally {
      this.#limiter.leave(ticket, clock.monotonicMs());
    }
  }

  #getPlans(partitions: PartitionSet): ScanPlans {
    const table = this.context.routes();
    const cacheKey = toKeyString(partitions);
    let plans = this.#plans.get(cacheKey);
    if (plans?.table !== table) {
      if (this.#plans.size >= MAX_CACHED_PLANS) this.#plans.clear();
      plans = new ScanPlans(table, new Uint8Array(partitions));
      this.#plans.set(cacheKey, plans);
    }
    return plans;
  }
}
