// Keeps the calls of a library adapter (keyv, unstorage, express-session) in order for each key,
// even if the application does not await them.

import { deletePrefix } from '../client/bulk/prefixes.js';
import type { Connection } from '../client/connection.js';
import type { Kv } from '../client/kv.js';
import { transactorOf } from '../client/transactions/inserts.js';
import { KvError } from '../core/errors.js';

/** The unfinished calls on one key, which a new call must wait for. Its promises never reject. */
interface Line {
  /** Resolves when none of these calls blocks a new call any longer. */
  readonly free: Promise<void>;
  /**
   * Set if the latest multi-step writes belong to the same `group`. A new write of that group runs
   * concurrently with them, and waits only for `from`.
   */
  readonly alike: { readonly as: string; readonly from: Promise<void> | undefined } | undefined;
}

/** A `clear` in progress. */
interface Clearing {
  readonly prefix: string;
  /**
   * The deletes, by full key, of the keys that other calls used during the clear. The clear's own
   * scan skips these keys.
   */
  readonly early: Map<string, Promise<unknown>>;
}

/** The state that all adapters on one connection share. Keys include all namespace prefixes. */
class Calls {
  readonly lines = new Map<string, Line>();
  readonly clearings = new Set<Clearing>();
  /**
   * For each write in flight, a promise of its completion, mapped to the key prefix of its adapter.
   */
  readonly writes = new Map<Promise<void>, string>();
}

const callsOf = new WeakMap<Connection, Calls>();

type Call<T> = () => Promise<T>;

/** A 'read' or 'write' is a single SDK call. A 'change' is a write that takes several steps. */
type Kind = 'read' | 'write' | 'change';

/**
 * Makes an adapter's calls take effect in the order in which they were made.
 *
 * The SDK already does this for single gets, puts and deletes. But an adapter call such as keyv's
 * `delete` takes several steps, and a later call could run between them. Later calls on the same
 * keys therefore wait until it finishes.
 *
 * Closing the connection waits for every call that started here, so adapters must pass a Kv from
 * `allowWhileClosing`.
 */
export class CallOrder {
  readonly #kv: Kv<Uint8Array>;
  readonly #connection: Connection;
  readonly #prefix: string;
  readonly #timeoutMs: number;
  readonly #calls: Calls;

  constructor(kv: Kv<Uint8Array>) {
    const { connection, prefix, profile } = transactorOf(kv).parts;
    this.#kv = kv;
    this.#connection = connection;
    this.#prefix = Buffer.from(prefix).toString();
    this.#timeoutMs = profile.write.timeoutMs;
    this.#calls = callsOf.get(connection) ?? new Calls();
    callsOf.set(connection, this.#calls);
  }

  /** Runs a single get or `getMany` of `keys`. */
  read<T>(keys: readonly string[], call: Call<T>): Promise<T> {
    return this.#begin(keys, call, 'read');
  }

  /** Runs a single put, delete or batch of `keys`. */
  write<T>(keys: readonly string[], call: Call<T>): Promise<T> {
    return this.#noted(this.#begin(keys, call, 'write'));
  }

  /**
   * Runs a write that takes several steps. Writes in the same `group` do not wait for each other.
   */
  change<T>(keys: readonly string[], call: Call<T>, likeness?: string): Promise<T> {
    return this.#noted(this.#begin(keys, call, 'change', likeness));
  }

  /** Runs a scan after all earlier writes have finished, so that it sees them. */
  scan<T>(call: Call<T>): Promise<T> {
    return this.#connection.call(() => this.#written().then(call));
  }

  async #written(): Promise<void> {
    const overlaps = (other: string) =>
      other.startsWith(this.#prefix) || this.#prefix.startsWith(other);
    const earlier = [...this.#calls.writes].filter(([, prefix]) => overlaps(prefix));
    await Promise.all(earlier.map(([ended]) => ended));
  }

  /**
   * Deletes all keys under `prefix`. This can take minutes, so later calls do not wait for it.
   * Instead, each of them first deletes its own keys.
   */
  clear(prefix = ''): Promise<number> {
    return this.#noted(this.#connection.call(() => this.#clear(prefix)));
  }

  async #clear(prefix: string): Promise<number> {
    const early = new Map<string, Promise<unknown>>();
    const clearing: Clearing = { prefix: this.#prefix + prefix, early };
    const isSpared = (key: Uint8Array) => early.has(this.#prefix + Buffer.from(key).toString());
    this.#calls.clearings.add(clearing);
    const count = await this.#written()
      .then(() => deletePrefix(this.#kv, prefix, {}, isSpared))
      .finally(() => this.#calls.clearings.delete(clearing));
    await Promise.all(early.values());
    return count;
  }

  #begin<T>(keys: readonly string[], call: Call<T>, kind: Kind, likeness?: string): Promise<T> {
    return this.#connection.call(() => {
      this.#clearEarly(keys);
      return this.#inTurn(keys, call, kind, likeness);
    });
  }

  /** Deletes `keys` now on behalf of any `clear` in progress that covers them. */
  #clearEarly(keys: readonly string[]): void {
    for (const { prefix, early } of this.#calls.clearings) {
      for (const key of keys) {
        const name = this.#prefix + key;
        if (!name.startsWith(prefix) || early.has(name)) continue;
        const deleting = this.#inTurn([key], () => this.#kv.delete(key), 'write');
        // An invalid key fails only the call that used it, not the clear.
        early.set(name, this.#noted(deleting.catch(unlessInvalid)));
      }
    }
  }

  /** Runs `call` once the earlier calls on `keys` allow it, and makes later calls wait for it. */
  #inTurn<T>(keys: readonly string[], call: Call<T>, kind: Kind, likeness?: string): Promise<T> {
    const { lines } = this.#calls;
    const names = keys.map((key) => this.#prefix + key);
    const earlier = names.flatMap((name) => turnIn(lines.get(name), likeness) ?? []);
    if (earlier.length === 0 && kind !== 'change') return call();
    const turn = earlier.length === 0 ? undefined : Promise.all(earlier);
    const result = turn === undefined ? call() : turn.then(this.#unlessLate(call));
    // A single SDK call blocks later calls only until it starts, because the SDK orders it from
    // then on.
    const outOfTheWay = endOf(kind === 'change' ? result : (turn as Promise<unknown>));
    for (const name of names) {
      const before = lines.get(name);
      const free = outOfTheWay.then(() => before?.free);
      const alike =
        likeness === undefined ? undefined : { as: likeness, from: turnIn(before, likeness) };
      const line = { free, alike: kind === 'read' ? before?.alike : alike };
      lines.set(name, line);
      void free.then(() => lines.get(name) === line && lines.delete(name));
    }
    return result;
  }

  /**
   * Wraps `call` so that it fails if its timeout passes while it is queued. Otherwise, during an
   * outage, each queued call would add a full timeout to the wait of those behind it.
   */
  #unlessLate<T>(call: Call<T>): Call<T> {
    const deadlineMs = this.#connection.nowMs() + this.#timeoutMs;
    return () => {
      if (this.#connection.nowMs() < deadlineMs) return call();
      const message = `not sent within ${this.#timeoutMs} ms: earlier calls of its key had not ended`;
      throw new KvError('TIMED_OUT', message);
    };
  }

  /** Registers a write until it finishes, so that later scans and clears can wait for it. */
  #noted<T>(write: Promise<T>): Promise<T> {
    const { writes } = this.#calls;
    const ended: Promise<void> = endOf(write).then(() => void writes.delete(ended));
    writes.set(ended, this.#prefix);
    return write;
  }
}

/** Returns the promise that a new call in `group` must wait for, if any. */
function turnIn(line: Line | undefined, likeness: string | undefined): Promise<void> | undefined {
  return line?.alike !== undefined && line.alike.as === likeness ? line.alike.from : line?.free;
}

const ignore = (): void => {};

function endOf(call: Promise<unknown>): Promise<void> {
  return call.then(ignore, ignore);
}

function unlessInvalid(error: KvError): void {
  if (error.code !== 'INVALID_ARGUMENT') throw error;
}
