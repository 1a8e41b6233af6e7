import type { ErrorCode } from '../../core/errors.js';
import type { CallKind, CallOptions } from '../../io/messages/link.js';
import { isOpen, type PastAttempt } from '../requests/attempts.js';
import type { NodeState } from './node-state.js';

/** The cost of each reason to avoid a node. Each one outweighs all those before it together. */
const SLOW = 1;
const OTHER_ZONE = 2;
export const NO_REPLICA = 4;
const WRONG_CLOCK = 8;
const AVOIDED = 16;
const TRIED = 32;

/** REFUSED means that newer requests have pushed this one out of the key's deduplication table. */
const KEY_IS_BUSY: ReadonlySet<ErrorCode> = new Set(['OVERLOADED', 'TIMED_OUT', 'REFUSED']);

/** What routing needs to know of a request. */
export interface RouteRequest {
  readonly kind: CallKind;
  readonly options: Pick<CallOptions, 'zone'> & Partial<Pick<CallOptions, 'level'>>;
  readonly keyHash: number;
  /** Size of a write that may go wherever other writes go, in bytes; else 0. */
  readonly batchedBytes: number;
  /** Whether the request goes to the preferred coordinator of its replicas (`coordinators.ts`). */
  readonly sharesCoordinator: boolean;
  /** The nodes of earlier attempts, one entry for each attempt. */
  readonly tried: readonly PastAttempt[];
}

/** Infinity if the node has the request already, and may still answer. */
export function costOf(node: NodeState, request: RouteRequest, nowMs: number): number {
  let cost = 0;
  if (node.slow) cost += SLOW;
  const { zone } = request.options;
  if (zone !== '' && node.zone !== zone) cost += OTHER_ZONE;
  if (node.quarantined && request.kind !== 'get') cost += WRONG_CLOCK;
  if (node.isAvoided(nowMs)) cost += AVOIDED;
  for (const attempt of request.tried) {
    // A busy key is no less busy elsewhere, and two coordinators would preempt each other's rounds.
    const wasBusy = attempt.code !== undefined && KEY_IS_BUSY.has(attempt.code);
    if (request.sharesCoordinator && wasBusy) continue;
    if (attempt.node === node) cost += isOpen(attempt) ? Infinity : TRIED;
  }
  return cost;
}
