// Keeps the calls of a library adapter (keyv, unstorage, express-session) in order for each key,
// even if the application does not await them.

import { toPartialFailure } from '../client/api/failures.js';
import { scanAndDelete } from '../client/keys/bulk/prefixes.js';
import { type Connection, perConnection } from '../client/connection/connection.js';
import type { Kv } from '../client/api/types/kv.js';
import { viewOf } from '../client/keys/view.js';
import { KvError } from '../core/errors.js';
import { checkOutsideCallback } from '../client/api/running-callback.js';

/** The unfinished calls on one key, which a new call must wait for. Its promises never reject. */
interface KeyQueue {
  /** Resolves when none of these calls blocks a new call any longer. */
  readonly unblocked: Promise<void>;
  /**
   * Set if the latest multi-step writes all have the same `group`, a label for writes that may run
   * concurrently. For example, take a call A, and then writes B and C of one group. `waitsFor` is
   * then A's promise, so C waits for A but not for B.
   */
  readonly concurrent:
    { readonly group: string; readonly waitsFor: Promise<void> | undefined } | undefined;
}

/** A `clear` in progress. */
interface ActiveClear {
  readonly prefix: string;
  /**
   * The deletes, by full key, of the keys that other calls used during the clear. The clear's own
   * scan skips these keys.
   */
  readonly earlyDeletes: Map<string, Promise<unknown>>;
}

/** The state that all adapters on one connection share. Keys include all namespace prefixes. */
class SharedCalls {
  readonly queues = new Map<string, KeyQueue>();
  readonly activeClears = new Set<ActiveClear>();
  /**
   * For each write in flight, a promise of its completion, mapped to the key prefix of its adapter.
   */
  readonly writes = new Map<Promise<void>, string>();
}

const getSharedCalls = perConnection(() => new SharedCalls());

type Call<T> = () => Promise<T>;

/** A 'read' or 'write' is a single SDK call. A 'multi-step' write takes several SDK calls. */
type CallOrderKind = 'read' | 'write' | 'multi-step';

/**
 * Makes an adapter's calls take effect in the order in which they were made.
 *
 * The SDK already does this for single gets, puts and deletes. But an adapter call such as keyv's
 * `delete` takes several steps (a get, then a delete), and a later call could run between them.
 * Later calls on the same keys therefore wait until it finishes.
 *
 * Each call runs inside `connection.call`, which makes `close` wait for it. Its steps must still be
 * accepted during that wait, so adapters must pass a Kv from `allowWhileClosing`.
 */
export class CallOrder {
  readonly #kv: Kv<Uint8Array>;
  readonly #connection: Connection;
  readonly #prefix: string;
  readonly #timeoutMs: number;
  readonly #calls: SharedCalls;

  constructor(kv: Kv<Uint8Array>) {
    const { connection, prefix, profile } = viewOf(kv);
    this.#kv = kv;
    this.#connection = connection;
    this.#prefix = Buffer.from(prefix).toString();
    this.#timeoutMs = profile.write.timeoutMs;
    this.#calls = getSharedCalls(connection);
  }

  /** Runs a single get or `getMany` of `keys`. */
  read<T>(keys: readonly string[], call: Call<T>): Promise<T> {
    return this.#begin(keys, call, 'read');
  }

  /** Runs a single put, delete or batch of `keys`. */
  async write<T>(keys: readonly string[], call: Call<T>): Promise<T> {
    checkOutsideCallback('a write of an adapter');
    return this.#trackWrite(this.#begin(keys, call, 'write'));
  }

  /**
   * Runs a write that takes several steps. Writes in the same `group` do not wait for each other.
   */
  async multiStepWrite<T>(keys: readonly string[], call: Call<T>, group?: string): Promise<T> {
    checkOutsideCallback('a write of an adapter');
    return this.#trackWrite(this.#begin(keys, call, 'multi-step', group));
  }

  /** Runs a scan after all earlier writes have finished, so that it sees them. */
  scan<T>(call: Call<T>): Promise<T> {
    return this.#connection.call(() => this.#waitForEarlierWrites().then(call));
  }

  async #waitForEarlierWrites(): Promise<void> {
    const overlaps = (other: string) =>
      other.startsWith(this.#prefix) || this.#prefix.startsWith(other);
    const earlier = [...this.#calls.writes].filter(([, prefix]) => overlaps(prefix));
    await Promise.all(earlier.map(([ended]) => ended));
  }

  /**
   * Deletes all keys under `prefix`. This can take minutes, so later calls do not wait for it.
   * Instead, a later call first deletes the keys that it uses, and the clear then skips those keys.
   * For example, after `clear(); set('a')`, the `set` deletes 'a' and writes it, and 'a' survives.
   */
  async clear(prefix = ''): Promise<number> {
    checkOutsideCallback('a write of an adapter');
    return this.#trackWrite(this.#connection.call(() => this.#clear(prefix)));
  }

  async #clear(prefix: string): Promise<number> {
    const earlyDeletes = new Map<string, Promise<unknown>>();
    const activeClear: ActiveClear = { prefix: this.#prefix + prefix, earlyDeletes };
    const shouldSkip = (key: Uint8Array) =>
      earlyDeletes.has(this.#prefix + Buffer.from(key).toString());
    this.#calls.activeClears.add(activeClear);
    const count = await this.#waitForEarlierWrites()
      .then(() => scanAndDelete(this.#kv, prefix, {}, shouldSkip))
      .catch((error: unknown) =>
        earlyDeletes.size > 0 ? throwPartialClear(error) : Promise.reject(error),
      )
      .finally(() => this.#calls.activeClears.delete(activeClear));
    await Promise.all(earlyDeletes.values()).catch(throwPartialClear);
    return count;
  }

  #begin<T>(
    keys: readonly string[],
    call: Call<T>,
    kind: CallOrderKind,
    group?: string,
  ): Promise<T> {
    return this.#connection.call(() => {
      this.#deleteAheadOfClear(keys);
      return this.#runInOrder(keys, call, kind, group);
    });
  }

  /** Deletes `keys` now on behalf of any `clear` in progress that covers them. */
  #deleteAheadOfClear(keys: readonly string[]): void {
    for (const { prefix, earlyDeletes } of this.#calls.activeClears) {
      for (const key of keys) {
        const fullKey = this.#prefix + key;
        if (!fullKey.startsWith(prefix) || earlyDeletes.has(fullKey)) continue;
        const deleting = this.#runInOrder([key], () => this.#kv.delete(key), 'write');
        // An invalid key fails only the call that used it, not the clear.
        earlyDeletes.set(fullKey, this.#trackWrite(deleting.catch(ignoreInvalidArgument)));
      }
    }
  }

  /** Runs `call` once the earlier calls on `keys` allow it, and makes later calls wait for it. */
  #runInOrder<T>(
    keys: readonly string[],
    call: Call<T>,
    kind: CallOrderKind,
    group?: string,
  ): Promise<T> {
    const { queues } = this.#calls;
    const fullKeys = keys.map((key) => this.#prefix + key);
    const blockers = fullKeys.flatMap((fullKey) => blockerOf(queues.get(fullKey), group) ?? []);
    // A single SDK call that has nothing to wait for needs no queue entry.
    if (blockers.length === 0 && kind !== 'multi-step') return call();
    const earlierDone = blockers.length === 0 ? undefined : Promise.all(blockers);
    const result = earlierDone === undefined ? call() : earlierDone.then(this.#withDeadline(call));
    // A multi-step write blocks later calls until it finishes. A single SDK call blocks them only
    // until it starts, because the SDK orders it from then on.
    const stopsBlocking = whenSettled(
      kind === 'multi-step' ? result : (earlierDone as Promise<unknown>),
    );
    for (const fullKey of fullKeys) {
      const previousQueue = queues.get(fullKey);
      const unblocked = stopsBlocking.then(() => previousQueue?.unblocked);
      const concurrent =
        group === undefined ? undefined : { group, waitsFor: blockerOf(previousQueue, group) };
      // A read does not end a run of concurrent writes, so it keeps the previous group.
      const queue = {
        unblocked,
        concurrent: kind === 'read' ? previousQueue?.concurrent : concurrent,
      };
      queues.set(fullKey, queue);
      // Remove the entry once it blocks nothing, unless a later call has replaced it.
      void unblocked.then(() => {
        if (queues.get(fullKey) === queue) queues.delete(fullKey);
      });
    }
    return result;
  }

  /**
   * Wraps `call` so that it fails if its timeout passes while it is queued. Otherwise, during an
   * outage, each queued call would add a full timeout to the wait of those behind it.
   */
  #withDeadline<T>(call: Call<T>): Call<T> {
    const deadlineMs = this.#connection.nowMs() + this.#timeoutMs;
    return () => {
      if (this.#connection.nowMs() < deadlineMs) return call();
      const message = `not sent within ${this.#timeoutMs} ms: earlier calls for the same key had not completed`;
      throw new KvError('TIMED_OUT', message);
    };
  }

  /** Registers a write until it finishes, so that later scans and clears can wait for it. */
  #trackWrite<T>(write: Promise<T>): Promise<T> {
    const { writes } = this.#calls;
    const ended: Promise<void> = whenSettled(write).then(() => void writes.delete(ended));
    writes.set(ended, this.#prefix);
    return write;
  }
}

/** Returns the promise that a new call in `group` must wait for, if any. */
function blockerOf(
  queue: KeyQueue | undefined,
  group: string | undefined,
): Promise<void> | undefined {
  return queue?.concurrent !== undefined && queue.concurrent.group === group
    ? queue.concurrent.waitsFor
    : queue?.unblocked;
}

const ignore = (): void => {};

function whenSettled(call: Promise<unknown>): Promise<void> {
  return call.then(ignore, ignore);
}

function ignoreInvalidArgument(error: KvError): void {
  if (error.code !== 'INVALID_ARGUMENT') throw error;
}

/** Throws the error of a clear that may have deleted other keys. */
export function throwPartialClear(error: unknown): never {
  throw toPartialFailure(error, 'Some keys may have been deleted. Clear again to delete the rest.');
}
