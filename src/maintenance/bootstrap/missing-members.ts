import type { ReplicaGroup } from '../../core/cluster/replica-groups.js';
import type { ReplicaState } from '../../io/peer-asks.js';

/** Why no member can supply the data, and what an operator can do. */
export function obstacleOf(
  missing: readonly string[],
  nodeId: string,
  met: ReadonlyMap<string, ReplicaState>,
): string {
  const forgot = missing.filter((id) => met.get(id) === 'refilling');
  const away = missing.filter((id) => !forgot.includes(id));
  // All nodes that wait for each other must name the same one. If two were started with
  // --trust-folder, their empty folders would outvote one that has data.
  const [trusted] = [nodeId, ...forgot].sort();
  const trust = `restart ${trusted} once with --trust-folder (or QUORATE_TRUST_FOLDER=true), and no other node`;
  const forgotToo = `${forgot.join(', ')} ${forgot.length === 1 ? 'has' : 'have'} forgotten too`;
  const needs = `to be rebuilt it needs ${missing.join(', ')}${forgot.length === 0 ? '' : `, and ${forgotToo}`}`;
  return away.length === 0
    ? `${needs}: what only they knew is lost. To go on without it, ${trust}`
    : `${needs}. Should ${away.join(', ')} never come back, ${trust}`;
}

export function isSound(state: ReplicaState | undefined): boolean {
  return state === 'serving' || state === 'waiting';
}

export function countIn(ids: readonly string[], set: ReadonlySet<string>): number {
  return ids.filter((id) => set.has(id)).length;
}

/** The other replicas in these groups that are not in `without`. */
export function namesOf(groups: readonly ReplicaGroup[], without: ReadonlySet<string>): string[] {
  const names = new Set(groups.flatMap(({ others }) => others).filter((id) => !without.has(id)));
  return [...names].sort();
}
