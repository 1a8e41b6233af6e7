/** An append-only log of immutable events, numbered consecutively from 0. */
export interface Stream<E, S = unknown> {
  /** Appends events atomically. Their combined size must fit in one value. */
  append(events: readonly E[], options?: AppendOptions): Promise<Appended>;
  /** Returns the number of events, which is also the position of the next event. */
  length(): Promise<number>;
  /** Iterates over the events in order, including all those acknowledged before the call. */
  read(options?: StreamReadOptions): AsyncIterable<StreamEvent<E>>;
  /**
   * Like `read`, but then keeps delivering new events, once each and in order, even across
   * failures. Throws when `signal` is aborted or the connection is closed. Throws INVALID_ARGUMENT
   * if `from` is past the end or the stream has been shortened, for example by a restore.
   */
  watch(options?: StreamReadOptions): AsyncIterable<StreamEvent<E>>;
  /** Saves a snapshot, unless the stored snapshot covers more events. */
  saveSnapshot(snapshot: StreamSnapshot<S>): Promise<void>;
  /** Returns the snapshot that covers the most events, or undefined if none was saved. */
  loadSnapshot(): Promise<StreamSnapshot<S> | undefined>;
}

export interface AppendOptions {
  /** Appends only if the stream has exactly this many events. Default: no check. */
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

export interface StreamReadOptions {
  /** The position of the first event to read. Default: 0. */
  readonly from?: number | undefined;
  /** Cancels the iteration, which throws CANCELLED. Default: none. */
  readonly signal?: AbortSignal | undefined;
}

export interface StreamEvent<E> {
  readonly position: number;
  readonly event: E;
}

export interface StreamSnapshot<S> {
  readonly state: S;
  /** The number of events included in the state. Pass it as `from` to read the remaining events. */
  readonly length: number;
}
