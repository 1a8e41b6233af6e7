// Helpers that the coordinator's reads, writes and Paxos rounds share: classifying the responses of
// replicas, and building the error response and the receipt (a per-replica report) for the client.

import { isLocal } from '../core/quorums/consistency.js';
import type { ErrorCode, KvError, Outcome } from '../core/errors.js';
import type { Receipt, ReplicaOutcome } from '../core/quorums/receipt.js';
import { versionOf } from '../core/records/record.js';
import { countSlots, hasSlot, type Slots } from '../core/quorums/slots.js';
import { formatVersion, readVersion, type Version } from '../core/records/version.js';
import type { CallOptions, NodeResponse } from '../io/messages/link.js';
import {
  isReplicaFailure,
  type ApplyResponse,
  type ReadResponse,
  type ReplicaFailure,
} from '../io/messages/peer.js';

/** The state of the call to one replica: its response, or the reason why there is none yet. */
export type SlotResponse = ApplyResponse | ReadResponse | 'pending' | 'not-asked';

/**
 * Whether the replica has the record on disk: it stored it ('applied'), or already had an equal or
 * newer one ('kept').
 */
export function isStored(response: SlotResponse | undefined): boolean {
  return typeof response === 'object' && (response.kind === 'applied' || response.kind === 'kept');
}

/**
 * Whether the replica has stored the record, or still might. A failed call may have stored it. A
 * response that was discarded because the replica lost data does not count.
 */
export function mayHaveStored(response: SlotResponse): boolean {
  if (typeof response === 'string') return response === 'pending';
  return (
    response.kind === 'applied' || (response.kind === 'failed' && response !== EARLIER_INCARNATION)
  );
}

/**
 * Whether the replica refused because it has promised to accept nothing below some version: a
 * higher Paxos ballot, or the version up to which tombstones are about to be dropped.
 */
export function isRefusedByPromise(response: SlotResponse | undefined): boolean {
  return (
    typeof response === 'object' && response.kind === 'refused' && response.promised !== undefined
  );
}

export function isDiskFull(response: SlotResponse): boolean {
  return (
    typeof response === 'object' && response.kind === 'refused' && response.code === 'DISK_FULL'
  );
}

/**
 * Builds the STALE response to a read that found no record at or above its `minVersion`. `newest`
 * is the newest version that it found.
 */
export function buildStaleResponse(
  newest: Version | undefined,
  minVersion: Uint8Array,
  receipt: Receipt | undefined,
): NodeResponse {
  const requested = formatVersion(readVersion(minVersion, 0));
  const message =
    newest === undefined
      ? `no value was found, but minVersion is ${requested}`
      : `the newest version found is ${formatVersion(newest)}, below minVersion ${requested}`;
  return buildFailureResponse('STALE', 'none', message, receipt);
}

/** Replaces a response whose record was corrupted in transit. */
export const CORRUPT_RESPONSE: ReplicaFailure = Object.freeze({
  kind: 'refused',
  code: 'RECORD_CORRUPT',
  message: 'sent a record that fails its checksum',
});

/** Replaces the response of a replica that has lost data since it responded (peers/incarnations.ts). */
export const EARLIER_INCARNATION: ReplicaFailure = Object.freeze({
  kind: 'failed',
  code: 'UNAVAILABLE',
  message: 'it lost data after responding, so its response does not count',
});

/**
 * Builds an error response. `outcome` tells the client whether the request may have taken effect.
 */
export function buildFailureResponse(
  code: ErrorCode,
  outcome: Outcome,
  message: string,
  receipt?: NodeResponse['receipt'],
): NodeResponse {
  return { code, outcome, message, record: undefined, shadowingHeader: undefined, receipt };
}

/** Builds the response to a request that was rejected before anything was sent to replicas. */
export function buildRefusalResponse(error: KvError): NodeResponse {
  return buildFailureResponse(error.code, 'none', error.message);
}

/** Builds the entry for one replica in a receipt. */
export function buildReplicaOutcome(
  node: string,
  response: SlotResponse,
  repaired: boolean,
  /** The record that a write stored on the replica, if it was applied. */
  record: Uint8Array | undefined,
): ReplicaOutcome {
  if (typeof response === 'string') return { node, result: response };
  if (isReplicaFailure(response)) return { node, result: response.kind, reason: response.message };
  // Other successful responses carry the header of the record that the replica holds.
  const storedRecord =
    response.kind === 'applied' ? record : response.kind === 'absent' ? undefined : response.header;
  return {
    node,
    result: repaired ? 'repaired' : 'ok',
    ...(storedRecord === undefined ? {} : { version: versionOf(storedRecord) }),
  };
}

/**
 * Formats the error message for an unmet consistency level, such as `QUORUM needs 2 of 3 replicas,
 * 1 answered: n1 ok, n2 unreachable, n3 timed out`. It lists only the replicas in `counted`, which
 * are those that count toward the level.
 */
export function describeUnmetLevel(
  { level, zone }: Pick<CallOptions, 'level' | 'zone'>,
  { needed, answered, replicas }: Receipt,
  responses: readonly SlotResponse[],
  counted: Slots,
): string {
  const where = isLocal(level) ? ` in zone ${zone}` : '';
  const descriptions = replicas.flatMap(({ node, result, reason }, slot) => {
    if (!hasSlot(counted, slot)) return [];
    const response = responses[slot];
    const timedOut =
      typeof response === 'object' && isReplicaFailure(response) && response.code === 'TIMED_OUT';
    return [`${node} ${timedOut ? 'timed out' : formatResult(result, reason)}`];
  });
  return `${level} needs ${needed} of ${countSlots(counted)} replicas${where}, ${answered} answered: ${descriptions.join(', ')}`;
}

function formatResult(result: ReplicaOutcome['result'], reason: string | undefined): string {
  if (result === 'pending') return 'still pending';
  if (result === 'not-asked') return 'not asked';
  return reason && result !== 'unreachable' ? `${result} (${reason})` : result;
}

/**
 * Chooses the error code for an unmet consistency level. If all replicas that were called refused
 * for the same reason, such as a full disk, that reason is the code. Otherwise it is NO_QUORUM.
 */
export function chooseUnmetLevelCode(responses: readonly SlotResponse[]): ErrorCode {
  let commonCode: ErrorCode | undefined;
  for (const response of responses) {
    if (response === 'not-asked') continue;
    if (response === 'pending' || response.kind !== 'refused') return 'NO_QUORUM';
    if (commonCode !== undefined && commonCode !== response.code) return 'NO_QUORUM';
    commonCode = response.code;
  }
  // Users cannot act on PLACEMENT_CHANGED, so they get NO_QUORUM.
  return commonCode === undefined || commonCode === 'PLACEMENT_CHANGED' ? 'NO_QUORUM' : commonCode;
}
