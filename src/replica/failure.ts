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

/** A store error as people read it: the reason first, then the message of the disk. */
export function describeStoreError(error: unknown): string {
  const message = messageOf(error);
  if (!(error instanceof StoreError)) return message;
  switch (error.reason) {
    case 'locked':
      return `the data folder is held by another node: ${message}`;
    case 'corrupt':
      return `the data folder is damaged: ${message}`;
    case 'read-only':
      return `the data folder cannot be written: ${message}`;
    case 'full':
      return `the disk is full: ${message}`;
    case 'handles':
      return `too many files are open: ${message}`;
    case 'failed':
      return `the disk failed: ${message}`;
  }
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
export async function failureOf(write: Promise<void>): Promise<ReplicaFailure | undefined> {
  try {
    await write;
    return undefined;
  } catch (error) {
    if (!(error instanceof KvError)) throw error;
    return { kind: 'failed', code: error.code, message: error.message };
  }
}
