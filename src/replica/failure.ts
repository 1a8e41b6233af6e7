// The failures that a replica sends in response to a call, and conversions between them and errors.
// A failure of kind 'refused' had no effect. One of kind 'failed' may have taken effect.

import { KvError, messageOf, type ErrorCode } from '../core/errors.js';
import { describeHandleExhaustion, HANDLE_LIMIT_ADVICE } from '../io/file-handles.js';
import type { ReplicaFailure } from '../io/messages/peer.js';
import { INODES_ADVICE, NO_INODES_REASON } from '../io/observations.js';
import { StoreError } from '../io/ports/store.js';

/** Builds the response for a call that the replica has not executed, and never will. */
export function refused(code: ErrorCode, message: string): ReplicaFailure {
  return { kind: 'refused', code, message };
}

/** Builds the rejection for a request whose `field` has an invalid value. */
export function outOfBounds(field: string): ReplicaFailure {
  return refused('INVALID_ARGUMENT', `${field}: out of bounds`);
}

export const DEADLINE_PASSED = refused(
  'TIMED_OUT',
  'the deadline passed before the replica could process the request',
);
export const CORRUPT = refused(
  'RECORD_CORRUPT',
  'the stored record fails its checksum, so the replica cannot respond for this key',
);
export const DISK_FULL = refused('DISK_FULL', 'its disk is full');
/** The full-disk response for repair and other background work, which retries on STORE_FAILED. */
export const DISK_FULL_FOR_REPAIR = refused(
  'STORE_FAILED',
  'its disk is full: it accepts only deletes',
);
export const STOPPING = refused('UNAVAILABLE', 'the replica is stopping');

const STORE_PROBLEMS: Record<StoreError['reason'], string> = {
  locked: 'the data folder is held by another node',
  corrupt: 'the data folder is damaged',
  'read-only': 'the data folder cannot be written',
  full: 'the disk is full',
  inodes: NO_INODES_REASON,
  handles: 'too many files are open',
  failed: 'the disk failed',
};

const STORE_ADVICE: Partial<Record<StoreError['reason'], { advice: string }>> = {
  inodes: { advice: INODES_ADVICE },
  handles: { advice: HANDLE_LIMIT_ADVICE },
};

/** Formats a store error for operators: the reason first, then the underlying message. */
export function describeStoreError(error: unknown): string {
  const message = messageOf(error);
  return error instanceof StoreError ? `${STORE_PROBLEMS[error.reason]}: ${message}` : message;
}

/**
 * Converts a store error to a KvError for callers outside the replica. Use it only if the failed
 * operation has changed nothing.
 */
export function toStoreKvError(error: unknown, node: string): KvError {
  if (error instanceof KvError) return error;
  const code = error instanceof StoreError && error.reason === 'locked' ? 'LOCKED' : 'STORE_FAILED';
  const advice = error instanceof StoreError ? STORE_ADVICE[error.reason] : undefined;
  const message =
    error instanceof StoreError && error.reason === 'handles'
      ? `${describeHandleExhaustion()} (${error.message})`
      : describeStoreError(error);
  return new KvError(code, message, { node, cause: error, ...advice });
}

/**
 * Awaits a disk write, and returns its failure, if any. A failed write may still have taken effect.
 */
export function catchWriteFailure(write: Promise<void>): Promise<ReplicaFailure | undefined> {
  return write.then(
    () => undefined,
    (error: unknown) => ({ ...toReplicaFailure(error), kind: 'failed' }),
  );
}

/**
 * Converts a KvError from a disk write to a response. An `outcome` of 'none' means that the write
 * certainly had no effect. Other errors are bugs, and are rethrown.
 */
export function toReplicaFailure(error: unknown): ReplicaFailure {
  if (!(error instanceof KvError)) throw error;
  const { outcome, code, message } = error;
  return { kind: outcome === 'none' ? 'refused' : 'failed', code, message };
}
