// The public interfaces of the merging types: conflict-free replicated data types (CRDTs) that
// `kv.mergingCounter`, `kv.mergingSet` and `kv.mergingMap` return.

/** A CRDT counter that clients update without coordination. It cannot enforce a limit. */
export interface MergingCounter {
  /**
   * Adds `delta` (default: 1), which may be negative. If the call fails with the outcome `unknown`,
   * the increment is applied at most once.
   */
  add(delta?: number): Promise<void>;
  /** Returns the sum of all increments known to the responding replicas. */
  get(): Promise<number>;
}

/** A CRDT set of strings. `delete` removes only the additions that it has observed. */
export interface MergingSet {
  /** Adds a member. An `add` wins over a concurrent `delete`. */
  add(member: string): Promise<void>;
  /** Removes a member. Returns false if it was not found. */
  delete(member: string): Promise<boolean>;
  /** Returns whether the member exists on the responding replicas. */
  has(member: string): Promise<boolean>;
  /** Returns all members known to the responding replicas. */
  values(): Promise<Set<string>>;
}

/**
 * A CRDT map from strings to JSON values. `set` and `delete` replace only the values that they have
 * observed.
 */
export interface MergingMap<T> {
  /** Sets a field. A `set` wins over a concurrent `delete`. */
  set(field: string, value: T): Promise<void>;
  /** Removes a field. Returns false if it was not found. */
  delete(field: string): Promise<boolean>;
  /** Returns the value of a field. Among concurrently set values, the highest version wins. */
  get(field: string): Promise<T | undefined>;
  /** Returns all concurrent values of a field, in ascending version order. */
  getAll(field: string): Promise<T[]>;
  /** Returns all fields, resolving concurrent values in the same way as `get`. */
  entries(): Promise<Map<string, T>>;
}
