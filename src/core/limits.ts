import { invalidArgument, type KvError } from './errors.js';

/** Bounds that nodes and SDKs check before anything is sent or stored. All sizes are in bytes. */
export interface Limits {
  readonly maxKeyBytes: number;
  readonly maxValueBytes: number;
  readonly maxFrameBytes: number;
}

export const DEFAULT_LIMITS: Limits = {
  maxKeyBytes: 4_096,
  maxValueBytes: 1_048_576,
  maxFrameBytes: 4_194_304,
};

/** The highest value size limit that a cluster can be configured with. */
export const MAX_VALUE_BYTES = 2_097_152;

/**
 * A frame (one message of batched calls) is closed at this size, so that no call waits long behind
 * others. Only a single large record makes a frame larger.
 */
export const FRAME_CUT_BYTES = 256 * 1024;

/**
 * How far a client's timestamp may be from its coordinator's clock, and a node's clock from the
 * median of its peers.
 */
export const DEFAULT_MAX_DRIFT_MS = 500;

/** A replica accepts new writes up to this many times `maxDriftMs` ahead of its own clock. */
export const REPLICA_DRIFT_FACTOR = 3;

export const DEFAULT_TIMEOUT_MS = 5_000;

/**
 * How long a write may be retried, counted from its timestamp.
 *
 * If a write were retried after the tombstone that replaced it was garbage collected, the retry
 * would look new and undo the delete. So coordinators reject older timestamps, and tombstone GC
 * stays further behind the clock than this.
 */
export const MAX_RETRY_AGE_MS = 60_000;

/**
 * Must not exceed {@link MAX_RETRY_AGE_MS}, or a timestamp could become too old during its own
 * request.
 */
export const MAX_TIMEOUT_MS = 60_000;
export const MAX_SCAN_LIMIT = 10_000;

/** Ten years of 365 days. Data that must stay longer should have no expiry. */
export const MAX_TTL_MS = 3_650 * 86_400_000;

export function checkKey(key: Uint8Array, limits: Limits): KvError | undefined {
  if (key.length === 0) return invalidArgument('key', 'must not be empty');
  if (key.length > limits.maxKeyBytes) {
    return invalidArgument('key', `${key.length} bytes, the limit is ${limits.maxKeyBytes}`);
  }
  return undefined;
}

export function checkValue(valueBytes: number, limits: Limits): KvError | undefined {
  return valueBytes > limits.maxValueBytes
    ? invalidArgument('value', `${valueBytes} bytes, the limit is ${limits.maxValueBytes}`)
    : undefined;
}

/**
 * The maximum size of one page of results, such as a page of a scan. If the first record is larger,
 * it is sent alone.
 */
export const MAX_PAGE_BYTES = 1024 * 1024;
