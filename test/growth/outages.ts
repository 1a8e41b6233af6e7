import type { Member } from '../../src/core/cluster/placement.js';
import { idsOf } from '../../src/core/members/member-list.js';
import { isLocal, type Consistency } from '../../src/core/quorums/consistency.js';

/** A request that had the node for so long should have succeeded. */
const ENOUGH_MS = 1_000;

/** From the kill of a node until it was last seen not to be back. */
export interface Outage {
  readonly node: string;
  readonly beganMs: number;
  readonly endedMs: number;
}

export interface MissedRequest {
  readonly level: Consistency;
  readonly zone: string;
  readonly beganMs: number;
  readonly endedMs: number;
  /** The replicas of its key before and after the change. */
  readonly before: readonly Member[];
  readonly after: readonly Member[];
}

/**
 * Whether the request had to fail: its level needs the node, which was down for its whole timeout.
 * With three replicas, no outage of one node explains a failure at ONE, TWO, QUORUM or LINEARIZABLE.
 */
export function explains(outage: Outage, request: MissedRequest): boolean {
  const { level, zone, beganMs, endedMs, before, after } = request;
  if (outage.beganMs > beganMs + ENOUGH_MS || outage.endedMs < endedMs - ENOUGH_MS) return false;
  const has = (replicas: readonly Member[]): boolean => idsOf(replicas).includes(outage.node);
  if (level === 'ALL' || level === 'THREE') return has(before) || has(after);
  if (!isLocal(level)) return false;
  const near = (replicas: readonly Member[]) => replicas.filter((member) => member.zone === zone);
  if (has(near(before)) || has(near(after))) return true;
  // After a replica has moved to another zone, LOCAL levels wait for the end of the change.
  return after.some((now) => before.some((was) => was.id === now.id && was.zone !== now.zone));
}
