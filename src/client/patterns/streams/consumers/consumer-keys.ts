// What a consumer stores. Its checkpoints lie among the keys of their streams, so that deleting a
// stream deletes them too. Its registration and its lock lie under `consumer/NAME/#`.

import { KvError } from '../../../../core/errors.js';
import { json } from '../../../api/codecs/json.js';
import { toPartialFailure } from '../../../api/failures.js';
import type { Kv } from '../../../api/types/kv.js';
import type { Lock, LockOptions } from '../../../api/types/linearizable.js';
import type { ConsumerFailure, ConsumerStatus } from '../../../api/types/streams.js';
import { viewOf } from '../../../keys/view.js';
import { buildPatternPrefix, listPatternNames } from '../../pattern-context.js';
import type { CommitLog } from '../commit-log.js';
import { StreamScope, type StreamSelector } from '../stream-scope.js';

/** A consumer's progress in one stream. */
export interface Checkpoint {
  /** The position of the next event to deliver. */
  readonly position: number;
  readonly missed?: number | undefined;
  /** Set while the event at `position` is failing. */
  readonly failure?: Pick<ConsumerFailure, 'message' | 'sinceMs'> | undefined;
}

export const NO_PROGRESS: Checkpoint = { position: 0 };

/** The keys of one consumer of one scope. */
export class ConsumerKeys<V> {
  /** The key of the checkpoint in `checkpointsOf` each stream. */
  readonly checkpointKey: string;
  readonly #registrations: Kv<StreamSelector>;
  /** The name of the lock, and the key of the registration. */
  readonly #scopeKey: string;

  constructor(
    readonly scope: StreamScope<V>,
    readonly name: string,
  ) {
    this.#registrations = openRegistrations(scope.view.toKv(), name);
    this.#scopeKey = `stream/${scope.keyPrefix}`;
    this.checkpointKey = `consumer/${name}`;
  }

  checkpointsOf(log: CommitLog): Kv<Checkpoint> {
    return log.keys as Kv<Checkpoint>;
  }

  /** Waits until this instance is the active one. */
  lock(options: LockOptions): Promise<Lock> {
    return this.#registrations.lock(this.#scopeKey, options);
  }

  /** Makes the consumer known to `listConsumers`. */
  async register(signal: AbortSignal): Promise<void> {
    await this.#registrations.put(this.#scopeKey, this.scope.selector, { signal });
  }

  async readStatus(onStream?: () => void): Promise<ConsumerStatus> {
    const read = async (log: CommitLog) => {
      const checkpoint = (await this.checkpointsOf(log).get(this.checkpointKey)) ?? NO_PROGRESS;
      return { ...checkpoint, stream: log.name, length: (await log.findLast())?.end ?? 0 };
    };
    const status = { lag: 0, missed: 0, failing: 0 };
    let lastError: ConsumerFailure | undefined;
    for await (const { stream, position, length, missed = 0, failure } of this.scope.map(read)) {
      onStream?.();
      status.lag += Math.max(length - position, 0);
      status.missed += missed;
      if (failure === undefined) continue;
      status.failing++;
      if (failure.sinceMs >= (lastError?.sinceMs ?? 0))
        lastError = { stream, position, ...failure };
    }
    return { ...status, lastError };
  }

  tryLock(): Promise<Lock | undefined> {
    return this.#registrations.tryLock(this.#scopeKey);
  }

  /** Deletes the checkpoints, and then the registration. The caller must hold the lock. */
  async remove({ signal }: Lock, onStream: () => void): Promise<void> {
    const options = { consistency: 'LINEARIZABLE', signal } as const;
    const remove = (log: CommitLog) => this.checkpointsOf(log).delete(this.checkpointKey, options);
    for await (const _ of this.scope.map(remove)) onStream();
    await this.#registrations.delete(this.#scopeKey, options);
  }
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

/** Lists the consumers with these names, or all, once for each scope that they have been active on. */
export async function* listConsumers<V>(
  kv: Kv<V>,
  names?: readonly string[],
): AsyncGenerator<ConsumerKeys<V>> {
  for await (const name of names ?? listPatternNames(kv, 'consumer'))
    for await (const { value } of openRegistrations(kv, name).scan({ prefix: 'stream/' }))
      yield new ConsumerKeys(new StreamScope(viewOf(kv), value), name);
}

function openRegistrations(kv: Kv<unknown>, name: string): Kv<StreamSelector> {
  const keys = kv.namespace(buildPatternPrefix('consumer', name));
  return keys.withCodec(json<StreamSelector>()).with({ consistency: 'QUORUM' });
}
