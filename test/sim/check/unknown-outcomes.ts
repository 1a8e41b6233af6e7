import type { RegisterCall, Value } from './register.js';

/** What calls of one key say about its values. */
interface Clues {
  /**
   * How many calls may have written each value. The empty start counts as a write of `undefined`.
   */
  readonly writers: ReadonlyMap<Value, number>;
  /**
   * For each value, the earliest start and earliest return of the known calls that observed it.
   */
  readonly seen: ReadonlyMap<Value, { readonly from: number; readonly by: number }>;
  /** Every value that a call must observe to take effect, whether or not its outcome is known. */
  readonly needed: ReadonlySet<Value>;
  /**
   * Whether a compare-and-set failed. That only rules out one value, so any write may explain it.
   */
  readonly someLost: boolean;
}

/**
 * Each call of unknown outcome doubles the orders to try, and a network partition leaves dozens.
 * This function settles most of them by whether their value was observed:
 *
 * - If a call observed the value and no other call writes it, the write took effect before the
 *   first observer returned. The search may assume that it did so right before that observer.
 * - If no call needs the value, the search may assume that the write never happened.
 *
 * The result is linearizable exactly when the input is.
 */
export function settleUnknown(calls: readonly RegisterCall[]): readonly RegisterCall[] {
  for (let left = calls; ;) {
    const writers = new Map(left.filter(writes).map((call) => [call.value, call]));
    const told = left.filter(
      (call) => !isLoser(call) || !isExplained(call, writers.get(call.expected), left),
    );
    const clues = cluesOf(told);
    const settled = told.flatMap((call) => settle(call, clues));
    if (settled.length === left.length && settled.every((call, i) => call === left[i])) return left;
    left = settled;
  }
}

function isLoser({ kind, known, swapped }: RegisterCall): boolean {
  return kind === 'cas' && known && !swapped;
}

function writes(call: RegisterCall): boolean {
  return call.kind !== 'read' && !isLoser(call);
}

function settle(call: RegisterCall, clues: Clues): readonly RegisterCall[] {
  if (call.known) return [call];
  const seen = clues.seen.get(call.value);
  if (seen !== undefined && clues.writers.get(call.value) === 1) {
    const start = clues.someLost ? call.call : Math.max(call.call, seen.from);
    return [{ ...call, known: true, swapped: call.kind === 'cas', call: start, return: seen.by }];
  }
  return clues.needed.has(call.value) || clues.someLost ? [call] : [];
}

/**
 * Whether the other calls already explain why this compare-and-set failed. They do if its expected
 * value was not written yet, or if the register held another value during the call. They also do
 * if another value had replaced the expected one earlier, because no value is written twice.
 */
function isExplained(
  { call, return: end, expected }: RegisterCall,
  writer: RegisterCall | undefined,
  calls: readonly RegisterCall[],
): boolean {
  if (expected !== undefined && (writer === undefined || writer.call > end)) return true;
  const isElse = (one: RegisterCall): boolean =>
    one.kind === 'cas'
      ? one.swapped && (one.expected !== expected || one.value !== expected)
      : one.value !== expected;
  return calls.some(
    (one) =>
      one.known &&
      isElse(one) &&
      one.return <= end &&
      (one.call >= call ||
        (expected !== undefined &&
          writer !== undefined &&
          one.call > writer.return &&
          one.return < call)),
  );
}

function cluesOf(calls: readonly RegisterCall[]): Clues {
  const writers = new Map<Value, number>([[undefined, 1]]);
  const seen = new Map<Value, { from: number; by: number }>();
  const needed = new Set<Value>();
  let someLost = false;
  for (const call of calls) {
    const lost = isLoser(call);
    someLost ||= lost;
    if (lost) continue;
    if (call.kind !== 'read') writers.set(call.value, (writers.get(call.value) ?? 0) + 1);
    if (call.kind === 'write') continue;
    const value = call.kind === 'read' ? call.value : call.expected;
    needed.add(value);
    if (!call.known) continue;
    const before = seen.get(value) ?? { from: call.call, by: call.return };
    const from = Math.min(before.from, call.call);
    seen.set(value, { from, by: Math.min(before.by, call.return) });
  }
  return { writers, seen, needed, someLost };
}
