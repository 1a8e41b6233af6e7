import type { CallSignal } from '../core/cancellation.js';
import type { Version } from '../core/records/version.js';
import { methodOf } from '../core/traceparent.js';
import { operationName, type PageAnswer, type PageRequest } from '../io/messages/link.js';
import type { KvBackend, KvOperation } from '../wire/server/kv-backend.js';
import type { HotKeys } from './hot-keys.js';
import type { EndedRequest, RequestLog } from './request-log.js';
import type { OpenSpan, Spans } from './spans.js';
import type { Stopwatch } from './stopwatch.js';

/** The operation name under which each kind of paged request is reported. */
const PAGE_OPERATIONS = {
  scan: 'scan',
  watch: 'changes',
  'group-poll': 'changes',
  'lock-wait': 'changes',
  snapshot: 'backup',
};

interface Records {
  readonly stopwatch: Stopwatch;
  readonly requests: RequestLog;
  readonly hotKeys: HotKeys;
  readonly spans: Spans;
}

/**
 * Wraps the backend that executes a node's client requests. It forwards each request, and records
 * its latency, result and key, plus a span if the request carries a trace parent.
 */
export class ObservedBackend implements KvBackend {
  constructor(
    private readonly backend: KvBackend,
    private readonly records: Records,
  ) {}

  execute(operation: KvOperation): void {
    // The SDK's health probes are excluded from all statistics.
    if (operation.options.probe && operation.kind === 'get') return this.backend.execute(operation);
    const { requests, hotKeys } = this.records;
    const timed = requests.timedFromNow();
    const passed = operation.options.traceparent.length === 0 ? operation : this.#traced(operation);
    hotKeys.count(operation.key);
    // The meter is notified of the response. A request that is rejected synchronously gets no
    // duration, so the timed meter is set only after `execute` returns.
    passed.meter = requests.untimed;
    this.backend.execute(passed);
    passed.meter = timed;
  }

  cancel(operation: KvOperation): void {
    this.backend.cancel(operation.passedOnAs ?? operation);
  }

  async page(request: PageRequest, deadlineMs: number, signal?: CallSignal): Promise<PageAnswer> {
    const { stopwatch, requests } = this.records;
    const kind = PAGE_OPERATIONS[request.kind];
    // Long polls and snapshot holds wait by design, so their duration is not recorded.
    const waitsOnPurpose =
      kind === 'changes' || (request.kind === 'snapshot' && request.step === 'hold');
    const beganMs = waitsOnPurpose ? undefined : stopwatch.sharedMs();
    const span = request.traceparent.length === 0 ? undefined : this.#spanOf(kind, request);
    const passed = span ? { ...request, traceparent: span.asParent() } : request;
    const page = await this.backend.page(passed, deadlineMs, signal);
    const code = page.kind === 'failure' ? page.code : undefined;
    let bytes = 0;
    if (page.kind === 'page') for (const { record } of page.entries) bytes += record.length;
    span?.end(code);
    requests.add({ kind, key: request.gte, options: request }, { code, bytes }, beganMs);
    return page;
  }

  stamp(): Promise<Version> {
    return this.backend.stamp();
  }

  #spanOf(kind: string, options: EndedRequest['options']): OpenSpan {
    const span = this.records.spans.begin(
      options.traceparent,
      methodOf(operationName(kind)),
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
  #traced(operation: KvOperation): KvOperation {
    const { kind, key, record, options, fresh, deadlineMs } = operation;
    const span = this.#spanOf(kind, options);
    const traced: KvOperation = {
      kind,
      key,
      record,
      fresh,
      deadlineMs,
      options: { ...options, traceparent: span.asParent(), receipt: true },
      onAnswer(answer) {
        traced.meter?.answered(traced, answer);
        if (answer.receipt) span.numbers['quorate.replicas.needed'] = answer.receipt.needed;
        span.end(answer.code);
        const isWanted = options.receipt || answer.code !== undefined;
        operation.onAnswer(isWanted ? answer : { ...answer, receipt: undefined });
      },
    };
    operation.passedOnAs = traced;
    return traced;
  }
}
