// Summarizes the state of a rolling upgrade, for `kvctl cluster status` and the web console. Each
// node reports three lists of features:
//
// - `knows`: Its release supports them.
// - `needs`: Its data requires them, which rules out a downgrade to a release without them.
// - `pending`: They are not enabled until `kvctl cluster finalize`.

import { listMissing, NO_FEATURES } from '../../src/core/cluster/features.js';
import type { NodeReport } from './node-reports.js';

type Member = Pick<NodeReport, 'id' | 'report'>;

/**
 * Returns a line with the features that all responding nodes support, and one with the next step of
 * an unfinished upgrade.
 */
export function describeUpgrade(nodes: readonly Member[]): string[] {
  const responding = nodes.filter(({ report }) => report !== undefined);
  const unreachable = nodes.filter(({ report }) => report === undefined);
  if (responding.length === 0) return [];
  const allFeatures = [...new Set(responding.flatMap((node) => featuresOf(node).knows))].sort();
  // A node is older if it lacks a feature that another node supports.
  const olderNodes = responding.filter(
    (node) => listMissing(featuresOf(node).knows, allFeatures).length > 0,
  );
  const commonFeatures = allFeatures.filter((name) =>
    olderNodes.every((node) => featuresOf(node).knows.includes(name)),
  );
  const respondingText = unreachable.length === 0 ? 'all nodes' : joinIds(responding);
  const lines = [`Features supported by ${respondingText}: ${commonFeatures.join(', ')}`];
  const pending = responding.flatMap(({ report }) => report?.upgrade.pending ?? []);
  const needs = responding.flatMap((node) => featuresOf(node).needs);
  const conditionText =
    unreachable.length === 0 ? '' : ` when ${joinIds(unreachable)} can be reached`;
  if (olderNodes.length > 0) {
    // `listMissing(have, wanted)` returns the features in `wanted` that are not in `have`.
    const lacking = listMissing(commonFeatures, allFeatures).join(', ');
    const dataNeedsNewRelease = listMissing(commonFeatures, needs).length > 0;
    const noDowngradeText = dataNeedsNewRelease ? ' A downgrade is no longer possible.' : '';
    lines.push(
      `Upgrade: waiting for the new release on ${joinIds(olderNodes)} (for ${lacking}).${noDowngradeText}`,
    );
  } else if (needs.some((name) => pending.includes(name))) {
    // A feature is required on one node, and still pending on another.
    lines.push(
      `Upgrade: partly finalized, so a downgrade is no longer possible. Run \`kvctl cluster finalize\`${conditionText}.`,
    );
  } else if (pending.length > 0) {
    // An unreachable node may be the only one that an interrupted `finalize` has reached.
    const state =
      unreachable.length === 0
        ? 'not finalized, so nodes can still be downgraded'
        : `not finalized on ${respondingText}`;
    lines.push(
      `Upgrade: ${state}. To complete it, run \`kvctl cluster finalize\`${conditionText}.`,
    );
  }
  return lines;
}

/**
 * Explains why other members reject a node whose release is too old, or returns undefined if no
 * member does. The reason in the node's own status misleads, because the node notices only that the
 * others do not respond.
 */
export function explainRejection(
  node: Member,
  nodes: readonly Member[],
): { readonly sentence: string; readonly advice: string } | undefined {
  const { id, report } = node;
  if (report === undefined) return undefined;
  const listUnknown = (other: Member) =>
    listMissing(featuresOf(node).knows, featuresOf(other).needs);
  const rejecting = nodes.filter((other) => listUnknown(other).length > 0);
  if (rejecting.length === 0) return undefined;
  const unknown = [...new Set(rejecting.flatMap(listUnknown))].join(', ');
  return {
    sentence: `${id} is rejected by ${joinIds(rejecting)}: the cluster has been finalized with features that its release ${report.release} does not know (${unknown}).`,
    advice: `Install release ${rejecting[0]?.report?.release} on ${id}, and restart it with the same data folder.`,
  };
}

function featuresOf({ report }: Member) {
  return report?.upgrade ?? NO_FEATURES;
}

function joinIds(nodes: readonly Member[]): string {
  return nodes.map(({ id }) => id).join(', ');
}
