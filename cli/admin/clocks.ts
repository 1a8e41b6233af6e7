// Compares the clocks of all nodes that kvctl reaches. A node's own `offsetMs` is not enough: it is
// 0 if the node hears no peer, and also if it hears only one, because two clocks have no majority.

import { computeClockHealth, discountError } from '../../src/core/clocks/clock-health.js';
import { REPLICA_DRIFT_FACTOR } from '../../src/core/limits.js';
import type { Welcome } from '../../src/io/messages/link.js';
import type { NodeStatusReport } from '../../src/wire/messages/reports.js';
import type { NodeReport, StatusResponse } from './member-search.js';
import { reaches } from './peers.js';

/** Makes a status call, and measures its round trip and the node's clock. */
export async function timeStatusCall(call: () => Promise<NodeStatusReport>) {
  const sentAtMs = performance.now();
  const report = await call();
  const roundTripMs = performance.now() - sentAtMs;
  const aheadMs = report.wallMs - (Date.now() - roundTripMs / 2);
  return { report, roundTripMs, aheadMs } satisfies Partial<StatusResponse>;
}

/**
 * Sets each node's `clockOffsetMs`. If the number of clocks is even, the clock of this machine
 * decides between the two middle ones.
 */
export function withClockOffsets<N extends NodeReport>(nodes: readonly N[]): N[] {
  const measured = nodes.filter(({ report, aheadMs }) => report && aheadMs !== undefined);
  // The only responding node of a larger cluster cannot be compared with anything.
  if (measured.length < Math.min(nodes.length, 2)) return [...nodes];
  return nodes.map((node) => {
    if (!measured.includes(node)) return node;
    const leadsMs = measured.flatMap((other) => (other === node ? [] : computeLeadMs(node, other)));
    if (measured.length % 2 === 0) leadsMs.push(discountError(node.aheadMs ?? 0, errorOf(node)));
    return { ...node, clockOffsetMs: computeClockHealth(leadsMs, Infinity).offsetMs };
  });
}

/** Whether the replica's clock is so far behind that it refuses the coordinator's timestamps. */
export function refusesTimestamps(
  replica: NodeReport,
  coordinator: NodeReport,
  { maxDriftMs }: Welcome,
): boolean {
  // A timestamp ages while an injected delay holds it back.
  const delayMs = coordinator.report?.conditions.injected.delayMs ?? 0;
  return computeLeadMs(coordinator, replica) - delayMs > REPLICA_DRIFT_FACTOR * maxDriftMs;
}

/**
 * Returns how far the node's clock is at least ahead of the other's, or behind if negative. Both
 * kvctl and the node may have measured that, and either may be too far away to tell.
 */
function computeLeadMs(node: NodeReport, other: NodeReport): number {
  const byKvctl =
    node.aheadMs === undefined || other.aheadMs === undefined
      ? 0
      : discountError(node.aheadMs - other.aheadMs, errorOf(node) + errorOf(other));
  const link = reaches(node, other.id)
    ? node.report?.peers.find(({ nodeId }) => nodeId === other.id)
    : undefined;
  const byNode = link ? discountError(-link.offsetMs, link.roundTripMs / 2) : 0;
  return Math.abs(byKvctl) > Math.abs(byNode) ? byKvctl : byNode;
}

/** The error of `aheadMs`: half of the round trip, plus the resolution of a wall clock. */
function errorOf({ roundTripMs = 0 }: NodeReport): number {
  return roundTripMs / 2 + 1;
}
