/** A whole number to which everybody adds without agreement. It cannot enforce a limit. */
export interface MergingCounter {
  /**
   * Adds `delta`, which may be negative. Default: 1. After an error with the outcome `unknown` it
   * counts once or not at all.
   */
  add(delta?: number): Promise<void>;
  /** The sum of the additions that the replicas which answer know of. */
  get(): Promise<number>;
}

/** A set of strings. A `delete` undoes only the additions that it has seen. */
export interface MergingSet {
  /** Adds the member. This wins over a concurrent `delete`. */
  add(member: string): Promise<void>;
  /** Removes the member. False if it was not seen. */
  delete(member: string): Promise<boolean>;
  /** Whether the replicas that answer know the member. */
  has(member: string): Promise<boolean>;
  /** All members that the replicas which answer know of. */
  values(): Promise<Set<string>>;
}

/** A map from strings to JSON. `set` and `delete` remove only the values that they have seen. */
export interface MergingMap<T> {
  /** Sets the field. This wins over a concurrent `delete`. */
  set(field: string, value: T): Promise<void>;
  /** Removes the field. False if it was not seen. */
  delete(field: string): Promise<boolean>;
  /** Of values that were set concurrently, the one with the highest version. */
  get(field: string): Promise<T | undefined>;
  /** All values that no write has replaced, the highest version last. */
  getAll(field: string): Promise<T[]>;
  /** All fields, each with the value that `get` would give. */
  entries(): Promise<Map<string, T>>;
}
