// Advice that `cluster status` and `doctor` share, so that they never name different steps.

import { idsOf } from '../../src/core/members/member-list.js';
import { majority } from '../../src/core/quorums/consistency.js';
import { formatNames } from '../output/durations.js';
import { replicaSets, running, type Look } from './look.js';
import { witnessesOf, type Finding } from './verdict.js';

/** A node's reason says first what has happened. Further sentences say what to do. */
export function splitReason(reason: string): { what: string; step: string | undefined } {
  const end = reason.indexOf('. ');
  return end < 0
    ? { what: reason, step: undefined }
    : { what: reason.slice(0, end), step: `${reason.slice(end + 2)}.` };
}

/** `advice`, followed by the way out if the nodes that answer are no majority. */
export function orRescue(advice: string, look: Look): string {
  const silent = idsOf(
    look.nodes.filter(({ id, report }) => !report && witnessesOf(look, id).length === 0),
  );
  const lacksMajority = (ids: readonly string[]): boolean =>
    ids.filter((id) => !silent.includes(id)).length < majority(ids.length);
  // A node that waits for a decision of its own has named that.
  const hasOtherStep = running(look).some(({ report }) => splitReason(report.reason).step);
  if (hasOtherStep || ![idsOf(look.nodes), ...replicaSets(look)].some(lacksMajority)) return advice;
  const are = silent.length === 1 ? 'is' : 'are';
  return `${advice} If ${formatNames(silent)} ${are} gone for good, \`kvctl cluster rescue --lost ${silent.join(',')}\` shows what going on would lose.`;
}

/** The processes that members refuse because they run on old data folders. */
export function copyFindings(look: Look): Finding[] {
  const copies = running(look).flatMap(({ report }) => report.conditions?.refusedCopies ?? []);
  return [...new Map(copies.map((copy) => [copy.address, copy])).values()].map(
    ({ nodeId, address }) => ({
      trouble: 'old-copy',
      node: nodeId,
      sentence: `The process at ${address} runs on an old data folder of ${nodeId}, and is refused.`,
      advice: 'Stop it: it is a copy, or a machine that has been replaced.',
    }),
  );
}
