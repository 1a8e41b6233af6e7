// Implements `kv.stream`. It checks the arguments, and leaves the work to the files beside it.

import { invalidArgument, KvError } from '../../../core/errors.js';
import { checkFlag, checkInteger, checkObject, checkSignal } from '../../api/checks.js';
import { encodeText } from '../../api/codecs/codec.js';
import { cloneJson } from '../../api/entry.js';
import type { SchemaOptions } from '../../api/types/patterns.js';
import {
  StreamReplacedError,
  type Appended,
  type AppendOptions,
  type ConsumeOptions,
  type Consumer,
  type RedactOptions,
  type Stream,
  type StreamEvent,
  type StreamReadOptions,
  type StreamSnapshot,
  type StreamWatchOptions,
  type Trimmed,
  type TrimOptions,
} from '../../api/types/streams.js';
import type { TransactionAppendOptions } from '../../api/types/transactions.js';
import {
  checkOptions,
  listOptions,
  checkNoExtra,
  checkNames,
  checkNothingAfter,
} from '../../api/unknown-options.js';
import type { Connection } from '../../connection/connection.js';
import type { View } from '../../keys/view.js';
import { INSERT, type PatternInsert } from '../../transactions/inserts.js';
import { parseSchemaOption } from '../pattern-context.js';
import { Append } from './append.js';
import { CommitLog, SNAPSHOT_KEY } from './commit-log.js';
import { startConsumer } from './consumers/consumer.js';
import { continueAt, createCursorFormatter, parseCursor, type Cursor } from './cursor.js';
import { deleteStream } from './deletion.js';
import { EventCodec } from './event-codec.js';
import { readBackward, readBefore, readForward } from './read.js';
import { trimStream } from './retention.js';
import { redactEvent, saveSnapshot } from './snapshots.js';
import { StreamScope } from './stream-scope.js';
import { watchEvents } from './watch.js';
import { checkOutsideCallback } from '../../api/running-callback.js';

const APPEND_OPTIONS = listOptions<AppendOptions>()(['expected', 'id', 'signal']);
const INSERT_OPTIONS = listOptions<TransactionAppendOptions>()(['expected']);
const READ_OPTIONS = listOptions<StreamReadOptions>()([
  'from',
  'reverse',
  'before',
  'cursor',
  'limit',
  'signal',
]);
const WATCH_OPTIONS = listOptions<StreamWatchOptions>()(['from', 'cursor', 'signal']);
const TRIM_OPTIONS = listOptions<TrimOptions>()(['keepLast', 'before', 'olderThanMs', 'signal']);
const DELETE_OPTIONS = listOptions<Parameters<Stream<unknown>['delete']>[0]>()(['signal']);
const REDACT_OPTIONS = listOptions<RedactOptions<unknown>>()(['snapshot']);
const SNAPSHOT_FIELDS = listOptions<StreamSnapshot<unknown>>()(['state', 'length']);

export class EventStream<E, S, V> implements Stream<E, S, V> {
  readonly #view: View<V>;
  readonly #connection: Connection;
  readonly #log: CommitLog;
  readonly #codec: EventCodec<E>;

  constructor(view: View<V>, name: string, options: SchemaOptions<E> | undefined) {
    const { connection } = view;
    this.#view = view;
    this.#connection = connection;
    this.#codec = new EventCodec(parseSchemaOption('stream', options));
    this.#log = new CommitLog(view, name);
  }

  async append(
    events: readonly E[],
    options: AppendOptions = {},
    extra?: unknown,
  ): Promise<Appended> {
    checkNothingAfter('stream.append', extra);
    checkOutsideCallback('stream.append');
    checkOptions('stream.append', APPEND_OPTIONS, options);
    const { expected, id, signal } = options;
    if (id !== undefined) {
      encodeText('id', id);
      if (expected === undefined)
        throw invalidArgument('id', 'requires expected, the position at which the id is looked up');
    }
    const append = this.#createAppend(events, options);
    return this.#connection.call(() => append.run(signal));
  }

  /** The internal method that lets transactions and sagas append as part of their commit. */
  [INSERT](events: readonly E[], options: TransactionAppendOptions): PatternInsert {
    checkOptions('transaction.append', INSERT_OPTIONS, options);
    return this.#createAppend(events, { expected: options.expected });
  }

  async length(extra?: unknown): Promise<number> {
    checkNoExtra('stream.length', extra);
    return (await this.#connection.call(() => this.#log.findEnd()))?.end ?? 0;
  }

  async *read(options: StreamReadOptions = {}, extra?: unknown): AsyncGenerator<StreamEvent<E>> {
    checkNothingAfter('stream.read', extra);
    checkOptions('stream.read', READ_OPTIONS, options);
    const { from, reverse = false, before, limit, signal } = options;
    checkPosition('from', from);
    if (limit !== undefined) checkInteger('limit', limit, 1, Number.MAX_SAFE_INTEGER);
    const read = checkFlag('reverse', reverse) ? readBackward : readForward;
    checkPosition('before', before);
    if (before !== undefined && (!reverse || from !== undefined))
      throw invalidArgument('before', 'requires reverse, and cannot be combined with from');
    const cursor = parseCursorOption(options);
    this.#connection.checkOpen();
    const log = this.#log;
    // A cursor names the last event that the caller has, so the read continues next to it.
    const range = { from: cursor ? cursor.position + 1 : from, limit, signal };
    const end = reverse ? (cursor?.position ?? before) : undefined;
    let batches = end === undefined ? read(log, range) : readBefore(log, end, range);
    if (cursor) batches = continueAt(log, cursor, batches, { reverse, signal });
    let count = 0;
    try {
      for await (const { commit, events } of batches) {
        const cursorAt = createCursorFormatter(commit);
        for (const stored of events) {
          yield this.#decode(stored, cursorAt(stored.position));
          if (++count === limit) return;
        }
      }
    } catch (error) {
      throw from === undefined ? renameErrorField(error, cursor && 'cursor') : error;
    }
  }

  async *watch(options: StreamWatchOptions = {}, extra?: unknown): AsyncGenerator<StreamEvent<E>> {
    checkNothingAfter('stream.watch', extra);
    checkOptions('stream.watch', WATCH_OPTIONS, options);
    const { from, signal } = options;
    checkPosition('from', from);
    const cursor = parseCursorOption(options);
    let batches = watchEvents(this.#log, cursor ? cursor.position + 1 : from, signal);
    if (cursor) batches = continueAt(this.#log, cursor, batches, { signal });
    try {
      for await (const { commit, events } of batches) {
        const cursorAt = createCursorFormatter(commit);
        for (const stored of events) yield this.#decode(stored, cursorAt(stored.position));
      }
    } catch (error) {
      throw cursor ? renameErrorField(error, 'cursor') : error;
    }
  }

  async trim(options: TrimOptions = {}, extra?: unknown): Promise<Trimmed> {
    checkNothingAfter('stream.trim', extra);
    checkOutsideCallback('stream.trim');
    checkOptions('stream.trim', TRIM_OPTIONS, options);
    if (options.signal !== undefined) checkSignal(options.signal);
    return this.#connection.call(() => trimStream(this.#log, { ...options }));
  }

  async redact(
    position: number,
    replacement: E,
    options: RedactOptions<S> = {},
    extra?: unknown,
  ): Promise<void> {
    checkNothingAfter('stream.redact', extra);
    checkOutsideCallback('stream.redact');
    checkOptions('stream.redact', REDACT_OPTIONS, options);
    checkInteger('position', position, 0, Number.MAX_SAFE_INTEGER);
    const event = this.#codec.encode('replacement', replacement);
    const snapshot =
      options.snapshot === undefined
        ? undefined
        : this.#copySnapshot('stream.redact', options.snapshot);
    await this.#connection.call(() => redactEvent(this.#log, position, event, snapshot));
  }

  async delete(
    options: { readonly signal?: AbortSignal | undefined } = {},
    extra?: unknown,
  ): Promise<void> {
    checkNothingAfter('stream.delete', extra);
    checkOutsideCallback('stream.delete');
    checkOptions('stream.delete', DELETE_OPTIONS, options);
    try {
      await this.#connection.call(() => deleteStream(this.#log, options.signal));
    } catch (error) {
      const isCancelled = error instanceof KvError && error.code === 'CANCELLED';
      if (!isCancelled || options.signal?.aborted !== true) throw error;
      const { code, outcome, advice } = error;
      const cause: unknown = options.signal?.reason;
      throw new KvError(code, 'The caller canceled the deletion.', { outcome, advice, cause });
    }
  }

  consume<T>(name: string, options: ConsumeOptions<E, T>, extra?: unknown): Consumer {
    checkNothingAfter('stream.consume', extra);
    const scope = new StreamScope(this.#view as View<unknown> as View<T>, {
      stream: this.#log.name,
    });
    return startConsumer(scope, this.#codec, name, options);
  }

  async saveSnapshot(snapshot: StreamSnapshot<S>, extra?: unknown): Promise<void> {
    checkNoExtra('stream.saveSnapshot', extra);
    checkOutsideCallback('stream.saveSnapshot');
    const copy = this.#copySnapshot('stream.saveSnapshot', snapshot);
    await this.#connection.call(() => saveSnapshot(this.#log, copy));
  }

  async loadSnapshot(extra?: unknown): Promise<StreamSnapshot<S> | undefined> {
    checkNoExtra('stream.loadSnapshot', extra);
    const snapshot = await this.#connection.call(() => this.#log.snapshots.get(SNAPSHOT_KEY));
    return snapshot as StreamSnapshot<S> | undefined;
  }

  #decode(stored: StreamEvent<unknown>, cursor: string): StreamEvent<E> {
    return { ...this.#codec.decode(this.#log.name, stored), cursor };
  }

  #copySnapshot(method: string, snapshot: StreamSnapshot<S>): StreamSnapshot<S> {
    checkObject('snapshot', snapshot);
    checkNames(method, SNAPSHOT_FIELDS, snapshot);
    const { state } = cloneJson({ state: snapshot.state });
    return { state, length: snapshot.length };
  }

  #createAppend(events: readonly E[], options: AppendOptions): Append {
    checkPosition('expected', options.expected);
    return new Append(this.#log, this.#codec.encodeAll(events), options);
  }
}

function parseCursorOption({ cursor, from, before }: StreamReadOptions): Cursor | undefined {
  if (cursor === undefined) return undefined;
  if (from === undefined && before === undefined) return parseCursor(cursor);
  throw invalidArgument(
    'cursor',
    `cannot be combined with ${from === undefined ? 'before' : 'from'}`,
  );
}

/**
 * A `StreamReplacedError` names `from` as the invalid option. If the caller did not pass `from`,
 * this returns a copy of the error that names `option` instead, or no option.
 */
function renameErrorField(error: unknown, option: string | undefined): unknown {
  if (!(error instanceof StreamReplacedError)) return error;
  const { field, message, advice } = error;
  if (field !== 'from' && !(field === 'before' && option)) return error;
  return new StreamReplacedError(option, message.slice(`${field}: `.length), advice);
}

function checkPosition(field: string, position: number | undefined): void {
  if (position !== undefined) checkInteger(field, position, 0, Number.MAX_SAFE_INTEGER);
}
