import type { Consistency } from '../../../src/core/quorums/consistency.js';
import type { HistoryEntry } from '../clients/history.js';
import type { Violation } from './evidence.js';

/** A call of the only connection that uses its key. */
export interface OwnCall {
  readonly op: 'get' | 'put' | 'delete';
  readonly level: Consistency;
  status: HistoryEntry['status'];
  /** The value that a put writes or a get has found. No two puts write the same. */
  value?: string | undefined;
  /** The version at which a write took effect. */
  version?: string;
}

const countsMajority = ({ level }: OwnCall): boolean =>
  level === 'QUORUM' || level === 'ALL' || level === 'LINEARIZABLE';

/**
 * Law `call-order`, for the calls of one key in the order in which they were made. Writes that
 * succeed get rising versions. A get finds the last of those before it, a later write, or one whose
 * outcome is unknown. Under faults that holds for a get and a write that both count a majority.
 */
export function checkCallOrder(
  key: string,
  calls: readonly OwnCall[],
  hadFaults: boolean,
): Violation[] {
  const problems: string[] = [];
  const name = (at: number) => `#${at} ${calls[at]?.op} at ${calls[at]?.level}`;
  let [last, lastOnMajority] = [-1, -1];
  for (const [at, call] of calls.entries()) {
    if (call.status !== 'ok') continue;
    if (call.op !== 'get') {
      if ((call.version ?? '') <= (calls[last]?.version ?? ''))
        problems.push(`${name(at)} took effect before ${name(last)}`);
      last = at;
      if (countsMajority(call)) lastOnMajority = at;
      continue;
    }
    const least = !hadFaults ? last : countsMajority(call) ? lastOnMajority : -1;
    const explains = ({ op, status, value }: OwnCall, index: number) =>
      op !== 'get' &&
      value === call.value &&
      (status === 'ok' ? index >= least : status === 'unknown');
    if (calls.some(explains) || (least < 0 && call.value === undefined)) continue;
    const missed = least < 0 ? 'no such write took effect' : `${name(least)} was called before`;
    problems.push(`${name(at)} found ${call.value ?? 'nothing'}, though ${missed}`);
  }
  return problems.map((problem) => ({ law: 'call-order', key, problem, entries: [] }));
}
