// Counts how the transactions of a run commit, which shows what the laws have been tested on.

import { IntentCommits } from '../../../src/coordinator/transactions/intents/intent-commits.js';
import { StageRecovery } from '../../../src/coordinator/transactions/stages/stage-recovery.js';
import { StageVotes } from '../../../src/coordinator/transactions/stages/stage-votes.js';
import { MemberListStore } from '../../../src/replica/membership/member-list-store.js';

/** Adds to `counts` for all nodes of this thread, until the returned function is called. */
export function countCommitPaths(counts: Record<string, number>): () => void {
  const count = (path: string): void => void (counts[path] = (counts[path] ?? 0) + 1);
  const stops = [
    observe(IntentCommits.prototype, 'commit', () => count('intents')),
    observe(StageVotes.prototype, 'collect', (verdict) => count(`stage-${verdict}`)),
    observe(StageRecovery.prototype, 'recover', (_, [{ isBeingRemoved, vote }]) => {
      if (isBeingRemoved) count(`recovered-${vote}`);
    }),
    observe(MemberListStore.prototype, 'findLostStages', ({ stages }) => {
      if (stages.size > 0) count('forfeited');
    }),
  ];
  return () => stops.forEach((stop) => stop());
}

/** Reports each successful call of a method, without delaying its caller. */
function observe<K extends string, T extends Record<K, (...args: never[]) => unknown>>(
  prototype: T,
  name: K,
  onResult: (result: Awaited<ReturnType<T[K]>>, args: Parameters<T[K]>) => void,
): () => void {
  const method = prototype[name];
  prototype[name] = function (this: T, ...args: Parameters<T[K]>) {
    const result = method.apply(this, args) as ReturnType<T[K]>;
    Promise.resolve(result).then(
      (value) => onResult(value, args),
      () => {},
    );
    return result;
  } as unknown as T[K];
  return () => void (prototype[name] = method);
}
