import type { PartitionSet } from '../../core/cluster/partition-set.js';
import { KvError } from '../../core/errors.js';
import { Window, type WindowTicket } from '../../core/load/window.js';
import { toKeyString } from '../../core/watch/range-table.js';
import type { RangeCall } from '../../io/messages/link.js';
import type { CoordinatorContext } from '../context.js';
import { ScanOperation } from '../scans/scan-operation.js';
import { ScanPlans } from '../scans/scan-plan.js';
import type { KeyReads } from './key-reads.js';
import type { WatchCall } from './page-reads.js';

/**
 * After a restart, the watches of all clients scan at once, and could crowd out other scans. The
 * two limits, on their number and on the keys that they request together, let them fill about a
 * third of a replica's scan queue.
 */
const MAX_CONCURRENT_SCANS = 96;
const MAX_REQUESTED_KEYS = 10_000;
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
  /**
   * A semaphore with a queue, which rejects waiting scans under overload. It calls the weight of a
   * call `bytes`. Here the weight is the number of keys that a scan requests.
   */
  readonly #limiter = new Window({ calls: MAX_CONCURRENT_SCANS, bytes: MAX_REQUESTED_KEYS });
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
    // The limiter calls either `start` or `refuse`, at once or after a wait in its queue.
    let onAdmittedOrRefused!: () => void;
    const admittedOrRefused = new Promise<void>((resolve) => void (onAdmittedOrRefused = resolve));
    const ticket: WindowTicket = {
      // The limiter changes this to `waiting` while the scan is queued, and `running` once
      // admitted.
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
      const wasRefused = ticket.state !== 'running';
      if (wasRefused || clock.monotonicMs() >= deadlineMs)
        throw new KvError('OVERLOADED', `too many watches are starting on ${nodeId}`);
      const plans = this.#getPlans(call.partitions);
      // A scan may have to read a key again. `rejectUnsafeStale` fails the scan if that read could
      // miss a version that only the local replica holds.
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
      plans = new ScanPlans(table, this.context.keyGroups, new Uint8Array(partitions));
      this.#plans.set(cacheKey, plans);
    }
    return plans;
  }
}
