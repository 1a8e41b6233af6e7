// One *delivery* of a consumer: it reads a stream's checkpoint (the consumer's stored position),
// passes the next events to the application, and moves the checkpoint past them.
//
// - `apply` runs in the transaction that moves the checkpoint, so each event takes effect once.
// - `handle` runs before the checkpoint is moved, so it may get an event again.
//
// Another instance may move the checkpoint at any time, and the stream may be purged or
// restored. So every write checks that the checkpoint is still the one that this delivery has read.
//
// A delivery results in `done`, in `more` if the stream needs another delivery, or in a failure.

import { KvError } from '../../../../core/errors.js';
import type { Version } from '../../../../core/records/version.js';
import { cloneJson } from '../../../api/entry.js';
import { isResponseToAbort } from '../../../api/error-warnings.js';
import { RunningCallback } from '../../../api/running-callback.js';
import type { Kv } from '../../../api/types/kv.js';
import type { Lock } from '../../../api/types/linearizable.js';
import {
  StreamTrimmedError,
  type ConsumedEvent,
  type ConsumeOptions,
  type StreamEvent,
} from '../../../api/types/streams.js';
import type { TransactionContext } from '../../../api/types/transactions.js';
import { CallbackContext } from '../../../transactions/callback/context.js';
import { formatSortable } from '../../pattern-context.js';
import type { CommitLog } from '../commit-log.js';
import { isLaterLife, isSameCommit, type Commit } from '../commit.js';
import { findTrimPointOf } from '../errors.js';
import type { EventCodec } from '../event-codec.js';
import { listEvents } from '../read.js';
import {
  fitsCheckpoint,
  moveCheckpoint,
  resolveCheckpoint,
  skipTo,
  type Checkpoint,
} from './checkpoint.js';
import { isForbidden, type ConsumerKeys } from './consumer-keys.js';
import type { Reporter } from './reporter.js';
import type { DeliveryResult } from './scheduler.js';
import { DELETE } from '../../../api/delete.js';

export interface DeliverySettings<E, V>
  extends Pick<ConsumeOptions<E, V>, 'apply' | 'handle'>, Reporter {
  readonly keys: ConsumerKeys<V>;
  readonly codec: EventCodec<E>;
  readonly batchSize: number;
}

/** What all deliveries share while an instance holds the consumer's lock. */
export interface DeliveryContext<E, V> extends DeliverySettings<E, V> {
  readonly lock: Lock;
  /** A random id for this acquisition of the lock. Checkpoints store it as `activation`. */
  readonly lockSessionId: string;
  /** With `from: 'now'`, the version up to which a new checkpoint skips commits. */
  readonly startsAfter: Version | undefined;
  /** Fires when no further call of `apply` or `handle` may begin. */
  readonly ending: AbortSignal;
  /** Fires when the running calls are aborted, which is never before `ending`. */
  readonly signal: AbortSignal;
}

/** A delivery reads no further commit once it has this many events or bytes. */
export const MAX_DELIVERY_EVENTS = 100;
const MAX_DELIVERY_BYTES = 1_048_576;
/**
 * A transaction takes no further event after this fraction of its timeout, so that it has time left
 * to run again after a conflict.
 */
const BATCH_TIMEOUT_FRACTION = 0.1;

export class Delivery<E, V> {
  readonly #checkpoints: Kv<Checkpoint>;
  /** The position in the checkpoint, as far as this delivery knows. */
  #position: number | undefined;
  /** The position at which this delivery began. */
  #firstPosition: number | undefined;
  /** The `life` and `id` of the checkpoint with which this delivery began. */
  #life: string | undefined;
  #checkpointId: string | undefined;
  /**
   * The checkpoint's version when this delivery read it, or last wrote it with a compare-and-set.
   */
  #version: Version | undefined;
  /**
   * A cached copy of the checkpoint at `#version`. The next write uses it up (`#takeStored`).
   */
  #stored: Checkpoint | undefined;
  /** Whether the role may not write the checkpoint. */
  #isDenied = false;
  /** What `apply` or `handle` has last thrown. */
  #handlerError: unknown;

  constructor(
    private readonly context: DeliveryContext<E, V>,
    private readonly log: CommitLog,
    private readonly isRetry: boolean,
  ) {
    this.#checkpoints = context.keys.checkpointsOf(log);
  }

  /** Never rejects. */
  async run(): Promise<DeliveryResult> {
    try {
      return await this.#deliver().catch((error: unknown) => this.#skipIfRemoved(error));
    } catch (error) {
      if (this.context.signal.aborted) return 'done';
      await this.#recordFailure(error);
      return this.#position === this.#firstPosition ? 'failed' : 'failed-after-progress';
    }
  }

  async #deliver(): Promise<DeliveryResult> {
    const last = await this.#begin();
    if (typeof last === 'string') return last;
    const position = this.#position as number;
    if (last.end < position) throw createRollbackError(this.log.name, position, last.end);
    const isInLastCommit = last.oldest <= position;
    const events = isInLastCommit
      ? listEvents(last, position)
      : await this.#readEvents(position, last.end);
    if (this.context.apply) await this.#applyAll(events);
    else await this.#handleAll(events);
    return this.#position === last.end ? 'done' : 'more';
  }

  /**
   * Reads the checkpoint and the stream's last commit, and replaces a checkpoint that is missing or
   * belongs to an earlier life. Returns the last commit, or the result if there is nothing to
   * deliver.
   */
  async #begin(): Promise<Commit | DeliveryResult> {
    const { keys, lockSessionId, startsAfter, signal } = this.context;
    const read = { consistency: 'LINEARIZABLE', signal } as const;
    const finding = this.log.findEnd({ signal });
    // Avoid an unhandled rejection. The error is thrown below, once the position is known.
    finding.catch(() => undefined);
    const entry = await this.#checkpoints.getEntry(keys.checkpointKey, read);
    const stored = (this.#stored = entry?.value);
    // The restore shows in the checkpoint's failure. The backoff polls for its end.
    if (stored?.restoring) return 'failed';
    this.#version = entry?.version;
    this.#startAt(stored ?? { position: 0 });
    let last = await finding;
    // The two reads were concurrent, so the commit may be older than the checkpoint.
    if (stored && !fitsCheckpoint(last, stored))
      last = await this.log.findEnd({ signal }, stored.position);
    // The stream's keys have been deleted, so delete any checkpoint that is left.
    if (last === undefined) return !stored || (await this.#replace(undefined)) ? 'done' : 'more';
    // A consumer that has not begun a deleted stream stores nothing in it.
    if (last.isMark && !stored) return 'done';
    const checkpoint = await resolveCheckpoint(this.log, stored, last, startsAfter, signal);
    // A new checkpoint lies after `last` if the stream has just been deleted.
    const isAhead = checkpoint !== stored && checkpoint.position > last.end;
    if (isAhead && (await this.log.findEnd({ signal }, checkpoint.position))?.end !== last.end)
      return 'more';
    // A new position is derived from `last`, so make sure that `last` has not been deleted.
    if (checkpoint.position !== this.#position && !(await this.#reread(last))) return 'more';
    this.#startAt(checkpoint);
    // There are no new events. Store the checkpoint only if it is new, or has an outdated failure.
    if (last.end === checkpoint.position) {
      if (checkpoint === stored && !stored.failure) return 'done';
      return (await this.#replace({ ...checkpoint, failure: undefined })) ? 'done' : 'more';
    }
    // Write the checkpoint before the first call under this lock, and before each retry. If it
    // cannot be written, the application would otherwise get the same event again and again.
    if (checkpoint === stored && stored.activation === lockSessionId && !this.isRetry) return last;
    if (!(await this.#replace(checkpoint))) return 'more';
    // The checkpoint may have been missing only because the stream was just deleted.
    return (await this.#reread(last)) ?? 'more';
  }

  /**
   * Reads a commit again at LINEARIZABLE, because a scan can still show it after its deletion.
   * Returns undefined if it is gone.
   */
  async #reread(commit: Commit): Promise<Commit | undefined> {
    const read = { consistency: 'LINEARIZABLE', signal: this.context.signal } as const;
    const reread = await this.log.get(commit.start, read);
    return reread && isSameCommit(reread, commit) ? reread : undefined;
  }

  #startAt({ position, life, id }: Checkpoint): void {
    this.#position = this.#firstPosition = position;
    this.#life = life;
    this.#checkpointId = id;
  }

  /** Returns undefined if the life of the checkpoint has ended. */
  async #findLastOfLife(): Promise<Commit | undefined> {
    const last = await this.log.findLast({ signal: this.context.signal });
    return last && !isLaterLife(last, { life: this.#life }) ? last : undefined;
  }

  /** Returns no events if the life of the checkpoint has ended. */
  async #readEvents(from: number, end: number): Promise<StreamEvent<unknown>[]> {
    const options = {
      lt: formatSortable(end),
      limit: MAX_DELIVERY_EVENTS,
      signal: this.context.signal,
    };
    let events: StreamEvent<unknown>[] = [];
    let bytes = 0;
    let isOtherLife = false;
    try {
      for await (const commit of await this.log.scanFrom(from, options)) {
        isOtherLife ||= commit.life !== this.#life;
        if (this.#life && isLaterLife(commit, { life: this.#life }))
          throw this.log.createRecreatedError();
        events = events.concat(listEvents(commit, from));
        bytes += commit.bytes;
        if (
          commit.end >= end ||
          events.length >= MAX_DELIVERY_EVENTS ||
          bytes >= MAX_DELIVERY_BYTES
        )
          break;
      }
    } catch (error) {
      // If some events were read, deliver them. The next delivery then meets the error again.
      if (events.length === 0 && (await this.#findLastOfLife())) throw error;
    }
    // A commit with a different life may only mean that an older SDK has omitted the life. The last
    // commit shows whether the life has really ended.
    return isOtherLife && !(await this.#findLastOfLife()) ? [] : events;
  }

  async #handleAll(events: readonly StreamEvent<unknown>[]): Promise<void> {
    const { handle, lock, ending, signal } = this.context;
    for (const event of events) {
      if (ending.aborted) return;
      if (!lock.held) throw new KvError('TIMED_OUT', 'The lease of the consumer is in doubt.');
      const id = `${this.log.name}/${this.#life}/${event.position}`;
      try {
        await handle?.(this.#decode(event), { signal, id });
      } catch (error) {
        this.#rethrowFromHandler(error, event);
      }
      // An aborted call may have returned in the middle of its work.
      if (signal.aborted) return;
      const position = event.position + 1;
      if (!(await this.#update((checkpoint) => this.#moveTo(position, checkpoint)))) return;
      this.#position = position;
    }
  }

  /**
   * Applies several events in each transaction. A transaction that fails is repeated with fewer
   * events, so that only an event that fails by itself stops the stream.
   */
  async #applyAll(events: readonly StreamEvent<unknown>[]): Promise<void> {
    const { keys, batchSize, ending, signal, warn } = this.context;
    const kv = keys.scope.view.toKv();
    /** By position, the errors that `apply` threw in a transaction with several events. */
    const unreported = new Map<number, unknown>();
    for (let index = 0, maxCount = batchSize; index < events.length && !ending.aborted;) {
      const batch = events.slice(index, index + maxCount);
      let progress = NO_PROGRESS;
      try {
        await kv.transaction((tx) => this.#applyBatch(tx, batch, (progress = { ...NO_PROGRESS })), {
          signal,
        });
      } catch (error) {
        if (batch.length === 1) throw error;
        const isApplicationError = error === this.#handlerError && !(error instanceof KvError);
        if (isApplicationError && !signal.aborted)
          unreported.set((batch[progress.applied] as StreamEvent<unknown>).position, error);
        // If the commit failed, try single events. If `apply` failed, stop before its event.
        maxCount = progress.hasReturned ? 1 : Math.max(progress.applied, 1);
        continue;
      }
      // Another instance has moved the checkpoint, or the stream was deleted.
      if (progress.applied === 0) return;
      index += progress.applied;
      this.#position = (batch[0] as StreamEvent<unknown>).position + progress.applied;
      for (const [position, error] of unreported) {
        if (position >= this.#position) continue;
        // The event has succeeded on its retry, so `onError` will never get this error.
        warn(error, { stream: this.log.name, position });
        unreported.delete(position);
      }
    }
  }

  async #applyBatch(
    tx: TransactionContext<V>,
    batch: readonly StreamEvent<unknown>[],
    progress: typeof NO_PROGRESS,
  ): Promise<void> {
    const { keys, apply } = this.context;
    const { connection, profile } = keys.scope.view;
    const untilMs = connection.nowMs() + profile.write.timeoutMs * BATCH_TIMEOUT_FRACTION;
    const checkpoints = tx.in(this.#checkpoints);
    const known = this.#takeStored();
    // Let the read below use the cached checkpoint. The commit still checks its version.
    if (known) CallbackContext.assume(checkpoints, keys.checkpointKey, known.stored, known.version);
    const checkpoint = await checkpoints.get(keys.checkpointKey);
    if (!this.#isCurrent(checkpoint)) return;
    const callback = RunningCallback.findEnclosing();
    // Earlier events may have used up the transaction's keys. And only `tx` shows their writes.
    const needsOwnTransaction = (): boolean =>
      progress.applied > 0 &&
      (CallbackContext.hasExceededKeyLimit(tx) || callback?.hasBypassedTx === true);
    for (const event of batch) {
      try {
        await apply?.(this.#decode(event), tx);
      } catch (error) {
        if (!needsOwnTransaction()) this.#rethrowFromHandler(error, event);
      }
      // Whether `apply` has returned or thrown, the batch is repeated up to this event.
      if (needsOwnTransaction()) throw new RangeError('the event must begin a transaction');
      progress.applied++;
      // After a read without `tx`, the next event would probably have to be repeated.
      if (callback?.hasBypassedTx === true || connection.nowMs() > untilMs) break;
    }
    checkpoints.put(
      keys.checkpointKey,
      this.#moveTo(checkpoint.position + progress.applied, checkpoint),
    );
    progress.hasReturned = true;
  }

  #rethrowFromHandler(error: unknown, { position }: StreamEvent<unknown>): never {
    const { signal, warn } = this.context;
    // An aborted delivery records no failure, so warn here, unless the abort itself caused the
    // error.
    if (signal.aborted && !isResponseToAbort(error, signal))
      warn(error, { stream: this.log.name, position });
    this.#handlerError = error;
    throw error;
  }

  /** Returns a copy, because the application may change an event that it gets again. */
  #decode({ position, event }: StreamEvent<unknown>): ConsumedEvent<E> {
    const stream = this.log.name;
    const copy = { position, event: cloneJson(event) };
    return { stream, ...this.context.codec.decode(stream, copy) };
  }

  /**
   * If the next events were trimmed or deleted, reports the gap and moves the checkpoint past it.
   * The report comes first, so that a crash cannot hide the gap. Rethrows any other error.
   */
  async #skipIfRemoved(error: unknown): Promise<DeliveryResult> {
    const stream = this.log.name;
    const position = this.#position;
    const checkpoint = this.#stored;
    const trimPoint = findTrimPointOf(error);
    if (!trimPoint || error === this.#handlerError || position === undefined) throw error;
    const { oldest } = trimPoint;
    if (!this.#isCurrent(checkpoint)) return 'more';
    if (oldest <= position) throw error;
    const skipped = skipTo(oldest, checkpoint, trimPoint);
    if (skipped.missed !== checkpoint.missed)
      this.context.report(new StreamTrimmedError('from', stream, position, oldest), {
        stream,
        position,
      });
    await this.#update(() => this.#moveTo(oldest, skipped));
    return 'more';
  }

  async #recordFailure(thrown: unknown): Promise<void> {
    const { keys, report } = this.context;
    const stream = this.log.name;
    const position = this.#position;
    if (position === undefined) return report(thrown);
    report(thrown, { stream, position }, thrown === this.#handlerError);
    if (this.#isDenied) return keys.recordDenial(stream, this.#version, thrown).catch(report);
    const addFailure = (stored: Checkpoint | undefined) =>
      this.#isCurrent(stored)
        ? { ...stored, failure: keys.toFailure(thrown, stored.failure) }
        : stored;
    await this.#checkpoints.atomic(keys.checkpointKey, addFailure).catch(report);
  }

  #moveTo(position: number, checkpoint: Checkpoint): Checkpoint {
    return { ...checkpoint, position, activation: this.context.lockSessionId, failure: undefined };
  }

  /** Whether `stored` is still the checkpoint that this delivery is working from. */
  #isCurrent(stored: Checkpoint | undefined): stored is Checkpoint {
    if (stored === undefined || stored.restoring) return false;
    return stored.id === this.#checkpointId && stored.position === this.#position;
  }

  /**
   * Stores or deletes the checkpoint. Returns false if it has changed since this delivery read it.
   */
  async #replace(next: Checkpoint | undefined): Promise<boolean> {
    const { keys, signal } = this.context;
    const expect = this.#version ? { version: this.#version } : 'absent';
    const writing = this.#checkpoints.cas(keys.checkpointKey, { expect, signal }, next ?? DELETE);
    const result = await this.#explainIfDenied(writing);
    if (result.swapped) [this.#stored, this.#version] = [next, next && result.version];
    return result.swapped;
  }

  /**
   * Returns the cached checkpoint and its version, with which the next write needs no read. The
   * cache is valid for only one write.
   */
  #takeStored(): { readonly stored: Checkpoint; readonly version: Version } | undefined {
    const [stored, version] = [this.#stored, this.#version];
    this.#stored = undefined;
    return version && this.#isCurrent(stored) ? { stored, version } : undefined;
  }

  /** Updates the checkpoint. Returns false, and changes nothing, if it is no longer current. */
  async #update(update: (current: Checkpoint) => Checkpoint): Promise<boolean> {
    const { checkpointKey } = this.context.keys;
    const known = this.#takeStored();
    if (known) {
      const next = update(known.stored);
      const moving = moveCheckpoint(this.log, checkpointKey, known.version, next);
      const version = await this.#explainIfDenied(moving);
      if (version) [this.#stored, this.#version] = [next, version];
      if (version) return true;
    }
    const writing = this.#checkpoints.atomic(checkpointKey, (stored) =>
      this.#isCurrent(stored) ? update(stored) : stored,
    );
    return (await this.#explainIfDenied(writing)).changed;
  }

  #explainIfDenied<T>(writing: Promise<T>): Promise<T> {
    return writing.catch((error: unknown) => {
      if (!isForbidden(error)) throw error;
      this.#isDenied = true;
      throw this.context.keys.explainDenial(error, 'streams');
    });
  }
}

/** How far one run of a transaction's callback has come. */
const NO_PROGRESS = { applied: 0, hasReturned: false };

function createRollbackError(stream: string, position: number, length: number): KvError {
  const message = `The consumer has read ${position} events of the stream ${JSON.stringify(stream)}, which now has only ${length}. The stream was rolled back, for example by a restore, or some of its keys were deleted.`;
  const advice =
    "After a restore, rebuild the read model with a consumer of a new name. If a deletion of the stream's keys is unfinished, finish it.";
  return new KvError('INVALID_ARGUMENT', message, { advice });
}
