// What kvctl and its HTTP gateway need beyond the public API. The package does not export this
// file, so it may change in any release.

// The connection and the request options behind a Kv.
export { perConnection } from './connection/connection.js';
export { viewOf } from './keys/view.js';

// Values and failures, interpreted as the SDK does.
export { withErrorPath } from './api/checks.js';
export { decodeText, parseJsonFields } from './api/codecs/codec.js';
export { isTransient, toPartialFailure } from './api/failures.js';

// A scan that works without a writable disk (its mode `salvage`).
export { scanEntries } from './keys/bulk/scan-entries.js';

// A watch whose first page has a chosen size.
export { Watch } from './keys/watch/watch.js';

// For writes that commit together with the record of an HTTP idempotency key.
export { applyDelta, counterCodec } from './transactions/atomic/counter.js';
export type { TransactionBuilder } from './transactions/builder.js';

// Locks and jobs whose holder is another process.
export { LeaseHeldError } from './patterns/locks/acquire-lease.js';
export { Leases, MAX_LEASE_MS, MIN_LEASE_MS } from './patterns/locks/lock.js';
export {
  DEFAULT_BACKOFF_MS,
  DEFAULT_JOB_LEASE_MS,
  DEFAULT_RETRIES,
  MAX_BACKOFF_MS,
  MAX_JOB_LEASE_MS,
  MAX_WORKER_NAME_BYTES,
  MIN_JOB_LEASE_MS,
} from './patterns/queues/job-terms.js';
export { FULL_PAGE_BYTES, JOB_STATES } from './patterns/queues/inspect-jobs.js';
export { claimJob } from './patterns/queues/job-dispatcher.js';
export { BOOKKEEPING_BYTES } from './patterns/queues/job-record.js';
export { getQueueAdmin } from './patterns/queues/queue.js';
export { formatReceipt, parseReceipt, RemoteJob } from './patterns/queues/remote-job.js';
