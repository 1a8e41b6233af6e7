import { KvError, messageOf } from '../../core/errors.js';
import { decodeText } from '../codec.js';
import { keyBytes } from '../keys.js';
import type { Kv } from '../kv.js';
import type { KeyspaceParts } from '../patterns/session-kv.js';
import { callGuarded, guardedController } from '../reason.js';
import { decodeValue } from '../requests/entry.js';
import { checkOptions, KNOWN } from '../requests/known-options.js';
import { checkFunction, checkInteger, isObject } from '../requests/request-options.js';
import type { Cached, CachedOptions, Change } from './change.js';

/**
 * Expiring delivers no change, so the copy looks for it: often if `onChange` must be told, and
 * otherwise only to free memory. A timer set for the moment would miss a jump of the clock.
 */
const [TELL_MS, SWEEP_MS] = [100, 10_000];
const MAX_START_MS = 86_400_000;

interface Held<V> {
  readonly bytes: Uint8Array;
  readonly expiresAtMs: number | undefined;
  /** Kept only if it is no object. A caller that changed an object would change the copy. */
  decoded?: V;
}

type Changes = AsyncIterableIterator<Change<Uint8Array>>;

/** Resolves when the copy is complete. `kv` has the keys of `parts`. */
export async function cachedOf<V>(
  kv: Kv<Uint8Array>,
  parts: KeyspaceParts<V>,
  options: CachedOptions<V>,
): Promise<Cached<V>> {
  const { connection } = parts;
  checkOptions(connection, 'cached', KNOWN.cached, options);
  const { prefix, gte, lt, key, consistency, signal, timeoutMs, onChange } = options;
  if (timeoutMs !== undefined) checkInteger('timeoutMs', timeoutMs, 1, MAX_START_MS);
  if (onChange !== undefined) checkFunction('onChange', onChange);
  const changes = kv.watch({ prefix, gte, lt, key, consistency, signal }) as Changes;
  const cache = new Cache(changes, parts, onChange);
  let cancelTimer: (() => void) | undefined;
  await new Promise<void>((resolve, reject) => {
    cache.follow(resolve).catch(reject);
    if (timeoutMs === undefined) return;
    cancelTimer = connection.deadlines.after(timeoutMs, () => {
      reject(new KvError('TIMED_OUT', `The cached copy was not complete within ${timeoutMs} ms.`));
      void cache.close();
    });
  }).finally(() => cancelTimer?.());
  return cache;
}

class Cache<V> implements Cached<V> {
  resolved = 0;
  /** What `onChange` knows of. It includes values that have expired since the last sweep. */
  #entries = new Map<string, Held<V>>();
  /** No entry expires before this. */
  #soonestMs = Infinity;
  /** Why it has ended, unless that was by `close`. */
  #failure: KvError | undefined;
  readonly #ended = guardedController();
  readonly #changes: Changes;
  readonly #parts: KeyspaceParts<V>;
  readonly #onChange: CachedOptions<V>['onChange'];

  constructor(changes: Changes, parts: KeyspaceParts<V>, onChange: CachedOptions<V>['onChange']) {
    this.#changes = changes;
    this.#parts = parts;
    this.#onChange = onChange;
  }

  async follow(onResolved: () => void): Promise<void> {
    // After a reset, readers keep the old map until the new one is complete.
    let entries = new Map<string, Held<V>>();
    const everyMs = this.#onChange === undefined ? SWEEP_MS : TELL_MS;
    const stopSweeps = this.#parts.connection.timers.every(everyMs, () => this.#sweep());
    try {
      for await (const change of this.#changes) {
        if (change.type === 'reset') {
          entries = new Map();
        } else if (change.type === 'resolved') {
          const before = this.#entries;
          const isStart = this.resolved === 0;
          this.#entries = entries;
          this.resolved = change.atMs;
          if (before !== entries) this.#dropExpired();
          if (!isStart && before !== entries) {
            for (const key of new Set([...before.keys(), ...entries.keys()]))
              this.#tell(key, before.get(key));
          }
          onResolved();
        } else {
          const key = decodeText(change.key);
          if (key === undefined) continue;
          const held =
            change.type === 'put'
              ? this.#alive({ bytes: change.value, expiresAtMs: change.expiresAtMs })
              : undefined;
          if (!this.#alive(entries.get(key))) this.#set(entries, key, undefined);
          this.#set(entries, key, held);
        }
      }
    } catch (error) {
      if (!this.signal.aborted) this.#failure = endedBy(error);
      this.#ended.abort(error);
      throw error;
    } finally {
      stopSweeps();
    }
  }

  get signal(): AbortSignal {
    return this.#ended.signal;
  }

  get size(): number {
    this.#checkFollows();
    if (this.#onChange === undefined) this.#sweep();
    let { size } = this.#entries;
    const nowMs = this.#parts.connection.wallMs();
    if (nowMs < this.#soonestMs) return size;
    for (const { expiresAtMs = Infinity } of this.#entries.values())
      if (expiresAtMs <= nowMs) size--;
    return size;
  }

  get(key: string): V | undefined {
    this.#checkFollows();
    const held = this.#alive(this.#entries.get(key));
    if (held === undefined) return undefined;
    if (held.decoded !== undefined) return held.decoded;
    const { codec, prefix } = this.#parts;
    const value = decodeValue(codec, Buffer.from(held.bytes), keyBytes(prefix, key));
    if (!isObject(value)) held.decoded = value;
    return value;
  }

  has(key: string): boolean {
    this.#checkFollows();
    return this.#alive(this.#entries.get(key)) !== undefined;
  }

  *[Symbol.iterator](): Iterator<[string, V]> {
    this.#checkFollows();
    for (const key of this.#entries.keys()) {
      const value = this.get(key);
      if (value !== undefined || this.has(key)) yield [key, value as V];
    }
  }

  async close(): Promise<void> {
    this.#ended.abort();
    await this.#changes.return?.();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  #checkFollows(): void {
    if (this.#failure !== undefined) throw this.#failure;
  }

  #set(entries: Map<string, Held<V>>, key: string, held: Held<V> | undefined): void {
    const before = entries.get(key);
    if (held === undefined) entries.delete(key);
    else entries.set(key, held);
    this.#soonestMs = Math.min(this.#soonestMs, held?.expiresAtMs ?? Infinity);
    if (entries === this.#entries) this.#tell(key, before);
  }

  /** Calls `onChange` if the key no longer holds what it held before. Does not wait for it. */
  #tell(key: string, before: Held<V> | undefined): void {
    const onChange = this.#onChange;
    if (onChange === undefined || this.signal.aborted) return;
    const old = before?.bytes;
    const now = this.#entries.get(key)?.bytes;
    if (old === now || (old && now && Buffer.compare(old, now) === 0)) return;
    callGuarded(() => onChange(key, this.get(key)), 'An onChange');
  }

  #alive(held: Held<V> | undefined): Held<V> | undefined {
    const expiresAtMs = held?.expiresAtMs;
    return expiresAtMs === undefined || expiresAtMs > this.#parts.connection.wallMs()
      ? held
      : undefined;
  }

  #sweep(): void {
    if (this.#parts.connection.wallMs() < this.#soonestMs) return;
    for (const [key, held] of this.#dropExpired()) this.#tell(key, held);
  }

  #dropExpired(): [string, Held<V>][] {
    const nowMs = this.#parts.connection.wallMs();
    const dropped: [string, Held<V>][] = [];
    this.#soonestMs = Infinity;
    this.#entries.forEach((held, key) => {
      const { expiresAtMs = Infinity } = held;
      if (expiresAtMs <= nowMs) dropped.push([key, held]);
      else this.#soonestMs = Math.min(this.#soonestMs, expiresAtMs);
    });
    for (const [key] of dropped) this.#entries.delete(key);
    return dropped;
  }
}

function endedBy(cause: unknown): KvError {
  const code = cause instanceof KvError ? cause.code : 'INTERNAL';
  return new KvError(
    code,
    `This cached copy has ended, and would answer with old values: ${messageOf(cause)}`,
    {
      cause,
      advice:
        'Call cached again. Its option signal ends the copy; timeoutMs bounds only the start.',
    },
  );
}
