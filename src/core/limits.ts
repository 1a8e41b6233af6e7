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

/** No cluster can be set to take larger values. */
export const MAX_VALUE_BYTES = 2_097_152;

/**
 * Frames are cut at this size, so that no call waits long behind others. Only a single large
 * record makes a frame larger.
 */
export const FRAME_CUT_BYTES = 256 * 1024;

/**
 * How far the stamp of a client may be from the clock of its coordinator, and the clock of a node
 * from the median of its peers.
 */
export const DEFAULT_MAX_DRIFT_MS = 500;

/** A replica accepts new writes up to this many times `maxDriftMs` ahead of its own clock. */
export const REPLICA_DRIFT_FACTOR = 3;

export const DEFAULT_TIMEOUT_MS = 5_000;

/**
 * How long a stamped record may be retried, counted from its stamp.
 *
 * Suppose that a write is retried after the tombstone that replaced it was dropped. The retry
 * would look new, and would undo the delete. So coordinators refuse stamps that are older than
 * this, and horizons stay further behind the clock.
 */
export const MAX_RETRY_AGE_MS = 60_000;

/** At most {@link MAX_RETRY_AGE_MS}, or a stamp could get too old during its own request. */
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
