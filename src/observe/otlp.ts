// Exports a node's trace spans to an OpenTelemetry collector, using the OpenTelemetry protocol
// (OTLP) over HTTP, encoded as protobuf or JSON.

import { messageOf } from '../core/errors.js';
import { backoffMs } from '../core/load/backoff.js';
import { httpPost, type PostTarget } from '../io/http-post.js';
import type { SystemPorts } from '../io/ports/system-ports.js';
import { sleep } from '../io/ports/timers.js';
import type { PROTOBUF_ENCODING } from '../wire/messages/otlp-protobuf.js';
import type { Span } from '../wire/messages/reports.js';

const STOP_TIMEOUT_MS = 2_000;
/** How many characters of an error message are logged. */
const MAX_PROBLEM_LENGTH = 300;
const RETRY = { baseMs: 500, maxMs: 30_000 };
/** Bounds a Retry-After, which as a date depends on the collector's clock. */
const MAX_PAUSE_MS = 3_600_000;
const RETRYABLE_STATUSES = new Set([429, 502, 503, 504]);
/**
 * The HTTP statuses that a different encoding cannot fix: bad credentials, and an oversized
 * request.
 */
const UNRELATED_TO_ENCODING = new Set([401, 403, 413]);
// OTLP's numeric codes for span kinds and statuses.
const SPAN_KINDS = { INTERNAL: 1, SERVER: 2, CLIENT: 3 };
const STATUS_UNSET = 0;
const STATUS_ERROR = 2;

type Protocol = 'http/protobuf' | 'http/json';

export interface OtlpSettings extends PostTarget {
  /**
   * If undefined, protobuf is used, as the specification recommends, unless the collector accepts
   * only JSON.
   */
  readonly protocol: Protocol | undefined;
  /** The time limit for one batch, including its retries. */
  readonly timeoutMs: number;
  /** The interval between exports. */
  readonly everyMs: number;
  readonly maxQueued: number;
  readonly maxBatch: number;
  /** The fraction of traces to export, from 0 to 1. */
  readonly ratio: number;
  /** The OpenTelemetry resource attributes, which identify this node. */
  readonly resource: Readonly<Record<string, string>>;
}

/** A request format: its content type, how it represents trace and span ids, and its codec. */
type Encoding = typeof PROTOBUF_ENCODING;

const JSON_ENCODING: Encoding = {
  type: 'application/json',
  id: (hex) => hex,
  encode: (request) => Buffer.from(JSON.stringify(request)),
  decode: (bytes) => JSON.parse(bytes.toString()),
};

/** The result of one POST request. */
interface PostResult {
  /** The number of spans that were not accepted. */
  readonly rejected: number;
  readonly problem?: string | undefined;
  /** The message of a collector that has accepted all spans. */
  readonly warning?: string | undefined;
  /** The minimum delay before a retry, or undefined if the request must not be retried. */
  readonly retryAfterMs?: number | undefined;
  /** The HTTP status, if the collector responded. */
  readonly status?: number;
}

/**
 * Queues spans and posts them in batches. A slow or unreachable collector must not harm the node,
 * so only one batch is in flight at a time, and spans are dropped if their batch fails or the queue
 * is full.
 */
export class OtlpExporter {
  /**
   * The number of spans that were lost: the queue was full, or the collector did not accept them.
   */
  dropped = 0;
  readonly #queue: Span[] = [];
  #posting: Promise<void> | undefined;
  #abort: AbortController | undefined;
  #isFailing = false;
  #lastWarning: string | undefined;
  /** The monotonic time until which the collector has asked not to get requests. */
  #pausedUntilMs = -Infinity;
  #protocol: Protocol;

  constructor(
    readonly settings: OtlpSettings,
    private readonly options: SystemPorts & { readonly release: string },
  ) {
    this.#protocol = settings.protocol ?? 'http/protobuf';
  }

  add(span: Span): void {
    const { ratio, maxQueued, maxBatch } = this.settings;
    // The last 56 bits (14 hex digits) of a trace id are random. Scaled to the range 0 to 1, they
    // decide the sampling: a trace is exported if its number is in the top `ratio` of that range.
    // All nodes thus choose the same traces.
    if (ratio < 1 && 1 - Number.parseInt(span.traceId.slice(-14), 16) / 2 ** 56 >= ratio) return;
    if (this.#queue.length < maxQueued) this.#queue.push(span);
    else this.dropped++;
    if (this.#queue.length >= maxBatch) void this.flush();
  }

  /** Posts the queued spans, unless a flush is already running. Never rejects. */
  flush(): Promise<void> {
    return (this.#posting ??= this.#postQueued().finally(() => (this.#posting = undefined)));
  }

  /** Posts the remaining spans, giving up after two seconds. */
  async stop(): Promise<void> {
    const cancel = this.options.timers.after(STOP_TIMEOUT_MS, () => {
      this.dropped += this.#queue.splice(0).length;
      this.#abort?.abort();
    });
    await this.#posting;
    await this.flush();
    this.dropped += this.#queue.splice(0).length;
    cancel();
  }

  async #postQueued(): Promise<void> {
    const { log, clock } = this.options;
    const { maxBatch, url } = this.settings;
    // Post only as many batches as were queued at the start, so that a steady stream of new spans
    // cannot keep the flush running. `stop` may empty the queue meanwhile.
    for (let left = this.#queue.length; left > 0 && this.#queue.length > 0; left -= maxBatch) {
      // A later flush posts the spans, as far as the queue has had room for them.
      if (clock.monotonicMs() < this.#pausedUntilMs) return;
      const { rejected, problem, warning } = await this.#exportBatch(
        this.#queue.splice(0, maxBatch),
      );
      this.dropped += rejected;
      if (warning && warning !== this.#lastWarning) {
        this.#lastWarning = warning;
        const text = `${url.origin} accepted the spans, and says "${this.#redactSecrets(warning)}"`;
        log.warn({ event: 'spans.warning' }, text);
      }
      // Log only when exporting starts to fail, or recovers.
      const isFailing = problem !== undefined;
      if (isFailing === this.#isFailing) continue;
      this.#isFailing = isFailing;
      if (problem === undefined) {
        log.info({ event: 'spans.exported' }, 'the collector is accepting spans again');
      } else {
        const text = `${rejected} spans for ${url.origin} were dropped: ${this.#redactSecrets(problem)}`;
        log.warn({ event: 'spans.dropped' }, text);
      }
    }
  }

  /**
   * Posts a batch. Unless a protocol is configured, a refused batch is tried in the other encoding,
   * which stays in use if the collector accepts it.
   */
  async #exportBatch(spans: readonly Span[]): Promise<PostResult> {
    const { timers, log } = this.options;
    const abort = (this.#abort = new AbortController());
    const cancel = timers.after(this.settings.timeoutMs, () => abort.abort());
    try {
      const first = await this.#postBatch(spans, this.#protocol, abort.signal);
      if (this.settings.protocol !== undefined || !mayRefuseEncoding(first)) return first;
      const other = this.#protocol === 'http/json' ? 'http/protobuf' : 'http/json';
      const second = await this.#postBatch(spans, other, abort.signal);
      if (!isSuccess(second.status)) return first;
      const text = `the collector refused ${this.#protocol} with status ${first.status}, so spans are now exported as ${other}`;
      log.info({ event: 'spans.protocol' }, text);
      this.#protocol = other;
      return second;
    } finally {
      cancel();
    }
  }

  /** Posts a batch in one encoding, with retries. Never rejects. */
  async #postBatch(
    spans: readonly Span[],
    protocol: Protocol,
    signal: AbortSignal,
  ): Promise<PostResult> {
    const { timers, random, release } = this.options;
    const { resource, timeoutMs } = this.settings;
    const failed = (error: unknown): PostResult => ({
      rejected: spans.length,
      problem: signal.aborted ? 'it did not answer in time' : messageOf(error),
      retryAfterMs: 0,
    });
    try {
      const encoding =
        protocol === 'http/protobuf'
          ? (await import('../wire/messages/otlp-protobuf.js')).PROTOBUF_ENCODING
          : JSON_ENCODING;
      const scope = { name: 'quorate', version: release };
      const scopeSpans = [{ scope, spans: spans.map((span) => toOtlpSpan(span, encoding)) }];
      const body = encoding.encode({
        resourceSpans: [{ resource: { attributes: toOtlpAttributes(resource) }, scopeSpans }],
      });
      for (let failures = 0; ; failures++) {
        const result = await this.#post(body, spans.length, encoding, signal).catch(failed);
        if (result.retryAfterMs === undefined || signal.aborted) return result;
        const waitMs = Math.max(result.retryAfterMs, backoffMs(RETRY, failures, random.fraction()));
        await sleep(timers, Math.min(waitMs, timeoutMs), signal).catch(() => {});
        if (signal.aborted) return result;
      }
    } catch (error) {
      return failed(error);
    }
  }

  async #post(
    body: Uint8Array,
    spanCount: number,
    encoding: Encoding,
    signal: AbortSignal,
  ): Promise<PostResult> {
    const headers = {
      'user-agent': `quorate/${this.options.release}`,
      ...this.settings.headers,
      'content-type': encoding.type,
    };
    const response = await httpPost({ ...this.settings, headers }, body, signal);
    const { status, retryAfter: after = '0' } = response;
    const { clock } = this.options;
    // Retry-After holds either a number of seconds or a date.
    const afterMs = Number(after) * 1_000 || Date.parse(after) - clock.wallMs() || 0;
    const retryAfterMs = RETRYABLE_STATUSES.has(status) ? afterMs : undefined;
    this.#pausedUntilMs = clock.monotonicMs() + Math.min(retryAfterMs ?? 0, MAX_PAUSE_MS);
    if (isSuccess(status)) {
      const { rejectedSpans, errorMessage } =
        decodeResponse(response.body, encoding)?.partialSuccess ?? {};
      // The collector's count may be missing or invalid, so clamp it to the size of the batch.
      const rejected = Math.min(spanCount, Math.max(0, Math.trunc(Number(rejectedSpans)) || 0));
      const collectorMessage = typeof errorMessage === 'string' ? errorMessage : '';
      return rejected > 0
        ? { status, rejected, problem: `it says "${collectorMessage}"` }
        : { status, rejected, warning: collectorMessage };
    }
    const problem = `it answered with status ${status}`;
    return { status, rejected: spanCount, problem, retryAfterMs };
  }

  /**
   * Masks credentials in a message before it is logged, because a collector may echo them. Every
   * word of four or more characters in a header value, the URL's password or a query value counts
   * as a secret. Also truncates the message.
   */
  #redactSecrets(text: string): string {
    const { headers, url } = this.settings;
    return [...Object.values(headers), url.password, ...url.searchParams.values()]
      .flatMap((value) => value.match(/\S{4,}/g) ?? [])
      .reduce((rest, secret) => rest.replaceAll(secret, '***'), text)
      .slice(0, MAX_PROBLEM_LENGTH);
  }
}

function isSuccess(status = 0): boolean {
  return status >= 200 && status < 300;
}

/**
 * Whether the collector may have rejected the encoding. Collectors differ in how they report that
 * (415, 400 or 500), so any error counts that has no other known meaning.
 */
function mayRefuseEncoding({ status = 0 }: PostResult): boolean {
  return status >= 400 && !RETRYABLE_STATUSES.has(status) && !UNRELATED_TO_ENCODING.has(status);
}

type CollectorResponse =
  { partialSuccess?: { rejectedSpans?: unknown; errorMessage?: unknown } } | undefined;

/**
 * Decodes the collector's response, or returns undefined if it is malformed. The HTTP status alone
 * then decides whether the spans were accepted.
 */
function decodeResponse(bytes: Buffer, encoding: Encoding): CollectorResponse {
  // Some collectors respond in JSON to every request. No protobuf response begins with a brace.
  const { decode } = bytes.toString('latin1', 0, 1) === '{' ? JSON_ENCODING : encoding;
  try {
    return decode(bytes) as CollectorResponse;
  } catch {
    return undefined;
  }
}

function toOtlpSpan(span: Span, { id }: Encoding): object {
  return {
    traceId: id(span.traceId),
    spanId: id(span.spanId),
    parentSpanId: id(span.parentId),
    name: span.name,
    kind: SPAN_KINDS[span.kind],
    startTimeUnixNano: formatNanoseconds(span.atMs),
    endTimeUnixNano: formatNanoseconds(span.atMs + span.tookMs),
    attributes: toOtlpAttributes({ ...span.texts, ...span.numbers }),
    status: span.error ? { code: STATUS_ERROR, message: span.error } : { code: STATUS_UNSET },
  };
}

function toOtlpAttributes(values: Record<string, string | number>): object[] {
  return Object.entries(values).map(([key, value]) => ({
    key,
    value: typeof value === 'string' ? { stringValue: value } : { intValue: value },
  }));
}

/** Converts milliseconds to nanoseconds. The result is a string, because it exceeds 2^53. */
function formatNanoseconds(ms: number): string {
  return `${Math.round(ms * 1_000)}000`;
}
