export const PUTS_PER_SECOND = 50;

/** A cluster and its client. The keys of user N have the prefix `user/N/`. */
export interface WatchedStore {
  readonly name: string;
  /** The nodes and the client. */
  readonly pids: readonly number[];
  /** Scans the prefixes of the first `users`, 64 at a time. */
  scan(users: number): Promise<unknown>;
  /** Opens a watch for each of the first `users`, all at once, and waits until all have begun. */
  open(users: number): Promise<unknown>;
  /** Makes `puts` puts at a steady rate. Resolves with the time until each was delivered, in ms. */
  write(users: number, puts: number): Promise<number[]>;
  closeWatches(): Promise<unknown>;
  stop(): Promise<unknown>;
}
