interface Entry<T> {
  readonly member: T;
  previous: Entry<T> | undefined;
  next: Entry<T> | undefined;
}

/**
 * A collection whose members come and go at a high rate, in order of arrival.
 *
 * A long-lived Set would make its members expensive to collect. V8 replaces the Set's table every
 * few changes, and the discarded tables keep their members alive until the next full garbage
 * collection.
 */
export class LinkedList<T> {
  #first: Entry<T> | undefined;
  #last: Entry<T> | undefined;
  #size = 0;

  get size(): number {
    return this.#size;
  }

  /** Returns a function that removes the member. Further calls of the function do nothing. */
  add(member: T): () => void {
    const entry: Entry<T> = { member, previous: this.#last, next: undefined };
    if (this.#last === undefined) this.#first = entry;
    else this.#last.next = entry;
    this.#last = entry;
    this.#size++;
    return () => this.#remove(entry);
  }

  toArray(): T[] {
    const members: T[] = [];
    for (let entry = this.#first; entry !== undefined; entry = entry.next)
      members.push(entry.member);
    return members;
  }

  #remove(entry: Entry<T>): void {
    const { previous, next } = entry;
    // The entry was already removed.
    if (previous === undefined && this.#first !== entry) return;
    if (previous === undefined) this.#first = next;
    else previous.next = next;
    if (next === undefined) this.#last = previous;
    else next.previous = previous;
    entry.previous = entry.next = undefined;
    this.#size--;
  }
}
