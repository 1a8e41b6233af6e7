// Implements `kv.session()`. A session reads from a single replica where it can, yet never returns
// data older than what it has already read or written.

import type { KvError } from '../../../core/errors.js';
import { MAX_TTL_MS } from '../../../core/limits.js';
import type { RecordFields } from '../../../core/records/record.js';
import { checkInteger } from '../../api/checks.js';
import { bytesCodec } from '../../api/codecs/codec.js';
import type { Kv } from '../../api/types/kv.js';
import type {
  Entry,
  Key,
  PutOptions,
  ReadOptions,
  WriteOptions,
  Written,
} from '../../api/types/options.js';
import { toUnsentError } from '../../requests/failure-summary.js';
import { encodeValue } from '../../api/entry.js';
import { planRequest } from '../../requests/request-plan.js';
import { rejectIfFull } from '../../requests/admission.js';
import { ClientGet } from '../../requests/get.js';
import { getRequestState } from '../../requests/request-state.js';
import { PromisedResult, type RecordReader } from '../../requests/requests.js';
import { throwIfCancelled } from '../../../core/signals.js';
import type { KvSession, SessionOptions, SessionReadOptions } from '../../api/types/patterns.js';
import type { View } from '../view.js';
import { isOnMajority, SeenVersions, type SeenKey } from './seen-versions.js';
import {
  checkOptions,
  listOptions,
  DEADLINE,
  checkNothingAfter,
  checkNoExtra,
} from '../../api/unknown-options.js';
import { checkOutsideCallback } from '../../api/running-callback.js';

const SESSION_OPTIONS = listOptions<SessionOptions>()(['token', 'maxStaleMs']);
const SESSION_GET_OPTIONS = listOptions<SessionReadOptions>()([
  'maxStaleMs',
  'zone',
  'receipt',
  ...DEADLINE,
]);

/**
 * When a session tracks `MAX_KEYS` keys, it evicts the least recently used, down to
 * `KEYS_AFTER_EVICTION`.
 */
const MAX_KEYS = 1_024;
const KEYS_AFTER_EVICTION = 896;

/**
 * Provides read-your-writes and monotonic reads (Terry et al. 1994). The session remembers the
 * highest version that it has seen of each key, and reads with that `minVersion`.
 *
 * Its memory is limited. So it evicts old keys, but only once a majority has their versions. After
 * an eviction, the first read of any key that the session does not remember uses QUORUM.
 */
export class SessionKv<V> implements KvSession<V> {
  readonly #kv: Kv<Uint8Array>;
  readonly #view: View<V>;
  readonly #token: string | undefined;
  #loadedVersions: SeenVersions | undefined;
  /** If set, a key is read at QUORUM once its last QUORUM read is this old. */
  readonly #maxStaleMs: number | undefined;
  /** The eviction in progress, if any. */
  #eviction: Promise<void> | undefined;
  #didEvictionFail = false;

  constructor(view: View<V>, options: SessionOptions) {
    checkOptions('session', SESSION_OPTIONS, options);
    // `isStep` lets the requests of a running call go out even while the connection closes.
    this.#kv = view.withCodec(bytesCodec).withPlan({ isStep: true }).toKv();
    this.#view = view;
    this.#maxStaleMs = parseMaxStaleMs(options);
    this.#token = options.token;
    if (view.connection.hasConnected) this.#load();
  }

  /**
   * Loaded lazily, because a token is validated against the cluster id, which is unknown until a
   * node is connected.
   */
  get #seenVersions(): SeenVersions {
    return this.#loadedVersions ?? this.#load();
  }

  #load(): SeenVersions {
    const { connection, prefix } = this.#view;
    const scope = () => Buffer.concat([Buffer.from(connection.describeCluster().id), prefix]);
    this.#loadedVersions = new SeenVersions(scope, this.#token);
    // Make the connection's later writes get higher versions than all that the token has seen.
    connection.observe(this.#loadedVersions.highest);
    return this.#loadedVersions;
  }

  async get(key: Key, options?: SessionReadOptions, extra?: unknown): Promise<V | undefined> {
    checkNothingAfter('session.get', extra);
    return (await this.getEntry(key, options))?.value;
  }

  async getEntry(
    key: Key,
    options: SessionReadOptions = {},
    extra?: unknown,
  ): Promise<Entry<V> | undefined> {
    checkNothingAfter('session.getEntry', extra);
    const { connection, entryReader } = this.#view;
    checkOptions('session.get', SESSION_GET_OPTIONS, options);
    const maxStaleMs = parseMaxStaleMs(options) ?? this.#maxStaleMs;
    return this.#withKey(key, options, (seen) => {
      const isStale =
        maxStaleMs !== undefined && connection.nowMs() - seen.lastQuorumReadMs >= maxStaleMs;
      const consistency = seen.needsQuorum || isStale ? 'QUORUM' : 'ONE';
      return this.#read(seen, { ...options, signal: options.signal, consistency }, entryReader);
    });
  }

  async put(key: Key, value: V, options?: PutOptions, extra?: unknown): Promise<Written> {
    checkNothingAfter('session.put', extra);
    checkOutsideCallback('session.put');
    // Copy the value now, because the caller may modify it while the write waits for an eviction.
    const bytes = new Uint8Array(encodeValue(this.#view.codec, value));
    return this.#write(key, options, (unprefixedKey) =>
      this.#kv.put(unprefixedKey, bytes, options),
    );
  }

  async delete(key: Key, options?: WriteOptions, extra?: unknown): Promise<Written> {
    checkNothingAfter('session.delete', extra);
    checkOutsideCallback('session.delete');
    return this.#write(key, options, (unprefixedKey) => this.#kv.delete(unprefixedKey, options));
  }

  async token(extra?: unknown): Promise<string> {
    checkNoExtra('session.token', extra);
    const { connection, profile } = this.#view;
    // `track` makes `close` wait for this task. It also runs the task after `close`, so a token
    // that needs no request is still available then.
    return connection.pending.track(async () => {
      if (!connection.hasConnected) await connection.waitUntilConnected(profile.read.timeoutMs);
      // A token has a size limit. The keys that do not fit are treated like evicted keys.
      const { token, omitted } = this.#seenVersions.toToken();
      await this.#ensureOnMajority(omitted);
      return token;
    });
  }

  /**
   * Runs `request` with what the session has seen of the key, as one call that `close` waits for.
   * First loads the token, and starts an eviction if the session is full.
   */
  async #withKey<R>(
    key: Key,
    options: Pick<WriteOptions, 'version' | 'timeoutMs' | 'signal'> | undefined,
    request: (seen: SeenKey) => Promise<R>,
  ): Promise<R> {
    const { connection, prefix, profile } = this.#view;
    const unprefixedKey = this.#view.storedKey(key).subarray(prefix.length);
    // Rejects a call that has sent nothing. A call with a `version` repeats an earlier write, which
    // may have taken effect. `toUnsentError` then marks the outcome as unknown.
    const rejectUnsent = (reason: unknown) =>
      Promise.reject(toUnsentError(reason as KvError, options?.version));
    if (connection.closingSignal.aborted) return rejectUnsent(connection.closingSignal.reason);
    return connection.call(async () => {
      if (this.#token !== undefined && !connection.hasConnected) {
        const waitOptions = { timeoutMs: options?.timeoutMs, signal: options?.signal };
        const { timeoutMs, signal } = planRequest(profile.read, waitOptions);
        await connection.waitUntilConnected(timeoutMs, signal).catch(rejectUnsent);
      }
      if (this.#seenVersions.size >= MAX_KEYS) {
        this.#eviction ??= this.#evictOldest();
        if (this.#didEvictionFail) {
          // Wait for this eviction, or the session could grow without bound.
          await this.#eviction.catch(rejectUnsent);
        } else {
          // Do not wait, because later calls on the same key could overtake this call.
          this.#eviction.catch(() => undefined);
        }
      }
      const seen = this.#seenVersions.getOrCreate(unprefixedKey);
      seen.inFlight += 1;
      try {
        return await request(seen);
      } finally {
        seen.inFlight -= 1;
      }
    });
  }

  #write(key: Key, options: WriteOptions | undefined, send: (key: Key) => Promise<Written>) {
    return this.#withKey(key, options, async (seen) => {
      const written = await send(seen.key);
      this.#seenVersions.recordVersion(seen, written.version);
      return written;
    });
  }

  /**
   * Reads a key and records its version. Unlike `kv.getEntry`, this also learns the version of a
   * tombstone, so that a later read cannot return the deleted value.
   */
  async #read<R>(
    seen: SeenKey,
    options: ReadOptions,
    reader: RecordReader<R>,
  ): Promise<R | undefined> {
    const { connection, prefix, profile } = this.#view;
    const required = seen.version;
    let version = required;
    const plan = planRequest(
      { ...profile.read, isSessionRead: true },
      { ...options, minVersion: required },
    );
    connection.checkOpen(/* isStep */ true);
    throwIfCancelled(plan.signal);
    const rejection = rejectIfFull(connection, 'get', plan);
    if (rejection !== undefined) return rejection;
    const startedAtMs = connection.nowMs();
    const onRecord = (fields: RecordFields): void => {
      version = fields.changed ?? fields.version;
    };

    const result = new PromisedResult<R | undefined>();
    const key = Buffer.concat([prefix, seen.key]);
    // An earlier batch may have an unsent write of this key, which must go first.
    getRequestState(connection).backlog.startBefore(key);
    new ClientGet(connection, key, plan, { ...reader, onRecord }, result, /* index */ 0).submit();
    const found = await result.promise;
    // An older change is returned only if all replicas confirm that the required one never took
    // effect. Later reads need not ask them again.
    if (seen.version === required) seen.version = version;
    this.#seenVersions.recordVersion(seen, version);
    if (plan.level === 'QUORUM') {
      seen.majorityVersion = version;
      seen.lastQuorumReadMs = startedAtMs;
      seen.needsQuorum = false;
    }
    return found;
  }

  async #evictOldest(): Promise<void> {
    try {
      const oldest = this.#seenVersions.listAllExceptRecent(KEYS_AFTER_EVICTION);
      await this.#ensureOnMajority(oldest);
      for (const seen of oldest) this.#seenVersions.evict(seen);
      this.#didEvictionFail = false;
    } catch (error) {
      this.#didEvictionFail = true;
      throw error;
    } finally {
      this.#eviction = undefined;
    }
  }

  /**
   * Ensures that a majority has the seen version of each key. A QUORUM read does this, because it
   * responds only once a majority has the version that it returns.
   */
  async #ensureOnMajority(keys: readonly SeenKey[]): Promise<void> {
    const unconfirmedKeys = keys.filter((seen) => !isOnMajority(seen));
    await Promise.all(
      unconfirmedKeys.map((seen) => this.#read(seen, { consistency: 'QUORUM' }, { read() {} })),
    );
  }
}

function parseMaxStaleMs({ maxStaleMs }: SessionReadOptions): number | undefined {
  if (maxStaleMs !== undefined) checkInteger('maxStaleMs', maxStaleMs, 0, MAX_TTL_MS);
  return maxStaleMs;
}
