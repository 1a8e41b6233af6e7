// Helpers that the coordinator's reads, writes and Paxos rounds share: classifying the responses of
// replicas, and building the error response and the receipt (a per-replica report) for the client.
// A "slot" is the index of a replica in its key's replica list.

import { isLocal } from '../core/quorums/consistency.js';
import type { ErrorCode, KvError, Outcome } from '../core/errors.js';
import type { Receipt, ReplicaOutcome } from '../core/quorums/receipt.js';
import { versionOf } from '../core/records/record.js';
import { countSlots, hasSlot, type Slots } from '../core/quorums/slots.js';
import { formatVersion, readVersion } from '../core/records/version.js';
import type { CallOptions, NodeAnswer } from '../io/messages/link.js';
import {
  isReplicaFailure,
  type ApplyAnswer,
  type ReadAnswer,
  type ReplicaFailure,
} from '../io/messages/peer.js';

/** The state of the call to one replica: its response, or the reason why there is none yet. */
export type SlotAnswer = ApplyAnswer | ReadAnswer | 'pending' | 'not-asked';

/** Whether the replica has the record that it was sent, or a newer one, on disk. */
export function isStored(answer: SlotAnswer | undefined): boolean {
  return typeof answer === 'object' && (answer.kind === 'applied' || answer.kind === 'kept');
}

/**
 * Whether the replica has stored the record, or still might. A failed call may have stored it. A
 * response that was discarded because the replica lost data does not count.
 */
export function mayHaveStored(answer: SlotAnswer): boolean {
  if (typeof answer === 'string') return answer === 'pending';
  return answer.kind === 'applied' || (answer.kind === 'failed' && answer !== EARLIER_INCARNATION);
}

/**
 * Whether the replica refused because it has promised a higher Paxos ballot or tombstone GC
 * horizon.
 */
export function isPromised(answer: SlotAnswer | undefined): boolean {
  return typeof answer === 'object' && answer.kind === 'refused' && answer.promised !== undefined;
}

export function isDiskFull(answer: SlotAnswer): boolean {
  return typeof answer === 'object' && answer.kind === 'refused' && answer.code === 'DISK_FULL';
}

/**
 * Builds the STALE response to a read that found no record at or above its `minVersion`. `newest`
 * is the newest record that it found.
 */
export function staleAnswer(
  newest: Uint8Array | undefined,
  minVersion: Uint8Array,
  receipt: Receipt,
): NodeAnswer {
  const asked = formatVersion(readVersion(minVersion, 0));
  const message =
    newest === undefined
      ? `no value was found, but minVersion is ${asked}`
      : `the newest version found is ${formatVersion(versionOf(newest))}, below minVersion ${asked}`;
  return failure('STALE', 'none', message, receipt);
}

/** Replaces a response whose record was corrupted in transit. */
export const CORRUPT: ReplicaFailure = Object.freeze({
  kind: 'refused',
  code: 'RECORD_CORRUPT',
  message: 'sent a record that fails its checksum',
});

/** Replaces the response of a replica that has lost data since it responded (incarnations.ts). */
export const EARLIER_INCARNATION: ReplicaFailure = Object.freeze({
  kind: 'failed',
  code: 'UNAVAILABLE',
  message: 'it has lost data since it answered, so its answer does not count',
});

/**
 * Builds an error response. `outcome` tells the client whether the request may have taken effect.
 */
export function failure(
  code: ErrorCode,
  outcome: Outcome,
  message: string,
  receipt?: NodeAnswer['receipt'],
): NodeAnswer {
  return { code, outcome, message, record: undefined, shadow: undefined, receipt };
}

/** Builds the response to a request that was rejected before anything was sent to replicas. */
export function refusal(error: KvError): NodeAnswer {
  return failure(error.code, 'none', error.message);
}

/** Builds the entry for one replica in a receipt. */
export function replicaOutcome(
  node: string,
  answer: SlotAnswer,
  repaired: boolean,
  /** The record that a write stored on the replica, if it was applied. */
  record: Uint8Array | undefined,
): ReplicaOutcome {
  if (typeof answer === 'string') return { node, result: answer };
  if (isReplicaFailure(answer)) return { node, result: answer.kind, reason: answer.message };
  const held =
    answer.kind === 'applied' ? record : answer.kind === 'absent' ? undefined : answer.header;
  return {
    node,
    result: repaired ? 'repaired' : 'ok',
    ...(held === undefined ? {} : { version: versionOf(held) }),
  };
}

/**
 * Formats the error message for an unmet consistency level, such as `QUORUM needs 2 of 3 replicas,
 * 1 answered: n1 ok, n2 unreachable, n3 timed out`. It lists only the replicas in `counted`, which
 * are those that count toward the level.
 */
export function describeMiss(
  { level, zone }: Pick<CallOptions, 'level' | 'zone'>,
  { needed, answered, replicas }: Receipt,
  answers: readonly SlotAnswer[],
  counted: Slots,
): string {
  const where = isLocal(level) ? ` in zone ${zone}` : '';
  const each = replicas.flatMap(({ node, result, reason }, slot) => {
    if (!hasSlot(counted, slot)) return [];
    const answer = answers[slot];
    const timedOut =
      typeof answer === 'object' && isReplicaFailure(answer) && answer.code === 'TIMED_OUT';
    return [`${node} ${timedOut ? 'timed out' : wordsOf(result, reason)}`];
  });
  return `${level} needs ${needed} of ${countSlots(counted)} replicas${where}, ${answered} answered: ${each.join(', ')}`;
}

function wordsOf(result: ReplicaOutcome['result'], reason: string | undefined): string {
  if (result === 'pending') return 'no answer yet';
  if (result === 'not-asked') return 'not asked';
  return reason && result !== 'unreachable' ? `${result} (${reason})` : result;
}

/**
 * Chooses the error code for an unmet consistency level. If all replicas that were called refused
 * for the same reason, such as a full disk, that reason is the code. Otherwise it is NO_QUORUM.
 */
export function missCode(answers: readonly SlotAnswer[]): ErrorCode {
  let shared: ErrorCode | undefined;
  for (const answer of answers) {
    if (answer === 'not-asked') continue;
    if (answer === 'pending' || answer.kind !== 'refused') return 'NO_QUORUM';
    if (shared !== undefined && shared !== answer.code) return 'NO_QUORUM';
    shared = answer.code;
  }
  // Users cannot act on PLACEMENT_CHANGED, so they get NO_QUORUM.
  return shared === undefined || shared === 'PLACEMENT_CHANGED' ? 'NO_QUORUM' : shared;
}
