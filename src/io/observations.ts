/** What nodes record about their work. The messages of the same names in the proto file match. */

/** A histogram. `counts[i]` is for bucket `i` alone; the last bucket has no upper bound. */
export interface Durations {
  readonly counts: number[];
  readonly sumMs: number;
}

/** Counters run since the start of the node. There are no keys in here. */
export interface LoadStatus {
  readonly requests: { operation: string; code: string; count: number }[];
  readonly durations: { operation: string; level: string; took: Durations }[];
  readonly disk: DiskLoad;
  readonly loop: LoopLoad;
  readonly resources: Resources;
  readonly peers: PeerLoad[];
  readonly commitRecords: number;
  readonly commitWaiting: number;
  readonly hedges: number;
  readonly clientConnections: number;
  readonly spansDropped: number;
}

export interface DiskLoad {
  readonly wait: Durations;
  readonly lookup: Durations;
  readonly sync: Durations;
  readonly reads: Durations;
  /** For how long the present group commit has been running; 0 if there is none. */
  readonly committingMs: number;
}

export interface LoopLoad {
  readonly delay: Durations;
  /** The longest delay of the last minute. */
  readonly worstMs: number;
}

/** 0 stands for what the system does not tell. */
export interface Resources {
  readonly diskFreeBytes: number;
  readonly diskSizeBytes: number;
  /** With only so many free bytes, the node takes no new data. */
  readonly diskReservedBytes: number;
  readonly heapBytes: number;
  readonly heapLimitBytes: number;
  readonly residentBytes: number;
  readonly memoryLimitBytes: number;
  /** The setting `memory`, and for how many keys its index has room. */
  readonly memorySettingBytes: number;
  readonly indexCapacity: number;
  readonly openFiles: number;
  readonly maxFiles: number;
  readonly cpuMs: number;
  readonly loopBusyMs: number;
  readonly startedAtMs: number;
}

/** What has not happened yet counts from the start of the node. */
export interface PeerLoad {
  readonly nodeId: string;
  readonly readP99Ms: number;
  /** Since the last ping from the peer. */
  readonly heardAgoMs: number;
  /** Since the two were last found or made equal; 0 if they share no partition. */
  readonly repairedAgoMs: number;
}

export interface Span {
  /** Ids are hexadecimal. */
  readonly traceId: string;
  readonly spanId: string;
  readonly parentId: string;
  readonly name: string;
  readonly kind: 'INTERNAL' | 'SERVER' | 'CLIENT';
  readonly node: string;
  /** On the wall clock of that node. */
  readonly atMs: number;
  readonly tookMs: number;
  /** An error code, or empty. */
  readonly error: string;
  /** The attributes, by their type. */
  readonly texts: Record<string, string>;
  readonly numbers: Record<string, number>;
}

export interface LoggedRequest {
  readonly atMs: number;
  readonly tookMs: number;
  readonly operation: string;
  readonly level: string;
  /** Its first 64 bytes. */
  readonly key: Uint8Array;
  readonly bytes: number;
  /** `OK`, or an error code. */
  readonly code: string;
  /** What each replica answered, as in `n2 pending`. Only for a request with a receipt. */
  readonly replicas: string[];
  readonly waitedFor: string[];
  readonly traceId: string;
}

export interface LoggedCommit {
  /** When its first write began to wait. */
  readonly atMs: number;
  readonly tookMs: number;
  readonly lookupMs: number;
  readonly syncMs: number;
  readonly writes: number;
}

export interface SlowResponse {
  readonly slow: LoggedRequest[];
  readonly failed: LoggedRequest[];
  readonly commits: LoggedCommit[];
  /** How many of the `sampled` recent requests were for a key, at least. */
  readonly hotKeys: { key: Uint8Array; count: number }[];
  readonly sampled: number;
  /** The five connections with most calls under way. */
  readonly clients: { address: string; inFlight: number }[];
}

export interface LoggedEvent {
  /** Counts from 1 at each start of the node. */
  readonly sequence: number;
  readonly atMs: number;
  readonly level: string;
  readonly event: string;
  readonly message: string;
  readonly traceId: string;
}

/** What a node remembers of its recent past. */
export interface Observations {
  trace(traceId: string): Span[];
  slow(): SlowResponse;
  events(): LoggedEvent[];
}

/** Is told how a replica uses its disk. One group commit runs at a time. */
export interface DiskMeter {
  /** Work waits for the next group commit. */
  queued(): void;
  began(writes: number): void;
  lookedUp(): void;
  /** Called before the writes are answered. */
  ended(hasSynced: boolean): void;
  read<T>(reading: Promise<T>): Promise<T>;
}

/** The reason of a `read-only` node that serves all but new data. */
export const FULL_DISK = 'its disk is full but for a reserve; it takes deletes, and no new data';

/** A damaged record whose loss an operator has accepted. */
export interface GivenUpRecord {
  readonly key: Uint8Array;
  /** Whether another replica had a record to put in its place. If not, the key is absent. */
  readonly copied: boolean;
}
