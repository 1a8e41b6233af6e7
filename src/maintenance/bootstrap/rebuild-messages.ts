// Builds the status messages that tell an operator why a node that has lost its data cannot finish
// copying it back, and what to do about it. The bootstrap and partition transfers use them.
//
// The last resort that they suggest is `--trust-folder`, which makes a node treat its data folder
// as complete, even if it is empty or outdated.

import type { PickDeps } from '../maintenance-deps.js';
import type { TrustTokens } from '../node-ports.js';

const REMOUNT_ADVICE =
  'If their folders still exist, such as on volumes that were not mounted, restart them with those folders';

/**
 * Explains why no member can supply the data, and what an operator can do.
 *
 * - `missing`: The members that the rebuild needs, but cannot copy from.
 * - `lostData`: Those of them that have also lost data. The rest are unreachable, or wait on
 *   empty folders that no member remembers.
 * - `isLossRecorded`: Whether other members have recorded this node's data loss. Its previous
 *   folder then counts as outdated, so restoring that folder may not be enough without
 *   `--trust-folder`.
 */
export function describeBlockedRebuild(
  { replica: { nodeId }, trustTokens }: PickDeps<'replica'> & { readonly trustTokens: TrustTokens },
  missing: readonly string[],
  lostData: readonly string[],
  isLossRecorded: boolean,
): string {
  const unreachable = missing.filter((id) => !lostData.includes(id));
  // All nodes that wait for each other must recommend the same node. If two were started with
  // --trust-folder, their empty folders would outvote one that has data.
  const [nodeToTrust] = [nodeId, ...lostData].sort();
  const token = nodeToTrust === nodeId ? trustTokens.issue() : 'and the token in its own status';
  const trustAdvice = `restart ${nodeToTrust} once with --trust-folder ${token}, and no other node`;
  const needs = `to be rebuilt it needs ${describeMissing(missing, lostData)}`;
  if (unreachable.length > 0) {
    const mountAdvice = `If the folder of ${[nodeId, ...lostData].sort().join(' or ')} still exists, such as on a volume that was not mounted, restart that node with it first`;
    return `${needs}. ${mountAdvice}. If the data of ${unreachable.join(', ')} will never come back, ${trustAdvice}: data held only by the missing or empty nodes is then lost`;
  }
  const remount = `${needs}. ${REMOUNT_ADVICE}`;
  const lost = 'If not, data held only by them is lost';
  return isLossRecorded
    ? `${remount} first. ${lost}. In either case, if this message remains, ${trustAdvice}`
    : `${remount}. ${lost}. To continue without it, ${trustAdvice}`;
}

/**
 * Describes a node that is copying from `source`, but cannot finish without the `missing` members.
 * The message does not suggest --trust-folder, because the folder does not yet hold all the
 * surviving data.
 */
export function describeCopyAhead(
  source: string,
  missing: readonly string[],
  lostData: readonly string[],
): string {
  const state = `it is being rebuilt from ${source}, but to finish it needs ${describeMissing(missing, lostData)}`;
  return lostData.length === missing.length ? `${state}. ${REMOUNT_ADVICE}` : state;
}

function describeMissing(missing: readonly string[], lostData: readonly string[]): string {
  const names = missing.join(', ');
  if (lostData.length === 0) return names;
  return `${names}, and ${lostData.join(', ')} ${lostData.length === 1 ? 'has' : 'have'} also lost data`;
}
