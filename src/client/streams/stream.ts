// Implements `kv.stream`, an append-only event log. Events are stored in batches called commits.
// Each commit is one immutable key, `at/POSITION`, named after the position of its first event.

import { invalidArgument, KvError } from '../../core/errors.js';
import { checkValue } from '../../core/limits.js';
import { encodeExpectation } from '../../core/paxos/expectation.js';
import { compareVersions } from '../../core/records/version.js';
import { swap } from '../atomic/swap.js';
import { encodeText, jsonCodec } from '../codec.js';
import type { Kv } from '../kv.js';
import type { Entry } from '../options.js';
import { copyOfJson, decodeValue, encodeJson, encodeValue } from '../requests/entry.js';
import { checkInteger, checkObject, checkSignal } from '../requests/request-options.js';
import { forSteps } from '../steps.js';
import type { Insert } from '../transactions/commit.js';
import { INSERT, storedKeyIn, partFor, transactorOf } from '../transactions/inserts.js';
import type { BatchStrategy } from '../ordering/group.js';
import { enqueue } from '../ordering/key-queues.js';
import type { Change } from '../watch/change.js';
import { partOf, sortable, type PatternContext } from '../pattern-context.js';
import type {
  Appended,
  AppendOptions,
  Stream,
  StreamEvent,
  StreamReadOptions,
  StreamSnapshot,
} from './stream-types.js';
import { checkOptions, KNOWN, reportExtra, reportUnknown } from '../requests/known-options.js';
import { ABSENT } from '../requests/expect.js';
import { asPut, type PutWrite } from '../../core/transactions/transaction.js';

/**
 * The events of one append, or of several that were coalesced. `id` is the append's idempotency
 * key.
 */
interface Commit<E> {
  readonly events: readonly E[];
  readonly id: string | undefined;
}

interface Append {
  readonly stream: EventStream<unknown, unknown>;
  readonly events: readonly unknown[];
  readonly bytes: number;
}

/**
 * The size limit for coalescing appends. Each append reads the last commit, so commits should stay
 * small.
 */
const SHARED_COMMIT_BYTES = 262_144;
const RETRY_MS = 500;
/** How often `watch` checks, during a long scan, that the stream has not been rolled back. */
const CHECK_MS = 250;
/** An expectation that always fails, because no key of a stream holds this value. */
const NO_COMMIT = encodeExpectation({ kind: 'value', value: Uint8Array.of(0) });

/**
 * An append uses compare-and-set to create the key at which the last commit ends. It is therefore
 * atomic, and only one of two concurrent appends can win. There is no separate length key that a
 * crash could leave out of date.
 */
export class EventStream<E, S> implements Stream<E, S> {
  readonly #context: PatternContext;
  /** Keeps working while the connection closes, so that calls in progress can finish. */
  readonly #commits: Kv<Commit<E>>;
  /** Used for iterations, which `close` ends instead of waiting for. */
  readonly #commitsForReaders: Kv<Commit<E>>;
  readonly #snapshots: Kv<StreamSnapshot<S>>;

  constructor(context: PatternContext) {
    this.#context = context;
    this.#commitsForReaders = partOf(context, 'at/');
    this.#commits = forSteps(this.#commitsForReaders);
    this.#snapshots = forSteps(partOf(context, 'snapshot/'));
  }

  async append(events: readonly E[], options: AppendOptions = {}): Promise<Appended> {
    checkOptions(this.#context.connection, 'stream.append', KNOWN.append, options);
    checkAppend(events, options);
    const { expected, id, signal } = options;
    const commit = { events: copyOfJson(events, this.#context.connection.strict), id };
    return this.#context.connection.call(() =>
      expected === undefined
        ? this.#appendAtEnd(commit.events, signal)
        : this.#appendAt(expected, commit, signal),
    );
  }

  async #appendAt(expected: number, commit: Commit<E>, signal?: AbortSignal): Promise<Appended> {
    const { id } = commit;
    // A commit may start only where another ends. Expecting an absent key is not enough, because
    // positions inside a commit and past the end have no key either.
    if ((await this.#lastBefore(expected, signal)).end === expected) {
      const result = await this.#commits.cas(
        sortable(expected),
        { expect: 'absent', signal },
        commit,
      );
      const held = result.swapped ? commit : result.found?.value;
      if (held === commit || (id !== undefined && held?.id === id)) {
        return { appended: true, length: expected + held.events.length };
      }
    }
    return { appended: false, length: (await this.#lastBefore(undefined, signal)).end };
  }

  /** The internal method that lets transactions and sagas append as part of their commit. */
  [INSERT](events: readonly E[], options: Pick<AppendOptions, 'expected'>): Insert {
    checkOptions(this.#context.connection, 'transaction.append', KNOWN.transactionAppend, options);
    checkAppend(events, options);
    const { expected } = options;
    const write: PutWrite = {
      kind: 'put',
      value: encodeJson({ events }, this.#context.connection.strict),
    };
    const keyAt = (position: number) => storedKeyIn(this.#commits, sortable(position));
    return {
      connection: this.#context.connection,
      conflictsOn: this.#context.id,
      isConditional: expected !== undefined,
      parts: async (earlier, { signal, timeoutMs }) => {
        let { end } = await this.#lastBefore(undefined, signal, timeoutMs);
        // Skip the events that earlier items of the same transaction append to this stream.
        for (let own; (own = asPut(partFor(keyAt(end), earlier)?.write)?.value);)
          end += (jsonCodec.decode(own) as Commit<E>).events.length;
        const expect = (expected ?? end) === end ? ABSENT : NO_COMMIT;
        return [{ key: keyAt(end), expect, write }];
      },
    };
  }

  async length(extra?: unknown): Promise<number> {
    reportExtra(this.#context.connection, 'stream.length', extra);
    return (await this.#context.connection.call(() => this.#lastBefore())).end;
  }

  async *read(options: StreamReadOptions = {}): AsyncGenerator<StreamEvent<E>> {
    checkOptions(this.#context.connection, 'stream.read', KNOWN.streamRead, options);
    const from = fromOf(options);
    const { signal } = options;
    const start = from === 0 ? 0 : (await this.#lastBefore(from + 1, signal)).start;
    for await (const commit of this.#commitsFrom(start, signal)) yield* eventsOf(commit, from);
  }

  /**
   * A key watch does not order changes across keys, and may repeat them. It therefore serves only
   * as a cue to scan for new commits.
   */
  async *watch(options: StreamReadOptions = {}): AsyncGenerator<StreamEvent<E>> {
    const { connection } = this.#context;
    checkOptions(connection, 'stream.watch', KNOWN.streamRead, options);
    let from = fromOf(options);
    const { signal } = options;
    /** The last commit read. As long as it is unchanged, the stream has not been rolled back. */
    let last: Entry<Commit<E>> | undefined;
    for (;;) {
      try {
        last ??= (await this.#lastBefore(from + 1, signal)).entry;
        const range = { gte: last?.key ?? sortable(from), keysOnly: true, signal };
        for await (const change of this.#commits.watch(range)) {
          if (!isNews(change, last)) continue;
          let checkedMs = await this.#checkNotSetBack(last, from, signal);
          const start = last && from < endOf(last) ? startOf(last) : from;
          for await (const commit of this.#commitsFrom(start, signal)) {
            // The stream may also be rolled back while the caller is consuming a long scan.
            if (connection.nowMs() - checkedMs > CHECK_MS)
              checkedMs = await this.#checkNotSetBack(last, from, signal);
            last = commit;
            yield* eventsOf(commit, from);
            from = endOf(commit);
          }
        }
      } catch (error) {
        if (!(error instanceof KvError && error.retryable) || connection.leaving.aborted)
          throw error;
        await connection.pause(RETRY_MS, signal, connection.leaving);
      }
    }
  }

  async saveSnapshot(snapshot: StreamSnapshot<S>): Promise<void> {
    checkObject('snapshot', snapshot);
    reportUnknown(this.#context.connection, 'stream.saveSnapshot', KNOWN.streamSnapshot, snapshot);
    const { length } = snapshot;
    const { state } = copyOfJson({ state: snapshot.state }, this.#context.connection.strict);
    await this.#context.connection.call(async () => {
      checkInteger('length', length, 0, (await this.#lastBefore()).end);
      await this.#snapshots.atomic('last', (held) =>
        held !== undefined && held.length > length ? held : { state, length },
      );
    });
  }

  async loadSnapshot(extra?: unknown): Promise<StreamSnapshot<S> | undefined> {
    reportExtra(this.#context.connection, 'stream.loadSnapshot', extra);
    return this.#context.connection.call(() => this.#snapshots.get('last'));
  }

  #appendAtEnd(events: readonly E[], signal: AbortSignal | undefined): Promise<Appended> {
    const { connection, id } = this.#context;
    const { length: bytes } = encodeValue(jsonCodec, { events });
    const problem = checkValue(bytes, connection.limits);
    if (problem !== undefined) throw problem;
    const task = { stream: this as EventStream<unknown, unknown>, events, bytes };
    return transactorOf(this.#commits).call({ signal }, (retry) =>
      enqueue(retry, [id], EventStream.#appends, task),
    );
  }

  /**
   * Combines a connection's queued appends into one commit, because they would otherwise conflict
   * with each other.
   */
  static readonly #appends: BatchStrategy<Append, Appended> = {
    startBatch({ stream, bytes }) {
      const most = Math.min(SHARED_COMMIT_BYTES, stream.#context.connection.limits.maxValueBytes);
      return (next) => (bytes += next.bytes) <= most;
    },
    async run(group) {
      const { stream } = group.first.task;
      const { signal, timeoutMs } = group.retry.next();
      let { end } = await stream.#lastBefore(undefined, signal, timeoutMs);
      while (group.open > 0) {
        const { calls } = group;
        const value = encodeValue(jsonCodec, { events: calls.flatMap(({ task }) => task.events) });
        const key = storedKeyIn(stream.#commits, sortable(end));
        const result = await swap(group, calls, key, undefined, { kind: 'put', value });
        if (result?.swapped) {
          for (const call of calls)
            call.done({ appended: true, length: (end += call.task.events.length) });
        } else if (result?.found) {
          end += (decodeValue(jsonCodec, result.found.value, key) as Commit<unknown>).events.length;
        }
      }
    },
  };

  /**
   * Finds the last commit that starts before `position`, or the last of all. Returns it with its
   * start and end positions, which are 0 if there is none.
   */
  async #lastBefore(position?: number, signal?: AbortSignal, timeoutMs?: number) {
    const lt = position === undefined ? undefined : sortable(position);
    const last = { lt, reverse: true, limit: 1, signal, timeoutMs };
    for await (const entry of this.#commits.scan(last)) {
      return { entry, start: startOf(entry), end: endOf(entry) };
    }
    return { entry: undefined, start: 0, end: 0 };
  }

  /** Yields the commits from position `start` on, in order and without gaps. */
  async *#commitsFrom(start: number, signal: AbortSignal | undefined) {
    let position = start;
    for await (const found of this.#commitsForReaders.scan({ gte: sortable(position), signal })) {
      while (position <= startOf(found)) {
        // A scan is not a snapshot: it may find a new commit but miss the previous one.
        const commit =
          position === startOf(found)
            ? found
            : await this.#commits.getEntry(sortable(position), { signal });
        if (commit === undefined) {
          throw invalidArgument(
            'from',
            `the event at ${position} was deleted; read from a later one`,
          );
        }
        position = endOf(commit);
        yield commit;
      }
    }
  }

  /**
   * Throws if the stream was rolled back, for example by a restore. New events would then reuse
   * positions, and a watcher would skip them. The length cannot reveal this, because the stream may
   * have grown again. Resolves with the time of the check.
   */
  async #checkNotSetBack(
    last: Entry<Commit<E>> | undefined,
    from: number,
    signal: AbortSignal | undefined,
  ): Promise<number> {
    const { connection } = this.#context;
    if (from === 0) return connection.nowMs();
    const now = last && (await this.#commits.getEntry(last.key, { signal }));
    if (last && now) {
      if (compareVersions(now.version, last.version) === 0 && endOf(now) >= from)
        return connection.nowMs();
    } else {
      // If only old events were deleted, the stream was not rolled back.
      for await (const first of this.#commits.scan({ limit: 1, keysOnly: true, signal })) {
        if (startOf(first) >= from) return connection.nowMs();
      }
    }
    const { end } = await this.#lastBefore(undefined, signal);
    throw new KvError(
      'INVALID_ARGUMENT',
      `from: the stream was set back, as by a restore. Its first ${from} events are gone in part or were replaced; it now has ${end}.`,
      {
        advice:
          'Discard what you have made of its events, and read it again from its snapshot or from 0.',
      },
    );
  }
}

function startOf(commit: { readonly keyText: string }): number {
  return Number(commit.keyText);
}

function endOf(commit: Entry<Commit<unknown>>): number {
  return startOf(commit) + commit.value.events.length;
}

function eventsOf<E>(commit: Entry<Commit<E>>, from: number): StreamEvent<E>[] {
  const start = startOf(commit);
  return commit.value.events
    .map((event, at) => ({ position: start + at, event }))
    .filter(({ position }) => position >= from);
}

/**
 * Returns whether a watch event calls for a scan: a reset, a change after `last`, or a deletion or
 * replacement of `last`.
 */
function isNews(change: Change<unknown>, last: Entry<unknown> | undefined): boolean {
  if (change.type === 'reset' || change.type === 'resolved') return change.type === 'reset';
  if (last === undefined || startOf(change) > startOf(last)) return true;
  if (startOf(change) < startOf(last)) return false;
  return change.type === 'delete' || compareVersions(change.version, last.version) !== 0;
}

function fromOf(options: StreamReadOptions): number {
  return checkInteger('from', options.from ?? 0, 0, Number.MAX_SAFE_INTEGER);
}

function checkAppend(events: readonly unknown[], options: AppendOptions): void {
  if (!Array.isArray(events) || events.length === 0 || events.includes(undefined)) {
    throw invalidArgument('events', 'must be an array of one or more JSON values');
  }
  const { expected, id, signal } = options;
  if (signal !== undefined) checkSignal(signal);
  if (id !== undefined) encodeText('id', id);
  if (expected !== undefined) checkInteger('expected', expected, 0, Number.MAX_SAFE_INTEGER);
  else if (id !== undefined) throw invalidArgument('id', 'needs expected: it is looked for there');
}
