/** Events in one order, at the positions 0, 1, 2, ... without gaps. They never change. */
export interface Stream<E, S = unknown> {
  /** Appends all of the events or none. Together they must fit in one value. */
  append(events: readonly E[], options?: AppendOptions): Promise<Appended>;
  /** The number of events, which is the position of the next one. */
  length(): Promise<number>;
  /** The events in order: at least all that were acknowledged before the call. */
  read(options?: StreamReadOptions): AsyncIterable<StreamEvent<E>>;
  /**
   * As `read`, and then each new event: once, in order, also across failures. Throws when `signal`
   * fires or the connection is closed, and INVALID_ARGUMENT if the stream has been set back, as by
   * a restore. A `from` beyond the end counts as that.
   */
  watch(options?: StreamReadOptions): AsyncIterable<StreamEvent<E>>;
  /** Keeps the snapshot, unless one of more events is there. */
  saveSnapshot(snapshot: StreamSnapshot<S>): Promise<void>;
  /** The saved snapshot with the most events; undefined if there is none. */
  loadSnapshot(): Promise<StreamSnapshot<S> | undefined>;
}

export interface AppendOptions {
  /** Appends only if the stream has exactly this many events. Default: at any length. */
  readonly expected?: number | undefined;
  /**
   * Names this append; needs `expected`. If the same call is made again, as after an unknown
   * outcome, it reports success and appends nothing more. Default: none.
   */
  readonly id?: string | undefined;
  /** Makes the call reject with CANCELLED. Default: none. */
  readonly signal?: AbortSignal | undefined;
}

export interface Appended {
  /** False if the stream did not have the expected length. */
  readonly appended: boolean;
  /** The length after these events, or the length that was found instead of the expected one. */
  readonly length: number;
}

export interface StreamReadOptions {
  /** The position of the first event. Default: 0. */
  readonly from?: number | undefined;
  /** Ends the iteration with CANCELLED. Default: none. */
  readonly signal?: AbortSignal | undefined;
}

export interface StreamEvent<E> {
  readonly position: number;
  readonly event: E;
}

export interface StreamSnapshot<S> {
  readonly state: S;
  /** How many events the state includes. Read on `from` there. */
  readonly length: number;
}
