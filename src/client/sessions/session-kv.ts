// Implements `kv.session()`. A session reads from a single replica where it can, yet never returns
// data older than what it has already read or written.

import type { KvError } from '../../core/errors.js';
import { MAX_TTL_MS } from '../../core/limits.js';
import type { RecordFields } from '../../core/records/record.js';
import type { Codec } from '../codec.js';
import { storedKey, ownKey } from '../keys.js';
import type { Kv } from '../kv.js';
import type { Entry, Key, PutOptions, ReadOptions, WriteOptions, Written } from '../options.js';
import { notSent } from '../requests/attempts.js';
import { decodeValue, encodeValue, entryOf } from '../requests/entry.js';
import { checkInteger, planRequest, type Profile } from '../requests/request-options.js';
import { Get } from '../requests/get.js';
import { PromisedResult, type Reader } from '../requests/requests.js';
import { throwIfFired } from '../requests/signals.js';
import type { Connection } from '../connection.js';
import type { KvSession, SessionOptions, SessionReadOptions } from '../patterns.js';
import { isOnMajority, SeenVersions, type Seen } from './seen-versions.js';
import { checkOptions, KNOWN } from '../requests/known-options.js';

/** The connection, namespace prefix, codec and default options behind a Kv. */
export interface KeyspaceParts<V> {
  readonly connection: Connection;
  readonly prefix: Uint8Array;
  readonly codec: Codec<V>;
  readonly profile: Profile;
}

/**
 * When a session tracks `MAX_KEYS` keys, it evicts the least recently used, down to
 * `KEYS_AFTER_EVICTION`.
 */
const MAX_KEYS = 1_024;
const KEPT_KEYS = 896;

/**
 * Provides read-your-writes and monotonic reads (Terry et al. 1994). Each read passes the highest
 * version that the session has seen of its key as `minVersion`.
 */
export class SessionKv<V> implements KvSession<V> {
  readonly #kv: Kv<Uint8Array>;
  readonly #parts: KeyspaceParts<V>;
  readonly #token: string | undefined;
  #loaded: SeenVersions | undefined;
  readonly #maxStaleMs: number | undefined;
  #makingRoom: Promise<void> | undefined;
  /** Whether the last eviction failed. */
  #lacksRoom = false;

  constructor(kv: Kv<Uint8Array>, parts: KeyspaceParts<V>, options: SessionOptions) {
    this.#kv = kv;
    this.#parts = parts;
    this.#maxStaleMs = maxStaleOf(options);
    this.#token = options.token;
    if (parts.connection.isGreeted) this.#load();
  }

  /**
   * Loaded lazily, because a token is validated against the cluster id, which is unknown until a
   * node is connected.
   */
  get #seen(): SeenVersions {
    return this.#loaded ?? this.#load();
  }

  #load(): SeenVersions {
    const { connection, prefix } = this.#parts;
    const scope = () => Buffer.concat([Buffer.from(connection.view().id), prefix]);
    this.#loaded = new SeenVersions(scope, this.#token);
    connection.observe(this.#loaded.highest);
    return this.#loaded;
  }

  async get(key: Key, options?: SessionReadOptions): Promise<V | undefined> {
    return (await this.getEntry(key, options))?.value;
  }

  async getEntry(key: Key, options: SessionReadOptions = {}): Promise<Entry<V> | undefined> {
    const { connection, codec, prefix } = this.#parts;
    checkOptions(connection, 'session.get', KNOWN.sessionGet, options);
    const maxStaleMs = maxStaleOf(options) ?? this.#maxStaleMs;
    const entry: Reader<Entry<V>>['read'] = (stored, fields, receipt) =>
      entryOf(ownKey(prefix, stored), decodeValue(codec, fields.value, stored), fields, receipt);
    return this.#using(key, options, (seen) => {
      const isStale = maxStaleMs !== undefined && connection.nowMs() - seen.freshAtMs >= maxStaleMs;
      const consistency = seen.needsQuorum || isStale ? 'QUORUM' : 'ONE';
      return this.#read(seen, { ...options, signal: options.signal, consistency }, entry);
    });
  }

  async put(key: Key, value: V, options?: PutOptions): Promise<Written> {
    // Copy the value now, because the caller may modify it while the write waits for an eviction.
    const bytes = new Uint8Array(encodeValue(this.#parts.codec, value));
    return this.#write(key, options, (own) => this.#kv.put(own, bytes, options));
  }

  delete(key: Key, options?: WriteOptions): Promise<Written> {
    return this.#write(key, options, (own) => this.#kv.delete(own, options));
  }

  async token(): Promise<string> {
    const { connection, profile } = this.#parts;
    // A token that needs no request is available after `close` too.
    return connection.window.during(async () => {
      if (!connection.isGreeted) await connection.greeted(profile.read.timeoutMs);
      const { token, leftOut } = this.#seen.toToken();
      await this.#bringToMajority(leftOut);
      return token;
    });
  }

  /**
   * Runs `request` with the key's entry, as one call that `close` waits for. It first loads the
   * token, and starts an eviction if the session is full.
   */
  async #using<R>(
    key: Key,
    options: Pick<WriteOptions, 'version' | 'timeoutMs' | 'signal'> | undefined,
    request: (seen: Seen) => Promise<R>,
  ): Promise<R> {
    const { connection, prefix, profile } = this.#parts;
    const own = storedKey(prefix, key, connection.limits).subarray(prefix.length);
    const refuse = (reason: unknown) =>
      Promise.reject(notSent(reason as KvError, options?.version));
    if (connection.leaving.aborted) return refuse(connection.leaving.reason);
    return connection.call(async () => {
      if (this.#token !== undefined && !connection.isGreeted) {
        const given = { timeoutMs: options?.timeoutMs, signal: options?.signal };
        const { timeoutMs, signal } = planRequest(profile.read, given);
        await connection.greeted(timeoutMs, signal).catch(refuse);
      }
      if (this.#seen.size >= MAX_KEYS) {
        const making = (this.#makingRoom ??= this.#makeRoom());
        // A call that waits could be overtaken by later calls on its key. The eviction therefore
        // runs in the background, unless the previous one failed.
        if (!this.#lacksRoom) making.catch(() => undefined);
        else await making.catch(refuse);
      }
      const seen = this.#seen.of(own);
      seen.users += 1;
      try {
        return await request(seen);
      } finally {
        seen.users -= 1;
      }
    });
  }

  #write(key: Key, options: WriteOptions | undefined, send: (key: Key) => Promise<Written>) {
    return this.#using(key, options, async (seen) => {
      const written = await send(seen.key);
      this.#seen.note(seen, written.version);
      return written;
    });
  }

  /**
   * Reads a key and records its version. Unlike `kv.getEntry`, this also learns the version of a
   * tombstone, so that a later read cannot return the deleted value.
   */
  async #read<R>(
    seen: Seen,
    options: ReadOptions,
    read: Reader<R>['read'],
  ): Promise<R | undefined> {
    const { connection, prefix, profile } = this.#parts;
    let { version } = seen;
    const plan = planRequest(
      { ...profile.read, isOfSession: true },
      { ...options, minVersion: version },
    );
    connection.checkOpen(true);
    throwIfFired(plan.signal);
    const beganMs = connection.nowMs();
    const reader = { read, saw: (fields: RecordFields) => void (version = fields.version) };
    const result = new PromisedResult<R | undefined>();
    const key = Buffer.concat([prefix, seen.key]);
    connection.backlog.startBefore(key);
    connection.start(new Get(connection, key, plan, reader, result, 0));
    const found = await result.promise;
    this.#seen.note(seen, version);
    if (plan.level === 'QUORUM') {
      seen.onMajority = version;
      seen.freshAtMs = beganMs;
      seen.needsQuorum = false;
    }
    return found;
  }

  async #makeRoom(): Promise<void> {
    try {
      const oldest = this.#seen.allBut(KEPT_KEYS);
      await this.#bringToMajority(oldest);
      for (const seen of oldest) this.#seen.forget(seen);
      this.#lacksRoom = false;
    } catch (error) {
      this.#lacksRoom = true;
      throw error;
    } finally {
      this.#makingRoom = undefined;
    }
  }

  /**
   * Ensures that a majority has the seen version of each key. A QUORUM read does this, because it
   * responds only once a majority has the version that it returns.
   */
  async #bringToMajority(keys: readonly Seen[]): Promise<void> {
    const behind = keys.filter((seen) => !isOnMajority(seen));
    await Promise.all(behind.map((seen) => this.#read(seen, { consistency: 'QUORUM' }, () => {})));
  }
}

function maxStaleOf({ maxStaleMs }: SessionReadOptions): number | undefined {
  if (maxStaleMs !== undefined) checkInteger('maxStaleMs', maxStaleMs, 0, MAX_TTL_MS);
  return maxStaleMs;
}
