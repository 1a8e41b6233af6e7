import { NO_BYTES } from '../core/bytes.js';
import type { CallSignal } from '../core/cancellation.js';
import type { Version } from '../core/records/version.js';
import { formatMethodName } from '../core/traceparent.js';
import { operationName, type PageResponse, type PageRequest } from '../io/messages/link.js';
import type { KvBackend, KvOperation } from '../io/messages/kv-backend.js';
import type { HotKeys } from './hot-keys.js';
import type { FinishedRequest, RequestMetrics } from './request-metrics.js';
import type { OpenSpan, SpanRecorder } from './span-recorder.js';
import type { Stopwatch } from './stopwatch.js';

/** The operation name under which each kind of paged request is reported. */
const PAGE_OPERATIONS = {
  scan: 'scan',
  watch: 'changes',
  'group-poll': 'changes',
  'lock-wait': 'changes',
  snapshot: 'backup',
};

interface ObservedBackendDeps {
  readonly stopwatch: Stopwatch;
  readonly requests: RequestMetrics;
  readonly hotKeys: HotKeys;
  readonly spans: SpanRecorder;
}

/**
 * Wraps the backend that executes a node's client requests. It forwards each request, and records
 * its latency, result and key, plus a span if the request carries a trace parent.
 */
export class ObservedBackend implements KvBackend {
  constructor(
    private readonly backend: KvBackend,
    private readonly deps: ObservedBackendDeps,
  ) {}

  execute(operation: KvOperation): void {
    // The SDK's health probes are excluded from all statistics.
    if (operation.options.probe && operation.kind === 'get') return this.backend.execute(operation);
    const { requests, hotKeys } = this.deps;
    const timedMeter = requests.startTiming();
    const forwarded =
      operation.options.traceparent.length === 0 ? operation : this.#withTracing(operation);
    hotKeys.count(operation.key);
    // When the operation finishes, its `onResponse` reports to whichever `meter` is set at that
    // time. A request that is rejected during `execute` should be counted without a duration, so
    // the timed meter is set only after `execute` returns.
    forwarded.meter = requests.untimedMeter;
    this.backend.execute(forwarded);
    forwarded.meter = timedMeter;
  }

  cancel(operation: KvOperation): void {
    // If the operation is traced, the backend knows only its copy, the `delegate`.
    this.backend.cancel(operation.delegate ?? operation);
  }

  async page(request: PageRequest, deadlineMs: number, signal?: CallSignal): Promise<PageResponse> {
    const { stopwatch, requests } = this.deps;
    const kind = PAGE_OPERATIONS[request.kind];
    // Two kinds of requests wait by design, so their duration is not recorded: long polls for
    // changes, and the 'hold' step of a backup, which has the replicas keep a snapshot.
    const isLongWait =
      kind === 'changes' || (request.kind === 'snapshot' && request.step === 'hold');
    const startedAtMs = isLongWait ? undefined : stopwatch.sharedMs();
    const span = request.traceparent.length === 0 ? undefined : this.#startSpan(kind, request);
    const forwarded = span ? { ...request, traceparent: span.toTraceParent() } : request;
    const page = await this.backend.page(forwarded, deadlineMs, signal);
    const code = page.kind === 'failure' ? page.code : undefined;
    let bytes = 0;
    if (page.kind === 'page') for (const { record } of page.entries) bytes += record.length;
    span?.end(code);
    requests.add(
      { kind, key: firstKeyOf(request), options: request },
      { code, bytes },
      startedAtMs,
    );
    return page;
  }

  /** Returns a new version from the node's clock. It is forwarded without being recorded. */
  stamp(): Promise<Version> {
    return this.backend.stamp();
  }

  #startSpan(kind: string, options: FinishedRequest['options']): OpenSpan {
    const span = this.deps.spans.begin(
      options.traceparent,
      formatMethodName(operationName(kind)),
      'SERVER',
    );
    span.texts['quorate.level'] = options.level;
    return span;
  }

  /**
   * Returns a copy of the operation that records a span. The span needs a receipt (the list of
   * replica responses), so the copy always requests one. The client receives it only if it asked
   * for one, or with an error.
   */
  #withTracing(operation: KvOperation): KvOperation {
    const { kind, key, record, options, fresh, deadlineMs } = operation;
    const span = this.#startSpan(kind, options);
    const traced: KvOperation = {
      kind,
      key,
      record,
      fresh,
      deadlineMs,
      options: { ...options, traceparent: span.toTraceParent(), receipt: true },
      onResponse(response) {
        traced.meter?.recordResponse(traced, response);
        if (response.receipt) span.numbers['quorate.replicas.needed'] = response.receipt.needed;
        span.end(response.code);
        const includesReceipt = options.receipt || response.code !== undefined;
        operation.onResponse(includesReceipt ? response : { ...response, receipt: undefined });
      },
    };
    operation.delegate = traced;
    return traced;
  }
}

/** The key under which a paged request is listed among the slow and failed requests. */
function firstKeyOf(request: PageRequest): Uint8Array {
  if (request.kind === 'group-poll') return NO_BYTES;
  return request.kind === 'lock-wait' ? request.lockKey : request.gte;
}
