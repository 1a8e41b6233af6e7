import { KvError } from '../../../../core/errors.js';
import { compareVersions, type Version } from '../../../../core/records/version.js';
import { cloneJson } from '../../../api/entry.js';
import { isResponseToAbort } from '../../../api/error-warnings.js';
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
import { isLaterLife, type Commit } from '../commit.js';
import type { EventCodec } from '../event-codec.js';
import { listEvents } from '../read.js';
import {
  fitsCheckpoint,
  isOutOfReach,
  moveCheckpoint,
  resolveCheckpoint,
  type Checkpoint,
} from './checkpoint.js';
import { isForbidden, type ConsumerKeys } from './consumer-keys.js';
import type { Reporter } from './reporter.js';
import type { TurnResult } from './scheduler.js';

export interface TurnSettings<E, V>
  extends Pick<ConsumeOptions<E, V>, 'apply' | 'handle'>, Reporter {
  readonly keys: ConsumerKeys<V>;
  readonly codec: EventCodec<E>;
  readonly batchSize: number;
}

/** What all turns share during one activation. */
export interface TurnContext<E, V> extends TurnSettings<E, V> {
  readonly lock: Lock;
  /** A random id. */
  readonly activation: string;
  readonly startsAfter: Version | undefined;
  /** Fires when no further call may begin. */
  readonly ending: AbortSignal;
  /** Fires when the running calls are aborted, which is never before `ending`. */
  readonly signal: AbortSignal;
}

/** A turn takes no further commit once it has this many events or bytes. */
export const TURN_EVENTS = 100;
const TURN_BYTES = 1_048_576;
/** A transaction takes no further event after this part of its timeout. It may have to run again. */
const BATCH_TIMEOUT_FRACTION = 0.1;

/** Delivers the next events of one stream, and moves the consumer's checkpoint behind them. */
export class Turn<E, V> {
  readonly #checkpoints: Kv<Checkpoint>;
  /** The position in the checkpoint, as far as this turn knows. */
  #position: number | undefined;
  #firstPosition: number | undefined;
  #life: string | undefined;
  #checkpointId: string | undefined;
  /** The version with which the turn has read the checkpoint, or has last stored it by itself. */
  #version: Version | undefined;
  /** The checkpoint of that version, unless the turn has since tried to change it in another way. */
  #stored: Checkpoint | undefined;
  /** Whether the role may not write the checkpoint. */
  #isDenied = false;
  /** What `apply` or `handle` has last thrown. */
  #handlerError: unknown;

  constructor(
    private readonly context: TurnContext<E, V>,
    private readonly log: CommitLog,
    private readonly isRetry: boolean,
  ) {
    this.#checkpoints = context.keys.checkpointsOf(log);
  }

  /** Never rejects. */
  async run(): Promise<TurnResult> {
    try {
      return await this.#deliver().catch((error: unknown) => this.#skipIfTrimmed(error));
    } catch (error) {
      if (this.context.signal.aborted) return 'done';
      await this.#recordFailure(error);
      return this.#position === this.#firstPosition ? 'failed' : 'failed-later';
    }
  }

  async #deliver(): Promise<TurnResult> {
    const last = await this.#begin();
    if (typeof last === 'string') return last;
    const position = this.#position as number;
    if (last.end < position) throw createRollbackError(this.log.name, position, last.end);
    const isInLast = last.oldest <= position;
    const events = isInLast ? listEvents(last, position) : await this.#read(position, last.end);
    if (this.context.apply) await this.#applyAll(events);
    else await this.#handleAll(events);
    return this.#position === last.end ? 'done' : 'more';
  }

  /**
   * Brings the checkpoint up to date with the stream's life, and proves that it can be written.
   * Returns the last commit, or the result of a turn that has nothing to deliver.
   */
  async #begin(): Promise<Commit | TurnResult> {
    const { keys, activation, startsAfter, signal } = this.context;
    const read = { consistency: 'LINEARIZABLE', signal } as const;
    const finding = this.log.findLastValid({ signal });
    // Its failure is thrown below, when the position is known.
    finding.catch(() => undefined);
    const entry = await this.#checkpoints.getEntry(keys.checkpointKey, read);
    const stored = (this.#stored = entry?.value);
    this.#version = entry?.version;
    this.#startAt(stored ?? { position: 0 });
    let last = await finding;
    if (stored && !fitsCheckpoint(last, stored))
      last = await this.log.findLastValid({ signal }, stored.position);
    if (last === undefined) return !stored || (await this.#replace(undefined)) ? 'done' : 'more';
    if (isOutOfReach(last, stored)) return 'done';
    const checkpoint = await resolveCheckpoint(this.log, stored, last, startsAfter, signal);
    if (checkpoint.position !== this.#position && !(await this.#confirm(last))) return 'more';
    this.#startAt(checkpoint);
    if (last.end === checkpoint.position) {
      if (checkpoint === stored && !stored.failure) return 'done';
      return (await this.#replace({ ...checkpoint, failure: undefined })) ? 'done' : 'more';
    }
    // A retry writes again, so that no call is repeated while its position cannot be saved.
    if (checkpoint === stored && stored.activation === activation && !this.isRetry) return last;
    if (!(await this.#replace(checkpoint))) return 'more';
    // The stream may have been deleted together with an earlier checkpoint.
    return (await this.#confirm(last)) ?? 'more';
  }

  /** Reads a commit again. A scan can still show it after its deletion has committed. */
  async #confirm({ start, appended }: Commit): Promise<Commit | undefined> {
    const read = { consistency: 'LINEARIZABLE', signal: this.context.signal } as const;
    const reread = await this.log.get(start, read);
    return reread && compareVersions(reread.appended, appended) === 0 ? reread : undefined;
  }

  #startAt({ position, life, id }: Checkpoint): void {
    this.#position = this.#firstPosition = position;
    this.#life = life;
    this.#checkpointId = id;
  }

  /** Returns undefined if the life of the checkpoint has ended. */
  async #findLastOfLife(): Promise<Commit | undefined> {
    const last = await this.log.findLastValid({ signal: this.context.signal });
    return last && !isLaterLife(last, { life: this.#life }) ? last : undefined;
  }

  /** Returns no events if the life of the checkpoint has ended. */
  async #read(from: number, end: number): Promise<StreamEvent<unknown>[]> {
    const options = { lt: formatSortable(end), limit: TURN_EVENTS, signal: this.context.signal };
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
        if (commit.end >= end || events.length >= TURN_EVENTS || bytes >= TURN_BYTES) break;
      }
    } catch (error) {
      // The next turn starts at the event that could not be read.
      if (events.length === 0 && (await this.#findLastOfLife())) throw error;
    }
    // Older SDKs drop the id in the middle of a life, so only the last commit can tell.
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
   * Applies several events in each transaction. If one fails, it is repeated with fewer, so that
   * only an event that fails by itself stops the stream.
   */
  async #applyAll(events: readonly StreamEvent<unknown>[]): Promise<void> {
    const { keys, batchSize, ending, signal, warn } = this.context;
    const kv = keys.scope.view.toKv();
    /** The errors of `apply` in shared transactions, by position. */
    const unreported = new Map<number, unknown>();
    for (let index = 0, maxCount = batchSize; index < events.length && !ending.aborted;) {
      const batch = events.slice(index, index + maxCount);
      let run = NEW_RUN;
      try {
        await kv.transaction((tx) => this.#applyBatch(tx, batch, (run = { ...NEW_RUN })), {
          signal,
        });
      } catch (error) {
        if (batch.length === 1) throw error;
        const isOwnError = error === this.#handlerError && !(error instanceof KvError);
        if (isOwnError && !run.hasExceededKeyLimit && !signal.aborted)
          unreported.set((batch[run.applied] as StreamEvent<unknown>).position, error);
        maxCount = run.hasReturned ? 1 : Math.max(run.applied, 1);
        continue;
      }
      // Another instance has moved the checkpoint, or the stream was deleted.
      if (run.applied === 0) return;
      index += run.applied;
      this.#position = (batch[0] as StreamEvent<unknown>).position + run.applied;
      for (const [position, error] of unreported) {
        if (position >= this.#position) continue;
        // The event has succeeded after all, so `onError` never gets its error.
        warn(error, { stream: this.log.name, position });
        unreported.delete(position);
      }
    }
  }

  async #applyBatch(
    tx: TransactionContext<V>,
    batch: readonly StreamEvent<unknown>[],
    run: typeof NEW_RUN,
  ): Promise<void> {
    const { keys, apply } = this.context;
    const { connection, profile } = keys.scope.view;
    const untilMs = connection.nowMs() + profile.write.timeoutMs * BATCH_TIMEOUT_FRACTION;
    const checkpoints = tx.in(this.#checkpoints);
    const known = this.#takeStored();
    if (known) CallbackContext.assume(checkpoints, keys.checkpointKey, known.stored, known.version);
    const checkpoint = await checkpoints.get(keys.checkpointKey);
    if (!this.#isCurrent(checkpoint)) return;
    for (const event of batch) {
      try {
        await apply?.(this.#decode(event), tx);
      } catch (error) {
        run.hasExceededKeyLimit = CallbackContext.hasExceededKeyLimit(tx);
        this.#rethrowFromHandler(error, event);
      }
      // `apply` may have caught the error, although the keys were used up by earlier events.
      if (run.applied > 0 && CallbackContext.hasExceededKeyLimit(tx)) throw new RangeError('keys');
      run.applied++;
      if (connection.nowMs() > untilMs) break;
    }
    checkpoints.put(
      keys.checkpointKey,
      this.#moveTo(checkpoint.position + run.applied, checkpoint),
    );
    run.hasReturned = true;
  }

  #rethrowFromHandler(error: unknown, { position }: StreamEvent<unknown>): never {
    const { signal, warn } = this.context;
    // An aborted turn reports no failure.
    if (signal.aborted && !isResponseToAbort(error, signal))
      warn(error, { stream: this.log.name, position });
    this.#handlerError = error;
    throw error;
  }

  /** Returns a copy, because the application may change an event that it gets again. */
  #decode({ position, event }: StreamEvent<unknown>): ConsumedEvent<E> {
    const stream = this.log.name;
    const copy = { position, event: cloneJson(event, false) };
    return { stream, ...this.context.codec.decode(stream, copy) };
  }

  /** Reports first, so that a crash cannot hide the gap. Rethrows any other error. */
  async #skipIfTrimmed(error: unknown): Promise<TurnResult> {
    const stream = this.log.name;
    const position = this.#position;
    const isOwnGap = error instanceof StreamTrimmedError && error.stream === stream;
    if (!isOwnGap || error.position !== position) throw error;
    this.context.report(error, { stream, position });
    await this.#update((checkpoint) => ({
      ...this.#moveTo(error.oldest, checkpoint),
      missed: (checkpoint.missed ?? 0) + error.oldest - position,
    }));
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
    return { ...checkpoint, position, activation: this.context.activation, failure: undefined };
  }

  #isCurrent(stored: Checkpoint | undefined): stored is Checkpoint {
    return (
      stored !== undefined && stored.id === this.#checkpointId && stored.position === this.#position
    );
  }

  /** Returns false, and changes nothing, if the checkpoint has changed since the turn began. */
  async #replace(next: Checkpoint | undefined): Promise<boolean> {
    const { keys, signal } = this.context;
    const expect = this.#version ? { version: this.#version } : 'absent';
    const writing = this.#checkpoints.cas(keys.checkpointKey, { expect, signal }, next);
    const result = await this.#explainIfDenied(writing);
    if (result.swapped) [this.#stored, this.#version] = [next, next && result.version];
    return result.swapped;
  }

  /** Returns the checkpoint for one write that checks its version, and so need not read it. */
  #takeStored(): { readonly stored: Checkpoint; readonly version: Version } | undefined {
    const [stored, version] = [this.#stored, this.#version];
    this.#stored = undefined;
    return version && this.#isCurrent(stored) ? { stored, version } : undefined;
  }

  /** Returns false, and changes nothing, if the checkpoint is no longer this turn's. */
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
const NEW_RUN = { applied: 0, hasReturned: false, hasExceededKeyLimit: false };

function createRollbackError(stream: string, position: number, length: number): KvError {
  const message = `The consumer has read ${position} events of the stream ${JSON.stringify(stream)}, which now has only ${length}. The stream was rolled back, for example by a restore, or is partly deleted.`;
  const advice =
    'After a restore, rebuild the read model with a consumer of a new name. After a failed deletion, delete the stream again.';
  return new KvError('INVALID_ARGUMENT', message, { advice });
}
