// OpenTelemetry tracing for SDK requests, enabled by the `trace` option of `connect`. Each request
// gets a span, with a child span for each attempt.

import { invalidArgument } from '../../core/errors.js';
import { encodeTraceParent, formatMethodName } from '../../core/traceparent.js';
import type { Link } from '../../io/messages/link.js';
import { warnOfError, type WarningOwner } from '../api/error-warnings.js';
import type { TraceApi, TraceContext, TraceSpan } from '../api/types/options.js';

// The numbers of `SpanKind.CLIENT`, `SpanStatusCode.ERROR` and `TraceFlags.SAMPLED`.
const CLIENT = 2;
const ERROR = 2;
const SAMPLED = 1;

/**
 * Without this limit, a large batch or a lock renewed for days would produce an unusably large
 * trace.
 */
const MAX_OPERATIONS_PER_SPAN = 64;

/** Records operations as children of the application's active span, if that is sampled. */
export class Tracing {
  /** The number of operations traced so far under each of the application's spans. */
  readonly #operations = new WeakMap<TraceSpan, number>();

  /** Throws INVALID_ARGUMENT if `api` is not OpenTelemetry's `trace` object. */
  constructor(
    readonly api: TraceApi,
    /** Limits how often warnings about a failing tracer are emitted. */
    private readonly owner: WarningOwner,
  ) {
    const methods = ['getActiveSpan', 'getTracer', 'setSpan'] as const;
    if (methods.some((name) => typeof api?.[name] !== 'function')) {
      throw invalidArgument('trace', "must be the export `trace` of '@opentelemetry/api'");
    }
  }

  /** Starts the span of a request. Returns undefined if the request is not traced. */
  begin(operation: string, level: string): OperationTrace | undefined {
    return this.runSafely(() => {
      const parent = this.api.getActiveSpan();
      if (parent === undefined || !isSampled(parent)) return undefined;
      const count = this.#operations.get(parent) ?? 0;
      if (count === MAX_OPERATIONS_PER_SPAN) return undefined;
      this.#operations.set(parent, count + 1);
      return new OperationTrace(this, operation, level);
    });
  }

  /** Runs code that calls the application's tracer. If the tracer throws, only the span is lost. */
  runSafely<T>(action: () => T): T | undefined {
    try {
      return action();
    } catch (error) {
      warnOfError(this.owner, 'The tracer passed to Quorate threw', error);
      return undefined;
    }
  }
}

/** The span of one operation, with a child span for each attempt. */
export class OperationTrace {
  readonly #span: TraceSpan;
  #attempt: TraceSpan | undefined;

  constructor(
    private readonly tracing: Tracing,
    private readonly operation: string,
    level: string,
  ) {
    const attributes = {
      'db.system.name': 'quorate',
      'db.operation.name': operation,
      'quorate.level': level,
    };
    const tracer = tracing.api.getTracer('quorate');
    this.#span = tracer.startSpan(operation, { kind: CLIENT, attributes });
  }

  /**
   * Starts an attempt's span, and ends the previous one if it has had no response. Returns the
   * request to send, with a W3C `traceparent` if the span is sampled.
   */
  attempt<Request>(link: Link, request: Request): Request {
    return this.tracing.runSafely(() => this.#startAttemptSpan(link, request)) ?? request;
  }

  #startAttemptSpan<Request>({ endpoint, welcome }: Link, request: Request): Request {
    const { operation } = this;
    const { api } = this.tracing;
    this.endAttempt('TIMED_OUT');
    if (welcome !== undefined) {
      this.#span.updateName(`${operation} ${welcome.clusterName}`);
      this.#span.setAttribute('db.namespace', welcome.clusterName);
    }
    const method = formatMethodName(operation);
    const colon = endpoint.lastIndexOf(':');
    const attributes = {
      'rpc.system.name': 'quorate',
      'rpc.method': method,
      'server.address': endpoint.slice(0, colon),
      'server.port': Number(endpoint.slice(colon + 1)),
    };
    // Set the parent explicitly: a retry starts in a timer, where the active span belongs to some
    // other request.
    const parent = api.setSpan(createContext(new Map()), this.#span);
    const span = api.getTracer('quorate').startSpan(method, { kind: CLIENT, attributes }, parent);
    this.#attempt = span;
    if (!isSampled(span)) return request;
    return { ...request, traceparent: encodeTraceParent(span.spanContext()) };
  }

  /** Ends the span of the attempt in flight, if there is one. */
  endAttempt(error?: string): void {
    const attempt = this.#attempt;
    if (attempt === undefined) return;
    this.#attempt = undefined;
    this.tracing.runSafely(() => {
      attempt.setAttribute('rpc.response.status_code', error ?? 'OK');
      end(attempt, error);
    });
  }

  end(error?: string): void {
    this.endAttempt(error);
    this.tracing.runSafely(() => {
      if (error !== undefined) this.#span.setAttribute('db.response.status_code', error);
      end(this.#span, error);
    });
  }
}

function isSampled(span: TraceSpan): boolean {
  return (span.spanContext().traceFlags & SAMPLED) !== 0;
}

function end(span: TraceSpan, error: string | undefined): void {
  if (error !== undefined) {
    span.setAttribute('error.type', error);
    span.setStatus({ code: ERROR, message: error });
  }
  span.end();
}

/** Creates a minimal OpenTelemetry context, so that the SDK need not import the library. */
function createContext(values: ReadonlyMap<symbol, unknown>): TraceContext {
  return {
    getValue: (key) => values.get(key),
    setValue: (key, value) => createContext(new Map(values).set(key, value)),
    deleteValue: (key) => createContext(new Map(values).set(key, undefined)),
  };
}
