// Finds and scans the commits of one stream.

import { toLatin1 } from '../../../core/bytes.js';
import { invalidArgument, type KvError } from '../../../core/errors.js';
import { compareVersions } from '../../../core/records/version.js';
import { bytesCodec, jsonCodec } from '../../api/codecs/codec.js';
import type { Kv } from '../../api/types/kv.js';
import type { ReadOptions, ScanOptions } from '../../api/types/options.js';
import {
  StreamReplacedError,
  StreamTrimmedError,
  type StreamSnapshot,
} from '../../api/types/streams.js';
import type { TransactionOptions } from '../../api/types/transactions.js';
import { type Connection, perConnection } from '../../connection/connection.js';
import type { ScannedRecord } from '../../keys/bulk/scan.js';
import { scanView } from '../../keys/bulk/scan-entries.js';
import { viewOf, type View } from '../../keys/view.js';
import { toVersionedValue } from '../../transactions/multi-key.js';
import type { VersionedValue } from '../../transactions/coalescing/draft.js';
import { buildPatternPrefix, formatSortable } from '../pattern-context.js';
import { decodeCommit, isLaterLife, type Commit, type Placeholder } from './commit.js';
import { continues, findStanding } from './classify-commit.js';

/** How far a stream is trimmed. */
export interface TrimPoint {
  /** The position of the oldest event that is left. */
  readonly oldest: number;
  /** The start of the first commit that stays: the one that holds `oldest`, or else the last. */
  readonly start: number;
  /** The commits before this position have been removed. */
  readonly cleared: number;
}

type ForwardOptions = Pick<ScanOptions, 'lt' | 'limit' | 'signal'>;

/** It sorts before the commits, so an interrupted `deletePrefix` leaves no outdated trim point. */
export const TRIM_POINT_KEY = 'at-oldest';
export const SNAPSHOT_KEY = 'snapshot/last';
export const UNTRIMMED: TrimPoint = { oldest: 0, start: 0, cleared: 0 };

/** Aborted appends leave a deleted key or two behind the last commit, which this many cover. */
const NEARBY_KEYS = 4;
const MAX_SEARCH_HINTS = 1_024;
/** Where to start the next upward search, for the streams that needed one. */
const getSearchHints = perConnection(() => new Map<string, number>());

export class CommitLog {
  readonly connection: Connection;
  /** Unique among the streams of one connection. */
  readonly id: string;
  /** These keep working during `close`, so that single calls can finish. */
  readonly keys: Kv<unknown>;
  readonly commits: Kv<Uint8Array>;
  readonly trimPoints: Kv<TrimPoint>;
  readonly snapshots: Kv<StreamSnapshot<unknown>>;

  constructor(
    private readonly view: View<unknown>,
    readonly name: string,
  ) {
    const keys = view
      .namespace(buildPatternPrefix('stream', name))
      .withCodec(jsonCodec)
      .withPlan({ level: 'QUORUM', isStep: true });
    const commits = keys.namespace('at/').withCodec(bytesCodec);
    this.connection = view.connection;
    this.id = toLatin1(commits.prefix);
    this.keys = keys.toKv();
    this.trimPoints = this.keys as Kv<TrimPoint>;
    this.snapshots = this.keys as Kv<StreamSnapshot<unknown>>;
    this.commits = commits.toKv();
  }

  storedKeyAt(position: number): Uint8Array {
    return viewOf(this.commits).storedKey(formatSortable(position));
  }

  async readTrimPoint(options?: TransactionOptions): Promise<TrimPoint> {
    return (await this.trimPoints.get(TRIM_POINT_KEY, options)) ?? UNTRIMMED;
  }

  /** Returns `from`, or the oldest position if it is undefined. Throws if it is trimmed. */
  async resolveFrom(from: number | undefined, options?: TransactionOptions): Promise<number> {
    const { oldest } = await this.readTrimPoint(options);
    if (from === undefined || from >= oldest) return from ?? oldest;
    throw new StreamTrimmedError('from', this.name, from, oldest);
  }

  /** Returns the commit that starts at `start`, or undefined if there is none or it is trimmed. */
  async get(start: number, options?: ReadOptions): Promise<Commit | undefined> {
    const entry = await this.commits.getEntry(formatSortable(start), options);
    return unlessPlaceholder(entry && decodeCommit(this.name, start, entry));
  }

  /** Returns the last commit that starts at or before `position`, unless it is trimmed. */
  async findAt(position: number, options?: TransactionOptions): Promise<Commit | undefined> {
    return this.#skipLate(await this.#findKeyAt(position, options), position + 1, options);
  }

  /** Like `findLast`, but ignores late commits. */
  async findLastValid(options?: TransactionOptions, likelyLength = 0): Promise<Commit | undefined> {
    return this.#skipLate(await this.findLast(options, likelyLength), undefined, options);
  }

  /**
   * Returns the last commit, even a late one, or undefined if there is none. `likelyLength` is a length that
   * the caller may have learned from a transaction whose commit a scan does not show yet.
   */
  async findLast(options?: TransactionOptions, likelyLength = 0): Promise<Commit | undefined> {
    for (let placeholderAt = -1; ;) {
      const found = await this.#findLastKey(options);
      if (found !== undefined && found.events === undefined) {
        // A trim keeps the last commit, so the scan has missed a concurrent append.
        if (found.start === placeholderAt) throw this.#createDeletedError(found.start + 1);
        placeholderAt = found.start;
        continue;
      }
      const end = found?.end ?? 0;
      if (end >= likelyLength) return found;
      const read = { ...options, consistency: 'LINEARIZABLE' } as const;
      if ((await this.commits.get(formatSortable(end), read)) === undefined) return found;
    }
  }

  /** Like `scanForward`, but first finds the commit that holds `from`. */
  async scanFrom(from: number, options: ForwardOptions): Promise<AsyncGenerator<Commit>> {
    const first = from === 0 ? undefined : await this.findAt(from, { signal: options.signal });
    return this.scanForward(first?.start ?? from, from, options);
  }

  /**
   * Yields the commits that hold the events from `from` on, in order and without gaps. `start` is
   * the start of the first one, or of the last one before it. `life` is that of the earlier events.
   */
  async *scanForward(
    start: number,
    from: number,
    options: ForwardOptions,
    life?: string,
  ): AsyncGenerator<Commit> {
    const { signal } = options;
    let position = start;
    let previous: Commit | undefined;
    for await (const found of this.#scan({ ...options, gte: formatSortable(start) }, life)) {
      while (position <= found.start) {
        // A scan is not a snapshot: it may find a new commit but miss the previous one.
        const commit =
          position === found.start
            ? unlessPlaceholder(found)
            : await this.get(position, { signal });
        const needed = Math.max(position, from);
        if (commit === undefined || commit.oldest > needed) {
          await this.resolveFrom(needed, { signal });
          const oldest = await this.#findStrandedStart(signal);
          if (oldest > needed) throw new StreamTrimmedError('from', this.name, needed, oldest);
          throw this.#createDeletedError(position);
        }
        if (previous?.life && isLaterLife(commit, previous)) throw this.createRecreatedError();
        position = commit.end;
        yield (previous = commit);
      }
    }
  }

  /**
   * Yields the commits from the one that holds `from`, or from the last one, back to the first one
   * that is not trimmed. Throws if one is missing.
   */
  async *scanBackward(
    from: number | undefined,
    options: Pick<ScanOptions, 'limit' | 'signal'>,
  ): AsyncGenerator<Commit> {
    const { signal } = options;
    const lt = from === undefined ? undefined : formatSortable(from + 1);
    /** The start of the previous commit that was yielded. */
    let position: number | undefined;
    let previous: Commit | undefined;
    for await (const found of this.#scan({ ...options, lt, reverse: true })) {
      let commit = unlessPlaceholder(found);
      // A placeholder in first place means that a trim is running, and the scan has missed appends.
      position ??= commit?.end ?? (await this.#findEndUpTo(from, signal));
      while (position > found.start) {
        if (commit?.end !== position) commit = await this.findAt(position - 1, { signal });
        if (commit?.end !== position) return this.#checkTrimmedBefore(position, signal);
        if (previous?.life && isLaterLife(commit, previous)) throw this.createRecreatedError();
        position = commit.start;
        yield (previous = commit);
      }
    }
    if (position) await this.#checkTrimmedBefore(position, signal);
  }

  /**
   * Throws if the stream was rolled back, for example by a restore. New events would then reuse
   * positions, and a reader at `position` would skip them. The length cannot reveal this, because the
   * stream may have grown again.
   */
  async throwIfRolledBack(
    last: Commit | undefined,
    position: number,
    signal: AbortSignal | undefined,
  ): Promise<void> {
    // A reader at position 0 depends on no earlier events.
    if (position === 0) return;
    const reread = last && (await this.get(last.start, { signal }));
    if (last && reread) {
      if (compareVersions(reread.appended, last.appended) === 0 && reread.end >= position) return;
    } else {
      const { oldest } = await this.readTrimPoint({ signal });
      if (oldest > position) throw new StreamTrimmedError('from', this.name, position, oldest);
      if (oldest === position) return;
      // The application may also have deleted old commits by hand.
      for await (const { keyText } of this.commits.scan({ limit: 1, keysOnly: true, signal }))
        if (Number(keyText) >= position) return;
    }
    const length = (await this.findLastValid({ signal }))?.end ?? 0;
    throw new StreamReplacedError(
      'from',
      `the stream was rolled back, for example by a restore or a deletion. Some of its first ${position} events were lost or replaced; it now has ${length}.`,
      'Discard the state that you derived from its events, and read it again from its snapshot or its oldest event.',
    );
  }

  createRecreatedError(): KvError {
    const message = `the stream ${JSON.stringify(this.name)} was deleted and created again, and its events cannot continue the earlier ones`;
    const advice =
      'Read it from its beginning. If that fails too, the deletion was incomplete: delete it again.';
    return new StreamReplacedError('from', message, advice);
  }

  /**
   * Yields the keys of a range, except for late commits. The stream may be deleted between two pages.
   * A commit of the same life rules that out. Anything else, such as an empty last page, costs a read
   * of the commit before it.
   */
  async *#scan(
    options: ScanOptions,
    life?: string,
    previous?: Commit,
  ): AsyncGenerator<Commit | Placeholder> {
    const { reverse, signal } = options;
    /** The last commit of an earlier page, until a later page has yielded something. */
    let beforePage: Commit | undefined;
    // A scan may be long, so `close` ends it instead of waiting for it.
    const commits = viewOf(this.commits).withPlan({ isStep: this.view.profile.read.isStep });
    const pages = scanView(commits, options, 'entries', reverse ? 1 : 0);
    for await (const { records } of pages) {
      beforePage = previous;
      for (const record of records) {
        const isNewest = reverse === true && record === records[0] && previous === undefined;
        const found = this.#decode(record, isNewest ? records[1] : undefined);
        const commit = unlessPlaceholder(found);
        const mayBeLate = commit && (isNewest || (life && commit.life !== life));
        // A new scan goes on behind a late commit, which must not count towards the limit.
        if (mayBeLate && (await findStanding(this, commit, { signal })).kind === 'late')
          return yield* this.#scan(
            { ...options, after: formatSortable(commit.start) },
            life,
            previous,
          );
        if (beforePage && !(beforePage.life && beforePage.life === commit?.life))
          await this.#checkScanContinues(beforePage, options);
        beforePage = undefined;
        previous = commit ?? previous;
        life = previous?.life ?? life;
        yield found;
      }
    }
    if (beforePage) await this.#checkScanContinues(beforePage, options);
  }

  async #checkScanContinues(commit: Commit, { reverse, signal }: ScanOptions): Promise<void> {
    try {
      await this.throwIfRolledBack(commit, commit.end, signal);
    } catch (error) {
      // A trim only ends a reverse scan early.
      if (!(reverse && error instanceof StreamTrimmedError)) throw error;
    }
  }

  async #findEndUpTo(from: number | undefined, signal: AbortSignal | undefined): Promise<number> {
    if (from === undefined) return (await this.findLastValid({ signal }))?.end ?? 0;
    return (
      (await this.findAt(await this.resolveFrom(from, { signal }), { signal }))?.end ?? from + 1
    );
  }

  async #checkTrimmedBefore(position: number, signal: AbortSignal | undefined): Promise<void> {
    const { oldest } = await this.readTrimPoint({ signal });
    if (oldest < position && (await this.#findStrandedStart(signal)) < position)
      throw this.#createDeletedError(position - 1);
  }

  /** Returns the start of the last commit if it is stranded, or else 0. */
  async #findStrandedStart(signal: AbortSignal | undefined): Promise<number> {
    const last = await this.findLastValid({ signal });
    return last?.isStranded ? last.start : 0;
  }

  /** Returns `found` or, if that is late, the last other commit that starts before a position. */
  async #skipLate(
    found: Commit | undefined,
    before: number | undefined,
    options: TransactionOptions | undefined,
  ): Promise<Commit | undefined> {
    for (let commit = found; commit;) {
      const { kind } = await findStanding(this, commit, options);
      if (kind !== 'late') return kind === 'valid' ? commit : { ...commit, isStranded: true };
      // The first search starts over, because `#searchUpward` may have stopped at the late commit.
      commit = unlessPlaceholder(
        await this.#findBefore(commit === found ? before : commit.start, options),
      );
    }
    return undefined;
  }

  async #findLastKey(options?: TransactionOptions): Promise<Commit | Placeholder | undefined> {
    const nearby = await this.#findNearby(undefined, options);
    if (nearby !== 'not-nearby') return nearby;
    // A longer stream of this name was deleted. A scan from the top would pass all of its keys.
    const hints = getSearchHints(this.connection);
    const found =
      (await this.#searchUpward(hints.get(this.id) ?? 0, options)) ??
      (await this.#findBefore(undefined, options));
    if (hints.size === MAX_SEARCH_HINTS) hints.clear();
    hints.set(this.id, unlessPlaceholder(found)?.end ?? 0);
    return found;
  }

  /** Looks for the last commit in ranges of doubling size. Any `from` is safe. */
  async #searchUpward(from: number, options?: TransactionOptions): Promise<Commit | undefined> {
    for (let position = from, step = 1; ; step *= 2) {
      const found = await this.#findKeyAt(position + step, options);
      if (found === undefined || found.end <= position + step) return found;
      position = found.end;
    }
  }

  async #findKeyAt(position: number, options?: TransactionOptions): Promise<Commit | undefined> {
    const nearby = await this.#findNearby(position + 1, options);
    return unlessPlaceholder(
      nearby === 'not-nearby' ? await this.#findBefore(position + 1, options) : nearby,
    );
  }

  /** Like `#findBefore`, but gives up after a few deleted keys, where a scan's pages grow large. */
  async #findNearby(
    before: number | undefined,
    options?: TransactionOptions,
  ): Promise<Commit | Placeholder | undefined | 'not-nearby'> {
    const scan = { ...lastKeyBefore(before), ...options, pageSize: NEARBY_KEYS };
    let pageCount = 0;
    for await (const { records } of scanView(viewOf(this.commits), scan, 'entries', 1)) {
      if (records[0]) return this.#decode(records[0], records[1]);
      // The first page has only two keys.
      if (++pageCount === 2) return 'not-nearby';
    }
    return undefined;
  }

  /** Returns the last key that starts before a position, or the last of all. */
  async #findBefore(
    before: number | undefined,
    options?: TransactionOptions,
  ): Promise<Commit | Placeholder | undefined> {
    const scan = { ...lastKeyBefore(before), ...options };
    for await (const { records } of scanView(viewOf(this.commits), scan, 'entries', 1))
      if (records[0]) return this.#decode(records[0], records[1]);
    return undefined;
  }

  /** `before` is the record of the previous key, if a reverse scan has it. */
  #decode({ key, fields }: ScannedRecord, before?: ScannedRecord): Commit | Placeholder {
    const start = Number(toLatin1(key.subarray(viewOf(this.commits).prefix.length)));
    const found = decodeCommit(this.name, start, toVersionedValue(fields) as VersionedValue);
    if (!before || !found.events) return found;
    try {
      return { ...found, isLinked: continues(found, this.#decode(before)) };
    } catch {
      // Foreign data in the previous key must fail only the calls that need its events.
      return { ...found, isLinked: true };
    }
  }

  #createDeletedError(position: number): KvError {
    return invalidArgument('from', `the event at ${position} was deleted; read from a later one`);
  }
}

function lastKeyBefore(position: number | undefined) {
  const lt = position === undefined ? undefined : formatSortable(position);
  return { lt, reverse: true, limit: 1 };
}

function unlessPlaceholder(found: Commit | Placeholder | undefined): Commit | undefined {
  return found?.events === undefined ? undefined : found;
}
