// The write side of `kvctl import`: sends puts to the cluster with bounded concurrency, and retries
// them.

import { setMaxListeners } from 'node:events';
import { setTimeout as sleep } from 'node:timers/promises';
import { toLatin1 } from '../../../src/core/bytes.js';
import { KvError } from '../../../src/core/errors.js';
import { MAX_TTL_MS } from '../../../src/core/limits.js';
import type { ImportedExpiry } from './record-expiry.js';

/** What a put resolves to if its target has left the key unchanged. */
export const SKIPPED = Symbol('skipped');

/** The cluster, or a stand-in for it, as in a dry run. */
export interface PutTarget {
  put(key: Uint8Array, value: Uint8Array, expiry?: ImportedExpiry): Promise<unknown>;
}

export interface PumpOptions {
  readonly concurrency: number;
  /** How long a record is retried before the import stops. */
  readonly giveUpMs: number;
  /** Whether no key is offered twice, so that the keys in flight need not be remembered. */
  readonly hasUniqueKeys?: boolean;
  /**
   * Is called when the put of record number `index` has succeeded, or resolved to {@link SKIPPED}.
   */
  onDone(index: number, isSkipped: boolean): void;
  /**
   * Is called when a record is rejected because of its content, such as a value that is too long.
   */
  onRejected(index: number, error: KvError): void;
  /** Is called when a record has expired before it could be stored. */
  onExpired(index: number): void;
  /**
   * Is called with the error when puts begin to fail, and with undefined when they succeed again.
   */
  onRetryingChange(error: KvError | undefined): void;
  /**
   * Is called once, when `error` stops the import. The next `offer` or `drain` throws that error.
   */
  onFailure(error: unknown, index: number): void;
}

/** Bounds the total size of the values in flight, and thereby memory use. */
const MAX_BYTES_IN_FLIGHT = 32 * 1024 * 1024;
const INITIAL_BACKOFF_MS = 100;
const MAX_BACKOFF_MS = 2_000;

/**
 * Runs many puts concurrently, and retries each until it is acknowledged.
 *
 * If two records have the same key, the later one must win. But a retry gets a new version, so a
 * retry of the earlier record could overwrite the later one. Two puts of the same key are therefore
 * never in flight together.
 */
export class ImportPump {
  /** Whether any attempt of a put has succeeded, or failed with an unknown outcome. */
  mayHaveWritten = false;
  readonly #keysInFlight = new Set<string>();
  #putsInFlight = 0;
  #bytesInFlight = 0;
  #failure: unknown;
  #isRetrying = false;
  /** Resolves the promise that `waitForPut` has returned. */
  #wake: (() => void) | undefined;
  readonly #stop = new AbortController();

  constructor(
    private readonly target: PutTarget,
    private readonly options: PumpOptions,
  ) {
    // Each put that waits for a retry listens to the signal.
    setMaxListeners(options.concurrency, this.#stop.signal);
  }

  /**
   * Starts a put and returns undefined. If the put cannot start yet, it returns a promise instead,
   * and the caller must offer the record again once that resolves. Throws the error that has
   * stopped the import, if any.
   */
  offer(
    index: number,
    key: Uint8Array,
    value: Uint8Array,
    expiry?: ImportedExpiry,
  ): Promise<void> | undefined {
    if (this.#failure !== undefined) throw this.#failure;
    if (this.#stop.signal.aborted) throw new Error('the import was stopped');
    const latin1Key = this.options.hasUniqueKeys ? undefined : toLatin1(key);
    if (
      this.#putsInFlight >= this.options.concurrency ||
      (this.#bytesInFlight > 0 && this.#bytesInFlight + value.length > MAX_BYTES_IN_FLIGHT) ||
      (latin1Key !== undefined && this.#keysInFlight.has(latin1Key))
    ) {
      return this.waitForPut();
    }
    if (latin1Key !== undefined) this.#keysInFlight.add(latin1Key);
    this.#putsInFlight++;
    this.#bytesInFlight += value.length;
    this.#putUntilDone(index, key, value, expiry).then(
      () => this.#onPutFinished(latin1Key, value.length),
      (error: unknown) => {
        this.#fail(error, index);
        this.#onPutFinished(latin1Key, value.length);
      },
    );
    return undefined;
  }

  /** Resolves when the next put finishes. A put must be in flight, and only one caller may wait. */
  waitForPut(): Promise<void> {
    return new Promise((resolve) => {
      this.#wake = resolve;
    });
  }

  /** Resolves when no put is in flight. Throws the error that has stopped the import. */
  async drain(): Promise<void> {
    while (this.#putsInFlight > 0) await this.waitForPut();
    if (this.#failure !== undefined) throw this.#failure;
  }

  /** Stops retries and new puts. Puts in flight still wait for their responses. */
  stop(): void {
    this.#stop.abort();
  }

  async #putUntilDone(
    index: number,
    key: Uint8Array,
    value: Uint8Array,
    expiry: ImportedExpiry | undefined,
  ): Promise<void> {
    const startedAtMs = performance.now();
    for (let pauseMs = INITIAL_BACKOFF_MS; ; pauseMs = Math.min(pauseMs * 2, MAX_BACKOFF_MS)) {
      try {
        const result = await this.target.put(key, value, expiry);
        this.mayHaveWritten ||= result !== SKIPPED;
        this.#updateRetrying(undefined);
        this.options.onDone(index, result === SKIPPED);
        return;
      } catch (error) {
        if (!(error instanceof KvError)) throw error;
        this.mayHaveWritten ||= error.outcome === 'unknown';
        if (isRecordError(error)) {
          if (hadExpired(error, expiry)) this.options.onExpired(index);
          else this.options.onRejected(index, error);
          return;
        }
        const hasTimedOut = performance.now() - startedAtMs >= this.options.giveUpMs;
        if (!error.retryable || hasTimedOut) throw error;
        this.#updateRetrying(error);
        const { signal } = this.#stop;
        // If the import stops during the pause, throw the put's error instead of an abort error.
        await sleep(pauseMs, undefined, { signal }).catch(() => Promise.reject(error));
      }
    }
  }

  #fail(error: unknown, index: number): void {
    this.stop();
    if (this.#failure !== undefined) return;
    this.#failure = error;
    this.options.onFailure(error, index);
  }

  /** Reports a change between succeeding (`error` is undefined) and retrying. */
  #updateRetrying(error: KvError | undefined): void {
    if (this.#isRetrying === (error !== undefined)) return;
    this.#isRetrying = !this.#isRetrying;
    this.options.onRetryingChange(error);
  }

  #onPutFinished(latin1Key: string | undefined, valueBytes: number): void {
    if (latin1Key !== undefined) this.#keysInFlight.delete(latin1Key);
    this.#putsInFlight--;
    this.#bytesInFlight -= valueBytes;
    this.#wake?.();
    this.#wake = undefined;
  }
}

/**
 * Returns whether a record was rejected because it had expired. An expiry time is rejected either
 * because it is in the past, or because it is over ten years (`MAX_TTL_MS`) away. The test uses the
 * midpoint between those cases, so this clock need not agree with the SDK's.
 */
function hadExpired(error: KvError, expiry: ImportedExpiry | undefined): boolean {
  if (expiry === undefined || !('expiresAtMs' in expiry)) return false;
  const isNearerToPast = expiry.expiresAtMs < Date.now() + MAX_TTL_MS / 2;
  return isNearerToPast && error.field === 'expiresAtMs';
}

/** Returns whether the record itself was rejected, so that other records may still succeed. */
function isRecordError({ field }: KvError): boolean {
  return field === 'key' || field === 'value' || field === 'expiresAtMs';
}
