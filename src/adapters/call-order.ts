import { deletePrefix } from '../client/bulk/prefixes.js';
import type { Connection } from '../client/connection.js';
import type { Kv } from '../client/kv.js';
import { transactorOf } from '../client/transactions/inserts.js';
import { KvError } from '../core/errors.js';

/** The calls of one key that a new call has to wait for. Its promises never reject. */
interface Line {
  /** Resolves when all of them are out of the way. */
  readonly free: Promise<void>;
  /** Set if the last changes are alike, and so may run side by side once `from` has resolved. */
  readonly alike: { readonly as: string; readonly from: Promise<void> | undefined } | undefined;
}

interface Clearing {
  readonly prefix: string;
  /** The deletes of keys that were used meanwhile, by name. The scan leaves these keys alone. */
  readonly early: Map<string, Promise<unknown>>;
}

/** What all adapters of one connection share. A key's name is the key with all its prefixes. */
class Calls {
  readonly lines = new Map<string, Line>();
  readonly clearings = new Set<Clearing>();
  /** Everything that writes and has not ended, with a prefix of its keys. */
  readonly writes = new Map<Promise<void>, string>();
}

const callsOf = new WeakMap<Connection, Calls>();

type Call<T> = () => Promise<T>;

type Kind = 'read' | 'write' | 'change';

/**
 * Makes the calls of an adapter take effect in their order, also if nobody awaits them.
 *
 * The SDK does that for gets, puts and deletes. But a call such as keyv's `delete` takes several
 * steps, and a later call could slip between them. So later calls of its keys wait until it ends.
 *
 * `close` waits for every call that began here, so adapters must use a Kv of `forSteps`.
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

  /** For one get or `getMany`. */
  read<T>(keys: readonly string[], call: Call<T>): Promise<T> {
    return this.#begin(keys, call, 'read');
  }

  /** For one put, delete or batch. */
  write<T>(keys: readonly string[], call: Call<T>): Promise<T> {
    return this.#noted(this.#begin(keys, call, 'write'));
  }

  /** For a write of several steps. Those of one `likeness` do not wait for each other. */
  change<T>(keys: readonly string[], call: Call<T>, likeness?: string): Promise<T> {
    return this.#noted(this.#begin(keys, call, 'change', likeness));
  }

  /** For a scan. It begins when the earlier writes have ended, so that it sees them. */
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
   * Deletes all keys under `prefix`. That may take minutes, so later calls do not wait for it: they
   * have their own keys deleted first.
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

  #clearEarly(keys: readonly string[]): void {
    for (const { prefix, early } of this.#calls.clearings) {
      for (const key of keys) {
        const name = this.#prefix + key;
        if (!name.startsWith(prefix) || early.has(name)) continue;
        const deleting = this.#inTurn([key], () => this.#kv.delete(key), 'write');
        // A key that cannot be stored fails its own call, and not the clear.
        early.set(name, this.#noted(deleting.catch(unlessInvalid)));
      }
    }
  }

  #inTurn<T>(keys: readonly string[], call: Call<T>, kind: Kind, likeness?: string): Promise<T> {
    const { lines } = this.#calls;
    const names = keys.map((key) => this.#prefix + key);
    const earlier = names.flatMap((name) => turnIn(lines.get(name), likeness) ?? []);
    if (earlier.length === 0 && kind !== 'change') return call();
    const turn = earlier.length === 0 ? undefined : Promise.all(earlier);
    const result = turn === undefined ? call() : turn.then(this.#unlessLate(call));
    // The SDK keeps a single request in order from the moment that it begins.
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

  /** While the cluster is away, each call in a line would add its whole timeout to the wait. */
  #unlessLate<T>(call: Call<T>): Call<T> {
    const deadlineMs = this.#connection.nowMs() + this.#timeoutMs;
    return () => {
      if (this.#connection.nowMs() < deadlineMs) return call();
      const message = `not sent within ${this.#timeoutMs} ms: earlier calls of its key had not ended`;
      throw new KvError('TIMED_OUT', message);
    };
  }

  #noted<T>(write: Promise<T>): Promise<T> {
    const { writes } = this.#calls;
    const ended: Promise<void> = endOf(write).then(() => void writes.delete(ended));
    writes.set(ended, this.#prefix);
    return write;
  }
}

/** What a new call has to wait for. */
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
