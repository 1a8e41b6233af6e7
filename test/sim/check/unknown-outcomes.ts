// Simplifies the history of a register before register.ts searches it for a linearization. A call
// "observes" a value if it reads the value, or replaces it by compare-and-set.

import type { RegisterCall, Value } from './register.js';

/** What the calls of one key reveal about its values. */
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
   * A failed compare-and-set shows only that the register held some value other than the expected
   * one. Any write may be the cause, even if no call observed its value.
   */
  readonly hasFailedCas: boolean;
}

/**
 * Each call of unknown outcome doubles the orders to try, and a network partition leaves dozens.
 * This function decides most of these calls by whether their value was observed:
 *
 * - If a call observed the value and no other call writes it, the write took effect before the
 *   first observer returned. The search may assume that it did so right before that observer.
 * - If no call needs the value, the search may assume that the write never happened.
 *
 * A failed compare-and-set prevents the second rule, so it is first removed if other calls explain
 * its failure. Each change may allow more, so the steps repeat until nothing changes. The result is
 * linearizable exactly when the input is.
 */
export function simplifyUnknownOutcomes(calls: readonly RegisterCall[]): readonly RegisterCall[] {
  for (let history = calls; ;) {
    const writers = new Map(history.filter(writes).map((call) => [call.value, call]));
    const kept = history.filter(
      (call) => !isFailedCas(call) || !isExplained(call, writers.get(call.expected), history),
    );
    const clues = cluesOf(kept);
    const simplified = kept.flatMap((call) => simplifyCall(call, clues));
    if (simplified.length === history.length && simplified.every((call, i) => call === history[i]))
      return history;
    history = simplified;
  }
}

function isFailedCas({ kind, known, swapped }: RegisterCall): boolean {
  return kind === 'cas' && known && !swapped;
}

function writes(call: RegisterCall): boolean {
  return call.kind !== 'read' && !isFailedCas(call);
}

/** Returns the call unchanged, or with a known outcome, or no call if it may be left out. */
function simplifyCall(call: RegisterCall, clues: Clues): readonly RegisterCall[] {
  if (call.known) return [call];
  const seen = clues.seen.get(call.value);
  if (seen !== undefined && clues.writers.get(call.value) === 1) {
    const start = clues.hasFailedCas ? call.call : Math.max(call.call, seen.from);
    return [{ ...call, known: true, swapped: call.kind === 'cas', call: start, return: seen.by }];
  }
  return clues.needed.has(call.value) || clues.hasFailedCas ? [call] : [];
}

/**
 * Whether the other calls already explain why this compare-and-set failed. `writer` is the call
 * that writes the expected value. There are three explanations:
 *
 * - The expected value was not written yet.
 * - The register held another value during the compare-and-set.
 * - Another value had replaced the expected value earlier, and no value is written twice.
 */
function isExplained(
  { call, return: end, expected }: RegisterCall,
  writer: RegisterCall | undefined,
  calls: readonly RegisterCall[],
): boolean {
  if (expected !== undefined && (writer === undefined || writer.call > end)) return true;
  const showsOtherValue = (other: RegisterCall): boolean =>
    other.kind === 'cas'
      ? other.swapped && (other.expected !== expected || other.value !== expected)
      : other.value !== expected;
  const isDuring = (other: RegisterCall): boolean => other.call >= call;
  const isBetweenWriteAndCas = (other: RegisterCall): boolean =>
    expected !== undefined &&
    writer !== undefined &&
    other.call > writer.return &&
    other.return < call;
  return calls.some(
    (other) =>
      other.known &&
      showsOtherValue(other) &&
      other.return <= end &&
      (isDuring(other) || isBetweenWriteAndCas(other)),
  );
}

function cluesOf(calls: readonly RegisterCall[]): Clues {
  const writers = new Map<Value, number>([[undefined, 1]]);
  const seen = new Map<Value, { from: number; by: number }>();
  const needed = new Set<Value>();
  let hasFailedCas = false;
  for (const call of calls) {
    const hasFailed = isFailedCas(call);
    hasFailedCas ||= hasFailed;
    if (hasFailed) continue;
    if (call.kind !== 'read') writers.set(call.value, (writers.get(call.value) ?? 0) + 1);
    if (call.kind === 'write') continue;
    const value = call.kind === 'read' ? call.value : call.expected;
    needed.add(value);
    if (!call.known) continue;
    const before = seen.get(value) ?? { from: call.call, by: call.return };
    const from = Math.min(before.from, call.call);
    seen.set(value, { from, by: Math.min(before.by, call.return) });
  }
  return { writers, seen, needed, hasFailedCas };
}
