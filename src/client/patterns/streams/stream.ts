// Implements `kv.stream`, an append-only event log. Events are stored in batches called commits.
// Each commit is one immutable key, `at/POSITION`, named after the position of its first event. For
// example, appending three events and then two creates `at/0` and `at/3`, and the stream ends at 5.

import { invalidArgument, KvError } from '../../../core/errors.js';
import { checkValue } from '../../../core/limits.js';
import { encodeExpectation } from '../../../core/paxos/expectation.js';
import { compareVersions } from '../../../core/records/version.js';
import { checkInteger, checkObject, checkSignal } from '../../api/checks.js';
import type { Transaction } from '../../api/types/transactions.js';
import { groupCompareAndSet } from '../../transactions/atomic/group-compare-and-set.js';
import { encodeText, jsonCodec } from '../../api/codecs/codec.js';
import type { Kv } from '../../api/types/kv.js';
import type { Entry } from '../../api/types/options.js';
import { cloneJson, decodeValue, encodeJson, encodeValue } from '../../api/entry.js';
import type { Connection } from '../../connection/connection.js';
import { allowWhileClosing, viewOf } from '../../keys/view.js';
import { runLinearizable } from '../../transactions/coalescing/retry-context.js';
import type { PatternInsert } from '../../transactions/commit.js';
import { INSERT, findItem } from '../../transactions/inserts.js';
import type { GroupStrategy } from '../../transactions/coalescing/call-group.js';
import { enqueue } from '../../transactions/coalescing/key-queues.js';
import type { Change } from '../../api/types/watches.js';
import { createJsonNamespace, formatSortable, type PatternContext } from '../pattern-context.js';
import type {
  Appended,
  AppendOptions,
  Stream,
  StreamEvent,
  StreamReadOptions,
  StreamSnapshot,
} from '../../api/types/streams.js';
import {
  checkOptions,
  reportExtra,
  reportUnknown,
  listOptions,
} from '../../api/unknown-options.js';
import { ABSENT } from '../../requests/expect.js';
import { asPut, type PutWrite } from '../../../core/transactions/transaction.js';

const APPEND_OPTIONS = listOptions<AppendOptions>()(['expected', 'id', 'signal']);
const TRANSACTION_APPEND_OPTIONS = listOptions<Parameters<Transaction<unknown>['append']>[2]>()([
  'expected',
]);
const STREAM_READ_OPTIONS = listOptions<StreamReadOptions>()(['from', 'signal']);
const STREAM_SNAPSHOT_OPTIONS = listOptions<StreamSnapshot<unknown>>()(['state', 'length']);

/**
 * The events of one append, or of several that were coalesced. `id` is the append's idempotency
 * key.
 */
interface Commit<E> {
  readonly events: readonly E[];
  readonly id: string | undefined;
}

/** An append without `expected`, which waits in the connection's queue for its stream. */
interface Append {
  readonly stream: EventStream<unknown, unknown>;
  readonly events: readonly unknown[];
  readonly bytes: number;
}

/**
 * The size limit for coalescing appends. Each append reads the last commit, so commits should stay
 * small.
 */
const MAX_SHARED_COMMIT_BYTES = 262_144;
/** How long `watch` pauses after a retryable error. */
const RETRY_MS = 500;
/** How often `watch` checks, during a long scan, that the stream has not been rolled back. */
const ROLLBACK_CHECK_MS = 250;
/** An expectation that always fails, because no key of a stream holds this value. */
const ALWAYS_FAILS = encodeExpectation({ kind: 'value', value: Uint8Array.of(0) });

/**
 * An append uses compare-and-set to create the key at which the last commit ends. It is therefore
 * atomic, and only one of two concurrent appends can win. There is no separate length key that a
 * crash could leave out of date.
 */
export class EventStream<E, S> implements Stream<E, S> {
  readonly #connection: Connection;
  readonly #id: string;
  /** The commits, for single calls. It keeps working during `close`, so that those can finish. */
  readonly #commits: Kv<Commit<E>>;
  /** The same commits, for long scans, which `close` ends instead of waiting for. */
  readonly #commitsForReaders: Kv<Commit<E>>;
  readonly #snapshots: Kv<StreamSnapshot<S>>;

  constructor(context: PatternContext) {
    this.#connection = context.connection;
    this.#id = context.id;
    this.#commitsForReaders = createJsonNamespace(context, 'at/');
    this.#commits = allowWhileClosing(this.#commitsForReaders);
    this.#snapshots = allowWhileClosing(createJsonNamespace(context, 'snapshot/'));
  }

  async append(events: readonly E[], options: AppendOptions = {}): Promise<Appended> {
    checkOptions(this.#connection, 'stream.append', APPEND_OPTIONS, options);
    checkAppend(events, options);
    const { expected, id, signal } = options;
    const commit = { events: cloneJson(events, this.#connection.strict), id };
    return this.#connection.call(() =>
      expected === undefined
        ? this.#appendAtEnd(commit.events, signal)
        : this.#appendAt(expected, commit, signal),
    );
  }

  async #appendAt(expected: number, commit: Commit<E>, signal?: AbortSignal): Promise<Appended> {
    const { id } = commit;
    // A commit may start only where another ends. Expecting an absent key is not enough, because
    // positions inside a commit and past the end have no key either.
    if ((await this.#findLastCommit(expected, signal)).end === expected) {
      const result = await this.#commits.cas(
        formatSortable(expected),
        { expect: 'absent', signal },
        commit,
      );
      const stored = result.swapped ? commit : result.found?.value;
      // The append succeeded if it created the key, or if an earlier call with the same id did.
      if (stored === commit || (id !== undefined && stored?.id === id)) {
        return { appended: true, length: expected + stored.events.length };
      }
    }
    return { appended: false, length: (await this.#findLastCommit(undefined, signal)).end };
  }

  /** The internal method that lets transactions and sagas append as part of their commit. */
  [INSERT](events: readonly E[], options: Pick<AppendOptions, 'expected'>): PatternInsert {
    checkOptions(this.#connection, 'transaction.append', TRANSACTION_APPEND_OPTIONS, options);
    checkAppend(events, options);
    const { expected } = options;
    const write: PutWrite = { kind: 'put', value: encodeJson({ events }, this.#connection.strict) };
    const keyAt = (position: number) => viewOf(this.#commits).storedKey(formatSortable(position));
    return {
      connection: this.#connection,
      conflictsOn: this.#id,
      isConditional: expected !== undefined,
      items: async (earlierItems, { signal, timeoutMs }) => {
        let { end } = await this.#findLastCommit(undefined, signal, timeoutMs);
        // The same transaction may already append to this stream. Those commits are not stored yet,
        // so skip over them. If one puts 2 events at position 5, continue at 7.
        for (;;) {
          const earlierCommit = asPut(findItem(keyAt(end), earlierItems)?.write)?.value;
          if (earlierCommit === undefined) break;
          end += (jsonCodec.decode(earlierCommit) as Commit<E>).events.length;
        }
        // If the stream does not have the expected length, make the whole transaction fail.
        const hasExpectedLength = expected === undefined || expected === end;
        const expect = hasExpectedLength ? ABSENT : ALWAYS_FAILS;
        return [{ key: keyAt(end), expect, write }];
      },
    };
  }

  async length(extra?: unknown): Promise<number> {
    reportExtra(this.#connection, 'stream.length', extra);
    return (await this.#connection.call(() => this.#findLastCommit())).end;
  }

  async *read(options: StreamReadOptions = {}): AsyncGenerator<StreamEvent<E>> {
    checkOptions(this.#connection, 'stream.read', STREAM_READ_OPTIONS, options);
    const from = checkFromOption(options);
    const { signal } = options;
    // Start with the commit that contains `from`: the last one that starts at or before `from`.
    const start = from === 0 ? 0 : (await this.#findLastCommit(from + 1, signal)).start;
    for await (const commit of this.#scanCommits(start, signal)) yield* extractEvents(commit, from);
  }

  /**
   * Yields the events from `options.from` on, and then new ones. A key watch does not order changes
   * across keys, and may repeat them, so it serves only as a cue to scan.
   */
  async *watch(options: StreamReadOptions = {}): AsyncGenerator<StreamEvent<E>> {
    const connection = this.#connection;
    checkOptions(connection, 'stream.watch', STREAM_READ_OPTIONS, options);
    /** The position of the next event to deliver. */
    let from = checkFromOption(options);
    const { signal } = options;
    /** The last commit read. As long as it is unchanged, the stream has not been rolled back. */
    let lastCommit: Entry<Commit<E>> | undefined;
    for (;;) {
      try {
        lastCommit ??= (await this.#findLastCommit(from + 1, signal)).entry;
        const range = { gte: lastCommit?.key ?? formatSortable(from), keysOnly: true, signal };
        for await (const change of this.#commits.watch(range)) {
          if (!requiresRescan(change, lastCommit)) continue;
          await this.#throwIfRolledBack(lastCommit, from, signal);
          let rollbackCheckedAtMs = connection.nowMs();
          // At first, `from` may be inside a commit. The scan must then start with that commit.
          const start = lastCommit && from < endOf(lastCommit) ? startOf(lastCommit) : from;
          for await (const commit of this.#scanCommits(start, signal)) {
            // The stream may also be rolled back while the caller is consuming a long scan.
            if (connection.nowMs() - rollbackCheckedAtMs > ROLLBACK_CHECK_MS) {
              await this.#throwIfRolledBack(lastCommit, from, signal);
              rollbackCheckedAtMs = connection.nowMs();
            }
            lastCommit = commit;
            yield* extractEvents(commit, from);
            from = endOf(commit);
          }
        }
      } catch (error) {
        if (!(error instanceof KvError && error.retryable) || connection.closingSignal.aborted)
          throw error;
        await connection.pause(RETRY_MS, signal, connection.closingSignal);
      }
    }
  }

  async saveSnapshot(snapshot: StreamSnapshot<S>): Promise<void> {
    checkObject('snapshot', snapshot);
    reportUnknown(this.#connection, 'stream.saveSnapshot', STREAM_SNAPSHOT_OPTIONS, snapshot);
    const { length } = snapshot;
    const { state } = cloneJson({ state: snapshot.state }, this.#connection.strict);
    await this.#connection.call(async () => {
      checkInteger('length', length, 0, (await this.#findLastCommit()).end);
      await this.#snapshots.atomic('last', (stored) =>
        stored !== undefined && stored.length > length ? stored : { state, length },
      );
    });
  }

  async loadSnapshot(extra?: unknown): Promise<StreamSnapshot<S> | undefined> {
    reportExtra(this.#connection, 'stream.loadSnapshot', extra);
    return this.#connection.call(() => this.#snapshots.get('last'));
  }

  #appendAtEnd(events: readonly E[], signal: AbortSignal | undefined): Promise<Appended> {
    const { length: bytes } = encodeValue(jsonCodec, { events });
    const problem = checkValue(bytes, this.#connection.limits);
    if (problem !== undefined) throw problem;
    const task = { stream: this as EventStream<unknown, unknown>, events, bytes };
    return runLinearizable(viewOf(this.#commits), { signal }, (retry) =>
      enqueue(retry, [this.#id], EventStream.#appendStrategy, task),
    );
  }

  /**
   * Combines a connection's queued appends into one commit, because they would otherwise conflict
   * with each other.
   */
  static readonly #appendStrategy: GroupStrategy<Append, Appended> = {
    createJoinPredicate({ stream, bytes }) {
      const maxBytes = Math.min(MAX_SHARED_COMMIT_BYTES, stream.#connection.limits.maxValueBytes);
      let totalBytes = bytes;
      return (next) => {
        totalBytes += next.bytes;
        return totalBytes <= maxBytes;
      };
    },
    async run(group) {
      const { stream } = group.first.task;
      const { signal, timeoutMs } = group.retry.nextPlan();
      let { end } = await stream.#findLastCommit(undefined, signal, timeoutMs);
      while (group.unfinishedCallCount > 0) {
        const { calls } = group;
        const value = encodeValue(jsonCodec, { events: calls.flatMap(({ task }) => task.events) });
        const key = viewOf(stream.#commits).storedKey(formatSortable(end));
        // No version is expected, so the write succeeds only if the key is absent.
        const result = await groupCompareAndSet(group, calls, key, undefined, {
          kind: 'put',
          value,
        });
        // After a conflict, try again behind the commit that won. If there is no result, a call
        // ended before the write was sent, and the loop tries again without it.
        if (result?.swapped) {
          for (const call of calls) {
            end += call.task.events.length;
            call.done({ appended: true, length: end });
          }
        } else if (result?.found) {
          end += (decodeValue(jsonCodec, result.found.value, key) as Commit<unknown>).events.length;
        }
      }
    },
  };

  /**
   * Finds the last commit that starts before the position `before`, or the last of all. Returns it
   * with its start and end positions, which are 0 if there is none.
   */
  async #findLastCommit(before?: number, signal?: AbortSignal, timeoutMs?: number) {
    const lt = before === undefined ? undefined : formatSortable(before);
    const scanOptions = { lt, reverse: true, limit: 1, signal, timeoutMs };
    for await (const entry of this.#commits.scan(scanOptions)) {
      return { entry, start: startOf(entry), end: endOf(entry) };
    }
    return { entry: undefined, start: 0, end: 0 };
  }

  /** Yields the commits from position `start` on, in order and without gaps. */
  async *#scanCommits(start: number, signal: AbortSignal | undefined) {
    let position = start;
    for await (const found of this.#commitsForReaders.scan({
      gte: formatSortable(position),
      signal,
    })) {
      while (position <= startOf(found)) {
        // A scan is not a snapshot: it may find a new commit but miss the previous one.
        const commit =
          position === startOf(found)
            ? found
            : await this.#commits.getEntry(formatSortable(position), { signal });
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
   * have grown again.
   *
   * `lastCommit` is the last commit that the watcher read, and `from` is the position of its next
   * event.
   */
  async #throwIfRolledBack(
    lastCommit: Entry<Commit<E>> | undefined,
    from: number,
    signal: AbortSignal | undefined,
  ): Promise<void> {
    // A watcher at position 0 depends on no earlier events.
    if (from === 0) return;
    const reread = lastCommit && (await this.#commits.getEntry(lastCommit.key, { signal }));
    if (lastCommit && reread) {
      // The history is intact if that commit has not been rewritten, and reaches up to `from`.
      if (compareVersions(reread.version, lastCommit.version) === 0 && endOf(reread) >= from)
        return;
    } else {
      // That commit is gone, or there was none. This is no rollback if the application has only
      // deleted old events, in which case the oldest remaining commit starts at `from` or later.
      for await (const first of this.#commits.scan({ limit: 1, keysOnly: true, signal })) {
        if (startOf(first) >= from) return;
      }
    }
    const { end } = await this.#findLastCommit(undefined, signal);
    throw new KvError(
      'INVALID_ARGUMENT',
      `from: the stream was rolled back, for example by a restore. Some of its first ${from} events were lost or replaced; it now has ${end}.`,
      {
        advice:
          'Discard the state that you derived from its events, and read it again from its snapshot or from 0.',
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

function extractEvents<E>(commit: Entry<Commit<E>>, from: number): StreamEvent<E>[] {
  const start = startOf(commit);
  return commit.value.events
    .map((event, index) => ({ position: start + index, event }))
    .filter(({ position }) => position >= from);
}

/**
 * Returns whether a watch event calls for a scan: a reset, a change after `lastCommit`, or a
 * deletion or replacement of `lastCommit`.
 */
function requiresRescan(change: Change<unknown>, lastCommit: Entry<unknown> | undefined): boolean {
  // A 'reset' means that the watch may have missed changes. 'resolved' only reports progress.
  if (change.type === 'reset' || change.type === 'resolved') return change.type === 'reset';
  if (lastCommit === undefined || startOf(change) > startOf(lastCommit)) return true;
  if (startOf(change) < startOf(lastCommit)) return false;
  return change.type === 'delete' || compareVersions(change.version, lastCommit.version) !== 0;
}

function checkFromOption(options: StreamReadOptions): number {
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
  else if (id !== undefined)
    throw invalidArgument('id', 'requires expected, the position at which the id is looked up');
}
