import { invalidArgument } from '../../core/errors.js';
import { bytesCodec, jsonCodec, type Codec } from '../codec.js';
import { keyBytes } from '../keys.js';
import type { Kv } from '../kv.js';
import type { Key, KvDefaults } from '../options.js';
import { checkObject, profileWith } from '../requests/request-options.js';
import { prefixOf, type PatternContext } from './pattern-context.js';
import { mergingCounterOn } from './merging-counter.js';
import { mergingMapOn, mergingSetOn } from './merging-map.js';
import type { MergingCounter, MergingMap, MergingSet } from './merging-types.js';
import type {
  KvSession,
  Patterns,
  PrefixOptions,
  SessionOptions,
  TouchOptions,
} from './patterns.js';
import { countPrefix, deletePrefix } from './prefixes.js';
import { queueOn } from './queue.js';
import type { Queue } from './queue-types.js';
import { SessionKv, type KeyspaceParts } from './session-kv.js';
import { EventStream } from './stream.js';
import type { Stream } from './stream-types.js';

/** Gives a Kv the methods of {@link Patterns}. */
export abstract class PatternMethods<V> implements Patterns<V> {
  readonly #parts: KeyspaceParts<V>;

  constructor(parts: KeyspaceParts<V>) {
    this.#parts = parts;
  }

  abstract withCodec<T>(codec: Codec<T>): Kv<T>;

  async touch(key: Key, options: TouchOptions): Promise<boolean> {
    checkObject('options', options);
    const { ttlMs, timeoutMs, signal } = options;
    if (ttlMs === undefined) throw invalidArgument('ttlMs', 'is missing');
    // As bytes, because a codec need not write exactly what it has read.
    const bytes = this.withCodec(bytesCodec);
    return (await bytes.atomic(key, (value) => value, { ttlMs, timeoutMs, signal })).changed;
  }

  count(prefix: Key, options: PrefixOptions = {}): Promise<number> {
    return countPrefix(this.withCodec(bytesCodec), prefix, options);
  }

  async deletePrefix(prefix: Key, options: PrefixOptions = {}): Promise<number> {
    if (keyBytes(this.#parts.prefix, prefix, 'prefix').length === 0) {
      throw invalidArgument('prefix', 'is empty, which would delete all keys of the cluster');
    }
    return deletePrefix(this.withCodec(bytesCodec), prefix, options);
  }

  session(options: string | SessionOptions = {}): KvSession<V> {
    const named = typeof options === 'string' ? { token: options } : options;
    return new SessionKv(this.withCodec(this.#parts.codec), this.#parts, named);
  }

  queue<T>(name: string): Queue<T> {
    return queueOn(this.#context('queue', name));
  }

  stream<E, S>(name: string): Stream<E, S> {
    return new EventStream(this.#context('stream', name));
  }

  mergingCounter(name: string, defaults?: KvDefaults): MergingCounter {
    return mergingCounterOn(this.#context('counter', name, defaults));
  }

  mergingSet(name: string, defaults?: KvDefaults): MergingSet {
    return mergingSetOn(this.#context('set', name, defaults));
  }

  mergingMap<T>(name: string, defaults?: KvDefaults): MergingMap<T> {
    return mergingMapOn(this.#context('map', name, defaults));
  }

  #context(kind: string, name: string, defaults: KvDefaults = {}): PatternContext {
    const { session, prefix, profile } = this.#parts;
    const own = prefixOf(kind, name);
    const { level, zone, timeoutMs } = profileWith(profile, defaults).write;
    const kv = this.withCodec(jsonCodec).namespace(own).with(defaults);
    // Writes under one id may be combined, so the id includes their options.
    const id = `${Buffer.from(prefix).toString()}${own}${level} ${timeoutMs} ${zone}`;
    return { kv, id, timeoutMs, session };
  }
}
