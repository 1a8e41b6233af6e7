/// <reference lib="esnext.disposable" preserve="true" />

import { KvError } from '../../../core/errors.js';
import { recognizeInAllCopies } from '../../../core/realms.js';
import type { StopOptions } from './queues.js';
import type { TransactionContext } from './transactions.js';

/**
 * An append-only log of events, numbered consecutively from 0, or from where its deletion has left
 * off. `S` is the type of its snapshot's state, `V` is the value type of its Kv, and `In` is the
 * input type of its schema.
 */
export interface Stream<E, S = unknown, V = unknown, In = never> {
  /**
   * Appends events atomically. Their combined size must fit in one value.
   * @throws {@link StreamTrimmedError} if you pass an `id`, and the position `expected` is trimmed.
   */
  append(events: readonly (E | In)[], options?: AppendOptions): Promise<Appended>;
  /** Returns the position of the next event. Trimmed and deleted events still count. */
  length(): Promise<number>;
  /**
   * Iterates over the events in order, including all those acknowledged before the call.
   * @throws {@link StreamTrimmedError} if `from` is trimmed, or a trim overtakes a forward read.
   * @throws {@link StreamReplacedError} if the position or `cursor` is from before a deletion, or a
   * deletion overtakes the read.
   */
  read(options?: StreamReadOptions): AsyncIterable<StreamEvent<E>>;
  /**
   * Like `read`, but then keeps delivering new events, once each and in order, even across
   * failures. Throws when `signal` is aborted or the connection is closed. Throws INVALID_ARGUMENT
   * if `from` is past the end or the stream has been shortened, for example by a restore.
   */
  watch(options?: StreamWatchOptions): AsyncIterable<StreamEvent<E>>;
  /**
   * Removes the oldest events. Positions, the length and the snapshot do not change. If the call
   * fails, repeat it.
   * @throws REFUSED if a redaction has deleted or shortened the snapshot, until it is saved again.
   */
  trim(options: TrimOptions): Promise<Trimmed>;
  /**
   * Replaces the event at `position`, and atomically deletes the snapshot if it covers that event.
   * Watchers and consumers that have passed the event do not get it again.
   * @throws {@link StreamTrimmedError} if the position is trimmed.
   * @throws INVALID_ARGUMENT if it would delete the snapshot of a trimmed stream. Pass `snapshot`.
   */
  redact(position: number, replacement: E | In, options?: RedactOptions<S>): Promise<void>;
  /**
   * Deletes the stream's events and snapshot. The deletion takes one position, and a later append
   * continues after it. Writers and consumers may keep running. If the call fails, repeat it.
   */
  delete(options?: { readonly signal?: AbortSignal | undefined }): Promise<void>;
  /** Starts a consumer of this stream. See {@link StreamSet.consume}. */
  consume<T = V>(name: string, options: ConsumeOptions<E, T>): Consumer;
  /**
   * Saves a snapshot, unless the stored snapshot covers more events.
   * @throws {@link StreamReplacedError} if its length is from before a deletion.
   */
  saveSnapshot(snapshot: StreamSnapshot<S>): Promise<void>;
  /** Returns the snapshot that covers the most events, or undefined if none was saved. */
  loadSnapshot(): Promise<StreamSnapshot<S> | undefined>;
}

export interface AppendOptions {
  /**
   * Appends only if the stream has exactly this length. 0 also matches a stream that has had no
   * append since its deletion. Default: no check.
   */
  readonly expected?: number | undefined;
  /**
   * An idempotency key, which requires `expected`. Repeating a call that took effect, for example
   * after an unknown outcome, reports success without appending again. Default: none.
   */
  readonly id?: string | undefined;
  /** Cancels the call, which rejects with CANCELLED. Default: none. */
  readonly signal?: AbortSignal | undefined;
}

export interface Appended {
  /** False if the stream did not have the expected length. */
  readonly appended: boolean;
  /** The stream's length after the append, or its actual length if `expected` did not match. */
  readonly length: number;
}

export interface StreamWatchOptions {
  /** The position of the first event to read. Default: the oldest event that is left. */
  readonly from?: number | undefined;
  /**
   * Continues after the event that has this `cursor`, in the direction of the read. Unlike a
   * position, it is refused even after the deleted stream has been purged. Default: none.
   */
  readonly cursor?: string | undefined;
  /** Cancels the iteration, which throws CANCELLED. Default: none. */
  readonly signal?: AbortSignal | undefined;
}

export interface StreamReadOptions extends StreamWatchOptions {
  /** Reads from `from`, or else the newest event, back to the oldest. Default: false. */
  readonly reverse?: boolean | undefined;
  /**
   * Instead of `from`, starts a reverse read before this position. The read is empty if no older
   * event is left. Default: none.
   */
  readonly before?: number | undefined;
  /** The maximum number of events, at least 1. Default: no limit. */
  readonly limit?: number | undefined;
}

export interface StreamEvent<E> {
  readonly position: number;
  readonly event: E;
  /** Set by `read` and `watch`. Pass it as their option `cursor` to continue after this event. */
  readonly cursor?: string;
}

export interface StreamSnapshot<S> {
  readonly state: S;
  /** The number of events included in the state. Pass it as `from` to read the remaining events. */
  readonly length: number;
}

/** Selects the events to remove. Give exactly one of `keepLast`, `before` and `olderThanMs`. */
export interface TrimOptions {
  /** Keeps this many of the newest events, 0 or more. Default: none. */
  readonly keepLast?: number | undefined;
  /** Removes the events before this position, 0 to the stream's length. Default: none. */
  readonly before?: number | undefined;
  /** Removes the events that were appended longer ago than this, 0 or more. Default: none. */
  readonly olderThanMs?: number | undefined;
  /** Cancels the call, which rejects with CANCELLED. Default: none. */
  readonly signal?: AbortSignal | undefined;
}

export interface RedactOptions<S> {
  /**
   * A cleaned snapshot, which atomically replaces the stored one. It is required if that covers
   * the event, and the stream is trimmed. Default: none.
   */
  readonly snapshot?: StreamSnapshot<S> | undefined;
}

export interface Trimmed {
  /** The number of events that this call has trimmed. */
  readonly removed: number;
  /** The position of the oldest event that is left, or the stream's length if there is none. */
  readonly oldest: number;
}

export interface PurgeOptions {
  /**
   * Purges the streams that were deleted longer ago than this, at least 7,200,000 (two hours).
   * Choose more than the time for which your application keeps a position or a length.
   */
  readonly olderThanMs: number;
  /** Is called after each stream, with the counts so far. Default: none. */
  readonly onProgress?: ((counts: Purged) => void) | undefined;
  /** Cancels the call, which rejects with CANCELLED. Default: none. */
  readonly signal?: AbortSignal | undefined;
}

export interface Purged {
  /** The number of deleted streams whose keys this call has removed. */
  readonly purged: number;
  /** The number of deleted streams that are left for a later call. */
  readonly kept: number;
  /** The number of streams that are not deleted. */
  readonly live: number;
}

/** The streams whose names start with a prefix. */
export interface StreamSet<E, V = unknown> {
  /** Lists the streams that have had an event and are not deleted, in the order of their keys. */
  list(options?: { readonly signal?: AbortSignal | undefined }): AsyncIterable<StreamInfo>;
  /**
   * Removes the few keys that each deleted stream leaves, so that its name starts at position 0
   * again. Writers and consumers may keep running. If the call fails, repeat it.
   */
  purge(options: PurgeOptions): Promise<Purged>;
  /**
   * Starts a consumer, which gets every event in order within its stream. Its position in each
   * stream is stored under `name`, so a new name starts afresh, at `from`. Any number of processes
   * may start the same consumer: one is active, and the others wait to take over.
   */
  consume(name: string, options: ConsumeOptions<E, V>): Consumer;
}

export interface StreamInfo {
  /** The full name, as `kv.stream` takes it. */
  readonly name: string;
  /** The position of the oldest event that is left, or `length` if there is none. */
  readonly oldest: number;
  readonly length: number;
}

export interface ConsumedEvent<E> extends StreamEvent<E> {
  /** The full name of the event's stream. */
  readonly stream: string;
}

/**
 * Give exactly one of `apply` and `handle`. If it throws, it is called again with the same event.
 */
export interface ConsumeOptions<E, V = unknown> {
  /**
   * Applies an event exactly once: its writes commit together with the consumer's position. Like
   * any transaction's callback, it may run several times. It can use 31 keys. Default: none.
   */
  readonly apply?: ((event: ConsumedEvent<E>, tx: TransactionContext<V>) => unknown) | undefined;
  /**
   * Handles an event at least once, for an effect outside the store. `signal` is aborted when the
   * timeout of `stop` elapses, this instance loses its lock, or the connection is closed. The event
   * is then repeated, even if the call returns. `id` is the event's idempotency key. Default: none.
   */
  readonly handle?:
    | ((
        event: ConsumedEvent<E>,
        context: { readonly signal: AbortSignal; readonly id: string },
      ) => unknown)
    | undefined;
  /**
   * With `'now'`, the consumer skips the events that were appended before this call. It counts only
   * at the first start of the name on these streams, by any instance. If the name began with
   * `'now'` on other streams, the time of that start applies. Default: `'beginning'`.
   */
  readonly from?: 'beginning' | 'now' | undefined;
  /** The maximum number of streams to work on at once, 1 to 1,000. Default: 16. */
  readonly concurrency?: number | undefined;
  /**
   * The maximum number of events that `apply` gets in one transaction, 1 to 100. An event that reads
   * without `tx`, as a scan does, gets a transaction of its own. Default: 100.
   */
  readonly batchSize?: number | undefined;
  /** How soon another instance takes over after a crash, 100 to 86,400,000. Default: 10,000. */
  readonly leaseMs?: number | undefined;
  /**
   * Called after each failure, with the stream and position if they are known. The consumer keeps
   * running. A {@link StreamTrimmedError} means that it skips events that were trimmed or deleted
   * before it got them. Default: emit a process warning, except for requests that can be retried.
   */
  readonly onError?:
    | ((error: unknown, at?: { readonly stream: string; readonly position: number }) => unknown)
    | undefined;
}

export interface Consumer extends AsyncDisposable {
  /**
   * Returns the consumer's progress, whichever instance is active. This takes time in proportion to
   * the number of streams, and is not a consistent snapshot.
   */
  status(): Promise<ConsumerStatus>;
  /**
   * Lets the running calls of `apply` or `handle` finish for up to `timeoutMs`, aborts the rest,
   * and lets another instance take over. Inside a transaction's callback, such as `apply`, it does
   * not wait.
   */
  stop(options?: StopOptions): Promise<void>;
  /** This form lets you pass `stop` as a listener. */
  stop(): Promise<void>;
}

export interface ConsumerStatus {
  /** The number of events that the consumer has yet to get. */
  readonly lag: number;
  /** The number of events that were trimmed or deleted before the consumer got them. */
  readonly missed: number;
  /** The number of streams whose next event is failing. */
  readonly failing: number;
  /** The newest error among the failing streams. */
  readonly lastError: ConsumerFailure | undefined;
}

export interface ConsumerFailure {
  readonly stream: string;
  readonly position: number;
  readonly message: string;
  /** When the event first failed with this message, in Unix milliseconds. */
  readonly sinceMs: number;
}

/** An INVALID_ARGUMENT error: an event that was needed has been trimmed. */
export class StreamTrimmedError extends KvError {
  readonly stream: string;
  /** The position that was needed. */
  readonly position: number;
  /** The position of the oldest event that is left. */
  readonly oldest: number;

  constructor(field: string, stream: string, position: number, oldest: number) {
    super(
      'INVALID_ARGUMENT',
      `${field}: the event at ${position} of the stream ${JSON.stringify(stream)} was trimmed; the oldest position is ${oldest}`,
      { advice: `Continue from ${oldest}, or from the stream's snapshot if it has one.` },
    );
    this.stream = stream;
    this.position = position;
    this.oldest = oldest;
  }
}

/**
 * An INVALID_ARGUMENT error: the events that a reader has seen are no longer those of the stream,
 * which was deleted or restored.
 */
export class StreamReplacedError extends KvError {
  constructor(field: string | undefined, problem: string, advice: string) {
    super('INVALID_ARGUMENT', field === undefined ? problem : `${field}: ${problem}`, { advice });
  }
}

/**
 * An INVALID_ARGUMENT error: a transaction's callback expects the same wrong length of a stream
 * twice.
 */
export class StreamConflictError extends KvError {
  readonly stream: string;
  /** The actual length. */
  readonly length: number;

  constructor(stream: string, expected: number, length: number) {
    super(
      'INVALID_ARGUMENT',
      `expected: the stream ${JSON.stringify(stream)} has the length ${length}, not ${expected}`,
      { advice: 'Nothing was written. Read the newer events, and decide again.' },
    );
    this.stream = stream;
    this.length = length;
  }
}

recognizeInAllCopies(StreamTrimmedError, 'StreamTrimmedError');
recognizeInAllCopies(StreamReplacedError, 'StreamReplacedError');
recognizeInAllCopies(StreamConflictError, 'StreamConflictError');
