/**
 * The package's main entry point: the public API of the Quorate client SDK. Start with `connect`,
 * which returns a `Kv` for reading and writing keys.
 */
export { connect, createClient } from './client/connect.js';
export {
  bytesCodec,
  jsonCodec,
  textCodec,
  type Codec,
  type JsonCodec,
} from './client/api/codecs/codec.js';
export { json, type StandardSchema } from './client/api/codecs/json.js';
export { DELETE } from './client/api/delete.js';
export type { AsJson } from './client/api/codecs/as-json.js';
export type { JsonKv, Kv } from './client/api/types/kv.js';
export type {
  BatchOperation,
  BatchOptions,
  BatchResult,
  ClientOptions,
  ClusterView,
  ConnectOptions,
  Entry,
  Key,
  KvDefaults,
  MemberView,
  PutOptions,
  ReadOptions,
  RefusedEndpoint,
  ScanOptions,
  WriteOptions,
  Written,
} from './client/api/types/options.js';
export type {
  AtomicOptions,
  CasOptions,
  CasResult,
  Counter,
  Election,
  Expect,
  Leader,
  Leadership,
  Lock,
  LockOptions,
  UpdateResult,
  RequestOutcome,
  Updated,
} from './client/api/types/linearizable.js';
export { CONSISTENCY_LEVELS, isConsistency, type Consistency } from './core/quorums/consistency.js';
export {
  ERROR_CODES,
  KvError,
  type ErrorCode,
  type KvErrorDetails,
  type Outcome,
} from './core/errors.js';
export type { Receipt, ReplicaOutcome } from './core/quorums/receipt.js';
export {
  compareVersions,
  formatVersion,
  parseVersion,
  type Version,
} from './core/records/version.js';
export type {
  Cached,
  CachedOptions,
  Change,
  DeleteChange,
  ExpireChange,
  ExpiryWatchOptions,
  PutChange,
  ResetChange,
  ResolvedChange,
  WatchOptions,
} from './client/api/types/watches.js';
export type {
  KvSession,
  Patterns,
  PrefixOptions,
  PrefixProgress,
  SchemaOptions,
  SessionOptions,
  SessionReadOptions,
  TouchOptions,
} from './client/api/types/patterns.js';
export {
  DelayedError,
  UnrecoverableError,
  type AddOptions,
  type AddResult,
  type DeadLetter,
  type Job,
  type JobHandler,
  type JobInfo,
  type JobPage,
  type JobState,
  type ListJobsOptions,
  type NewJob,
  type Queue,
  type QueueStats,
  type QueueWorker,
  type StopOptions,
  type WaitUntilIdleOptions,
  type WorkOptions,
} from './client/api/types/queues.js';
export {
  StreamConflictError,
  StreamReplacedError,
  StreamTrimmedError,
  type AppendOptions,
  type Appended,
  type ConsumeOptions,
  type ConsumedEvent,
  type Consumer,
  type ConsumerFailure,
  type ConsumerStatus,
  type RedactOptions,
  type Purged,
  type PurgeOptions,
  type Stream,
  type StreamEvent,
  type StreamInfo,
  type StreamReadOptions,
  type StreamSet,
  type StreamSnapshot,
  type StreamWatchOptions,
  type TrimOptions,
  type Trimmed,
} from './client/api/types/streams.js';
export type { MergingCounter, MergingMap, MergingSet } from './client/api/types/crdts.js';
export type { Monitor, MonitorOptions, PingOptions, Pong } from './client/api/types/health.js';
export type {
  AtomicTogetherOptions,
  CommitResult,
  KeyIn,
  KvOf,
  Lifetime,
  UpdateResultsOf,
  StreamOf,
  Transaction,
  TransactionAppendOptions,
  TransactionCallback,
  TransactionContext,
  TransactionOptions,
  TransactionPutOptions,
  TransactionWrites,
  UpdatedTogether,
  ValueOf,
  ValuesOf,
} from './client/api/types/transactions.js';
export {
  SagaAbort,
  type Saga,
  type SagaChanges,
  type SagaContext,
  type SagaOptions,
  type SagaResult,
  type SagaStatus,
  type SagaStep,
} from './client/api/types/sagas.js';
