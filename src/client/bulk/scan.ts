import { NO_BYTES } from '../../core/bytes.js';
import { KvError } from '../../core/errors.js';
import { MAX_SCAN_LIMIT } from '../../core/limits.js';
import { wideningAt } from '../../core/load/distance.js';
import { hash32 } from '../../core/records/hash.js';
import {
  decodeRecord,
  isHead,
  isIntact,
  versionOf,
  type RecordFields,
} from '../../core/records/record.js';
import type { NodePage, NodeScan } from '../../io/messages/link.js';
import { nextTurn } from '../../io/ports/timers.js';
import { retryPage, type PageFailure, type PageRetries } from '../requests/page-attempts.js';
import type { Plan } from '../requests/request-options.js';
import type { Connection } from '../connection.js';
import { abortWith, releaseFrom } from '../requests/signals.js';
import type { OperationTrace } from '../requests/tracing.js';

export const DEFAULT_PAGE_SIZE = 1_000;
/** Pages without a live key grow up to this size. Larger ones would hold up other scans. */
const GROWN_PAGE_SIZE = 4_000;

/** The range of a scan, in stored keys: they include the prefix of the namespace. */
export interface ScanRange {
  readonly gte: Uint8Array;
  /** Empty for no bound. */
  readonly lt: Uint8Array;
  readonly reverse: boolean;
  /** Infinity for no limit. */
  readonly limit: number;
  /** The most entries that one request may ask for, if the caller has said so. */
  readonly pageSize: number | undefined;
  readonly keysOnly: boolean;
  /** Nodes may count the keys of a page instead of sending them. They always send the last one. */
  readonly countOnly?: boolean;
}

export interface ScannedRecord {
  readonly key: Uint8Array;
  /** The whole record, or in a scan of keys only its head: version, flags and expiry. */
  readonly record: Uint8Array;
  /** Undefined in a scan of keys. */
  readonly fields: RecordFields | undefined;
}

export interface ScannedPage {
  readonly records: readonly ScannedRecord[];
  /** How many keys the page has. With `countOnly`, that may be more than its records. */
  readonly count: number;
}

interface Page extends ScannedPage {
  readonly token: Uint8Array;
}

/**
 * Yields the records of a range, page by page. Fetches the next page while the caller reads this
 * one. Any node can serve it, because the token holds the whole state of the scan. The plan's
 * timeout applies to each page.
 */
export async function* scanPages(
  connection: Connection,
  range: ScanRange,
  plan: Plan,
): AsyncGenerator<ScannedPage, void, void> {
  const { signal: callers } = plan;
  // Cancels the page in flight. It costs as much as the rest of a short scan, so it is made only for
  // a caller's signal, or for a page that is fetched ahead.
  let own: AbortController | undefined;
  if (callers !== undefined) {
    own = new AbortController();
    if (callers.aborted) own.abort(callers.reason);
    else abortWith(callers, own);
  }
  // One node gets all pages while it is well. TCP would start slowly again on a link that has paused.
  const keyHash = connection.anyHash();
  const ask = (size: number, token: Uint8Array): Promise<Page> => {
    const trace = connection.tracing?.begin('scan', plan.level);
    const pages = { plan, key: range.gte, keyHash, signal: own?.signal };
    const page = fetchPage(connection, range, pages, size, token, trace);
    if (trace)
      page.then(
        () => trace.end(),
        ({ code }: KvError) => trace.end(code),
      );
    return page;
  };
  let more = true;
  try {
    let left = range.limit;
    let size = Math.min(left, range.pageSize ?? DEFAULT_PAGE_SIZE);
    let next = ask(size, NO_BYTES);
    let identity = '';
    while (more) {
      const { records, count, token } = await (identity === ''
        ? next
        : next.finally(() => checkSameCluster(connection, identity)));
      ({ identity } = connection.map);
      left -= count;
      more = token.length > 0 && left > 0;
      if (more) {
        size = nextSize(range.pageSize, pageSizeFor(connection), size, count, left);
        own ??= new AbortController();
        next = ask(size, token);
        // A failure is thrown when this page is awaited. Without a handler it would end the process
        // before that.
        next.catch(() => undefined);
        // The request leaves at the end of this turn, which the caller's work would put off.
        await nextTurn(connection.timers);
      }
      yield left < 0
        ? { records: records.slice(0, left), count: count + left }
        : { records, count };
    }
  } finally {
    if (callers !== undefined && own !== undefined) releaseFrom(callers, own);
    // Aborting creates an error object, so do it only if a page may be in flight.
    if (more) own?.abort();
  }
}

/**
 * How many entries to ask for, after a request for `asked` has found `found`. Nodes count deleted
 * and expired keys against that number, so asking only for the `left` that are missing could take a
 * round trip for each such key. After a short page, ask for what would have held twice as many.
 */
function nextSize(
  given: number | undefined,
  usual: number,
  asked: number,
  found: number,
  left: number,
): number {
  if (found === 0) return given ?? Math.max(Math.min(2 * asked, GROWN_PAGE_SIZE), usual);
  const wanted = found < asked ? Math.ceil((2 * left * asked) / found) : left;
  return Math.min(wanted, given ?? usual);
}

/** Pages grow with the distance. A page needs a majority, so the median distance counts. */
export function pageSizeFor({ map }: Connection): number {
  const distances = map.nodes.filter(({ open }) => open).map(({ distanceMs }) => distanceMs);
  const middleMs = distances.sort((a, b) => a - b)[distances.length >> 1] ?? 0;
  return Math.min(DEFAULT_PAGE_SIZE * wideningAt(middleMs), MAX_SCAN_LIMIT);
}

/** Pages of two clusters would add up to keys that neither of them had. */
function checkSameCluster(connection: Connection, identity: string): void {
  if (identity === connection.map.identity) return;
  const advice = 'Begin the scan again.';
  throw new KvError('WRONG_CLUSTER', 'The cluster was replaced during the scan.', { advice });
}

async function fetchPage(
  connection: Connection,
  { gte, lt, reverse, keysOnly, countOnly = false }: ScanRange,
  retries: PageRetries & { readonly plan: Plan },
  limit: number,
  token: Uint8Array,
  trace: OperationTrace | undefined,
): Promise<Page> {
  const { level, zone } = retries.plan;
  const page = await retryPage<Page>(connection, retries, async ({ link }, timeoutMs, unwanted) => {
    const request: NodeScan = {
      kind: 'scan',
      gte,
      lt,
      reverse,
      keysOnly,
      countOnly,
      limit,
      token,
      level,
      zone,
      timeoutMs,
      traceparent: NO_BYTES,
    };
    const answer = await link.page(trace?.attempt(link, request) ?? request, unwanted);
    const checked = answer.kind === 'page' ? verifiedPage(answer, keysOnly) : answer;
    if ('code' in checked && !unwanted.aborted) trace?.answered(checked.code);
    return checked;
  });
  // As after a get, later versions of this connection must be above all that it has read.
  for (const { record, fields } of page.records)
    connection.observe(fields?.version ?? versionOf(record));
  return page;
}

/** Checks every record, as a get does. A head has no checksum, so only its shape is checked. */
export function verifiedPage(page: NodePage, keysOnly: boolean): Page | PageFailure {
  const records: ScannedRecord[] = [];
  for (const { key, record } of page.entries) {
    const fields = !keysOnly && isIntact(hash32(key), record) ? decodeRecord(record) : undefined;
    if (keysOnly ? !isHead(record) : fields === undefined) {
      return { code: 'RECORD_CORRUPT', message: 'a record of the page fails its checksum' };
    }
    records.push({ key, record, fields });
  }
  return { records, count: records.length + (page.omitted ?? 0), token: page.token };
}
