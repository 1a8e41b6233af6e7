// Feature flags for rolling upgrades. Each release supports a set of named features. A feature that
// changes the stored format may be used only after the upgrade is *finalized*, which rules out a
// downgrade. (Compare cluster versions in CockroachDB.)

import { majority } from '../quorums/consistency.js';
import type { Placement } from './placement.js';

/**
 * Features that change what is stored. An earlier release would misread such data, so no node uses
 * them until the upgrade is finalized. The `finalize` feature is this mechanism itself (data folder
 * format 5): a release that supports it rejects folders and clusters that need unknown features.
 */
const FORMAT_FEATURES: ReadonlySet<string> = new Set(['finalize', 'member-list', 'transactions']);

/**
 * The features that a replication factor needs. Releases before 0.6.0 reject a member list with a
 * factor above 5. This feature is finalized on first use and not by `kvctl cluster finalize`, so
 * clusters that never use it can still go back to those releases.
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

/** Assumed for a node that names no features, such as one of release 0.1.0. */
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
 * Whether the other members may finalize without the `dead` ones.
 *
 * The dead members may come back with the earlier release. The others then reject them, but they
 * would still work with each other. So they must not be a majority of any partition's replicas, and
 * the others must be a majority of the members.
 */
export function mayFinalizeWithout(placement: Placement, dead: readonly string[]): boolean {
  const isDead = placement.members.map(({ id }) => dead.includes(id));
  return (
    isDead.filter((is) => !is).length >= majority(isDead.length) &&
    // `preference` has one list for each partition: its replicas, as indexes into `members`.
    placement.preference.every(
      (replicas) => replicas.filter((index) => isDead[index]).length < majority(replicas.length),
    )
  );
}
