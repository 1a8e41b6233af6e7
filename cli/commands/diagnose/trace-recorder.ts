import { randomBytes } from 'node:crypto';
import type { TraceApi, TraceContext, TraceSpan } from '../../../src/client/api/types/options.js';
import type { Span } from '../../../src/wire/messages/reports.js';

/** The context key under which the parent span's id is stored. */
const PARENT_SPAN_KEY = Symbol('parent');
/** The W3C trace flag that marks a trace as sampled. */
const SAMPLED_FLAG = 1;

/**
 * A minimal implementation of the OpenTelemetry trace API, which `kvctl trace` passes to the SDK to
 * record the client's spans in memory. Every span is sampled, and all belong to one trace.
 */
export class TraceRecorder implements TraceApi {
  readonly traceId = randomBytes(16).toString('hex');
  /** The spans that have ended. */
  readonly spans: Span[] = [];
  /**
   * A placeholder for the active span, which carries the trace id and the sampled flag. It has no
   * name or parent, and is never ended.
   */
  readonly #root = this.#startSpan(/* name */ '', /* parentId */ '', {});

  getActiveSpan(): TraceSpan {
    return this.#root;
  }

  setSpan(context: TraceContext, span: TraceSpan): TraceContext {
    return context.setValue(PARENT_SPAN_KEY, span.spanContext().spanId);
  }

  getTracer(): ReturnType<TraceApi['getTracer']> {
    return {
      startSpan: (name, { attributes }, context) =>
        this.#startSpan(
          name,
          (context?.getValue(PARENT_SPAN_KEY) as string | undefined) ?? '',
          attributes,
        ),
    };
  }

  #startSpan(
    name: string,
    parentId: string,
    attributes: Record<string, string | number>,
  ): TraceSpan {
    const { traceId } = this;
    const spanId = randomBytes(8).toString('hex');
    const startedAtMs = performance.now();
    const texts = Object.fromEntries(Object.entries(attributes).map(([key, to]) => [key, `${to}`]));
    // A span has string attributes (`texts`) and numeric ones (`numbers`). Here all are stored as
    // strings.
    const span = { traceId, spanId, parentId, name, node: 'kvctl', error: '', texts, numbers: {} };
    return {
      spanContext: () => ({ traceId, spanId, traceFlags: SAMPLED_FLAG }),
      updateName: (newName) => (span.name = newName),
      setAttribute: (key, value) => (texts[key] = value),
      setStatus: ({ message = '' }) => (span.error = message),
      end: () => {
        const atMs = performance.timeOrigin + startedAtMs;
        this.spans.push({ ...span, atMs, tookMs: performance.now() - startedAtMs, kind: 'CLIENT' });
      },
    };
  }
}
