// Recovery advice that `cluster status` and `doctor` share, so that they never recommend different
// steps. It covers a lost majority and stale copies. A stale copy is a process that runs under a
// member's id on an old data folder, and that the members therefore refuse.

import { NO_ADDRESS } from '../../src/core/members/addresses.js';
import { idsOf } from '../../src/core/members/member-list.js';
import { majority } from '../../src/core/quorums/consistency.js';
import { REPLACED_NODE_ADVICE } from '../../src/io/observations.js';
import { joinNames } from '../output/format.js';
import {
  stripForwardTarget,
  listReplicaIdSets,
  listResponding,
  type ClusterStatus,
  type ObservedMember,
} from './cluster-status.js';
import { listNodesInContactWith, type Finding } from './verdict.js';

/**
 * Splits the reason for a node's state into what happened (the first sentence) and what to do (the
 * rest, if any).
 */
export function splitReason(reason: string): { what: string; step: string | undefined } {
  const end = reason.indexOf('. ');
  return end < 0
    ? { what: reason, step: undefined }
    : { what: reason.slice(0, end), step: `${reason.slice(end + 2)}.` };
}

/**
 * Returns `advice`. If the cluster or a partition has lost its majority, adds a pointer to `cluster
 * rescue`, the forced removal of lost members.
 */
export function appendRescueAdvice(advice: string, status: ClusterStatus): string {
  // The nodes that neither kvctl nor any other node can reach.
  const unreachable = idsOf(
    status.nodes.filter(
      ({ id, report }) => !report && listNodesInContactWith(status, id).length === 0,
    ),
  );
  const lacksMajority = (ids: readonly string[]): boolean =>
    ids.filter((id) => !unreachable.includes(id)).length < majority(ids.length);
  // A node's `reason` explains its state. If one already tells the operator what to do, that step
  // takes precedence over a rescue.
  const hasOtherStep = listResponding(status).some(({ report }) => splitReason(report.reason).step);
  if (hasOtherStep) return advice;
  const hasLostMajority = [idsOf(status.nodes), ...listReplicaIdSets(status)].some(lacksMajority);
  if (!hasLostMajority) return advice;
  const are = unreachable.length === 1 ? 'is' : 'are';
  return `${advice} If ${joinNames(unreachable)} ${are} gone for good, \`kvctl cluster rescue --lost ${unreachable.join(',')}\` shows what a rescue would lose.`;
}

/**
 * Whether a stale copy has responded in place of the member. It is recognized by the fixed advice
 * that ends its status reason.
 */
export function isStaleCopy({ report }: ObservedMember): boolean {
  return report?.reason.endsWith(REPLACED_NODE_ADVICE) === true;
}

/**
 * Returns the address of the process that sent the report. For a stale copy, that may not be the
 * member's address.
 */
export function reporterAddressOf(node: ObservedMember): string {
  // kvctl can reach a node through another member, but no member forwards to a stale copy. The
  // endpoint that kvctl dialed is therefore the copy's own address.
  return isStaleCopy(node) ? stripForwardTarget(node.endpoint) : node.address;
}

/**
 * Returns a finding for each stale copy, whether members reported it or it responded to kvctl
 * itself.
 */
export function checkStaleCopies(status: ClusterStatus): Finding[] {
  const reportedByMembers = listResponding(status)
    .flatMap(({ report }) => report.conditions.refusedCopies)
    .map(({ nodeId, address }) => buildStaleCopyFinding(nodeId, address));
  const respondedToKvctl = status.nodes.filter(isStaleCopy).map((node) => {
    const { id, address } = node;
    const finding = buildStaleCopyFinding(id, reporterAddressOf(node));
    // If the member list has another address for this id, the real member belongs there.
    const hasOtherAddress = address !== NO_ADDRESS && address !== reporterAddressOf(node);
    const nextStep = hasOtherAddress
      ? `Then start ${id} at ${address} with its data folder on that machine, unless it is already running.`
      : 'For a staging cluster, give every copy --members with the new addresses.';
    return { ...finding, fails: true, advice: `${finding.advice} ${nextStep}` };
  });
  // If both lists have the same copy, the map keeps the finding from `respondedToKvctl`, which has
  // more advice.
  return [
    ...new Map(
      [...reportedByMembers, ...respondedToKvctl].map((each) => [each.sentence, each]),
    ).values(),
  ];
}

function buildStaleCopyFinding(node: string, address: string): Finding {
  return {
    trouble: 'old-copy',
    node,
    sentence: `The process at ${address} runs on an old data folder of ${node}, and is refused.`,
    advice: 'Stop it: it is a copy, or a machine that has been replaced.',
  };
}
