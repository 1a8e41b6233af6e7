import { KvError, messageOf, type ErrorCode } from '../core/errors.js';
import { HANDLES_ADVICE } from '../io/file-handles.js';
import type { ReplicaFailure } from '../io/messages/peer.js';
import { StoreError } from '../io/ports/store.js';

/** The replica has not carried out the call, and never will. */
export function refused(code: ErrorCode, message: string): ReplicaFailure {
  return { kind: 'refused', code, message };
}

export function outOfBounds(field: string): ReplicaFailure {
  return refused('INVALID_ARGUMENT', `${field}: out of bounds`);
}

export const LATE = refused('TIMED_OUT', 'the deadline passed before the replica came to it');
export const CORRUPT = refused(
  'RECORD_CORRUPT',
  'the stored record fails its checksum, so the replica abstains on this key',
);
export const DISK_FULL = refused('DISK_FULL', 'its disk is full');
/** Background work tries again after this code. */
export const NO_ROOM_FOR_REPAIR = refused(
  'STORE_FAILED',
  'its disk is full: it takes only deletes',
);
export const STOPPING = refused('UNAVAILABLE', 'the replica is stopping');

const STORE_PROBLEMS: Record<StoreError['reason'], string> = {
  locked: 'the data folder is held by another node',
  corrupt: 'the data folder is damaged',
  'read-only': 'the data folder cannot be written',
  full: 'the disk is full',
  handles: 'too many files are open',
  failed: 'the disk failed',
};

/** A store error as people read it: the reason first, then the message of the disk. */
export function describeStoreError(error: unknown): string {
  const message = messageOf(error);
  return error instanceof StoreError ? `${STORE_PROBLEMS[error.reason]}: ${message}` : message;
}

/** A store error as the KvError for callers outside the replica. Nothing has been changed. */
export function storeFailure(error: unknown, node: string): KvError {
  if (error instanceof KvError) return error;
  const code = error instanceof StoreError && error.reason === 'locked' ? 'LOCKED' : 'STORE_FAILED';
  const needsHandles = error instanceof StoreError && error.reason === 'handles';
  const advice = needsHandles ? { advice: HANDLES_ADVICE } : {};
  return new KvError(code, describeStoreError(error), { node, cause: error, ...advice });
}

/** Waits for a write to disk. If it fails, it may still have taken effect. */
export function failureOf(write: Promise<void>): Promise<ReplicaFailure | undefined> {
  return write.then(
    () => undefined,
    (error: unknown) => ({ ...replicaFailureOf(error), kind: 'failed' }),
  );
}

/** A failed write of the group commit, as an answer. Defects are thrown on. */
export function replicaFailureOf(error: unknown): ReplicaFailure {
  if (!(error instanceof KvError)) throw error;
  const { outcome, code, message } = error;
  return { kind: outcome === 'none' ? 'refused' : 'failed', code, message };
}
