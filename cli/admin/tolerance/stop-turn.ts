// Decides which of several nodes that want to stop goes first, for `kvctl cluster prepare-stop`.
// There is no lock, because a cluster that is shutting down has no quorum. Instead, each node
// announces an intent in its status: `none`, `waiting` (it wants to stop) or `stopping` (it claims
// the turn). The command repeats these steps for its node:
//
// 1. It reads the statuses of all nodes.
// 2. It calls `decideTurn`, and has the node announce the resulting intent.
// 3. It lets the node stop if the check says yes, and the node had already announced `stopping`
//    when the statuses were read.
//
// Of two nodes that claim the turn at once, at least one thus sees the other's claim.

import type { NodeStatusReport, StopIntent } from '../../../src/wire/messages/reports.js';
import type { ClusterStatus, ObservedMember } from '../cluster-status.js';
import { reaches } from '../peers.js';
import {
  checkStop,
  safeBecause,
  type NodeExclusion,
  type StopCheck,
  type RequiredLevel,
} from './stop-check.js';

/** How long clients and watches get to reconnect to a restarted node before the next one stops. */
const RECONNECT_MS = 10_000;

const SHUTDOWN_ADVICE =
  'to shut down the whole cluster anyway, stop the nodes without waiting for this check';

const WAITING_ADVICE =
  "The wait ends by itself once its cause is gone. To stop a node now, although requests may then fail, send it SIGTERM. On Kubernetes: kubectl -n NAMESPACE exec POD -- sh -c 'kill 1'";

export interface StopTurn {
  /** Whether it is safe to stop the node now. */
  readonly check: StopCheck;
  /** What the node announces next. */
  readonly intent: StopIntent;
}

/**
 * Decides whether it is this node's turn to stop. Nodes that have announced `stopping` count as
 * down. If two announcements conflict, the node with the higher id goes back to `waiting`.
 */
export function decideTurn(status: ClusterStatus, id: string, required: RequiredLevel): StopTurn {
  const others = status.nodes.filter((node) => node.id !== id);
  const isLastRunning = others.every((node) => isDown(node, status));
  // If all other members are down, or all are leaving, the whole cluster is shutting down.
  if (isLastRunning || others.every((node) => isLeaving(node, status)))
    return {
      check: safeBecause('no other member is staying up, so the whole cluster will be down'),
      intent: 'stopping',
    };

  const stoppingNodes = others.filter((node) => intentOf(node) === 'stopping');
  // Suppose that n1 and n2 both claim the turn, but only one may stop. Both fail `check`, which
  // counts all claims. To break the tie, `keepsClaim` counts only the claims of lower ids. So n2
  // goes back to `waiting`, and the next check of n1 passes.
  const higherPriorityNodes = stoppingNodes.filter((node) => node.id < id);
  const keepsClaim =
    checkStop(status, [id], required, buildExclusion(higherPriorityNodes)).answer === 'yes';
  const check = checkStop(status, [id], required, buildExclusion(stoppingNodes));
  // Some members are leaving, and the others went down without taking a turn. That may be a
  // shutdown or an outage, so only the operator can decide.
  const mayBeShutdown = others.every((node) => isDown(node, status) || isLeaving(node, status));
  return {
    check:
      check.answer === 'not-now' && mayBeShutdown
        ? { ...check, reason: `${check.reason}; ${SHUTDOWN_ADVICE}` }
        : check,
    intent: keepsClaim ? 'stopping' : 'waiting',
  };
}

/** Describes the nodes for which `prepare-stop` is waiting, followed by advice. */
export function describeWaitingStops(status: ClusterStatus): string[] {
  const lines = status.nodes.flatMap((node) => {
    const reason = node.report?.conditions.stopWaitReason;
    return reason ? `${node.id} is waiting to stop: ${reason}.` : [];
  });
  return lines.length > 0 ? [...lines, WAITING_ADVICE] : [];
}

/**
 * Whether the cluster already works without this node. The states `waiting` and `refilling`
 * normally mean that a node is starting up or being rebuilt, and serves nothing. During a
 * membership change, however, a node that is copying some partitions still serves others.
 */
export function isOutOfService({ state, memberChange }: NodeStatusReport): boolean {
  if (state === 'waiting' || state === 'refilling') return !memberChange?.change;
  return state === 'removed' || state === 'stopping';
}

function isDown(node: ObservedMember, { nodes }: ClusterStatus): boolean {
  // A node that only kvctl cannot reach is still up.
  if (node.report === undefined) return !nodes.some((other) => reaches(other, node.id));
  return node.report.state === 'stopping';
}

/** Whether the node is waiting to stop, or has just been given its turn. */
function isLeaving(node: ObservedMember, status: ClusterStatus): boolean {
  if (intentOf(node) !== 'none') return true;
  // A node that is down reports no intent, but its peers remember its turn for 30 seconds.
  const hadTurn = status.nodes.some(({ report }) =>
    report?.conditions.stoppingPeers.includes(node.id),
  );
  return hadTurn && isDown(node, status);
}

function intentOf({ report }: ObservedMember): StopIntent {
  return report?.conditions.stopIntent ?? 'none';
}

/**
 * Returns a function that tells `checkStop` which nodes to count as down, and why: the `stopping`
 * nodes, and nodes that started too recently for clients to have reconnected.
 */
function buildExclusion(stopping: readonly ObservedMember[]): NodeExclusion {
  return (node) => {
    if (stopping.includes(node)) return 'is about to stop';
    return node.report && node.report.uptimeMs < RECONNECT_MS ? 'has only just started' : undefined;
  };
}
