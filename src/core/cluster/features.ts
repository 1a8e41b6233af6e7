import { majority } from '../quorums/consistency.js';
import type { Placement } from './placement.js';

/**
 * Features that change what is stored. An earlier release would misread such data, so no node
 * uses them until the upgrade is finalized. `finalize` is folder format 5 itself: a release that
 * knows it refuses folders and clusters that need more than it knows.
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

/** How far finalizing has come on one node. Both lists only grow. */
export interface Finalized {
  /** What a release must know to open this node's folder, or to work with this node. */
  readonly needs: readonly string[];
  /** The features of `needs` that every member has on disk. Only these may be used. */
  readonly final: readonly string[];
}

export interface Features extends Finalized {
  /** The features of the node's release. */
  readonly knows: readonly string[];
}

/** Assumed for a node that names no features, such as one of release 0.1.0. */
export const NO_FEATURES: Features = { knows: [], needs: [], final: [] };

export function missingFrom(present: readonly string[], wanted: readonly string[]): string[] {
  return wanted.filter((name) => !present.includes(name));
}

/** The features that wait for `kvctl cluster finalize` on this node. */
export function pendingOf({ knows, final }: Features): string[] {
  return missingFrom(final, formatFeaturesOf(knows));
}

export function formatFeaturesOf(knows: readonly string[]): string[] {
  return knows.filter((name) => FORMAT_FEATURES.has(name));
}

/** The union of both. Returns `own` itself if `other` adds nothing. */
export function joinFinalized(own: Finalized, other: Finalized): Finalized {
  const final = [...new Set([...own.final, ...other.final])].sort();
  const needs = [...new Set([...own.needs, ...other.needs, ...final])].sort();
  const isSame = needs.length === own.needs.length && final.length === own.final.length;
  return isSame ? own : { needs, final };
}

/** Why the node is too old for a cluster that needs these features; undefined if it is not. */
export function whyTooOld(
  nodeId: string,
  knows: readonly string[],
  needs: readonly string[],
): string | undefined {
  const unknown = missingFrom(knows, needs);
  if (unknown.length === 0) return undefined;
  return `the cluster has been finalized with features that the release of ${nodeId} does not know (${unknown.join(', ')}); upgrade ${nodeId}`;
}

/**
 * Whether the other members may finalize without the `dead` ones.
 *
 * The dead may come back with the earlier release. The others refuse them then, but they would
 * still work with each other. So they must not be a majority of the replicas of any partition, and
 * the others must be a majority of the members.
 */
export function mayFinalizeWithout(placement: Placement, dead: readonly string[]): boolean {
  const isDead = placement.members.map(({ id }) => dead.includes(id));
  return (
    isDead.filter((is) => !is).length >= majority(isDead.length) &&
    placement.preference.every(
      (replicas) => replicas.filter((at) => isDead[at]).length < majority(replicas.length),
    )
  );
}
