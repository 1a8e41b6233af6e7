/**
 * All consistency levels. A level determines how many replicas a request waits for, and which ones
 * count.
 */
export const CONSISTENCY_LEVELS = [
  'ONE',
  'TWO',
  'THREE',
  'QUORUM',
  'ALL',
  'LOCAL_ONE',
  'LOCAL_QUORUM',
  'LINEARIZABLE',
] as const;

export type Consistency = (typeof CONSISTENCY_LEVELS)[number];

export const DEFAULT_CONSISTENCY: Consistency = 'QUORUM';

export function isConsistency(text: string): text is Consistency {
  return (CONSISTENCY_LEVELS as readonly string[]).includes(text);
}

/** Whether only replicas in the zone of the request count. */
export function isLocal(level: Consistency): boolean {
  return level === 'LOCAL_ONE' || level === 'LOCAL_QUORUM';
}

/** More than half. Any two majorities share a replica, and QUORUM depends on that. */
export function majority(replicas: number): number {
  return Math.floor(replicas / 2) + 1;
}

/**
 * Returns how many of `replicas` must respond. For a local level, `replicas` is their number in the
 * zone. The result may exceed `replicas`, as for THREE with two replicas. The request is then
 * rejected before anything is sent.
 */
export function neededReplicas(level: Consistency, replicas: number): number {
  switch (level) {
    case 'ONE':
    case 'LOCAL_ONE':
      return 1;
    case 'TWO':
      return 2;
    case 'THREE':
      return 3;
    case 'ALL':
      return Math.max(replicas, 1);
    case 'QUORUM':
    case 'LOCAL_QUORUM':
    case 'LINEARIZABLE':
      return majority(replicas);
  }
}
