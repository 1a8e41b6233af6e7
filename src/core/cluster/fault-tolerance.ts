// Computes what fraction of the keys stays available at each consistency level when nodes or zones
// fail. kvctl reports this, and a node uses it to decide whether it is cut off from the cluster.

import { isLocal, majority, neededReplicas, type Consistency } from '../quorums/consistency.js';
import { PARTITIONS, type Member, type Placement } from './placement.js';

/** A consistency level, and the zone of the client. Only the LOCAL levels use the zone. */
export interface LevelInZone {
  readonly level: Consistency;
  readonly zone: string;
}

/** QUORUM ignores the zone, so it is left empty. */
export const QUORUM: LevelInZone = { level: 'QUORUM', zone: '' };

/** The fraction of all keys, from 0 to 1, that is available at one consistency level. */
export interface Tolerance extends LevelInZone {
  readonly now: number;
  /** The fraction after the worst-case loss of one more node. */
  readonly afterNodeLoss: number;
  /**
   * The fraction after the worst-case loss of a zone. For a LOCAL level, the client's own zone is
   * assumed to survive, unless it is the only one.
   */
  readonly afterZoneLoss: number;
}

/**
 * Returns the fraction of all keys, from 0 to 1, that a level can serve while the given nodes are
 * unavailable. Keys are spread by hash, so all partitions have the same weight.
 */
export function computeAvailableFraction(
  { members, preference }: Placement,
  unavailable: readonly string[],
  request: LevelInZone,
): number {
  const isCounted = members.map((member) => countsTowardLevel(request, member));
  const isCountedAndAvailable = members.map(
    ({ id }, index) => isCounted[index] && !unavailable.includes(id),
  );
  // `preference` has one list for each partition: its replicas, as indexes into `members`.
  // A report on 99 nodes can run this 10,000 times, so the loop allocates nothing.
  let served = 0;
  for (const replicas of preference) {
    let counted = 0;
    let available = 0;
    for (const index of replicas) {
      if (isCounted[index]) counted++;
      if (isCountedAndAvailable[index]) available++;
    }
    if (available >= neededReplicas(request.level, counted)) served++;
  }
  return served / PARTITIONS;
}

/**
 * Whether a node can serve all keys at LOCAL_QUORUM, in a zone with enough replicas to survive the
 * loss of that node. The second condition excludes an isolated node that is its own local quorum.
 */
export function hasRegionalQuorum(
  placement: Placement,
  nodeId: string,
  unavailable: readonly string[],
): boolean {
  const zone = placement.members.find(({ id }) => id === nodeId)?.zone;
  if (zone === undefined) return false;
  const servesWithout = (ids: readonly string[]): boolean =>
    computeAvailableFraction(placement, ids, { level: 'LOCAL_QUORUM', zone }) === 1;
  return servesWithout([nodeId]) && servesWithout(unavailable);
}

/**
 * Whether a node that cannot reach the given members should receive no traffic. That is the case if
 * it can serve no keys at QUORUM, or if it is on the worse side of a possible network partition: it
 * lacks a majority of the members, and can serve fewer keys than the other side. A node with a
 * regional quorum is never cut off.
 *
 * Requiring a node to serve all keys would turn a partial outage into a full one, because every
 * survivor would leave the load balancer.
 */
export function isCutOff(
  placement: Placement,
  nodeId: string,
  unreachable: readonly string[],
): boolean {
  const reached = placement.members.map(({ id }) => id).filter((id) => !unreachable.includes(id));
  const ownFraction = computeAvailableFraction(placement, unreachable, QUORUM);
  const isOnWorseSide =
    reached.length < majority(placement.members.length) &&
    // The other side is the unreachable members, for which the reached ones are unavailable.
    ownFraction < computeAvailableFraction(placement, reached, QUORUM);
  return (ownFraction === 0 || isOnWorseSide) && !hasRegionalQuorum(placement, nodeId, unreachable);
}

/** Whether this member's response counts toward the consistency level. */
export function countsTowardLevel({ level, zone }: LevelInZone, member: Member): boolean {
  return !isLocal(level) || member.zone === zone;
}

/** Returns the fraction of the keys that one level can serve after the loss of these nodes. */
type FractionWithout = (lost: readonly string[]) => number;

/**
 * Reports the availability of the common levels, now and after one more failure. By default, all
 * nodes are assumed to work now. `modelLevel` replaces that assumption.
 */
export function reportTolerance(
  placement: Placement,
  modelLevel = (request: LevelInZone): FractionWithout =>
    (lost) =>
      computeAvailableFraction(placement, lost, request),
): Tolerance[] {
  const zones = listZones(placement.members);
  const requests = [
    ...(['ONE', 'QUORUM', 'ALL'] as const).map((level) => ({ level, zone: '' })),
    ...(['LOCAL_ONE', 'LOCAL_QUORUM'] as const).flatMap((level) =>
      zones.map((zone) => ({ level, zone })),
    ),
  ];
  return requests.map((request) => {
    const model = modelLevel(request);
    const fractionWithout = (lost: readonly Member[]): number => model(lost.map(({ id }) => id));
    const counted = placement.members.filter((member) => countsTowardLevel(request, member));
    const now = fractionWithout([]);
    const afterNodeLoss = Math.min(...counted.map((member) => fractionWithout([member])));
    const afterZoneLoss =
      isLocal(request.level) && zones.length > 1
        ? now
        : Math.min(...zones.map((zone) => fractionWithout(filterByZone(zone, counted))));
    return { ...request, now, afterNodeLoss, afterZoneLoss };
  });
}

/** Returns the names of all zones, sorted. */
export function listZones(members: readonly Member[]): string[] {
  return [...new Set(members.map(({ zone }) => zone))].sort();
}

export function filterByZone(zone: string, members: readonly Member[]): Member[] {
  return members.filter((member) => member.zone === zone);
}
