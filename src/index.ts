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
export type * from './client/api/types/linearizable.js';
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
export type * from './client/api/types/patterns.js';
export type * from './client/api/types/queues.js';
export * from './client/api/types/streams.js';
export type * from './client/api/types/crdts.js';
export type * from './client/api/types/health.js';
export type * from './client/api/types/transactions.js';
export * from './client/api/types/sagas.js';
