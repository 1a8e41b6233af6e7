import type { AnswerTimes } from '../core/load/answer-times.js';
import {
  ForwardingPeer,
  isReplicaFailure,
  type ApplyCall,
  type Peer,
  type PingAnswer,
  type PingRequest,
  type PrepareCall,
  type ReadCall,
  type ReplicaFailure,
  type ReplicaScan,
  type ScanAnswer,
} from '../io/messages/peer.js';
import type { DiskLog } from './disk-log.js';
import type { RequestLog } from './request-log.js';
import type { OpenSpan, Spans } from './spans.js';
import type { Stopwatch } from './stopwatch.js';

/** The span name for each source of a record: a write, a Paxos accept, or a repair. */
const APPLY_METHODS = { write: 'Apply', accept: 'Accept', copy: 'Copy' };

interface Records {
  readonly stopwatch: Stopwatch;
  readonly spans: Spans;
  readonly disk: DiskLog;
  readonly requests: RequestLog;
}

/**
 * Wraps a replica (`Peer`), and records a span for each call that carries a trace parent: a SERVER
 * span for the local replica, and a CLIENT span for a remote one. Other calls pass through
 * unchanged. It also notes response and ping times for the node's status.
 */
export class TracedPeer extends ForwardingPeer {
  readonly nodeId: string;
  /** The coordinator's read latency statistics for this replica, once it has responded. */
  latency: AnswerTimes | undefined;
  /** For the local replica: when each member last pinged it, on the monotonic clock. */
  readonly pingedAtMs = new Map<string, number>();

  constructor(
    protected readonly inner: Peer,
    private readonly isOwn: boolean,
    private readonly records: Records,
  ) {
    super();
    this.nodeId = inner.nodeId;
  }

  get unavailable(): ReplicaFailure | undefined {
    return this.inner.unavailable;
  }

  override apply(call: ApplyCall, slot: number): void {
    if (call.traceparent.length === 0) this.inner.apply(call, slot);
    else this.inner.apply(this.#tracedApply(call), slot);
  }

  override read(call: ReadCall, slot: number, part: 'record' | 'header'): void {
    if (call.traceparent.length === 0) this.inner.read(call, slot, part);
    else this.inner.read(this.#tracedRead(call), slot, part);
  }

  override prepare(call: PrepareCall, slot: number): void {
    if (call.traceparent.length === 0) this.inner.prepare(call, slot);
    else this.inner.prepare(this.#tracedPrepare(call), slot);
  }

  override async scan(request: ReplicaScan, deadlineMs: number): Promise<ScanAnswer> {
    if (!request.traceparent?.length) return this.inner.scan(request, deadlineMs);
    const span = this.#begin(request.traceparent, 'Scan');
    const page = await this.inner.scan({ ...request, traceparent: span.asParent() }, deadlineMs);
    end(span, page);
    return page;
  }

  override ping(request: PingRequest, deadlineMs: number): Promise<PingAnswer | ReplicaFailure> {
    this.pingedAtMs.set(request.from, this.records.stopwatch.nowMs());
    return this.inner.ping(request, deadlineMs);
  }

  onAnswered(latency: AnswerTimes): void {
    this.latency ??= latency;
    this.records.requests.lastAnswered = this.nodeId;
  }

  #tracedApply(call: ApplyCall): ApplyCall {
    const span = this.#begin(call.traceparent, APPLY_METHODS[call.source]);
    if (call.source === 'copy') span.texts['quorate.reason'] = 'repair';
    return viewOf(call, {
      traceparent: span.asParent(),
      onApplied: (slot, answer) => {
        if (this.isOwn) this.records.disk.explainWrite(span);
        end(span, answer);
        call.onApplied(slot, answer);
      },
    });
  }

  #tracedRead(call: ReadCall): ReadCall {
    const span = this.#begin(call.traceparent, 'Read');
    if (call.isHedging === true) span.texts['quorate.reason'] = 'hedge';
    return viewOf(call, {
      traceparent: span.asParent(),
      onRead: (slot, answer) => {
        if (this.isOwn) this.records.disk.explainRead(span);
        end(span, answer);
        call.onRead(slot, answer);
      },
    });
  }

  #tracedPrepare(call: PrepareCall): PrepareCall {
    const span = this.#begin(call.traceparent, 'Prepare');
    return viewOf(call, {
      traceparent: span.asParent(),
      onPrepared: (slot, answer) => {
        if (this.isOwn) this.records.disk.explainWrite(span);
        end(span, answer);
        call.onPrepared(slot, answer);
      },
    });
  }

  #begin(parent: Uint8Array, method: string): OpenSpan {
    const kind = this.isOwn ? 'SERVER' : 'CLIENT';
    const span = this.records.spans.begin(parent, `quorate.v1.Peer/${method}`, kind);
    if (!this.isOwn) span.texts['quorate.peer'] = this.nodeId;
    return span;
  }
}

function end(span: OpenSpan, answer: { readonly kind: string }): void {
  span.end(isReplicaFailure(answer) ? answer.code : undefined);
}

/**
 * Returns a proxy of the call with some members overridden. A copy would lose the call's getters,
 * and miss later changes to it.
 */
function viewOf<Call extends object>(call: Call, replaced: Partial<Call>): Call {
  return new Proxy(call, {
    get: (_, name) => replaced[name as keyof Call] ?? call[name as keyof Call],
  });
}
