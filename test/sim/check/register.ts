// A linearizability checker for the history of one key, which it treats as a register with reads,
// writes and compare-and-sets ("swaps", if they succeed).

import { simplifyUnknownOutcomes } from './unknown-outcomes.js';

/**
 * One call on a register. If `known` is false, the outcome is unknown: the call may have taken
 * effect at any time after it began, or never. The expiry of a value is such a call, too: a
 * compare-and-set from that value to `undefined`.
 */
export interface RegisterCall {
  readonly kind: 'read' | 'write' | 'cas';
  /** When the call began and returned. `return` is infinity if the outcome is unknown. */
  readonly call: number;
  readonly return: number;
  readonly known: boolean;
  /** The value read or written. No two calls write the same value, except `undefined`. */
  readonly value: Value;
  readonly expected: Value;
  /** Whether the compare-and-set succeeded. Valid only if the outcome is known. */
  readonly swapped: boolean;
}

export interface Judgement {
  /** `undecided` means that the search gave up before it proved either answer. */
  readonly verdict: 'linearizable' | 'illegal' | 'undecided';
  /**
   * The search found no order for the calls that had returned by this time. Infinity if it found
   * an order for all calls.
   */
  readonly until: number;
}

/** `undefined` means that the register is empty. */
export type Value = string | undefined;

/**
 * The search builds an order by appending ("placing") calls. A state says which calls it has placed
 * so far. Calls are indexes into the list of the calls of known outcome, which is sorted by start
 * time.
 */
interface SearchState {
  readonly firstUnplaced: number;
  /** The placed calls after `firstUnplaced`, ascending. All calls before it are placed. */
  readonly placedAhead: readonly number[];
  /** The value of the register after the placed calls. */
  readonly current: Value;
  /**
   * A call of unknown outcome must not take effect twice. So this lists the indexes in {@link
   * Search.#repeatable} that the order has already used, ascending.
   */
  readonly usedRepeatable: readonly number[];
}

/** The calls that may be placed next, sorted by start time, and their earliest return time. */
interface NextCalls {
  readonly calls: readonly number[];
  readonly earliestReturn: number;
}

/**
 * Decides whether some order of the calls agrees with their results and with real time. This is the
 * search of Wing and Gong (1993) with the cache of Lowe (2017), which visits each state once.
 *
 * There are too many orders to try them all. But each value is written only once, and that forces
 * most of the order (Gibbons and Korach 1997). A call "observes" a value if it reads the value, or
 * replaces it by compare-and-set. The search branches only where these rules leave a choice:
 *
 * - A read or failed compare-and-set changes nothing, so delaying it gains nothing. The search
 *   places it as soon as its result agrees with the current value.
 * - An overwritten value never comes back, though the register may be empty again. So the search
 *   keeps a value until it has placed all calls that observe it.
 * - Some writes matter to no call: none observes them, and none can have failed because of them.
 *   The search places these as one group, alone or right before another write.
 * - A call of unknown outcome is placed right before the call that needs its effect, or never.
 *
 * A history of thousands of calls then has a few thousand states. The search gives up when it has
 * seen more than `maxStates`.
 */
export function judgeRegister(history: readonly RegisterCall[], maxStates = 300_000): Judgement {
  return new Search(simplifyUnknownOutcomes(history)).run(maxStates);
}

class Search {
  readonly #calls: readonly RegisterCall[];
  /** For each value, the reads that returned it and the compare-and-sets that replaced it. */
  readonly #observers = new Map<Value, number[]>();
  /** For each value, the failed compare-and-sets that expected it. They need a different value. */
  readonly #failedSwaps = new Map<Value, number[]>();
  /** The compare-and-sets of unknown outcome, by the value that they expect. */
  readonly #unknownSwaps = new Map<Value, RegisterCall[]>();
  /**
   * The calls of unknown outcome that could fit more than once: writes, and compare-and-sets that
   * expect an empty register. Any other compare-and-set fits only once, because the value that it
   * expects never comes back.
   */
  readonly #repeatable: readonly RegisterCall[];
  /** The equivalence class of each repeatable call. Calls of one class are interchangeable. */
  readonly #classes: readonly string[];
  /**
   * For each call, whether it is a write that no call depends on, so that it may be overwritten at
   * once.
   */
  readonly #isIrrelevant: readonly boolean[];
  readonly #earliestEmptyCache = new Map<Value, number>();
  readonly #seen = new Set<string>();
  readonly #stack: SearchState[] = [];

  constructor(calls: readonly RegisterCall[]) {
    const ordered = calls.toSorted((a, b) => a.call - b.call || a.return - b.return);
    this.#calls = ordered.filter(({ known }) => known);
    for (const [i, { kind, value, expected, swapped }] of this.#calls.entries()) {
      if (kind === 'read') listAt(this.#observers, value).push(i);
      if (kind === 'cas') listAt(swapped ? this.#observers : this.#failedSwaps, expected).push(i);
    }
    const unknown = ordered.filter(({ known }) => !known);
    for (const call of unknown) {
      if (call.kind === 'cas') listAt(this.#unknownSwaps, call.expected).push(call);
    }
    this.#repeatable = unknown.filter(
      ({ kind, expected }) => kind === 'write' || expected === undefined,
    );
    this.#classes = this.#repeatable.map((call, i) => this.#classOf(call, i));
    const writtenFrom = findWriteStarts(ordered);
    const failedSwapTimes = [...this.#failedSwaps.values()].flat().map((i) => {
      const { expected, return: by } = this.#call(i);
      return { from: writtenFrom.get(expected) ?? Number.NEGATIVE_INFINITY, by };
    });
    this.#isIrrelevant = this.#calls.map(
      (call) =>
        call.kind === 'write' &&
        call.value !== undefined &&
        !this.#observers.has(call.value) &&
        !this.#failedSwaps.has(call.value) &&
        !this.#unknownSwaps.has(call.value) &&
        // A compare-and-set may have failed because of this write, unless their times rule it out.
        failedSwapTimes.every(({ from, by }) => by < call.call || call.return < from),
    );
  }

  run(maxStates: number): Judgement {
    let until = Number.NEGATIVE_INFINITY;
    this.#add({ firstUnplaced: 0, placedAhead: [], current: undefined, usedRepeatable: [] });
    for (let state = this.#stack.pop(); state !== undefined; state = this.#stack.pop()) {
      if (state.firstUnplaced === this.#calls.length)
        return { verdict: 'linearizable', until: Infinity };
      if (this.#seen.size > maxStates) return { verdict: 'undecided', until };
      const nextCalls = this.#findNextCalls(state.firstUnplaced, state.placedAhead);
      until = Math.max(until, nextCalls.earliestReturn);
      this.#branch(state, nextCalls);
    }
    return { verdict: 'illegal', until };
  }

  /** Pushes the states that may follow. The likeliest comes last, so that it is tried first. */
  #branch(state: SearchState, { calls, earliestReturn }: NextCalls): void {
    const { current } = state;
    const swap = calls.find((i) => this.#swapsFrom(i, current));
    // This order leads nowhere if a call other than the swap still needs the value.
    if (current !== undefined && this.#observersLeft(state, current) > (swap === undefined ? 0 : 1))
      return;
    if (swap === undefined || current === undefined) {
      const irrelevant = calls.filter((i) => this.#isIrrelevant[i]);
      if (irrelevant.length > 0)
        this.#place(state, irrelevant, this.#call(irrelevant[0] as number).value);
      this.#placeUnknown(state, calls, earliestReturn);
      for (const i of calls.toReversed()) {
        const { kind, value } = this.#call(i);
        if (kind === 'write' && this.#isIrrelevant[i] !== true)
          this.#place(state, [...irrelevant, i], value);
      }
    }
    for (const i of calls) {
      if (this.#swapsFrom(i, current)) this.#place(state, [i], this.#call(i).value);
    }
  }

  /** Places calls of unknown outcome if one of the possible next calls needs their effect. */
  #placeUnknown(state: SearchState, calls: readonly number[], earliestReturn: number): void {
    const next = calls.map((i) => this.#call(i));
    const needsEmpty = next.some(({ kind, value, swapped, expected }) =>
      kind === 'read' ? value === undefined : kind === 'cas' && swapped && expected === undefined,
    );
    const needsOtherValue = next.some(
      ({ kind, swapped, expected }) => kind === 'cas' && !swapped && expected === state.current,
    );
    if (needsEmpty && state.current !== undefined) this.#emptyRegister(state, earliestReturn);
    if (needsOtherValue) this.#changeValue(state, earliestReturn);
  }

  /** Empties the register by calls of unknown outcome that began up to `earliestReturn`. */
  #emptyRegister(state: SearchState, earliestReturn: number): void {
    // Compare-and-sets from this value are of no use later, so they are preferred to writes.
    if (this.#earliestEmpty(state.current) <= earliestReturn) {
      this.#add({ ...state, current: undefined });
      return;
    }
    const empties = ({ kind, call, value }: RegisterCall): boolean =>
      kind === 'write' && Math.max(call, this.#earliestEmpty(value)) <= earliestReturn;
    this.#tryEachClass(state, empties, () => undefined);
  }

  /** Changes the value by one call of unknown outcome that began up to `earliestReturn`. */
  #changeValue(state: SearchState, earliestReturn: number): void {
    const { current } = state;
    const changes = ({ kind, call, value }: RegisterCall): boolean =>
      call <= earliestReturn && value !== current && (kind === 'write' || current === undefined);
    this.#tryEachClass(state, changes, ({ value }) => value);
    if (current === undefined) return;
    for (const { call, value } of this.#unknownSwaps.get(current) ?? []) {
      if (call <= earliestReturn) this.#add({ ...state, current: value });
    }
  }

  /** Of each equivalence class, uses the first call that fits and is not used yet. */
  #tryEachClass(
    state: SearchState,
    fits: (call: RegisterCall) => boolean,
    valueAfter: (call: RegisterCall) => Value,
  ): void {
    const tried = new Set<string | undefined>();
    for (const [i, call] of this.#repeatable.entries()) {
      if (!fits(call) || tried.has(this.#classes[i]) || state.usedRepeatable.includes(i)) continue;
      tried.add(this.#classes[i]);
      this.#add({
        ...state,
        current: valueAfter(call),
        usedRepeatable: [...state.usedRepeatable, i].sort((a, b) => a - b),
      });
    }
  }

  /**
   * Adds the state that follows once `calls` are placed. They must be among the {@link NextCalls}.
   */
  #place(
    { firstUnplaced, placedAhead, usedRepeatable }: SearchState,
    calls: readonly number[],
    current: Value,
  ): void {
    this.#add({ ...this.#after(firstUnplaced, placedAhead, calls), current, usedRepeatable });
  }

  /** Returns the two fields of a state after `calls` are placed too. */
  #after(
    firstUnplaced: number,
    placedAhead: readonly number[],
    calls: readonly number[],
  ): Pick<SearchState, 'firstUnplaced' | 'placedAhead'> {
    const placed = [...placedAhead, ...calls].sort((a, b) => a - b);
    let next = firstUnplaced;
    while (placed[next - firstUnplaced] === next) next++;
    return { firstUnplaced: next, placedAhead: placed.slice(next - firstUnplaced) };
  }

  /** Places all calls that fit and change nothing. Then pushes the state, if it is new. */
  #add({
    firstUnplaced: from,
    placedAhead: initialAhead,
    current,
    usedRepeatable,
  }: SearchState): void {
    let [firstUnplaced, placedAhead] = [from, initialAhead];
    for (;;) {
      const { calls } = this.#findNextCalls(firstUnplaced, placedAhead);
      const fitting = calls.filter((i) => this.#changesNothing(i, current));
      if (fitting.length === 0) break;
      ({ firstUnplaced, placedAhead } = this.#after(firstUnplaced, placedAhead, fitting));
    }
    const state = { firstUnplaced, placedAhead, current, usedRepeatable };
    // States are equivalent if they differ only in a value that no remaining call cares about.
    const valueKey =
      current === undefined ? '' : this.#matters(state, current) ? `=${current}` : '*';
    const key = `${firstUnplaced} ${placedAhead.join(',')} ${usedRepeatable.join(',')} ${valueKey}`;
    if (this.#seen.has(key)) return;
    this.#seen.add(key);
    this.#stack.push(state);
  }

  /** A call may come next only if no unplaced call had returned before it began. */
  #findNextCalls(firstUnplaced: number, placedAhead: readonly number[]): NextCalls {
    const calls: number[] = [];
    let earliestReturn = Infinity;
    let next = 0;
    for (let i = firstUnplaced; i < this.#calls.length; i++) {
      if (placedAhead[next] === i) {
        next++;
        continue;
      }
      const call = this.#call(i);
      if (call.call > earliestReturn) break;
      calls.push(i);
      earliestReturn = Math.min(earliestReturn, call.return);
    }
    return { calls, earliestReturn };
  }

  #changesNothing(i: number, current: Value): boolean {
    const { kind, value, expected, swapped } = this.#call(i);
    return kind === 'read' ? value === current : kind === 'cas' && !swapped && expected !== current;
  }

  #swapsFrom(i: number, current: Value): boolean {
    const { kind, expected, swapped } = this.#call(i);
    return kind === 'cas' && swapped && expected === current;
  }

  /** Counts the unplaced calls that observe the value. */
  #observersLeft(state: SearchState, value: Value): number {
    return countLeft(state, this.#observers.get(value));
  }

  /** Whether any remaining call can tell this value from other values. */
  #matters(state: SearchState, value: Value): boolean {
    const left = this.#observersLeft(state, value) + countLeft(state, this.#failedSwaps.get(value));
    return left > 0 || this.#unknownSwaps.has(value);
  }

  /**
   * The earliest time at which a chain of compare-and-sets of unknown outcome can lead from this
   * value to an empty register.
   */
  #earliestEmpty(value: Value): number {
    if (value === undefined) return Number.NEGATIVE_INFINITY;
    const known = this.#earliestEmptyCache.get(value);
    if (known !== undefined) return known;
    // Ends the recursion if the compare-and-sets form a cycle.
    this.#earliestEmptyCache.set(value, Infinity);
    const ways = (this.#unknownSwaps.get(value) ?? []).map((swap) =>
      Math.max(swap.call, this.#earliestEmpty(swap.value)),
    );
    const from = Math.min(Infinity, ...ways);
    this.#earliestEmptyCache.set(value, from);
    return from;
  }

  /** Names the equivalence class of repeatable call `i`. A unique call is named by its index. */
  #classOf({ kind, call, value }: RegisterCall, i: number): string {
    if (value === undefined) return kind;
    const swaps = this.#unknownSwaps.get(value) ?? [];
    if (this.#failedSwaps.has(value)) return `${i}`;
    if (swaps.length === 0) return `${kind} of anything`;
    // The value can only be emptied, at any time after it was written.
    const expires = swaps.every((swap) => swap.value === undefined && swap.call <= call);
    return expires ? `${kind} of what expires` : `${i}`;
  }

  #call(i: number): RegisterCall {
    return this.#calls[i] as RegisterCall;
  }
}

/** When the call that writes each value began. */
function findWriteStarts(calls: readonly RegisterCall[]): ReadonlyMap<Value, number> {
  const beginnings = new Map<Value, number>();
  for (const { kind, known, swapped, call, value } of calls) {
    const writes = kind === 'write' || (kind === 'cas' && (swapped || !known));
    if (!writes || value === undefined) continue;
    if (beginnings.has(value)) throw new Error(`${value} is written twice`);
    beginnings.set(value, call);
  }
  return beginnings;
}

/** Counts the `calls`, given in ascending order, that are not placed yet. */
function countLeft(
  { firstUnplaced, placedAhead }: SearchState,
  calls: readonly number[] = [],
): number {
  let left = 0;
  for (let k = calls.length - 1; k >= 0 && (calls[k] as number) >= firstUnplaced; k--) {
    if (!placedAhead.includes(calls[k] as number)) left++;
  }
  return left;
}

function listAt<Item>(lists: Map<Value, Item[]>, value: Value): Item[] {
  let list = lists.get(value);
  if (list === undefined) lists.set(value, (list = []));
  return list;
}
