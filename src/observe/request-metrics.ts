// A node's statistics about client requests: counts and latency histograms for its metrics, the
// slowest and the failed requests for diagnosis, and periodic warnings in its log.

import type { ErrorCode } from '../core/errors.js';
import type { Receipt } from '../core/quorums/receipt.js';
import { decodeTraceParent } from '../core/traceparent.js';
import { operationName, type CallOptions } from '../io/messages/link.js';
import type { Log } from '../io/ports/log.js';
import type { LoadStatus, LoggedRequest } from '../wire/messages/reports.js';
import { Histogram, sum } from './histogram.js';
import { copyKeyPrefix } from './hot-keys.js';
import { RingBuffer, SlowestTracker } from './recent-items.js';
import type { Stopwatch } from './stopwatch.js';
import type { ResponseMeter } from '../io/messages/kv-backend.js';

const SLOWEST_PER_MINUTE = 16;
const MAX_RETAINED_FAILURES = 256;
const SLOW_MS = 1_000;

/**
 * These operations and codes are reported even with a count of zero, so that Prometheus's `rate()`
 * sees the first failure. The operation 'outcome' asks whether an earlier write took effect.
 */
const COMMON_OPERATIONS = ['get', 'put', 'scan', 'outcome'];
const COMMON_CODES = ['NO_QUORUM', 'TIMED_OUT', 'OVERLOADED', 'UNAVAILABLE'];

/** The result codes that do not indicate a problem with the cluster. */
export const BENIGN_CODES: ReadonlySet<string> = new Set([
  'OK',
  'INVALID_ARGUMENT',
  'CANCELLED',
  'STALE',
  'REFUSED',
  'FORBIDDEN',
  'UNAUTHENTICATED',
  'PLACEMENT_CHANGED',
]);

/**
 * Whether a request is listed as failed. A canceled one is not: every watch ends that way, and the
 * SDK cancels the other attempts of a request as soon as one has succeeded.
 */
const isFailure = (code: string): boolean => code !== 'OK' && code !== 'CANCELLED';

/** The log events that summarize problems, each with the text that begins its line. */
const SUMMARIES = {
  'requests.slow': `requests that took over ${SLOW_MS} ms`,
  'requests.failed': 'failed requests',
  'requests.shed': 'requests rejected because of overload',
};

export interface FinishedRequest {
  readonly kind: string;
  readonly key: Uint8Array;
  readonly record?: Uint8Array;
  readonly options: Pick<CallOptions, 'level' | 'traceparent'>;
}

interface Result {
  readonly code?: ErrorCode | undefined;
  /** What each replica responded, if the coordinator has recorded that. */
  readonly receipt?: Receipt | undefined;
  readonly record?: Uint8Array | undefined;
  /** For a paged request: the total size of the page's records. */
  readonly bytes?: number;
}

/** The statistics of one operation at one consistency level. */
interface Series {
  readonly operation: string;
  readonly level: string;
  readonly took: Histogram;
  readonly errors: Map<string, number>;
  succeeded: number;
}

/**
 * Records requests that arrived at `atMs`, when they finish. Requests that arrive together share
 * one instance, so timing allocates little. Without `atMs`, no duration is recorded.
 */
class ArrivalMeter implements ResponseMeter {
  constructor(
    private readonly requests: RequestMetrics,
    readonly atMs?: number,
  ) {}

  recordResponse(request: FinishedRequest, result: Result): void {
    this.requests.add(request, result, this.atMs);
  }
}

/**
 * Counts and times the requests that a node handles, and retains the slowest and the failed ones.
 */
export class RequestMetrics {
  readonly slowest = new SlowestTracker<LoggedRequest>(SLOWEST_PER_MINUTE);
  readonly failed = new RingBuffer<LoggedRequest>(MAX_RETAINED_FAILURES);
  /**
   * The id of the replica that responded most recently, which `TracedPeer` sets. A request succeeds
   * as soon as the last response that it needs arrives. So when a request succeeds, this is the
   * replica that it waited for.
   */
  lastResponder = '';
  /** The meter for requests that are counted, but not timed. */
  readonly untimedMeter: ResponseMeter = new ArrivalMeter(this);
  /**
   * The meter of the latest arrival time. No request arrives at -1, so the first one replaces it.
   */
  #latestMeter = new ArrivalMeter(this, -1);
  readonly #series: Series[] = [];
  /** The count and the slowest request for each kind of problem since the last summary. */
  readonly #pendingSummaries = new Map<
    keyof typeof SUMMARIES,
    { times: number; worst: LoggedRequest }
  >();

  constructor(
    private readonly stopwatch: Stopwatch,
    private readonly log: Log,
  ) {}

  /** Returns the meter for a request that arrives now. */
  startTiming(): ResponseMeter {
    const nowMs = this.stopwatch.sharedMs();
    if (this.#latestMeter.atMs !== nowMs) this.#latestMeter = new ArrivalMeter(this, nowMs);
    return this.#latestMeter;
  }

  /**
   * Records a finished request. `startedAtMs` is omitted if it was rejected immediately, or waits
   * by design, as a watch does.
   */
  add(request: FinishedRequest, result: Result, startedAtMs?: number): void {
    const { code } = result;
    // The client stamps such a put again, and its next attempt counts.
    if (code === 'STALE' && request.kind === 'put') return;
    const series = this.#getOrCreateSeries(operationName(request.kind), request.options.level);
    let tookMs = 0;
    let isSlow = false;
    if (startedAtMs !== undefined) {
      tookMs = this.stopwatch.sharedMs() - startedAtMs;
      series.took.observe(tookMs);
      // A request is slow if it is among this minute's slowest, or slow enough for a warning.
      isSlow = tookMs > this.slowest.thresholdMs || tookMs > SLOW_MS;
    }
    if (code === undefined) series.succeeded++;
    else series.errors.set(code, (series.errors.get(code) ?? 0) + 1);
    if (isSlow || isFailure(code ?? 'OK'))
      this.#retain(this.#buildEntry(request, result, tookMs), isSlow);
  }

  /** Logs one warning for each kind of problem that has occurred since the last call. */
  summarize(): void {
    for (const [event, { times, worst }] of this.#pendingSummaries) {
      const { operation, level, code, traceId } = worst;
      const ms = Math.round(worst.tookMs);
      this.log.warn(
        { event, times, operation, code, ms, ...(traceId !== '' && { trace_id: traceId }) },
        `${SUMMARIES[event]}: ${times}. The slowest: ${operation} at ${level}, ${code} after ${ms} ms`,
      );
    }
    this.#pendingSummaries.clear();
  }

  report(): Pick<LoadStatus, 'requests' | 'durations'> {
    const all = this.#series;
    const operations = new Set([...COMMON_OPERATIONS, ...all.map(({ operation }) => operation)]);
    const requests = [...operations].flatMap((operation) => {
      const operationSeries = all.filter((series) => series.operation === operation);
      const seenCodes = operationSeries.flatMap(({ errors }) => Array.from(errors.keys()));
      return Array.from(new Set(['OK', ...COMMON_CODES, ...seenCodes]), (code) => ({
        operation,
        code,
        count: sum(
          operationSeries.map((each) =>
            code === 'OK' ? each.succeeded : (each.errors.get(code) ?? 0),
          ),
        ),
      }));
    });
    const durations = all
      .map(({ operation, level, took }) => ({ operation, level, took: took.report() }))
      .filter(({ took }) => sum(took.counts) > 0);
    return { requests, durations };
  }

  /** Finds or creates a series. Few are in use, so a linear search is faster than nested maps. */
  #getOrCreateSeries(operation: string, level: string): Series {
    for (const series of this.#series) {
      if (series.operation === operation && series.level === level) return series;
    }
    const series = { operation, level, took: new Histogram(), errors: new Map(), succeeded: 0 };
    this.#series.push(series);
    return series;
  }

  #buildEntry(request: FinishedRequest, finalResult: Result, tookMs: number): LoggedRequest {
    const { code, receipt, record, bytes } = finalResult;
    const replicas = receipt?.replicas ?? [];
    const pendingOrFailed = replicas.filter(
      ({ result }) => result === 'pending' || result === 'failed',
    );
    return {
      atMs: this.stopwatch.toWallMs(this.stopwatch.sharedMs() - tookMs),
      tookMs,
      operation: operationName(request.kind),
      level: request.options.level,
      key: copyKeyPrefix(request.key),
      bytes: bytes ?? (request.record?.length ?? 0) + (record?.length ?? 0),
      code: code ?? 'OK',
      replicas: replicas.map(({ node, result }) => `${node} ${result}`),
      waitedFor:
        code === undefined ? [this.lastResponder] : pendingOrFailed.map(({ node }) => node),
      traceId: decodeTraceParent(request.options.traceparent).traceId,
    };
  }

  #retain(entry: LoggedRequest, isSlow: boolean): void {
    if (isSlow && entry.tookMs > this.slowest.thresholdMs) this.slowest.add(entry);
    if (isFailure(entry.code)) this.failed.add(entry);
    if (entry.code === 'OVERLOADED') this.#addToSummary('requests.shed', entry);
    else if (!BENIGN_CODES.has(entry.code)) this.#addToSummary('requests.failed', entry);
    else if (entry.tookMs > SLOW_MS) this.#addToSummary('requests.slow', entry);
  }

  #addToSummary(event: keyof typeof SUMMARIES, entry: LoggedRequest): void {
    const { times = 0, worst = entry } = this.#pendingSummaries.get(event) ?? {};
    this.#pendingSummaries.set(event, {
      times: times + 1,
      worst: entry.tookMs > worst.tookMs ? entry : worst,
    });
  }
}
