// The client side of a range scan. It requests pages from a node, adapts their size, prefetches the
// next page, and verifies the records.

import { NO_BYTES } from '../../../core/bytes.js';
import { KvError } from '../../../core/errors.js';
import { MAX_SCAN_LIMIT } from '../../../core/limits.js';
import { computeRoundTripScale } from '../../../core/load/round-trip-scale.js';
import { hash32 } from '../../../core/records/hash.js';
import {
  decodeRecord,
  isExtendedHeader,
  isIntact,
  versionOf,
  type RecordFields,
} from '../../../core/records/record.js';
import type { NodePage, NodeScan } from '../../../io/messages/link.js';
import { nextTurn } from '../../../io/ports/timers.js';
import type { FetchPage, PageFailure, PageRetryOptions } from '../../requests/page-attempts.js';
import { ScanPage } from '../../requests/scan-page.js';
import type { RequestPlan } from '../../requests/request-plan.js';
import type { Connection } from '../../connection/connection.js';
import { linkToSignal, unlinkFromSignal } from '../../../core/signals.js';
import type { OperationTrace } from '../../connection/tracing.js';

export const DEFAULT_PAGE_SIZE = 1_000;
/**
 * After a page with no live keys, the page size grows up to this limit. Larger pages would delay
 * other scans.
 */
const MAX_GROWN_PAGE_SIZE = 4_000;

/** The range of a scan, in stored keys. */
export interface ScanRange {
  readonly gte: Uint8Array;
  /** Empty for no bound. */
  readonly lt: Uint8Array;
  readonly reverse: boolean;
  /** Infinity for no limit. */
  readonly limit: number;
  /** The maximum number of entries per request, if the caller set one. */
  readonly pageSize: number | undefined;
  readonly keysOnly: boolean;
  readonly mode: ScanMode;
  /** How many entries the scan may return beyond `limit`, if they fit the same page. Default: 0. */
  readonly spare?: number;
}

/**
 * - `entries`: an ordinary scan.
 * - `count`: nodes count most keys instead of sending them.
 * - `salvage`: nodes repair no records, so the scan works without a writable disk.
 * - `tombstones`: nodes also send the tombstones of recently deleted keys.
 */
export type ScanMode = 'entries' | 'count' | 'salvage' | 'tombstones';

export interface ScannedRecord {
  readonly key: Uint8Array;
  /** The full record or, in a keys-only scan, only its extended header. */
  readonly record: Uint8Array;
  /** The decoded record. Undefined in a keys-only scan. */
  readonly fields: RecordFields | undefined;
}

export interface ScannedPage {
  readonly records: readonly ScannedRecord[];
  /** How many keys the page has. In a count, that may be more than its records. */
  readonly count: number;
}

interface Page extends ScannedPage {
  /** The continuation token for the next page. It is empty on the last page. */
  readonly token: Uint8Array;
}

/**
 * Yields the records of a range page by page, and fetches the next page while the caller reads the
 * current one. Any node can serve any page, because the continuation token holds the scan's entire
 * state. `plan` holds the request options, and its timeout applies to each page.
 */
export async function* scanPages(
  connection: Connection,
  range: ScanRange,
  plan: RequestPlan,
): AsyncGenerator<ScannedPage, void, void> {
  const { signal: callerSignal } = plan;
  // Cancels the page in flight. An AbortController costs as much as the rest of a short scan, so it
  // is created only if the caller has a signal or a page is prefetched.
  let controller: AbortController | undefined;
  if (callerSignal !== undefined) {
    controller = new AbortController();
    if (callerSignal.aborted) controller.abort(callerSignal.reason);
    else linkToSignal(callerSignal, controller);
  }
  // All pages are routed alike, so they go to one node while it is healthy. That avoids a TCP slow
  // start on another, idle connection.
  const defaultPartition = connection.router.nextPartition(connection.nowMs());
  const requestPage = (size: number, token: Uint8Array): Promise<Page> => {
    const trace = connection.tracing?.begin('scan', plan.level);
    const retryOptions = { plan, range, defaultPartition, signal: controller?.signal };
    const page = fetchPage(connection, range, retryOptions, size, token, trace);
    if (trace)
      page.then(
        () => trace.end(),
        ({ code }: KvError) => trace.end(code),
      );
    return page;
  };
  let hasMore = true;
  try {
    const { spare = 0 } = range;
    let remaining = range.limit;
    let size = Math.min(remaining + spare, range.pageSize ?? DEFAULT_PAGE_SIZE);
    let nextPage = requestPage(size, NO_BYTES);
    // The id of the cluster that served the previous page. It is '' before the first page, and
    // while a new cluster has not chosen its id.
    let clusterIdentity = '';
    while (hasMore) {
      const isClusterKnown = clusterIdentity !== '';
      // The check is in `finally`, so that it runs even if the page has failed.
      const { records, count, token } = await (isClusterKnown
        ? nextPage.finally(() => checkSameCluster(connection, clusterIdentity))
        : nextPage);
      clusterIdentity = connection.map.identity;
      remaining -= count;
      hasMore = token.length > 0 && remaining > 0;
      if (hasMore) {
        size = nextPageSize(range.pageSize, computePageSize(connection), size, count, remaining);
        controller ??= new AbortController();
        nextPage = requestPage(size, token);
        // A failure is thrown when the page is awaited. Until then, this handler prevents an
        // unhandled rejection from ending the process.
        nextPage.catch(() => undefined);
        // The request is sent at the end of this event loop turn. Wait for that, or the caller's
        // work on the current page would delay it.
        await nextTurn(connection.timers);
      }
      // A page may contain more entries than the scan's limit allows, which makes `remaining`
      // negative. Keep up to `spare` of those entries, and drop the rest.
      const excess = -remaining - spare;
      yield excess > 0
        ? { records: records.slice(0, -excess), count: count - excess }
        : { records, count };
    }
  } finally {
    if (callerSignal !== undefined && controller !== undefined)
      unlinkFromSignal(callerSignal, controller);
    // Aborting creates an error object, so do it only if a page may be in flight.
    if (hasMore) controller?.abort();
  }
}

/**
 * Returns how many entries to request next. The last request asked for `requested` entries and
 * returned `found`. `callerSize` is the caller's `pageSize` option, if any.
 *
 * Nodes count deleted and expired keys toward the page size. Requesting only the `remaining`
 * entries could therefore cost a round trip per such key.
 */
function nextPageSize(
  callerSize: number | undefined,
  defaultSize: number,
  requested: number,
  found: number,
  remaining: number,
): number {
  if (found === 0)
    return callerSize ?? Math.max(Math.min(2 * requested, MAX_GROWN_PAGE_SIZE), defaultSize);
  // A short page: request enough to find twice the remaining entries at the same density. For
  // example, if 100 requested entries yielded 10 and 5 remain, request 100.
  const wanted = found < requested ? Math.ceil((2 * remaining * requested) / found) : remaining;
  return Math.min(wanted, callerSize ?? defaultSize);
}

/**
 * Returns the default page size, which grows with the round-trip time. A page needs a majority of
 * replicas, so the median round trip is used.
 */
export function computePageSize({ map }: Connection): number {
  const roundTripsMs = map.nodes
    .filter(({ open }) => open)
    .map(({ roundTrips }) => roundTrips.minMs);
  const medianMs = roundTripsMs.sort((a, b) => a - b)[Math.floor(roundTripsMs.length / 2)] ?? 0;
  return Math.min(DEFAULT_PAGE_SIZE * computeRoundTripScale(medianMs), MAX_SCAN_LIMIT);
}

/**
 * Throws if the cluster was replaced. Mixing pages from two clusters would yield a set of keys that
 * neither contained.
 */
function checkSameCluster(connection: Connection, clusterIdentity: string): void {
  if (clusterIdentity === connection.map.identity) return;
  const advice = 'Restart the scan.';
  throw new KvError('WRONG_CLUSTER', 'The cluster was replaced during the scan.', { advice });
}

async function fetchPage(
  connection: Connection,
  { gte, lt, reverse, keysOnly, mode }: ScanRange,
  retries: PageRetryOptions & { readonly plan: RequestPlan },
  limit: number,
  token: Uint8Array,
  trace: OperationTrace | undefined,
): Promise<Page> {
  const { level, zone, traceparent } = retries.plan;
  const attempt: FetchPage<Page> = async ({ link }, timeoutMs, signal) => {
    const request: NodeScan = {
      kind: 'scan',
      gte,
      lt,
      reverse,
      keysOnly,
      countOnly: mode === 'count',
      salvage: mode === 'salvage',
      withTombstones: mode === 'tombstones',
      limit,
      token,
      level,
      zone,
      timeoutMs,
      traceparent,
    };
    const response = await link.fetchPage(trace?.attempt(link, request) ?? request, signal);
    const checked = response.kind === 'page' ? verifyPage(response, keysOnly) : response;
    if ('code' in checked && !signal.aborted) trace?.endAttempt(checked.code);
    return checked;
  };
  const page = await new ScanPage(connection, retries, limit, attempt).fetch();
  // As after a get, the connection's later writes must have higher versions than all it has read.
  for (const { record, fields } of page.records)
    connection.observe(fields?.version ?? versionOf(record));
  return page;
}

/**
 * Verifies each record's checksum, as a get does. A keys-only scan returns only the extended header
 * of each record, which cannot be verified, so only its length is checked.
 */
export function verifyPage(page: NodePage, keysOnly: boolean): Page | PageFailure {
  const records: ScannedRecord[] = [];
  for (const { key, record } of page.entries) {
    const fields = !keysOnly && isIntact(hash32(key), record) ? decodeRecord(record) : undefined;
    if (keysOnly ? !isExtendedHeader(record) : fields === undefined) {
      return { code: 'RECORD_CORRUPT', message: 'a record in the page failed its checksum' };
    }
    records.push({ key, record, fields });
  }
  // `omitted` is the number of keys that the node counted but did not send.
  return { records, count: records.length + (page.omitted ?? 0), token: page.token };
}
