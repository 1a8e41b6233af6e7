// Creates the trace spans of a node, for requests that carry a W3C trace parent. The most recent
// spans stay in memory for the Trace RPC, and each is also passed to the OpenTelemetry exporter.

import { decodeTraceParent } from '../core/traceparent.js';
import type { Random } from '../io/ports/random.js';
import type { Span } from '../wire/messages/reports.js';
import { RingBuffer } from './recent-items.js';
import type { Stopwatch } from './stopwatch.js';

const MAX_RETAINED_SPANS = 8_192;

/**
 * The span of a call in flight. Its string (`texts`) and numeric (`numbers`) attributes may still
 * be set.
 */
export interface OpenSpan extends Pick<Span, 'texts' | 'numbers'> {
  readonly startedAtMs: number;
  /** Returns the trace parent to pass to the calls that this call makes. */
  toTraceParent(): Uint8Array;
  /** Records a child span for one phase of this call. The times are monotonic clock readings. */
  recordPhase(name: string, fromMs: number, toMs: number): void;
  /** Ends and records the span. `error` is an error code, or undefined on success. */
  end(error: string | undefined): void;
}

/** Starts spans, and retains the most recently finished ones. */
export class SpanRecorder {
  readonly #ring = new RingBuffer<Span>(MAX_RETAINED_SPANS);
  /**
   * The last span id: four random bytes, and a four-byte counter with a random start. Generating a
   * random id each time would cost more than the rest of the span.
   */
  readonly #id: Buffer;

  constructor(
    private readonly node: string,
    private readonly stopwatch: Stopwatch,
    random: Random,
    private readonly onSpan: (span: Span) => void,
  ) {
    this.#id = Buffer.from(random.bytes(8));
  }

  /** Starts a span as a child of `parent`, an encoded W3C trace parent. */
  begin(parent: Uint8Array, name: string, kind: Span['kind']): OpenSpan {
    const { node, stopwatch } = this;
    const { traceId, spanId: parentId } = decodeTraceParent(parent);
    const spanId = this.#nextId();
    const startedAtMs = stopwatch.nowMs();
    const atMs = stopwatch.toWallMs(startedAtMs);
    const texts: Span['texts'] = {
      'rpc.system.name': 'quorate',
      'rpc.method': name,
      'quorate.node': node,
    };
    const numbers = {};
    const span = { traceId, spanId, parentId, name, kind, node, atMs };
    return {
      startedAtMs,
      texts,
      numbers,
      // A trace parent is the trace id, the span id and a flags byte, in which 01 means sampled.
      toTraceParent: () => Buffer.from(`${traceId}${spanId}01`, 'hex'),
      recordPhase: (phase, fromMs, toMs) =>
        this.#add({
          traceId,
          spanId: this.#nextId(),
          parentId: spanId,
          name: phase,
          kind: 'INTERNAL',
          node,
          atMs: atMs + fromMs - startedAtMs,
          tookMs: toMs - fromMs,
          error: '',
          texts: {},
          numbers: {},
        }),
      end: (error = '') => {
        texts['rpc.response.status_code'] = error || 'OK';
        if (error !== '') texts['error.type'] = error;
        const tookMs = stopwatch.nowMs() - startedAtMs;
        this.#add({ ...span, tookMs, error, texts, numbers });
      },
    };
  }

  findByTraceId(traceId: string): Span[] {
    return this.#ring.list().filter((span) => span.traceId === traceId);
  }

  #add(span: Span): void {
    this.#ring.add(span);
    this.onSpan(span);
  }

  /** Increments the counter in the last four bytes of the id, and returns the id in hex. */
  #nextId(): string {
    this.#id.writeUInt32BE((this.#id.readUInt32BE(4) + 1) >>> 0, 4);
    return this.#id.toString('hex');
  }
}
