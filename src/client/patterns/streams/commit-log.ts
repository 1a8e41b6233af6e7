// Finds and scans the commits of one stream (commit.ts has the format). Most of the code deals with
// concurrent changes, because a scan is not a snapshot:
//
// - A scan may show a new commit and miss the one before it. The missing commit is then read.
// - A trim may replace commits with *placeholders*: empty keys, decoded without `events`. The trim
//   point distinguishes such a gap from a deletion.
// - The stream may be deleted and created again. A read never continues into another life.
// - An append may be stored after a deletion. Its commit is *stale* if a new life has begun, and
//   otherwise *orphaned* (classify-commit.ts). Readers skip stale commits.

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
import { toVersionedValue, type VersionedValue } from '../../transactions/reads.js';
import { buildPatternPrefix, formatSortable } from '../pattern-context.js';
import { decodeCommit, isLaterLife, type Commit, type Placeholder } from './commit.js';
import { follows, classifyCommit } from './classify-commit.js';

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

/** This key sorts before the commits, so an interrupted `deletePrefix` deletes it first. */
export const TRIM_POINT_KEY = 'at-oldest';
export const SNAPSHOT_KEY = 'snapshot/last';
export const UNTRIMMED: TrimPoint = { oldest: 0, start: 0, cleared: 0 };

/**
 * How many keys a search for the last commit expects to pass. Aborted appends leave a tombstone or
 * two after the last commit.
 */
const NEARBY_KEYS = 4;
/** A reverse scan also returns the key before the last one, for `followsPrevious`. */
const SPARE_KEYS = 1;
/** The size limit of the cache below. */
const MAX_SEARCH_STARTS = 1_024;
/** By stream id, where `#searchUpward` last found the end. Its next search starts there. */
const getSearchStarts = perConnection(() => new Map<string, number>());

export class CommitLog {
  readonly connection: Connection;
  /** Unique among the streams of one connection. */
  readonly id: string;
  /**
   * This view and the next three keep working during `close`, so that calls in flight can finish.
   */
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

  /** Returns `from`, or the oldest position if it is undefined. Throws if `from` is trimmed. */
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
    return this.#skipStale(await this.#findKeyAt(position, options), position + 1, options);
  }

  /** Like `findLast`, but skips stale commits. */
  async findLastValid(options?: TransactionOptions, likelyLength = 0): Promise<Commit | undefined> {
    return this.#skipStale(await this.findLast(options, likelyLength), undefined, options);
  }

  /**
   * Returns the last commit, even a stale one, or undefined if there is none.
   *
   * A scan does not show a transaction's commit at once. The caller may pass a length that it has
   * reason to expect as `likelyLength`. If the scan finds less, a LINEARIZABLE read checks for
   * more.
   */
  async findLast(options?: TransactionOptions, likelyLength = 0): Promise<Commit | undefined> {
    for (let placeholderAt = -1; ;) {
      const found = await this.#findLastKey(options);
      if (found !== undefined && found.events === undefined) {
        // A trim keeps the last commit, so the scan has missed a concurrent append. Scan again, and
        // fail if the same placeholder is still last.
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
   * the start of the commit that holds `from`, or of the last commit before `from`. `life` is the
   * life of the events that the caller has already read.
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
          // The event is gone. `resolveFrom` throws if it was trimmed.
          await this.resolveFrom(needed, { signal });
          const oldest = await this.#findOrphanStart(signal);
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
      // If the first key that the scan returns is a placeholder, a trim is running, and the scan
      // has missed appends.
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
   * positions, and a reader at `position` would skip them. The length cannot reveal this, because
   * the stream may have grown again. So this checks that `last`, the reader's latest commit, is
   * unchanged or has been trimmed.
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
   * Yields the commits and placeholders of a range, except for stale commits.
   *
   * Throws if the stream was deleted between two pages. A page that starts with a commit of the
   * same life rules that out. In any other case, such as an empty last page, the last commit of the
   * previous page is read again. `life` and `previous` describe what the caller has already read.
   */
  async *#scan(
    options: ScanOptions,
    life?: string,
    previous?: Commit,
  ): AsyncGenerator<Commit | Placeholder> {
    const { reverse, signal } = options;
    /** The last commit of an earlier page, until a later page has yielded something. */
    let beforePage: Commit | undefined;
    // A scan may be long, so `close` ends it instead of waiting for it. This undoes the `isStep` of
    // the constructor, which lets requests continue during `close`.
    const commits = viewOf(this.commits).withPlan({ isStep: this.view.profile.read.isStep });
    const pages = scanView(commits, options, 'entries', reverse ? SPARE_KEYS : 0);
    for await (const { records } of pages) {
      beforePage = previous;
      for (const record of records) {
        const isNewest = reverse === true && record === records[0] && previous === undefined;
        const found = this.#decode(record, isNewest ? records[1] : undefined);
        const commit = unlessPlaceholder(found);
        const mayBeStale = commit && (isNewest || (life && commit.life !== life));
        // Continue with a new scan, so that the stale commit does not count toward the limit.
        if (mayBeStale && (await classifyCommit(this, commit, { signal })).kind === 'stale')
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

  /** Returns the position at which a backward scan from `from`, or from the end, must begin. */
  async #findEndUpTo(from: number | undefined, signal: AbortSignal | undefined): Promise<number> {
    if (from === undefined) return (await this.findLastValid({ signal }))?.end ?? 0;
    return (
      (await this.findAt(await this.resolveFrom(from, { signal }), { signal }))?.end ?? from + 1
    );
  }

  /** Throws unless a trim, or an orphaned last commit, explains the gap before `position`. */
  async #checkTrimmedBefore(position: number, signal: AbortSignal | undefined): Promise<void> {
    const { oldest } = await this.readTrimPoint({ signal });
    if (oldest < position && (await this.#findOrphanStart(signal)) < position)
      throw this.#createDeletedError(position - 1);
  }

  /** Returns the start of the last commit if it is orphaned, or else 0. */
  async #findOrphanStart(signal: AbortSignal | undefined): Promise<number> {
    const last = await this.findLastValid({ signal });
    return last?.isOrphaned ? last.start : 0;
  }

  /**
   * Returns `found` unless it is stale. Otherwise returns the last commit that starts before the
   * position `before` and is not stale.
   */
  async #skipStale(
    found: Commit | undefined,
    before: number | undefined,
    options: TransactionOptions | undefined,
  ): Promise<Commit | undefined> {
    for (let commit = found; commit;) {
      const { kind } = await classifyCommit(this, commit, options);
      if (kind !== 'stale') return kind === 'valid' ? commit : { ...commit, isOrphaned: true };
      // The first search starts over, because `#searchUpward` may have stopped at the stale commit.
      commit = unlessPlaceholder(
        await this.#findBefore(commit === found ? before : commit.start, options),
      );
    }
    return undefined;
  }

  async #findLastKey(options?: TransactionOptions): Promise<Commit | Placeholder | undefined> {
    const nearby = await this.#findNearby(undefined, options);
    if (nearby !== 'not-nearby') return nearby;
    // Many tombstones follow the last commit, because a longer stream of this name was deleted. A
    // reverse scan would have to pass all of them, so search from below instead.
    const starts = getSearchStarts(this.connection);
    const found =
      (await this.#searchUpward(starts.get(this.id) ?? 0, options)) ??
      (await this.#findBefore(undefined, options));
    if (starts.size === MAX_SEARCH_STARTS) starts.clear();
    starts.set(this.id, unlessPlaceholder(found)?.end ?? 0);
    return found;
  }

  /** Looks for the last commit in ranges of doubling size. `from` affects only the speed. */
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

  /** Like `#findBefore`, but gives up if it finds only tombstones in two small pages. */
  async #findNearby(
    before: number | undefined,
    options?: TransactionOptions,
  ): Promise<Commit | Placeholder | undefined | 'not-nearby'> {
    const scan = { ...lastKeyBefore(before), ...options, pageSize: NEARBY_KEYS };
    let pageCount = 0;
    for await (const { records } of scanView(viewOf(this.commits), scan, 'entries', SPARE_KEYS)) {
      if (records[0]) return this.#decode(records[0], records[1]);
      // The first page has only two keys (the limit and a spare), so read a second page.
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
    for await (const { records } of scanView(viewOf(this.commits), scan, 'entries', SPARE_KEYS))
      if (records[0]) return this.#decode(records[0], records[1]);
    return undefined;
  }

  /** `before` is the record of the previous key, from which `followsPrevious` is determined. */
  #decode({ key, fields }: ScannedRecord, before?: ScannedRecord): Commit | Placeholder {
    const start = Number(toLatin1(key.subarray(viewOf(this.commits).prefix.length)));
    const found = decodeCommit(this.name, start, toVersionedValue(fields) as VersionedValue);
    if (!before || !found.events) return found;
    try {
      return { ...found, followsPrevious: follows(found, this.#decode(before)) };
    } catch {
      // The previous key does not hold a commit. That must fail only the calls that need its
      // events.
      return { ...found, followsPrevious: true };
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
