// What a consumer stores. Its checkpoints (its position in each stream) are among the keys of their
// streams, so that they are backed up and purged together. Its own keys are under `consumer/NAME/#`:
//
// - A registration and a lock for each *scope* (one stream, or a prefix) that it consumes.
// - `start`: where the consumer began at its very first start.
// - A *denial* (a stored FORBIDDEN error) for each stream in which its role may not write the
//   checkpoint. The status reports this error, which cannot be stored in the checkpoint itself.

import { KvError } from '../../../../core/errors.js';
import { formatVersion, parseVersion, type Version } from '../../../../core/records/version.js';
import { quoteShellWord } from '../../../../core/shell-word.js';
import { json } from '../../../api/codecs/json.js';
import { formatThrown } from '../../../api/format-thrown.js';
import { toPartialFailure } from '../../../api/failures.js';
import type { Kv } from '../../../api/types/kv.js';
import type { Lock, LockOptions } from '../../../api/types/linearizable.js';
import { viewOf } from '../../../keys/view.js';
import { buildPatternPrefix, listPatternNames } from '../../pattern-context.js';
import type { CommitLog } from '../commit-log.js';
import { StreamScope, type StreamSelector } from '../stream-scope.js';
import type { Checkpoint } from './checkpoint.js';

/** Where a consumer began. With `from: 'now'`, it skips the commits up to the version `after`. */
interface Start {
  readonly after?: string | undefined;
}

/** Older SDKs omit `start`. The consumer's `start` key then applies. */
type Registration = StreamSelector & { readonly start?: Start };

/** A FORBIDDEN error. It is current only as long as the checkpoint has `checkpointVersion`. */
interface Denial extends Pick<Checkpoint, 'failure'> {
  readonly checkpointVersion: string;
}

const START_KEY = 'start';
/** Each retry renews a denial, so this must exceed the longest backoff. */
const DENIAL_TTL_MS = 300_000;
const MAX_ERROR_LENGTH = 500;

/** The keys of one consumer of one scope. */
export class ConsumerKeys<V> {
  /** The key of the checkpoint in `checkpointsOf` each stream. */
  readonly checkpointKey: string;
  /** Replaces the stream's name in the key of a denial that concerns the whole scope. */
  readonly scopeDenialKey: string;
  readonly #registrations: Kv<Registration>;
  readonly #starts: Kv<Start>;
  /** By stream name. */
  readonly #denials: Kv<Denial>;
  /** The name of the lock, and the key of the registration. */
  readonly #scopeKey: string;

  constructor(
    readonly scope: StreamScope<V>,
    readonly name: string,
  ) {
    this.#registrations = openRegistrations(scope.view.toKv(), name);
    this.#starts = this.#registrations
      .withCodec(json<Start>())
      .with({ consistency: 'LINEARIZABLE' });
    this.#denials = this.#registrations.namespace('denied/').withCodec(json<Denial>());
    this.#scopeKey = `stream/${scope.keyPrefix}`;
    this.scopeDenialKey = `#${scope.keyPrefix}`;
    this.checkpointKey = `consumer/${name}`;
  }

  checkpointsOf(log: CommitLog): Kv<Checkpoint> {
    return log.keys as Kv<Checkpoint>;
  }

  /** Waits until this instance is the active one. */
  lock(options: LockOptions): Promise<Lock> {
    return this.#registrations.lock(this.#scopeKey, options);
  }

  /**
   * Makes the consumer known to `listConsumers`, and returns the same as {@link readStart}.
   *
   * `propose` gives the current version for `from: 'now'`, and otherwise undefined. It matters only
   * if this scope is not registered yet. If the consumer's very first start also had `from: 'now'`,
   * the version of that start is used instead.
   */
  async register(propose: () => Version | undefined): Promise<Version | undefined> {
    // Older SDKs register without recording a start, so only a consumer without any registration
    // counts as new.
    let isNew = true;
    for await (const _ of this.#registrations.scan({ prefix: 'stream/', limit: 1 })) isNew = false;
    const now = propose();
    const proposed: Start = { after: now && formatVersion(now) };
    const firstStart = await createIfAbsent(this.#starts, START_KEY, isNew ? proposed : {});
    const start = now && firstStart.after ? firstStart : proposed;
    const registration = { ...this.scope.selector, start };
    const stored = await createIfAbsent(this.#registrations, this.#scopeKey, registration);
    return parseVersion((stored.start ?? firstStart).after ?? '');
  }

  /** Returns the version up to which the consumer skips commits, if it began with `from: 'now'`. */
  async readStart(): Promise<Version | undefined> {
    const stored = await this.#registrations.get(this.#scopeKey, { consistency: 'LINEARIZABLE' });
    return parseVersion((stored?.start ?? (await this.#starts.get(START_KEY)))?.after ?? '');
  }

  /** Describes an error for storage. If it repeats `previous`, the original `sinceMs` is kept. */
  toFailure(thrown: unknown, previous: Checkpoint['failure']): Checkpoint['failure'] {
    const message = formatThrown(thrown, MAX_ERROR_LENGTH);
    if (previous?.message === message) return previous;
    return { message, sinceMs: this.scope.view.connection.stamp().wallMs };
  }

  /** Turns a FORBIDDEN error into one that names the permission that the consumer lacks. */
  explainDenial(cause: KvError, deniedKeys: 'streams' | 'own keys'): KvError {
    const { view, keyPrefix } = this.scope;
    const prefix =
      deniedKeys === 'streams' ? `stream/${keyPrefix}` : buildPatternPrefix('consumer', this.name);
    const right = Buffer.from(view.storedKey(prefix)).toString();
    const purpose = deniedKeys === 'streams' ? 'read events and save its position' : 'start';
    const message = `The consumer ${JSON.stringify(this.name)} needs write access to ${JSON.stringify(right)} to ${purpose}`;
    const advice = `Have an admin run: kvctl role grant ROLE --write ${quoteShellWord(right)}`;
    return new KvError('FORBIDDEN', message, { advice, cause });
  }

  /** `version` is the current version of the stream's checkpoint, if there is one. */
  async recordDenial(stream: string, version: Version | undefined, error: unknown): Promise<void> {
    const failure = this.toFailure(error, (await this.#denials.get(stream))?.failure);
    const denial = { failure, checkpointVersion: formatCheckpointVersion(version) };
    await this.#denials.put(stream, denial, { ttlMs: DENIAL_TTL_MS });
  }

  async clearScopeDenial(): Promise<void> {
    if (await this.#denials.get(this.scopeDenialKey))
      await this.#denials.delete(this.scopeDenialKey);
  }

  async readDenials(): Promise<Map<string, Denial>> {
    const denials = new Map<string, Denial>();
    for await (const { keyText, value } of this.#denials.scan()) denials.set(keyText, value);
    return denials;
  }

  tryLock(): Promise<Lock | undefined> {
    return this.#registrations.tryLock(this.#scopeKey);
  }

  /** Deletes the checkpoints, and the registration last. The caller must hold the lock. */
  async remove({ signal }: Lock, onStream: () => void): Promise<void> {
    const options = { consistency: 'LINEARIZABLE', signal } as const;
    const remove = (log: CommitLog) => this.checkpointsOf(log).delete(this.checkpointKey, options);
    for await (const _ of this.scope.map(remove)) onStream();
    await this.#denials.deletePrefix('', { signal });
    await this.#starts.delete(START_KEY, options);
    await this.#registrations.delete(this.#scopeKey, options);
  }
}

export function formatCheckpointVersion(version: Version | undefined): string {
  return version ? formatVersion(version) : '';
}

export function isForbidden(error: unknown): error is KvError {
  return error instanceof KvError && error.code === 'FORBIDDEN';
}

/** Removes the consumers, unless one of them is running. */
export async function removeConsumers<V>(
  consumers: readonly ConsumerKeys<V>[],
  onStream: () => void,
): Promise<void> {
  const locks = new Map<ConsumerKeys<V>, Lock>();
  try {
    for (const keys of consumers) {
      const lock = await keys.tryLock();
      if (lock === undefined) {
        const advice = 'Stop all its instances. After a crash, wait until its lease has ended.';
        const message = `The consumer ${JSON.stringify(keys.name)} is running.`;
        throw new KvError('REFUSED', message, { advice });
      }
      locks.set(keys, lock);
    }
    for (const [keys, lock] of locks)
      await keys.remove(lock, onStream).catch((error: unknown) => {
        throw toPartialFailure(error, 'Repeat the removal before the consumer starts again.');
      });
  } finally {
    await Promise.all(Array.from(locks.values(), (lock) => lock[Symbol.asyncDispose]()));
  }
}

/**
 * Lists the consumers with these names, or all, once for each scope that they have been active on.
 */
export async function* listConsumers<V>(
  kv: Kv<V>,
  names?: readonly string[],
): AsyncGenerator<ConsumerKeys<V>> {
  for await (const name of names ?? listPatternNames(kv, 'consumer'))
    for await (const { value } of openRegistrations(kv, name).scan({ prefix: 'stream/' })) {
      const { start: _, ...selector } = value;
      yield new ConsumerKeys(new StreamScope(viewOf(kv), selector), name);
    }
}

/** Returns the value that the key has afterward. */
async function createIfAbsent<T>(kv: Kv<T>, key: string, value: T): Promise<T> {
  return (await kv.atomic(key, (stored = value) => stored)).value as T;
}

function openRegistrations(kv: Kv<unknown>, name: string): Kv<Registration> {
  const keys = kv.namespace(buildPatternPrefix('consumer', name));
  return keys.withCodec(json<Registration>()).with({ consistency: 'QUORUM' });
}
