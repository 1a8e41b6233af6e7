import type { CallSignal } from '../core/cancellation.js';
import type { Version } from '../core/records/version.js';
import { methodOf } from '../core/traceparent.js';
import { operationName, type PageAnswer, type PageRequest } from '../io/messages/link.js';
import type { KvBackend, KvOperation } from '../wire/server/kv-backend.js';
import type { HotKeys } from './hot-keys.js';
import type { EndedRequest, RequestLog } from './request-log.js';
import type { OpenSpan, Spans } from './spans.js';
import type { Stopwatch } from './stopwatch.js';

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

/** Passes the requests of clients on, and records how each one ends. */
export class ObservedBackend implements KvBackend {
  constructor(
    private readonly backend: KvBackend,
    private readonly records: Records,
  ) {}

  execute(operation: KvOperation): void {
    if (operation.options.probe && operation.kind === 'get') return this.backend.execute(operation);
    const { requests, hotKeys } = this.records;
    const timed = requests.timedFromNow();
    const passed = operation.options.traceparent.length === 0 ? operation : this.#traced(operation);
    hotKeys.count(operation.key);
    // A request that is refused at once has no duration.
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

  /** The span needs a receipt. The client gets it only if it asked, or with an error. */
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
