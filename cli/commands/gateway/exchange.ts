// Tracks the requests in flight and the memory that they hold, and rejects work beyond the limits.

import { once } from 'node:events';
import type { IncomingMessage, ServerResponse } from 'node:http';
import { invalidArgument } from '../../../src/core/errors.js';
import { formatBytes } from '../../output/format.js';
import { HttpError } from './problem.js';

export const MAX_REQUESTS = 1_024;
/** Watches and waits for locks have their own limit, so that they cannot block other requests. */
export const MAX_LONG_REQUESTS = 1_024;
export const MAX_BLOCKED_STREAMS = 64;
/** The total size of the bodies that are being received, processed or sent. */
export const MAX_BUFFERED_BYTES = 128 * 1024 * 1024;
/** A request may always buffer this much, so that stalled large bodies cannot block small ones. */
const SMALL_BODY_BYTES = 64 * 1024;

/** What all requests of one gateway share. */
export class Load {
  /** The number of requests in flight, including the long ones. */
  inFlight = 0;
  /** Each controller ends one long request. */
  readonly longRequests = new Set<AbortController>();
  /** The streams that are waiting for their clients to read, oldest first. */
  readonly blockedStreams = new Set<ServerResponse>();
  bufferedBytes = 0;
  isDraining = false;
  #onIdle: (() => void) | undefined;

  /** Ends the long requests, and lets the others finish. */
  startDraining(): void {
    this.isDraining = true;
    for (const controller of this.longRequests) controller.abort();
  }

  waitUntilIdle(): Promise<void> {
    return new Promise((resolve) => {
      if (this.inFlight === 0) resolve();
      else this.#onIdle = resolve;
    });
  }

  onRequestEnd(): void {
    this.inFlight--;
    if (this.inFlight === 0) this.#onIdle?.();
  }
}

/** One request and its response. */
export class Exchange {
  status = 200;
  /** These keep browsers from rendering a stored value, and caches from keeping it. */
  readonly headers: Record<string, string> = {
    'x-content-type-options': 'nosniff',
    'cache-control': 'no-store',
  };
  #isAdmitted = false;
  #bufferedBytes = 0;
  #longRequest: AbortController | undefined;

  constructor(
    readonly incoming: IncomingMessage,
    readonly outgoing: ServerResponse,
    readonly load: Load,
  ) {}

  /** Counts the request as in flight until {@link finish}. Throws if there are too many. */
  admit(): void {
    const { inFlight, longRequests } = this.load;
    if (inFlight - longRequests.size >= MAX_REQUESTS)
      throw overloadedError(`${MAX_REQUESTS} requests in flight`);
    this.load.inFlight++;
    this.#isAdmitted = true;
  }

  /**
   * Counts the request as a long one. Throws if there are too many. The returned signal fires when
   * the client disconnects or the gateway shuts down.
   */
  admitAsLong(): AbortSignal {
    const { longRequests, isDraining } = this.load;
    if (longRequests.size >= MAX_LONG_REQUESTS)
      throw overloadedError(`${MAX_LONG_REQUESTS} watches and waits for locks`);
    const controller = (this.#longRequest = new AbortController());
    longRequests.add(controller);
    if (isDraining) controller.abort();
    this.outgoing.once('close', () => controller.abort());
    return controller.signal;
  }

  /** Raises this request's share of the body budget to `bytes`. Throws if that does not fit. */
  reserve(bytes: number): void {
    const extra = Math.max(bytes - this.#bufferedBytes, 0);
    if (bytes > SMALL_BODY_BYTES && this.load.bufferedBytes + extra > MAX_BUFFERED_BYTES)
      throw overloadedError(`${formatBytes(MAX_BUFFERED_BYTES)} of bodies in flight`);
    this.#bufferedBytes += extra;
    this.load.bufferedBytes += extra;
  }

  /**
   * Waits until the client has read enough of a stream. A blocked watch holds pages of changes, so
   * if there are too many, the one that has been blocked longest is closed. Its client can resume.
   */
  async waitForReader(signal: AbortSignal): Promise<void> {
    const { blockedStreams } = this.load;
    // A write that the socket accepts at once drains before this callback, and does not count.
    const blocked = setImmediate(() => {
      if (blockedStreams.add(this.outgoing).size <= MAX_BLOCKED_STREAMS) return;
      const [oldest = this.outgoing] = blockedStreams;
      blockedStreams.delete(oldest);
      oldest.destroy();
    });
    try {
      await once(this.outgoing, 'drain', { signal });
    } finally {
      clearImmediate(blocked);
      blockedStreams.delete(this.outgoing);
    }
  }

  /** Called when the handler is done. Frees the request's resources once the response is sent. */
  finish(): void {
    const release = (): void => {
      this.load.bufferedBytes -= this.#bufferedBytes;
      if (this.#longRequest !== undefined) this.load.longRequests.delete(this.#longRequest);
      if (this.#isAdmitted) this.load.onRequestEnd();
    };
    if (this.outgoing.closed) release();
    else this.outgoing.on('close', release);
  }

  /** Reads the whole body. A body that is too large is rejected without waiting for its end. */
  readBody(maxBytes: number): Promise<Buffer> {
    const { incoming } = this;
    const { 'content-length': length = 0, 'content-encoding': encoding = 'identity' } =
      incoming.headers;
    // Chunks are copied into one buffer, because a list of tiny chunks would use far more memory.
    let buffer = Buffer.alloc(0);
    let size = 0;
    const ensureCapacity = (bytes: number): void => {
      if (bytes <= buffer.length) return;
      if (maxBytes === 0)
        throw invalidArgument('body', 'must be empty; parameters go in the query');
      if (bytes > maxBytes)
        throw new HttpError('TOO_LARGE', `body: the limit is ${maxBytes} bytes`);
      const capacity = Math.min(Math.max(bytes, 2 * buffer.length), maxBytes);
      this.reserve(capacity);
      buffer = Buffer.concat([buffer], capacity);
    };
    return new Promise((resolve, reject) => {
      if (encoding !== 'identity') throw invalidArgument('content-encoding', 'is not supported');
      ensureCapacity(Number(length));
      const fail = (error: unknown): void => {
        // The stream keeps flowing, which discards the rest of the body.
        incoming.off('data', onData);
        buffer = Buffer.alloc(0);
        reject(error);
      };
      const onData = (chunk: Buffer): void => {
        try {
          ensureCapacity(size + chunk.length);
          size += chunk.copy(buffer, size);
        } catch (error) {
          fail(error);
        }
      };
      incoming.on('data', onData).on('end', () => resolve(buffer.subarray(0, size)));
      incoming.on('error', () => fail(invalidArgument('body', 'is incomplete')));
    });
  }

  get hasBody(): boolean {
    const { headers } = this.incoming;
    return 'transfer-encoding' in headers || Number(headers['content-length']) > 0;
  }
}

function overloadedError(limit: string): HttpError {
  return new HttpError('OVERLOADED', `the gateway has reached its limit of ${limit}`);
}
