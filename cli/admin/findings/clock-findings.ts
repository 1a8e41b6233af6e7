// The rule of `kvctl doctor` for clocks. It names a clock that is off, and the writes that fail.

import { idsOf } from '../../../src/core/members/member-list.js';
import { formatDuration, joinNames } from '../../output/format.js';
import { computeSdkLeadMs, MAX_CLOCK_OFFSET_MS, refusesTimestamps } from '../clocks.js';
import { listResponding, type ClusterStatus, type RespondingMember } from '../cluster-status.js';
import { isLinked } from '../tolerance/availability.js';
import type { Finding } from '../verdict.js';

export function checkClocks(status: ClusterStatus): Finding[] {
  return listResponding(status).flatMap((node) => [...checkClock(node, status)]);
}

export function* checkClock(node: RespondingMember, status: ClusterStatus): Iterable<Finding> {
  const { id, report } = node;
  const isQuarantined = report.state === 'quarantined';
  // A node is quarantined for its own measurement, which covers only the peers that it hears.
  const offsetMs = isQuarantined ? report.offsetMs : (node.clockOffsetMs ?? report.offsetMs);
  const toleratedMs = Math.min(MAX_CLOCK_OFFSET_MS, status.cluster.maxDriftMs);
  if (!isQuarantined && Math.abs(offsetMs) <= toleratedMs) return;
  const nodes = listResponding(status);
  const refuses = (replica: RespondingMember, coordinator: RespondingMember): boolean =>
    coordinator.report.state === 'serving' &&
    isLinked(coordinator, replica) &&
    refusesTimestamps(replica, coordinator, status.cluster);
  const refusing = joinNames(idsOf(nodes.filter((replica) => refuses(replica, node))));
  const refused = joinNames(idsOf(nodes.filter((coordinator) => refuses(node, coordinator))));
  const effects = [
    isQuarantined && 'The node refuses to coordinate writes.',
    refusing && `Writes with its timestamps are refused by ${refusing}.`,
    refused && `It refuses writes with the timestamps of ${refused}.`,
    !isQuarantined &&
      computeSdkLeadMs(node, nodes) > status.cluster.maxDriftMs &&
      'It refuses to coordinate writes from SDKs and kvctl.',
  ].filter(Boolean);
  const offsetText = `${formatDuration(Math.abs(offsetMs))} ${offsetMs > 0 ? 'ahead' : 'behind'}`;
  yield {
    trouble: 'clock-off',
    node: id,
    fails: effects.length > 0 || Math.abs(offsetMs) > status.cluster.maxDriftMs,
    sentence: [`The clock of ${id} is ${offsetText}.`, ...effects].join(' '),
    advice: adviseOnClock(node, nodes),
  };
}

function adviseOnClock(node: RespondingMember, nodes: readonly RespondingMember[]): string {
  const skewed = nodes.filter(({ report }) => report.conditions.injected.skewMs !== 0);
  // If most clocks are skewed, a correct one looks wrong. Between two, either may be the wrong one.
  const injected = skewed.includes(node) ? [node] : skewed;
  if (injected.length > 0)
    return `This fault was injected. To end it, set the skew of ${joinNames(idsOf(injected))} to 0 ms.`;
  return `Run chronyc tracking on ${joinNames(idsOf(nodes.length === 2 ? nodes : [node]))}.`;
}
