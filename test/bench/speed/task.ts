/** What a store is asked to do in one timed run. etcd-driver.go reads the same fields. */
export interface Task {
  /**
   * - `put`, `get`: of a key that is drawn uniformly.
   * - `mix`: a put or a get, with equal chances.
   * - `cas`: each caller swaps a key of its own, and expects the version that it wrote last.
   * - `increment`: all callers add 1 to one key, each as a client of its own.
   * - `transaction`: puts three keys, drawn uniformly.
   * - `transaction-and-get`: as `transaction`, and then gets the three keys together.
   * - `watched-transaction`: each caller puts three keys of its own, and waits for a watch of one.
   * - `job`: adds a job, and waits until a worker runs it.
   * - `append`: each caller appends an event to a stream of its own.
   * - `consumed-append`: as `append`, and waits until a consumer applies the event.
   * - `checked-transaction`: as `cas`, but each caller checks and puts three keys in one step.
   * - `callback`: each caller reads and puts three keys of its own, in a transaction callback.
   * - `hot-callback`: each callback adds 1 to a key that all share, and puts a key of its caller.
   * - `scan`: reads 100 keys in order, from one that is drawn uniformly. Only Quorate is asked to.
   * - `range`: reads the keys between two bounds, at a place that is drawn uniformly.
   * - `count`: counts the keys of one of 16 prefixes, which are equally large.
   */
  readonly operation:
    | 'put'
    | 'get'
    | 'mix'
    | 'cas'
    | 'increment'
    | 'transaction'
    | 'transaction-and-get'
    | 'watched-transaction'
    | 'job'
    | 'append'
    | 'consumed-append'
    | 'checked-transaction'
    | 'callback'
    | 'hot-callback'
    | 'scan'
    | 'range'
    | 'count';
  /** For `range`: how many keys lie between the bounds, on average. */
  readonly rangeKeys?: number;
  /**
   * For `range`: Quorate scans this many ranges that it has never scanned, however long that takes.
   * etcd ignores it, because its index is always in memory and its file is mapped.
   */
  readonly firstScans?: number;
  /** etcd reads serializably for `ONE`, and is linearizable in all else. */
  readonly level: 'LINEARIZABLE' | 'QUORUM' | 'ONE';
  readonly inFlight: number;
  /** How many clients share the callers, each with connections of its own. */
  readonly connections: number;
}

/** What a store holds before it is measured. */
export interface Data {
  readonly keys: number;
  readonly valueBytes: number;
  /** Whether the values are JSON documents. Default: random bytes. */
  readonly isJson?: boolean;
}

/** What the callers saw in one timed run. */
export interface Seen {
  /** The number of successful operations. */
  readonly operations: number;
  readonly durationMs: number;
  /** A get that finds nothing counts too, since all keys exist. */
  readonly errors: number;
  readonly firstError?: string | undefined;
  readonly p50Ms: number;
  readonly p99Ms: number;
}

/** Three servers and their client. */
export interface Store {
  readonly hasLevelDb?: boolean;
  readonly name: string;
  readonly pids: readonly number[];
  readonly clientPid: number;
  /** Stores the keys from number `from` on. */
  load(data: Data, from: number): Promise<void>;
  run(task: Task, data: Data, durationMs: number): Promise<Seen>;
  /** How often the servers have read LevelDB so far. */
  countDiskReads?(): Promise<number>;
  stop(): Promise<void>;
}
