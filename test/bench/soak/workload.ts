import { KvError } from '../../../src/index.js';

/** One use of the store, with a model of what the store must hold. Neither grows with time. */
export interface Workload<Kind extends string = never> {
  /** An operation that rejects with a KvError has failed. Any other error is a wrong result. */
  readonly operations: Readonly<Record<Kind, () => Promise<unknown>>>;
  /** Ends the background work, and throws if the data is wrong. No operation may be running. */
  check(): Promise<void>;
}

export function hadNoEffect(error: unknown): boolean {
  return error instanceof KvError && error.outcome === 'none';
}
