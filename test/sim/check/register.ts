import { settleUnknown } from './unknown-outcomes.js';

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
 * The search builds an order by appending ("placing") calls. A state says which calls it has
 * placed so far. Calls are indexes into the list of known calls, which is sorted by start time.
 */
interface SearchState {
  /** All calls before `first` are placed. `beyond` lists the later placed calls, ascending. */
  readonly first: number;
  readonly beyond: readonly number[];
  /** The value of the register after the placed calls. */
  readonly state: Value;
  /**
   * A call of unknown outcome must not take effect twice. So this lists the indexes in {@link
   * Search.#repeatable} that the order has already used, ascending.
   */
  readonly used: readonly number[];
}

/** The calls that may be placed next, sorted by start time, and their earliest return time. */
interface Choice {
  readonly calls: readonly number[];
  readonly endsAt: number;
}

/**
 * Decides whether some order of the calls agrees with their answers and with real time. This is
 * the search of Wing and Gong (1993) with the cache of Lowe (2017), which visits each state once.
 *
 * There are too many orders to try them all. But each value is written only once, and that forces
 * most of the order (Gibbons and Korach 1997). A call "observes" a value if it reads the value, or
 * replaces it by compare-and-set. The search branches only where these rules leave a choice:
 *
 * - A read or failed compare-and-set changes nothing, so delaying it gains nothing. The search
 *   places it as soon as its answer agrees with the current value.
 * - An overwritten value never comes back, though the register may be empty again. So the search
 *   keeps a value until it has placed all calls that observe it.
 * - Some writes matter to no call: none observes them, and none can have failed because of them.
 *   It places these as one group, alone or right before another write.
 * - It places a call of unknown outcome right before the call that needs its effect, or never.
 *
 * A history of thousands of calls then has a few thousand states. The search gives up when it has
 * seen more than `maxStates`.
 */
export function judgeRegister(history: readonly RegisterCall[], maxStates = 300_000): Judgement {
  return new Search(settleUnknown(history)).run(maxStates);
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
   * expect an empty register. The others expect a value, which never comes back.
   */
  readonly #repeatable: readonly RegisterCall[];
  /** The equivalence class of each of these calls. Calls of one class are interchangeable. */
  readonly #classes: readonly string[];
  /**
   * For each call, whether it is a write that no call depends on, so another may hide it at once.
   */
  readonly #isBlind: readonly boolean[];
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
    const writtenFrom = beginningsOfValues(ordered);
    const failedSwapTimes = [...this.#failedSwaps.values()].flat().map((i) => {
      const { expected, return: by } = this.#call(i);
      return { from: writtenFrom.get(expected) ?? Number.NEGATIVE_INFINITY, by };
    });
    this.#isBlind = this.#calls.map(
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
    this.#add({ first: 0, beyond: [], state: undefined, used: [] });
    for (let at = this.#stack.pop(); at !== undefined; at = this.#stack.pop()) {
      if (at.first === this.#calls.length) return { verdict: 'linearizable', until: Infinity };
      if (this.#seen.size > maxStates) return { verdict: 'undecided', until };
      const choice = this.#choiceOf(at.first, at.beyond);
      until = Math.max(until, choice.endsAt);
      this.#branch(at, choice);
    }
    return { verdict: 'illegal', until };
  }

  /**
   * Pushes the states that may follow. It pushes the likeliest last, so that it is tried first.
   */
  #branch(at: SearchState, { calls, endsAt }: Choice): void {
    const { state } = at;
    const swap = calls.find((i) => this.#swapsFrom(i, state));
    // This order leads nowhere if a call other than the swap still needs the value.
    if (state !== undefined && this.#observersLeft(at, state) > (swap === undefined ? 0 : 1))
      return;
    if (swap === undefined || state === undefined) {
      const blind = calls.filter((i) => this.#isBlind[i]);
      if (blind.length > 0) this.#place(at, blind, this.#call(blind[0] as number).value);
      this.#placeUnknown(at, calls, endsAt);
      for (const i of calls.toReversed()) {
        const { kind, value } = this.#call(i);
        if (kind === 'write' && this.#isBlind[i] !== true) this.#place(at, [...blind, i], value);
      }
    }
    for (const i of calls) {
      if (this.#swapsFrom(i, state)) this.#place(at, [i], this.#call(i).value);
    }
  }

  /** Places calls of unknown outcome if one of the possible next calls needs their effect. */
  #placeUnknown(at: SearchState, calls: readonly number[], endsAt: number): void {
    const next = calls.map((i) => this.#call(i));
    const needsEmpty = next.some(({ kind, value, swapped, expected }) =>
      kind === 'read' ? value === undefined : kind === 'cas' && swapped && expected === undefined,
    );
    const needsOtherValue = next.some(
      ({ kind, swapped, expected }) => kind === 'cas' && !swapped && expected === at.state,
    );
    if (needsEmpty && at.state !== undefined) this.#emptyRegister(at, endsAt);
    if (needsOtherValue) this.#changeValue(at, endsAt);
  }

  /** Empties the register by calls of unknown outcome that began up to `endsAt`. */
  #emptyRegister(at: SearchState, endsAt: number): void {
    // Compare-and-sets from this value are of no use later, so they are preferred to writes.
    if (this.#earliestEmpty(at.state) <= endsAt) {
      this.#add({ ...at, state: undefined });
      return;
    }
    const empties = ({ kind, call, value }: RegisterCall): boolean =>
      kind === 'write' && Math.max(call, this.#earliestEmpty(value)) <= endsAt;
    this.#tryEachClass(at, empties, () => undefined);
  }

  /** Changes the value by one call of unknown outcome that began up to `endsAt`. */
  #changeValue(at: SearchState, endsAt: number): void {
    const { state } = at;
    const changes = ({ kind, call, value }: RegisterCall): boolean =>
      call <= endsAt && value !== state && (kind === 'write' || state === undefined);
    this.#tryEachClass(at, changes, ({ value }) => value);
    if (state === undefined) return;
    for (const { call, value } of this.#unknownSwaps.get(state) ?? []) {
      if (call <= endsAt) this.#add({ ...at, state: value });
    }
  }

  /** Of each equivalence class, uses the first call that fits and is not used yet. */
  #tryEachClass(
    at: SearchState,
    fits: (call: RegisterCall) => boolean,
    valueAfter: (call: RegisterCall) => Value,
  ): void {
    const tried = new Set<string | undefined>();
    for (const [i, call] of this.#repeatable.entries()) {
      if (!fits(call) || tried.has(this.#classes[i]) || at.used.includes(i)) continue;
      tried.add(this.#classes[i]);
      this.#add({ ...at, state: valueAfter(call), used: [...at.used, i].sort((a, b) => a - b) });
    }
  }

  /** Adds the state in which these calls come next. All must belong to the current `Dropdown`. */
  #place({ first, beyond, used }: SearchState, calls: readonly number[], state: Value): void {
    this.#add({ ...this.#after(first, beyond, calls), state, used });
  }

  #after(
    first: number,
    beyond: readonly number[],
    calls: readonly number[],
  ): Pick<SearchState, 'first' | 'beyond'> {
    const placed = [...beyond, ...calls].sort((a, b) => a - b);
    let next = first;
    while (placed[next - first] === next) next++;
    return { first: next, beyond: placed.slice(next - first) };
  }

  /** Places all calls that fit and change nothing. Then pushes the state, if it is new. */
  #add({ first: from, beyond: early, state, used }: SearchState): void {
    let [first, beyond] = [from, early];
    for (;;) {
      const { calls } = this.#choiceOf(first, beyond);
      const fitting = calls.filter((i) => this.#changesNothing(i, state));
      if (fitting.length === 0) break;
      ({ first, beyond } = this.#after(first, beyond, fitting));
    }
    const at = { first, beyond, state, used };
    const held = state === undefined ? '' : this.#matters(at, state) ? `=${state}` : '*';
    const key = `${first} ${beyond.join(',')} ${used.join(',')} ${held}`;
    if (this.#seen.has(key)) return;
    this.#seen.add(key);
    this.#stack.push(at);
  }

  #choiceOf(first: number, beyond: readonly number[]): Choice {
    const calls: number[] = [];
    let endsAt = Infinity;
    let next = 0;
    for (let i = first; i < this.#calls.length; i++) {
      if (beyond[next] === i) {
        next++;
        continue;
      }
      const call = this.#call(i);
      if (call.call > endsAt) break;
      calls.push(i);
      endsAt = Math.min(endsAt, call.return);
    }
    return { calls, endsAt };
  }

  #changesNothing(i: number, state: Value): boolean {
    const { kind, value, expected, swapped } = this.#call(i);
    return kind === 'read' ? value === state : kind === 'cas' && !swapped && expected !== state;
  }

  #swapsFrom(i: number, state: Value): boolean {
    const { kind, expected, swapped } = this.#call(i);
    return kind === 'cas' && swapped && expected === state;
  }

  /** Counts the unplaced calls that observe the value. */
  #observersLeft(at: SearchState, value: Value): number {
    return countLeft(at, this.#observers.get(value));
  }

  /** Whether any remaining call can tell this value from other values. */
  #matters(at: SearchState, value: Value): boolean {
    const left = this.#observersLeft(at, value) + countLeft(at, this.#failedSwaps.get(value));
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
    this.#earliestEmptyCache.set(value, Infinity);
    const ways = (this.#unknownSwaps.get(value) ?? []).map((swap) =>
      Math.max(swap.call, this.#earliestEmpty(swap.value)),
    );
    const from = Math.min(Infinity, ...ways);
    this.#earliestEmptyCache.set(value, from);
    return from;
  }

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
function beginningsOfValues(calls: readonly RegisterCall[]): ReadonlyMap<Value, number> {
  const beginnings = new Map<Value, number>();
  for (const { kind, known, swapped, call, value } of calls) {
    const writes = kind === 'write' || (kind === 'cas' && (swapped || !known));
    if (!writes || value === undefined) continue;
    if (beginnings.has(value)) throw new Error(`${value} is written twice`);
    beginnings.set(value, call);
  }
  return beginnings;
}

function countLeft({ first, beyond }: SearchState, calls: readonly number[] = []): number {
  let left = 0;
  for (let k = calls.length - 1; k >= 0 && (calls[k] as number) >= first; k--) {
    if (!beyond.includes(calls[k] as number)) left++;
  }
  return left;
}

function listAt<Item>(lists: Map<Value, Item[]>, value: Value): Item[] {
  let list = lists.get(value);
  if (list === undefined) lists.set(value, (list = []));
  return list;
}
