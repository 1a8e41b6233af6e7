const INITIAL_SLOTS = 64;
const MAX_SLOTS = 65_536;

/**
 * A map from id to call, for the calls in flight on one channel (a gRPC stream that multiplexes
 * calls). Ids are consecutive, so their lowest bits serve as an index into an array. If that slot
 * is taken, the call goes into an overflow Map.
 *
 * A Map alone would waste memory. V8 reallocates a Map's table every few hundred insertions and
 * deletions, and a long-lived Map gets its new tables in the old generation. The abandoned tables
 * still refer to finished calls. So nearly every call and its frame would survive until the next
 * full garbage collection.
 */
export class CallsById<Call extends { readonly id: number }> {
  #slots = emptySlots<Call>(INITIAL_SLOTS);
  readonly #overflow = new Map<number, Call>();
  size = 0;
  /**
   * The id that was added last. Iteration starts at the slot after it, where the oldest calls are.
   */
  #lastId = 0;

  get(id: number): Call | undefined {
    const call = this.#slots[this.#slotOf(id)];
    if (call?.id === id) return call;
    return this.#overflow.size === 0 ? undefined : this.#overflow.get(id);
  }

  has(id: number): boolean {
    return this.get(id) !== undefined;
  }

  /** The id must be unused, and must not change until the call is deleted. */
  add(call: Call): void {
    if (this.size >= this.#slots.length / 2 && this.#slots.length < MAX_SLOTS) this.#grow();
    this.size += 1;
    this.#lastId = call.id;
    const slot = this.#slotOf(call.id);
    if (this.#slots[slot] === undefined) this.#slots[slot] = call;
    else this.#overflow.set(call.id, call);
  }

  delete(id: number): void {
    const slot = this.#slotOf(id);
    if (this.#slots[slot]?.id === id) this.#slots[slot] = undefined;
    else if (!this.#overflow.delete(id)) return;
    this.size -= 1;
  }

  clear(): void {
    this.#slots = emptySlots(INITIAL_SLOTS);
    this.#overflow.clear();
    this.size = 0;
  }

  /** Returns all calls, roughly in insertion order. This is slow, because it visits every slot. */
  list(): Call[] {
    const calls: Call[] = [];
    for (let i = 1; i <= this.#slots.length; i++) {
      const call = this.#slots[this.#slotOf(this.#lastId + i)];
      if (call !== undefined) calls.push(call);
    }
    for (const call of this.#overflow.values()) calls.push(call);
    return calls;
  }

  /** Returns `id` modulo the number of slots, which is always a power of two. */
  #slotOf(id: number): number {
    return id & (this.#slots.length - 1);
  }

  /** Doubles the array. Calls from different slots cannot collide in the larger one. */
  #grow(): void {
    const oldSlots = this.#slots;
    this.#slots = emptySlots(2 * oldSlots.length);
    for (const call of oldSlots) if (call !== undefined) this.#slots[this.#slotOf(call.id)] = call;
  }
}

function emptySlots<Call>(length: number): (Call | undefined)[] {
  return Array.from({ length }, () => undefined);
}
