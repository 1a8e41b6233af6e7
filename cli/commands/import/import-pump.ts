import { setMaxListeners } from 'node:events';
import { setTimeout as sleep } from 'node:timers/promises';
import { latin1Of } from '../../../src/core/bytes.js';
import { KvError } from '../../../src/core/errors.js';
import { MAX_TTL_MS } from '../../../src/core/limits.js';
import type { ImportedExpiry } from './record-expiry.js';

/** What a put resolves to if its target has left the key as it is. */
export const SKIPPED = Symbol('skipped');

/** The cluster, or what stands for it in a dry run. */
export interface PutTarget {
  put(key: Uint8Array, value: Uint8Array, expiry?: ImportedExpiry): Promise<unknown>;
}

export interface PumpOptions {
  readonly concurrency: number;
  /** How long a record is retried before the import stops. */
  readonly giveUpMs: number;
  onDone(index: number, isSkipped: boolean): void;
  /** A record was refused because of its content, such as a value that is too long. */
  onRejected(index: number, error: KvError): void;
  /** A record had expired before it was stored. */
  onExpired(index: number): void;
  /** Puts have begun to fail, or succeed again (undefined). */
  onTrouble(error: KvError | undefined): void;
  /** The import stops because of `error`. Called once. The next call of the pump throws `error`. */
  onFailure(error: unknown, index: number): void;
}

/** Bounds the values of all puts in flight, and so memory. */
const MAX_BYTES_UNDER_WAY = 32 * 1024 * 1024;
const FIRST_PAUSE_MS = 100;
const LONGEST_PAUSE_MS = 2_000;

/**
 * Runs many puts at the same time, and retries each until it is acknowledged.
 *
 * Of two records with the same key, the later one must win. But a retry gets a new version, so a
 * retry of the earlier record could win over the later one. That is why two puts of the same key
 * are never in flight together.
 */
export class ImportPump {
  readonly #keys = new Set<string>();
  #bytes = 0;
  #failure: unknown;
  #troubled = false;
  #wake: (() => void) | undefined;
  readonly #stop = new AbortController();

  constructor(
    private readonly kv: PutTarget,
    private readonly options: PumpOptions,
  ) {
    // Each put that waits for a retry listens to the signal.
    setMaxListeners(options.concurrency, this.#stop.signal);
  }

  /**
   * Starts a put, and returns undefined. If there is no room for it yet, returns a promise instead:
   * offer the record again once that resolves. Throws the error that has stopped the import.
   */
  offer(
    index: number,
    key: Uint8Array,
    value: Uint8Array,
    expiry?: ImportedExpiry,
  ): Promise<void> | undefined {
    if (this.#failure !== undefined) throw this.#failure;
    if (this.#stop.signal.aborted) throw new Error('the import was stopped');
    const name = latin1Of(key);
    if (
      this.#keys.size >= this.options.concurrency ||
      (this.#bytes > 0 && this.#bytes + value.length > MAX_BYTES_UNDER_WAY) ||
      this.#keys.has(name)
    ) {
      return this.ended();
    }
    this.#keys.add(name);
    this.#bytes += value.length;
    void this.#putUntilDone(index, key, value, expiry)
      .catch((error: unknown) => this.#fail(error, index))
      .then(() => this.#ended(name, value.length));
    return undefined;
  }

  /** Resolves when the next put ends. A put must be in flight, and only one caller may wait. */
  ended(): Promise<void> {
    return new Promise((resolve) => {
      this.#wake = resolve;
    });
  }

  /** Resolves when no put is in flight. Throws the error that has stopped the import. */
  async drain(): Promise<void> {
    while (this.#keys.size > 0) await this.ended();
    if (this.#failure !== undefined) throw this.#failure;
  }

  /** Stops retries and new puts. Puts in flight still get their answers. */
  stop(): void {
    this.#stop.abort();
  }

  async #putUntilDone(
    index: number,
    key: Uint8Array,
    value: Uint8Array,
    expiry: ImportedExpiry | undefined,
  ): Promise<void> {
    const beganMs = performance.now();
    for (let pauseMs = FIRST_PAUSE_MS; ; pauseMs = Math.min(pauseMs * 2, LONGEST_PAUSE_MS)) {
      try {
        const result = await this.kv.put(key, value, expiry);
        this.#setTrouble(undefined);
        this.options.onDone(index, result === SKIPPED);
        return;
      } catch (error) {
        if (!(error instanceof KvError)) throw error;
        if (isAboutTheRecord(error)) {
          if (hadExpired(error, expiry)) this.options.onExpired(index);
          else this.options.onRejected(index, error);
          return;
        }
        const isLate = performance.now() - beganMs >= this.options.giveUpMs;
        if (!error.retryable || isLate) throw error;
        this.#setTrouble(error);
        const { signal } = this.#stop;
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

  #setTrouble(error: KvError | undefined): void {
    if (this.#troubled === (error !== undefined)) return;
    this.#troubled = !this.#troubled;
    this.options.onTrouble(error);
  }

  #ended(name: string, valueBytes: number): void {
    this.#keys.delete(name);
    this.#bytes -= valueBytes;
    this.#wake?.();
    this.#wake = undefined;
  }
}

/**
 * Whether a record was refused because it had expired. The other reason is an expiry more than ten
 * years away. Both are so far apart that our clock need not agree with that of the SDK.
 */
function hadExpired(error: KvError, expiry: ImportedExpiry | undefined): boolean {
  if (expiry === undefined || !('expiresAtMs' in expiry)) return false;
  const isPast = expiry.expiresAtMs < Date.now() + MAX_TTL_MS / 2;
  return isPast && error.field === 'expiresAtMs';
}

/** Whether the record itself was refused, so that others may still succeed. */
function isAboutTheRecord({ field }: KvError): boolean {
  return field === 'key' || field === 'value' || field === 'expiresAtMs';
}
