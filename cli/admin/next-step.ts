// Recovery advice that `cluster status` and `doctor` share, so that they never recommend different
// steps. It covers a lost majority and stale copies. A stale copy is a process that runs under a
// member's id on an old data folder, and that the members therefore refuse.

import { NO_ADDRESS } from '../../src/core/members/addresses.js';
import { idsOf } from '../../src/core/members/member-list.js';
import { majority } from '../../src/core/quorums/consistency.js';
import { REFUSED_COPY } from '../../src/io/observations.js';
import { formatNames } from '../output/format.js';
import { addressIn, replicaSets, running, type Look, type SeenMember } from './look.js';
import { witnessesOf, type Finding } from './verdict.js';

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
export function orRescue(advice: string, look: Look): string {
  const silent = idsOf(
    look.nodes.filter(({ id, report }) => !report && witnessesOf(look, id).length === 0),
  );
  const lacksMajority = (ids: readonly string[]): boolean =>
    ids.filter((id) => !silent.includes(id)).length < majority(ids.length);
  // If a node's reason already tells the operator what to do, that step takes precedence.
  const hasOtherStep = running(look).some(({ report }) => splitReason(report.reason).step);
  if (hasOtherStep || ![idsOf(look.nodes), ...replicaSets(look)].some(lacksMajority)) return advice;
  const are = silent.length === 1 ? 'is' : 'are';
  return `${advice} If ${formatNames(silent)} ${are} gone for good, \`kvctl cluster rescue --lost ${silent.join(',')}\` shows what a rescue would lose.`;
}

/** Whether a stale copy has responded in place of the member. */
export function isCopy({ report }: SeenMember): boolean {
  return report?.reason.endsWith(REFUSED_COPY) === true;
}

/**
 * Returns the address of the process that sent the report. For a stale copy, that may not be the
 * member's address.
 */
export function reportedAt(node: SeenMember): string {
  // No member forwards to a copy that it refuses, so the endpoint is the copy's own.
  return isCopy(node) ? addressIn(node.endpoint) : node.address;
}

/**
 * Returns a finding for each stale copy, whether members reported it or it responded to kvctl
 * itself.
 */
export function copyFindings(look: Look): Finding[] {
  const refused = running(look)
    .flatMap(({ report }) => report.conditions?.refusedCopies ?? [])
    .map(({ nodeId, address }) => oldCopy(nodeId, address));
  const answering = look.nodes.filter(isCopy).map((node) => {
    const { id, address } = node;
    const finding = oldCopy(id, reportedAt(node));
    const next = [NO_ADDRESS, reportedAt(node)].includes(address)
      ? 'For a staging cluster, give every copy --members with the new addresses.'
      : `Then start ${id} at ${address} with the folder that it has there, unless it runs.`;
    return { ...finding, fails: true, advice: `${finding.advice} ${next}` };
  });
  return [...new Map([...refused, ...answering].map((each) => [each.sentence, each])).values()];
}

function oldCopy(node: string, address: string): Finding {
  return {
    trouble: 'old-copy',
    node,
    sentence: `The process at ${address} runs on an old data folder of ${node}, and is refused.`,
    advice: 'Stop it: it is a copy, or a machine that has been replaced.',
  };
}
