// Feature flags for rolling upgrades. Each release supports a set of named features. A feature that
// changes the stored format may be used only after the upgrade is *finalized*, which rules out a
// downgrade. (Compare cluster versions in CockroachDB.)

import { majority } from '../quorums/consistency.js';
import type { Placement } from './placement.js';

/**
 * Features that change what is stored. An earlier release would misread such data, so no node uses
 * them until the upgrade is finalized.
 *
 * The feature named `finalize` is the support for finalization itself (data folder format 5). A
 * release with that support rejects any folder or cluster that needs a feature unknown to it.
 */
const FORMAT_FEATURES: ReadonlySet<string> = new Set([
  'finalize',
  'member-list',
  'transactions',
  'staged-commits',
]);

/**
 * Returns the features that a replication factor needs.
 *
 * A factor above 5 needs `nine-replicas`. `kvctl cluster finalize` leaves that feature alone: it is
 * finalized on first use.
 */
export function featuresForReplication(replication: number): string[] {
  return replication > 5 ? ['nine-replicas'] : [];
}

/**
 * The progress of finalization on one node. A feature is first added to `needs`, and then, once
 * every member has done that, to `final`. Both lists only grow.
 */
export interface FinalizedFeatures {
  /**
   * The features that a release must support to open this node's folder, or to work with this node.
   */
  readonly needs: readonly string[];
  /** The features in `needs` that every member has recorded on disk. Only these may be used. */
  readonly final: readonly string[];
}

export interface Features extends FinalizedFeatures {
  /** The features that the node's release supports. */
  readonly knows: readonly string[];
}

export const NO_FEATURES: Features = { knows: [], needs: [], final: [] };

/** Returns the names in `wanted` that are not in `present`. */
export function listMissing(present: readonly string[], wanted: readonly string[]): string[] {
  return wanted.filter((name) => !present.includes(name));
}

/** Lists the features that are waiting for `kvctl cluster finalize` on this node. */
export function listPendingFeatures({ knows, final }: Features): string[] {
  return listMissing(final, filterFormatFeatures(knows));
}

export function filterFormatFeatures(knows: readonly string[]): string[] {
  return knows.filter((name) => FORMAT_FEATURES.has(name));
}

/** Returns the union of two states, or `own` itself if `other` adds nothing. */
export function mergeFinalized(
  own: FinalizedFeatures,
  other: FinalizedFeatures,
): FinalizedFeatures {
  const final = [...new Set([...own.final, ...other.final])].sort();
  const needs = [...new Set([...own.needs, ...other.needs, ...final])].sort();
  const isSame = needs.length === own.needs.length && final.length === own.final.length;
  return isSame ? own : { needs, final };
}

/**
 * Explains why the node's release is too old for a cluster that needs these features. Returns
 * undefined if it is not.
 */
export function explainTooOld(
  nodeId: string,
  knows: readonly string[],
  needs: readonly string[],
): string | undefined {
  const unknown = listMissing(knows, needs);
  if (unknown.length === 0) return undefined;
  return `the cluster has been finalized with features that the release of ${nodeId} does not know (${unknown.join(', ')}); upgrade ${nodeId}`;
}

/**
 * Whether the live members may finalize without the `dead` members.
 *
 * Dead members may come back with the earlier release. The live members would reject them, but the
 * returning members would still work with each other. They must never be able to form a quorum.
 */
export function mayFinalizeWithout(placement: Placement, dead: readonly string[]): boolean {
  const isDead = placement.members.map(({ id }) => dead.includes(id));
  const liveCount = isDead.filter((isMemberDead) => !isMemberDead).length;
  if (liveCount < majority(placement.members.length)) return false;
  // `preference` has one list for each partition: its replicas, as indexes into `members`.
  return placement.preference.every((replicas) => {
    const deadCount = replicas.filter((index) => isDead[index]).length;
    return deadCount < majority(replicas.length);
  });
}
