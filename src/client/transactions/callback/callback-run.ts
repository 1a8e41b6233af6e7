// `kv.transaction(callback)` is optimistic, so it may run its callback several times. A
// `CallbackRun` is one such run. Keys are identified by *names*, which are their bytes as Latin-1
// strings.

import { KvError } from '../../../core/errors.js';
import {
  MAX_TRANSACTION_KEYS,
  type ItemWrite,
  type ValueWithExpiry,
} from '../../../core/transactions/transaction.js';
import { nextTurn } from '../../../io/ports/timers.js';
import type { RetryContext } from '../coalescing/retry-context.js';
import { RunningCallback } from '../../api/running-callback.js';
import { linkToSignal, unlinkFromSignal } from '../../../core/signals.js';
import { ValueEditor } from '../updates/value-editor.js';
import type { PatternInsert } from '../inserts.js';
import type { PendingCommit } from './pending-commit.js';
import { PendingWrites } from './pending-writes.js';
import type { Run } from './shared-commit.js';

type StoredValue = ValueWithExpiry | undefined;
type Callback<T> = (run: CallbackRun<T>, buffer: PendingWrites) => T | PromiseLike<T>;

/** Starts the callback on construction, and tracks its reads, writes and result. */
export class CallbackRun<T> implements Run {
  readonly reads = new Map<string, StoredValue>();
  /** Empty unless the callback has returned. */
  writes: ReadonlyMap<string, ItemWrite> = new Map();
  /** The queue jobs and stream appends. The commit expands them into writes of keys. */
  readonly inserts: PatternInsert[] = [];
  /** The number of keys that `inserts` will use. */
  extraKeyCount = 0;
  /** Set if an append expected the wrong length of its stream, so the callback must run again. */
  mustRerun = false;
  /** Whether the callback has tried to use too many keys, even if it caught the error. */
  hasExceededKeyLimit = false;
  /** Resolves when the callback has ended, or when `failure` is set. Never rejects. */
  readonly ended: Promise<void>;
  hasEnded = false;
  /**
   * An error that fails the transaction even if the callback catches it: a failed read, a timeout
   * or a misuse of `tx` or `kv`. Code that the callback did not await can still misuse `tx` after the run
   * has ended, so check this field one event loop turn after the end.
   */
  failure: KvError | undefined;
  /** What the callback returned or threw. Undefined while it is running. */
  #outcome: PromiseSettledResult<T> | undefined;
  /**
   * Whether the run was aborted while it was waiting for the application's code, not for a read.
   */
  #wasAbortedInCallback = false;
  /** How long the run took, including its reads. */
  durationMs = 0;
  readonly #startedMs: number;
  readonly #usedKeyNames = new Set<string>();
  readonly #startedReads = new Map<string, Promise<StoredValue>>();
  #readsInFlight = 0;
  #resolveEnded: () => void = () => undefined;
  readonly #cancelTimer: () => void;

  constructor(
    /** The deadline, abort signal and conflict count of the whole transaction. */
    private readonly retry: RetryContext,
    /**
     * Serves the run's reads, which see the writes of earlier transactions that share this commit.
     */
    readonly source: PendingCommit,
    callback: Callback<T>,
  ) {
    this.#startedMs = retry.connection.nowMs();
    this.ended = new Promise((resolve) => (this.#resolveEnded = resolve));
    // If a read is in flight at the deadline, let the read's error end the run, because that error
    // is more informative.
    this.#cancelTimer = retry.connection.deadlines.after(retry.remainingMs, () => {
      if (this.#readsInFlight === 0) this.abort();
    });
    if (retry.signal !== undefined) linkToSignal(retry.signal, this);
    if (retry.mustStop()) this.#end(retry.buildError());
    else void this.#run(callback);
  }

  get running(): Promise<void> | undefined {
    return this.hasEnded ? undefined : this.ended;
  }

  get hasWrites(): boolean {
    return this.writes.size > 0 || this.inserts.length > 0;
  }

  /** Returns what the callback returned, or throws what it threw. */
  async result(): Promise<T> {
    // Code that the callback did not await may still set `failure`. For a run with writes, the
    // commit has already waited for that.
    if (!this.hasWrites) {
      await nextTurn(this.retry.connection.timers);
      if (this.failure) throw this.failure;
    }
    const outcome = this.#outcome as PromiseSettledResult<T>;
    if (outcome.status === 'rejected') throw outcome.reason;
    return outcome.value;
  }

  /** Ends the run on timeout or cancellation. The callback may continue, but cannot use `tx`. */
  abort(): void {
    const { retry } = this;
    this.#wasAbortedInCallback = this.isInCallback;
    this.#end(
      this.#wasAbortedInCallback && !retry.signal?.aborted
        ? this.buildTimeoutError()
        : retry.buildError(),
    );
  }

  /** Whether the run is waiting, or was aborted while waiting, for the application's own code. */
  get isInCallback(): boolean {
    return this.hasEnded ? this.#wasAbortedInCallback : !this.#outcome && this.#readsInFlight === 0;
  }

  buildTimeoutError(): KvError {
    const { connection, plan, conflicts } = this.retry;
    const runMs = Math.round(connection.nowMs() - this.#startedMs);
    const facts = `its last run had taken ${runMs} ms${conflicts > 0 ? `; earlier conflicts: ${conflicts}` : ''}`;
    const message = `the callback had not returned after ${plan.timeoutMs} ms (${facts}); nothing was written`;
    const advice =
      'Move slow work, and updates that do not use tx, out of the callback. Or raise timeoutMs.';
    return new KvError('TIMED_OUT', message, { advice });
  }

  /**
   * Counts keys toward the transaction's limit. Throws if they exceed it, or if the callback has
   * ended.
   */
  reserveKeys(names: readonly string[], insertKeyCount = 0): void {
    if (this.#outcome !== undefined || this.hasEnded) throw this.failure ?? this.#failUseAfterEnd();
    const count =
      new Set([...this.#usedKeyNames, ...names]).size + this.extraKeyCount + insertKeyCount;
    if (count > MAX_TRANSACTION_KEYS) {
      this.hasExceededKeyLimit = true;
      const problem = `a transaction can use ${MAX_TRANSACTION_KEYS} keys, but this one needs at least ${count}`;
      const advice = 'Split the transaction. Reads, writes, jobs and appends all count as keys.';
      throw new KvError('INVALID_ARGUMENT', `keys: ${problem}`, { advice });
    }
    for (const name of names) this.#usedKeyNames.add(name);
    this.extraKeyCount += insertKeyCount;
  }

  /** Returns the value that a key had before this run. Each key is read only once. */
  read(name: string): Promise<StoredValue> {
    const reading = this.#startedReads.get(name) ?? this.#readFromSource(name);
    this.#startedReads.set(name, reading);
    return reading;
  }

  async #readFromSource(name: string): Promise<StoredValue> {
    this.#readsInFlight++;
    try {
      const value = await this.source.read(this.retry, name);
      // A read that completes after the callback has ended cannot have influenced its result.
      if (this.#outcome === undefined) this.reads.set(name, value);
      return value;
    } catch (error) {
      // End the run. Otherwise the callback could catch the error and commit a decision that no
      // version check protects.
      if (this.#outcome === undefined) this.#end(error as KvError);
      throw error;
    } finally {
      this.#readsInFlight--;
      if (this.retry.mustStop()) this.#end(this.retry.buildError());
    }
  }

  async #run(callback: Callback<T>): Promise<void> {
    // The editor marks the objects that the callback reads, to recognize their copies.
    // `removeTrackers` removes those marks before the application gets a result.
    const editor = new ValueEditor(this.retry.connection);
    const buffer = new PendingWrites(this, editor);
    // It refuses writes through `kv` until the callback has settled, even if the run ends earlier.
    const running = new RunningCallback((refusal) => this.#end(refusal));
    try {
      const value = editor.removeTrackers(await running.run(() => callback(this, buffer)));
      this.writes = buffer.buildWrites();
      this.#outcome = { status: 'fulfilled', value };
    } catch (reason) {
      // A callback that throws writes nothing. Its reads are kept, because they must still be
      // validated.
      this.#outcome = { status: 'rejected', reason: editor.removeTrackers(reason) };
      this.inserts.length = 0;
      this.extraKeyCount = 0;
      return this.#end();
    } finally {
      running.end();
    }
    // Code that the callback did not await, as in `forEach(async ...)`, may be about to write. Wait
    // for the reads of that code: if the code then uses `tx`, `reserveKeys` fails the transaction.
    if (this.#readsInFlight > 0) await Promise.allSettled(this.#startedReads.values());
    this.#end();
  }

  /**
   * Fails the run because `tx` was used too late, and returns the error for the caller to throw.
   */
  #failUseAfterEnd(): KvError {
    const error = new KvError('INVALID_ARGUMENT', 'tx: was used after its callback had ended', {
      advice: 'Await every use of tx inside the callback, and do not keep tx for later.',
    });
    this.#end();
    if (this.#outcome?.status === 'fulfilled') this.failure = error;
    return error;
  }

  #end(failure?: KvError): void {
    if (this.hasEnded) return;
    this.hasEnded = true;
    this.durationMs = this.retry.connection.nowMs() - this.#startedMs;
    this.failure = failure;
    this.#cancelTimer();
    if (this.retry.signal !== undefined) unlinkFromSignal(this.retry.signal, this);
    this.#resolveEnded();
  }
}
