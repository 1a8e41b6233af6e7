// Compares the clocks of all nodes that kvctl reaches. A node's own `offsetMs` is not enough: it is
// 0 if the node hears no peer, and also if it hears only one, because two clocks have no majority.

import { discountError, medianOffset } from '../../src/core/clocks/clock-health.js';
import { REPLICA_DRIFT_FACTOR } from '../../src/core/limits.js';
import type { Welcome } from '../../src/io/messages/link.js';
import type { NodeStatusReport } from '../../src/wire/messages/reports.js';
import type { NodeReport, StatusResponse } from './member-search.js';
import { listReachablePeers } from './peers.js';

/** Clocks that differ by no more than this agree. */
export const MAX_CLOCK_OFFSET_MS = 100;

type ClockReading = Pick<NodeReport, 'id' | 'report' | 'aheadMs'> &
  Partial<Pick<NodeReport, 'roundTripMs'>>;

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
 * decides between the two middle ones, provided that it agrees with some node.
 */
export function withClockOffsets<N extends ClockReading>(nodes: readonly N[]) {
  const measured = nodes.filter(({ report, aheadMs }) => report && aheadMs !== undefined);
  // The only responding node of a larger cluster cannot be compared with anything.
  const comparable = measured.length < Math.min(nodes.length, 2) ? [] : measured;
  const distanceOf = ({ aheadMs = 0 }: N) => Math.abs(aheadMs);
  const [nearest] = measured
    .filter((node) => distanceOf(node) <= MAX_CLOCK_OFFSET_MS + errorOf(node))
    .sort((a, b) => distanceOf(a) - distanceOf(b));
  const computeOffsetMs = (node: N): number => {
    const leadsMs = measured.map((other) => computeLeadMs(node, other));
    // All nodes see this machine's clock through the same node. Otherwise, each could find it to be
    // as good as its own.
    if (nearest && measured.length % 2 === 0)
      leadsMs.push(computeLeadMs(node, nearest) + (nearest.aheadMs ?? 0));
    return medianOffset(leadsMs);
  };
  return nodes.map((node) => ({
    ...node,
    clockOffsetMs: comparable.includes(node) ? computeOffsetMs(node) : undefined,
  }));
}

/**
 * Whether the replica's clock is so far behind that it refuses the coordinator's timestamps, or
 * others that it sends, which are `leadMs` ahead of the replica's clock.
 */
export function refusesTimestamps(
  replica: NodeReport,
  coordinator: NodeReport,
  { maxDriftMs }: Welcome,
  leadMs = computeLeadMs(coordinator, replica),
): boolean {
  // A timestamp ages while an injected delay holds it back.
  const delayMs = coordinator.report?.conditions.injected.delayMs ?? 0;
  return leadMs - delayMs > REPLICA_DRIFT_FACTOR * maxDriftMs;
}

/**
 * Returns how far the timestamps of an SDK that reaches all `nodes` are ahead of the node's clock.
 * An SDK follows the median of the nodes that are not quarantined, even if they are cut off.
 */
export function computeSdkLeadMs(node: NodeReport, nodes: readonly NodeReport[]): number {
  const followed = nodes.filter(({ report }) => report && report.state !== 'quarantined');
  return medianOffset(followed.map((other) => computeLeadMs(other, node)));
}

/**
 * Returns how far the node's clock is at least ahead of the other's, or behind if negative. Both
 * kvctl and the node may have measured that, and either may be too far away to tell.
 */
function computeLeadMs(node: ClockReading, other: ClockReading): number {
  const byKvctl =
    node.aheadMs === undefined || other.aheadMs === undefined
      ? 0
      : discountError(node.aheadMs - other.aheadMs, errorOf(node) + errorOf(other));
  const link = listReachablePeers(node).get(other.id);
  const byNode = link ? discountError(-link.offsetMs, link.roundTripMs / 2) : 0;
  return Math.abs(byKvctl) > Math.abs(byNode) ? byKvctl : byNode;
}

/** The error of `aheadMs`: half of the round trip, plus the resolution of a wall clock. */
function errorOf({ roundTripMs = 0 }: ClockReading): number {
  return roundTripMs / 2 + 1;
}
