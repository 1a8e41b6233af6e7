import { KvError } from '../../../../core/errors.js';
import { formatThrown } from '../../../api/callback-errors.js';
import { cloneJson } from '../../../api/entry.js';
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
import type { EventCodec } from '../event-codec.js';
import { listEvents } from '../read.js';
import { NO_PROGRESS, type Checkpoint, type ConsumerKeys } from './consumer-keys.js';
import type { TurnResult } from './scheduler.js';

/** What all turns share while an instance is the active one. */
export interface TurnContext<E, V> extends Pick<ConsumeOptions<E, V>, 'apply' | 'handle'> {
  readonly keys: ConsumerKeys<V>;
  readonly codec: EventCodec<E>;
  readonly batchSize: number;
  /** Passes an error to the application's `onError`. Never throws. */
  readonly report: NonNullable<ConsumeOptions<E, V>['onError']>;
  readonly lock: Lock;
  /** Fires when the instance stops, or loses the lock. */
  readonly signal: AbortSignal;
}

/** A turn takes no further commit once it has this many events or bytes. */
export const TURN_EVENTS = 100;
const TURN_BYTES = 1_048_576;
/** A transaction takes no further event after this part of its timeout. It may have to run again. */
const BATCH_TIMEOUT_FRACTION = 0.1;
const MAX_ERROR_LENGTH = 500;

/** Delivers the next events of one stream, and moves the consumer's checkpoint behind them. */
export class Turn<E, V> {
  readonly #checkpoints: Kv<Checkpoint>;
  /** The position in the checkpoint, as far as this turn knows. */
  #position: number | undefined;
  #firstPosition: number | undefined;

  constructor(
    private readonly context: TurnContext<E, V>,
    private readonly log: CommitLog,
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
    const { keys, signal } = this.context;
    const read = { consistency: 'LINEARIZABLE', signal } as const;
    const checkpoint = await this.#checkpoints.get(keys.checkpointKey, read);
    const { position, failure } = checkpoint ?? NO_PROGRESS;
    this.#position = this.#firstPosition = position;
    const last = await this.log.findLast({ signal }, position);
    if (last === undefined || last.end === position) {
      if (failure) await this.#updateCheckpoint(({ missed }) => ({ position, missed }));
      return 'done';
    }
    if (last.end < position) throw createRollbackError(this.log.name, position, last.end);
    const isInLast = last.oldest <= position;
    const events = isInLast ? listEvents(last, position) : await this.#read(position, last.end);
    if (this.context.apply) await this.#applyAll(events);
    else await this.#handleAll(events);
    return this.#position === last.end ? 'done' : 'more';
  }

  async #read(from: number, end: number): Promise<StreamEvent<unknown>[]> {
    const options = { lt: formatSortable(end), limit: TURN_EVENTS, signal: this.context.signal };
    let events: StreamEvent<unknown>[] = [];
    let bytes = 0;
    try {
      for await (const commit of await this.log.scanFrom(from, options)) {
        events = events.concat(listEvents(commit, from));
        bytes += commit.bytes;
        if (commit.end >= end || events.length >= TURN_EVENTS || bytes >= TURN_BYTES) break;
      }
    } catch (error) {
      // The next turn starts at the event that could not be read.
      if (events.length === 0) throw error;
    }
    return events;
  }

  async #handleAll(events: readonly StreamEvent<unknown>[]): Promise<void> {
    const { handle, lock, signal } = this.context;
    for (const event of events) {
      if (signal.aborted) return;
      if (!lock.held) throw new KvError('TIMED_OUT', 'The lease of the consumer is in doubt.');
      await handle?.(this.#decode(event), { signal });
      const position = event.position + 1;
      if (!(await this.#updateCheckpoint(({ missed }) => ({ position, missed })))) return;
      this.#position = position;
    }
  }

  /**
   * Applies several events in each transaction. If one fails, it is repeated with fewer, so that
   * only an event that fails by itself stops the stream.
   */
  async #applyAll(events: readonly StreamEvent<unknown>[]): Promise<void> {
    const { keys, batchSize, signal } = this.context;
    const kv = keys.scope.view.toKv();
    for (let index = 0, maxCount = batchSize; index < events.length && !signal.aborted;) {
      const batch = events.slice(index, index + maxCount);
      let run = { applied: 0, hasReturned: false };
      try {
        await kv.transaction((tx) => this.#applyBatch(tx, batch, (run = { ...NEW_RUN })));
      } catch (error) {
        if (batch.length === 1) throw error;
        maxCount = run.hasReturned ? 1 : Math.max(run.applied, 1);
        continue;
      }
      // Another instance has moved the checkpoint.
      if (run.applied === 0) return;
      index += run.applied;
      this.#position = (batch[0] as StreamEvent<unknown>).position + run.applied;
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
    const { position, missed } = (await checkpoints.get(keys.checkpointKey)) ?? NO_PROGRESS;
    if (position !== batch[0]?.position) return;
    for (const event of batch) {
      await apply?.(this.#decode(event), tx);
      // `apply` may have caught the error, although the keys were used up by earlier events.
      if (run.applied > 0 && CallbackContext.hasExceededKeyLimit(tx)) throw new RangeError('keys');
      run.applied++;
      if (connection.nowMs() > untilMs) break;
    }
    checkpoints.put(keys.checkpointKey, { position: position + run.applied, missed });
    run.hasReturned = true;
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
    await this.#updateCheckpoint(({ missed = 0 }) => ({
      position: error.oldest,
      missed: missed + error.oldest - position,
    }));
    return 'more';
  }

  async #recordFailure(thrown: unknown): Promise<void> {
    const { report } = this.context;
    const position = this.#position;
    if (position === undefined) return void report(thrown);
    report(thrown, { stream: this.log.name, position });
    const message = formatThrown(thrown, MAX_ERROR_LENGTH);
    const failure = { message, sinceMs: this.log.connection.stamp().wallMs };
    await this.#updateCheckpoint((checkpoint) =>
      checkpoint.failure?.message === message ? checkpoint : { ...checkpoint, failure },
    ).catch(report);
  }

  /** Returns false, and changes nothing, if another instance has moved the checkpoint. */
  async #updateCheckpoint(update: (current: Checkpoint) => Checkpoint): Promise<boolean> {
    let isCurrent = false;
    await this.#checkpoints.atomic(this.context.keys.checkpointKey, (stored) => {
      const checkpoint = stored ?? NO_PROGRESS;
      isCurrent = checkpoint.position === this.#position;
      return isCurrent ? update(checkpoint) : stored;
    });
    return isCurrent;
  }
}

/** How far one run of a transaction's callback has come. */
const NEW_RUN = { applied: 0, hasReturned: false };

function createRollbackError(stream: string, position: number, length: number): KvError {
  const message = `The consumer has read ${position} events of the stream ${JSON.stringify(stream)}, which now has only ${length}. The stream was rolled back, for example by a restore.`;
  const advice = 'Rebuild the read model with a consumer of a new name.';
  return new KvError('INVALID_ARGUMENT', message, { advice });
}
