import type { ResponseTimes } from '../core/load/response-times.js';
import {
  ForwardingPeer,
  isReplicaFailure,
  type ApplyCall,
  type Peer,
  type PingResponse,
  type PingRequest,
  type PrepareCall,
  type ReadCall,
  type ReplicaFailure,
  type ReplicaScan,
  type ScanResponse,
} from '../io/messages/peer.js';
import type { DiskMetrics } from './disk-metrics.js';
import type { RequestMetrics } from './request-metrics.js';
import type { OpenSpan, SpanRecorder } from './span-recorder.js';
import type { Stopwatch } from './stopwatch.js';

/**
 * The span name for each kind of write call: a plain write, a Paxos accept, a repair's copy, and
 * storing, releasing or discarding (`drop`) a transaction's stage.
 */
const APPLY_METHODS = {
  write: 'Apply',
  accept: 'Accept',
  copy: 'Copy',
  stage: 'Stage',
  release: 'Release',
  drop: 'Drop',
};

interface TracedPeerDeps {
  readonly stopwatch: Stopwatch;
  readonly spans: SpanRecorder;
  readonly disk: DiskMetrics;
  readonly requests: RequestMetrics;
}

/**
 * Wraps a replica (`Peer`), and records a span for each call that carries a trace parent: a SERVER
 * span for the local replica, and a CLIENT span for a remote one. Other calls pass through
 * unchanged. It also notes response and ping times for the node's status.
 */
export class TracedPeer extends ForwardingPeer {
  readonly nodeId: string;
  /** The coordinator's read latency statistics for this replica, once it has responded. */
  latency: ResponseTimes | undefined;
  /** For the local replica: when each member last pinged it, on the monotonic clock. */
  readonly pingedAtMs = new Map<string, number>();

  constructor(
    protected readonly inner: Peer,
    private readonly isLocal: boolean,
    private readonly deps: TracedPeerDeps,
  ) {
    super();
    this.nodeId = inner.nodeId;
  }

  get unavailable(): ReplicaFailure | undefined {
    return this.inner.unavailable;
  }

  override apply(call: ApplyCall, slot: number): void {
    if (call.traceparent.length === 0) this.inner.apply(call, slot);
    else this.inner.apply(this.#traceApply(call), slot);
  }

  override read(call: ReadCall, slot: number, part: 'record' | 'header'): void {
    if (call.traceparent.length === 0) this.inner.read(call, slot, part);
    else this.inner.read(this.#traceRead(call), slot, part);
  }

  override prepare(call: PrepareCall, slot: number): void {
    if (call.traceparent.length === 0) this.inner.prepare(call, slot);
    else this.inner.prepare(this.#tracePrepare(call), slot);
  }

  override async scan(request: ReplicaScan, deadlineMs: number): Promise<ScanResponse> {
    if (!request.traceparent?.length) return this.inner.scan(request, deadlineMs);
    const span = this.#startSpan(request.traceparent, 'Scan');
    const page = await this.inner.scan(
      { ...request, traceparent: span.toTraceParent() },
      deadlineMs,
    );
    endSpan(span, page);
    return page;
  }

  override ping(request: PingRequest, deadlineMs: number): Promise<PingResponse | ReplicaFailure> {
    this.pingedAtMs.set(request.from, this.deps.stopwatch.nowMs());
    return this.inner.ping(request, deadlineMs);
  }

  /**
   * Called just before the coordinator counts this replica's response. If that response completes a
   * slow request, the slow request report names this replica as the one that the request waited
   * for. `latency` is the coordinator's live statistics object, so it is stored only once.
   */
  onResponseCounted(latency: ResponseTimes): void {
    this.latency ??= latency;
    this.deps.requests.lastResponder = this.nodeId;
  }

  #traceApply(call: ApplyCall): ApplyCall {
    const span = this.#startSpan(call.traceparent, APPLY_METHODS[call.source]);
    if (call.source === 'copy') span.texts['quorate.reason'] = 'repair';
    return withOverrides(call, {
      traceparent: span.toTraceParent(),
      onApplied: (slot, response) => {
        // Add the phases of the disk commit (queue, lookup and sync) as child spans.
        if (this.isLocal) this.deps.disk.annotateWriteSpan(span);
        endSpan(span, response);
        call.onApplied(slot, response);
      },
    });
  }

  #traceRead(call: ReadCall): ReadCall {
    const span = this.#startSpan(call.traceparent, 'Read');
    if (call.isHedging === true) span.texts['quorate.reason'] = 'hedge';
    return withOverrides(call, {
      traceparent: span.toTraceParent(),
      onRead: (slot, response) => {
        if (this.isLocal) this.deps.disk.annotateReadSpan(span);
        endSpan(span, response);
        call.onRead(slot, response);
      },
    });
  }

  #tracePrepare(call: PrepareCall): PrepareCall {
    const span = this.#startSpan(call.traceparent, 'Prepare');
    return withOverrides(call, {
      traceparent: span.toTraceParent(),
      onPrepared: (slot, response) => {
        if (this.isLocal) this.deps.disk.annotateWriteSpan(span);
        endSpan(span, response);
        call.onPrepared(slot, response);
      },
    });
  }

  #startSpan(parent: Uint8Array, method: string): OpenSpan {
    const kind = this.isLocal ? 'SERVER' : 'CLIENT';
    const span = this.deps.spans.begin(parent, `quorate.v1.Peer/${method}`, kind);
    if (!this.isLocal) span.texts['quorate.peer'] = this.nodeId;
    return span;
  }
}

function endSpan(span: OpenSpan, response: { readonly kind: string }): void {
  span.end(isReplicaFailure(response) ? response.code : undefined);
}

/**
 * Returns a proxy of the call with some members overridden. A copy would lose the call's getters,
 * and miss later changes to it.
 */
function withOverrides<Call extends object>(call: Call, overrides: Partial<Call>): Call {
  return new Proxy(call, {
    get: (_, name) => overrides[name as keyof Call] ?? call[name as keyof Call],
  });
}
