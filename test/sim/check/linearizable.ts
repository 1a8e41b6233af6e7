import { isRoundKey, isWrite, type History, type HistoryEntry } from '../clients/history.js';
import type { Violation } from './evidence.js';
import { judgeRegister, type RegisterCall } from './register.js';

/** A report shows this many of the operations that led to a violation. */
const REPORTED_OPERATIONS = 8;

/**
 * Law `linearizable`. Linearizability is local (Herlihy and Wing 1990), so each key is checked
 * alone.
 */
export function checkLinearizable(history: History, maxStates?: number): Violation[] {
  const byKey = new Map<string, HistoryEntry[]>();
  for (const entry of history) {
    if (!isJudged(entry)) continue;
    const list = byKey.get(entry.key);
    if (list === undefined) byKey.set(entry.key, [entry]);
    else list.push(entry);
  }
  const violations: Violation[] = [];
  for (const [key, all] of byKey) {
    const { verdict, until } = judgeRegister(all.flatMap(callsOf), maxStates);
    if (verdict === 'linearizable') continue;
    const entries = all.filter(({ call }) => call <= until).slice(-REPORTED_OPERATIONS);
    const broken = verdict === 'illegal';
    const problem = broken
      ? `no order of its ${all.length} operations explains what they answered up to here`
      : `the search for an order of its ${all.length} operations was given up`;
    violations.push({ law: broken ? 'linearizable' : 'undecided', key, problem, entries });
  }
  return violations;
}

/** Whether the violation says only that the search gave up. */
export function isUndecided({ law }: Violation): boolean {
  return law === 'undecided';
}

/**
 * Reads at other levels promise less than this law requires, so the check skips them. It includes
 * writes at other levels, because LINEARIZABLE operations may see them. Such a write has taken
 * effect if a majority holds it and no newer write hides it. Otherwise its outcome is unknown: it
 * may have taken effect, or may do so later.
 */
function isJudged(entry: HistoryEntry): boolean {
  if (entry.level === 'LINEARIZABLE') return entry.op !== 'scan';
  return isRoundKey(entry.key) && isWrite(entry);
}

function isKnown(entry: HistoryEntry): boolean {
  if (entry.status !== 'ok') return false;
  if (entry.level === 'LINEARIZABLE') return true;
  return (entry.level === 'QUORUM' || entry.level === 'ALL') && entry.shadowedBy === undefined;
}

/**
 * Translates one operation into register calls.
 *
 * - A definite failure or an unanswered read gives no information, so it becomes no call.
 * - A value with a TTL may vanish for good at any time after its write. So its expiry becomes a
 *   compare-and-set of unknown outcome.
 * - A retried compare-and-set reports the failure of its first attempt, but the current value. So
 *   the reported value becomes a separate read, at any time during the operation.
 */
function callsOf(entry: HistoryEntry): RegisterCall[] {
  const known = isKnown(entry);
  if (entry.status === 'fail' || (entry.op === 'get' && !known)) return [];
  const call: RegisterCall = {
    kind: entry.op === 'get' ? 'read' : entry.op === 'cas' ? 'cas' : 'write',
    call: entry.call,
    return: known ? entry.return : Number.POSITIVE_INFINITY,
    known,
    value: entry.value,
    expected: entry.expected,
    swapped: entry.swapped ?? false,
  };
  const calls = [call];
  if (entry.op === 'cas' && entry.found !== undefined) {
    calls.push({ ...call, kind: 'read', value: entry.found[0]?.value });
  }
  if (entry.ttlMs !== undefined && entry.op !== 'delete') calls.push(expiryOf(call));
  return calls;
}

function expiryOf(call: RegisterCall): RegisterCall {
  return {
    kind: 'cas',
    call: call.call,
    return: Number.POSITIVE_INFINITY,
    known: false,
    value: undefined,
    expected: call.value,
    swapped: false,
  };
}
