// Finds and scans the commits of one stream (commit.ts has the format). Most of the code deals with
// concurrent changes, because a scan is not a snapshot:
//
// - A scan may show a new commit and miss the one before it. The missing commit is then read.
// - A trim may replace commits with *placeholders*: empty keys, decoded without `events`. The trim
//   point explains such a gap. Any other gap is an error, unless the keys around it have changed.
// - A scan may show only some writes of a transaction. A LINEARIZABLE read completes that of its key.
// - All keys may be deleted, and the stream created again. A read never continues into another life.

import { toLatin1 } from '../../../core/bytes.js';
import { KvError } from '../../../core/errors.js';
import { compareVersions } from '../../../core/records/version.js';
import { quoteShellWord } from '../../../core/shell-word.js';
import type { ItemWrite, TransactionItem } from '../../../core/transactions/transaction.js';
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
import { runLinearizable } from '../../transactions/coalescing/retry-context.js';
import { commitItems } from '../../transactions/commit.js';
import { toVersionedValue, type VersionedValue } from '../../transactions/reads.js';
import { buildPatternPrefix, formatSortable } from '../pattern-context.js';
import {
  decodeCommit,
  isLaterLife,
  isSameCommit,
  TRUSTED_HOLD_MS,
  type Commit,
  type Placeholder,
} from './commit.js';
import { createPurgedError, createRemovedError } from './errors.js';
import { toTrimPoint, TRIM_POINT_KEY, type StoredTrimPoint, type TrimPoint } from './trim-point.js';

/** A key that a reverse scan has found, and the key before it if that was in the same page. */
interface Found {
  readonly key: Commit | Placeholder;
  readonly previous?: ScannedRecord | undefined;
}

type ForwardOptions = Pick<ScanOptions, 'lt' | 'limit' | 'signal'>;

export const SNAPSHOT_KEY = 'snapshot/last';
export const DELETE_WRITE: ItemWrite = { kind: 'delete' };

/**
 * How many keys a search for the last commit expects to pass. Aborted appends leave a tombstone or
 * two after the last commit.
 */
const NEARBY_KEYS = 4;
/** A reverse scan also returns the key before the last one, which that must continue. */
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
  readonly trimPoints: Kv<StoredTrimPoint>;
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
    this.trimPoints = this.keys as Kv<StoredTrimPoint>;
    this.snapshots = this.keys as Kv<StreamSnapshot<unknown>>;
    this.commits = commits.toKv();
  }

  withTimeout(timeoutMs: number): CommitLog {
    return new CommitLog(this.view.withPlan({ timeoutMs }), this.name);
  }

  /**
   * Returns a log for a call that writes at positions which it reads from now on. Its writes time
   * out before a purge can have freed those, however long the process pauses.
   */
  async withLatestWriteTime(signal?: AbortSignal): Promise<CommitLog> {
    // The cluster's time is unknown before the first response.
    if (!this.connection.hasConnected) await this.readTrimPoint({ signal });
    const latestWallMs = this.connection.wallMs() + TRUSTED_HOLD_MS;
    return new CommitLog(this.view.withPlan({ latestWallMs }), this.name);
  }

  storedKeyAt(position: number): Uint8Array {
    return viewOf(this.commits).storedKey(formatSortable(position));
  }

  /** Returns the part of a transaction that checks or writes one of `keys`. */
  item(key: string, expect: Uint8Array, write?: ItemWrite): TransactionItem {
    return { key: viewOf(this.keys).storedKey(key), expect, write };
  }

  /** Returns false if a check fails. It does not wait in the connection's queues for the keys. */
  async commit(items: readonly TransactionItem[], options: TransactionOptions): Promise<boolean> {
    const view = viewOf(this.keys);
    const { kind } = await runLinearizable(view, options, (retry) => commitItems(retry, items));
    return kind === 'committed';
  }

  async readTrimPoint(options?: ReadOptions): Promise<TrimPoint> {
    return toTrimPoint(await this.trimPoints.get(TRIM_POINT_KEY, options));
  }

  /** Returns `from`, or the oldest position if it is undefined. Throws if `from` is removed. */
  async resolveFrom(from: number | undefined, options?: ReadOptions): Promise<number> {
    const trimPoint = await this.readTrimPoint(options);
    if (from === undefined || from >= trimPoint.oldest) return from ?? trimPoint.oldest;
    throw createRemovedError('from', this.name, from, trimPoint);
  }

  /** Returns the commit that starts at `start`, or undefined if there is none or it is trimmed. */
  async get(start: number, options?: ReadOptions): Promise<Commit | undefined> {
    const entry = await this.commits.getEntry(formatSortable(start), options);
    return unlessPlaceholder(entry && decodeCommit(this.name, start, entry));
  }

  /** Returns the last commit that starts at or before `position`, unless it is trimmed. */
  async findAt(position: number, options?: TransactionOptions): Promise<Commit | undefined> {
    const found = await this.#findKeyAt(position, options);
    if (found) this.#throwIfForeign(found);
    return unlessPlaceholder(found?.key);
  }

  /**
   * Returns the last commit, or undefined if there is none.
   *
   * A scan does not show a transaction's commit at once. The caller may pass a length that it has
   * reason to expect as `likelyLength`. If the scan finds less, a LINEARIZABLE read checks for
   * more.
   */
  async findLast(options?: TransactionOptions, likelyLength = 0): Promise<Commit | undefined> {
    return unlessPlaceholder((await this.#findLast(options, likelyLength))?.key);
  }

  /** Like `findLast`, but if the last commit lies inside the previous one, returns that. */
  async findFurthest(
    options: TransactionOptions,
    likelyLength: number,
  ): Promise<Commit | undefined> {
    const found = await this.#findLast(options, likelyLength);
    const last = unlessPlaceholder(found?.key);
    const previous = unlessPlaceholder(found && this.#decodePrevious(found));
    return last && previous && previous.end > last.end ? previous : last;
  }

  /**
   * Like `findLast`, but throws unless that commit continues the stream. No read could reach an
   * event that followed it.
   */
  async findEnd(options?: TransactionOptions, likelyLength = 0): Promise<Commit | undefined> {
    for (;;) {
      const found = await this.#findLast(options, likelyLength);
      const last = unlessPlaceholder(found?.key);
      // Nothing before a mark matters.
      if (found === undefined || last === undefined || last.start === 0 || last.isMark) return last;
      const damage = await this.#findDamageBefore(last, this.#decodePrevious(found), options);
      if (damage === undefined) return last;
      if (!(await this.#hasChanged(last, options))) throw damage;
    }
  }

  /** `previous` is the key that the scan has shown before `last`, if any. */
  async #findDamageBefore(
    last: Commit,
    previous: Commit | Placeholder | undefined,
    options: TransactionOptions | undefined,
  ): Promise<KvError | undefined> {
    const read = { ...options, consistency: 'LINEARIZABLE' } as const;
    const isOldest = async () => (await this.readTrimPoint(read)).start >= last.start;
    // The tombstones of a trim may have filled the page. A scan past them would be slow.
    if (previous === undefined && (await isOldest())) return undefined;
    // The scan may have had no room for the previous key, or have missed recent ones.
    let before = previous ?? (await this.#findBefore(last.start, options))?.key;
    while (before === undefined || (before.events && before.end < last.start)) {
      const start: number = before?.end ?? 0;
      const entry = await this.commits.getEntry(formatSortable(start), read);
      // A trim may have removed the key meanwhile.
      if (entry === undefined) return (await isOldest()) ? undefined : this.#createGapError(start);
      before = decodeCommit(this.name, start, entry);
    }
    return follows(last, before) ? undefined : this.#createBreakError(last);
  }

  /** Like `scanForward`, but first finds the commit that holds `from`. */
  async scanFrom(from: number, options: ForwardOptions): Promise<AsyncGenerator<Commit>> {
    const first = from === 0 ? undefined : await this.findAt(from, { signal: options.signal });
    return this.scanForward(first?.start ?? from, from, options);
  }

  /**
   * Yields the commits that hold the events from `from` on, in order and without gaps. `start` is
   * the start of the commit that holds `from`, or of the last commit before `from`.
   */
  async *scanForward(start: number, from: number, options: ForwardOptions): AsyncGenerator<Commit> {
    const { signal } = options;
    let position = start;
    let previous: Commit | undefined;
    for await (const found of this.#scan({ ...options, gte: formatSortable(start) })) {
      while (position <= found.start) {
        // A scan is not a snapshot: it may find a new commit but miss the previous one.
        const commit =
          position === found.start
            ? unlessPlaceholder(found)
            : await this.get(position, { signal });
        const needed = Math.max(position, from);
        if (commit === undefined || commit.oldest > needed) {
          const isReplaced = async () => {
            const holder = await this.findAt(position, { signal });
            if (holder && holder.start < position && position < holder.end) return true;
            return this.#hasChanged(found, { signal });
          };
          const trimPoint = await this.#explainGap(commit ? needed : position, isReplaced, signal);
          if (trimPoint.oldest > needed)
            throw createRemovedError('from', this.name, needed, trimPoint);
          // Only events before `from` were trimmed.
          if (trimPoint.start <= position) throw this.#createGapError(position);
          position = trimPoint.start;
          continue;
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
        if (commit?.end !== position)
          return this.#checkTrimmedBefore(position, previous ?? found, signal);
        if (previous?.life && isLaterLife(commit, previous)) throw this.createRecreatedError();
        position = commit.start;
        yield (previous = commit);
      }
    }
    if (position && previous) await this.#checkTrimmedBefore(position, previous, signal);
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
      if (isSameCommit(reread, last) && reread.end >= position) return;
    } else {
      const trimPoint = await this.readTrimPoint({ signal });
      const { oldest } = trimPoint;
      if (oldest > position) throw createRemovedError('from', this.name, position, trimPoint);
      if (oldest === position) return;
      // The application may also have deleted old commits by hand.
      for await (const { keyText } of this.commits.scan({ limit: 1, keysOnly: true, signal }))
        if (Number(keyText) >= position) return;
    }
    const length = (await this.findLast({ signal }))?.end ?? 0;
    throw new StreamReplacedError(
      'from',
      `the stream was rolled back, for example by a restore or a deletion. Some of its first ${position} events were lost or replaced; it now has ${length}.`,
      'Discard the state that you derived from its events, and read it again from its snapshot or its oldest event.',
    );
  }

  createRecreatedError(): KvError {
    const message = `the stream ${JSON.stringify(this.name)} was deleted and created again, and its events cannot continue the earlier ones`;
    const advice = `Read it from its beginning. If that fails too, its keys are mixed. ${this.#adviseRepair()}`;
    return new StreamReplacedError('from', message, advice);
  }

  /** Returns the error for keys that no call of a stream can have left. */
  createDamageError(problem: string): KvError {
    const message = `The stream ${JSON.stringify(this.name)} ${problem}.`;
    return new KvError('INVALID_ARGUMENT', message, { advice: this.#adviseRepair() });
  }

  /**
   * Yields the commits and placeholders of a range.
   *
   * Throws if all keys were deleted between two pages. A page that starts with a commit of the same
   * life rules that out. In any other case, such as an empty last page, the last commit of the
   * previous page is read again.
   */
  async *#scan(options: ScanOptions): AsyncGenerator<Commit | Placeholder> {
    const { reverse } = options;
    let previous: Commit | undefined;
    /** The last commit of an earlier page, until a later page has yielded something. */
    let beforePage: Commit | undefined;
    // A scan may be long, so `close` ends it instead of waiting for it. This undoes the `isStep` of
    // the constructor, which lets requests continue during `close`.
    const commits = viewOf(this.commits).withPlan({ isStep: this.view.profile.read.isStep });
    const pages = scanView(commits, options, 'entries', reverse ? SPARE_KEYS : 0);
    for await (const { records } of pages) {
      beforePage = previous;
      for (const record of records) {
        const key = this.#decode(record);
        const commit = unlessPlaceholder(key);
        if (reverse && previous === undefined && record === records[0])
          this.#throwIfForeign({ key, previous: records[1] });
        if (beforePage && !(beforePage.life && beforePage.life === commit?.life))
          await this.#checkScanContinues(beforePage, options);
        beforePage = undefined;
        previous = commit ?? previous;
        yield key;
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
    if (from === undefined) return (await this.findEnd({ signal }))?.end ?? 0;
    return (
      (await this.findAt(await this.resolveFrom(from, { signal }), { signal }))?.end ?? from + 1
    );
  }

  /** Throws unless a trim explains the gap before `position`. `seen` is a key of the same scan. */
  async #checkTrimmedBefore(
    position: number,
    seen: Commit | Placeholder,
    signal: AbortSignal | undefined,
  ): Promise<void> {
    const isReplaced = () => this.#hasChanged(seen, { signal });
    const trimPoint = await this.#explainGap(position - 1, isReplaced, signal);
    if (position < trimPoint.first)
      throw createRemovedError('from', this.name, position, trimPoint);
  }

  /**
   * Returns the trim point if it lies after the missing `position`, and otherwise throws. A purge
   * also deletes the trim point, so the gap is damage only if the scanned keys are still in place.
   */
  async #explainGap(
    position: number,
    isReplaced: () => Promise<boolean>,
    signal: AbortSignal | undefined,
  ): Promise<TrimPoint> {
    const read = { signal, consistency: 'LINEARIZABLE' } as const;
    let trimPoint = await this.readTrimPoint(read);
    if (trimPoint.oldest > position) return trimPoint;
    if (!(await isReplaced())) throw this.#createGapError(position);
    // A trim may have changed those keys just now.
    trimPoint = await this.readTrimPoint(read);
    if (trimPoint.oldest > position) return trimPoint;
    throw createPurgedError(this.name);
  }

  /** Whether a key has been deleted or written since it was read. */
  async #hasChanged(
    { start, version }: Commit | Placeholder,
    options: TransactionOptions | undefined,
  ): Promise<boolean> {
    const read = { ...options, consistency: 'LINEARIZABLE' } as const;
    const entry = await this.commits.getEntry(formatSortable(start), read);
    return !entry || !version || compareVersions(entry.version, version) !== 0;
  }

  /** Throws if a commit overlaps the previous one, or is of another life. It may follow a gap. */
  #throwIfForeign(found: Found): void {
    const [commit, previous] = [found.key, this.#decodePrevious(found)];
    if (commit.events && !commit.isMark && previous?.events && !mayPrecede(previous, commit))
      throw this.#createBreakError(commit);
  }

  async #findLast(options: TransactionOptions | undefined, likelyLength: number) {
    const read = { ...options, consistency: 'LINEARIZABLE' } as const;
    for (let placeholderAt = -1; ;) {
      const found = await this.#findLastKey(options);
      if (found !== undefined && found.key.events === undefined) {
        // A trim keeps the last commit. So the scan has missed a concurrent append, or has shown
        // only a part of a deletion or a purge. Complete those, and scan again.
        const { start } = await this.readTrimPoint(read);
        await this.commits.get(formatSortable(start), read);
        if (await this.#hasChanged(found.key, options)) continue;
        if (found.key.start === placeholderAt) throw this.#createGapError(placeholderAt + 1);
        placeholderAt = found.key.start;
        continue;
      }
      const end = unlessPlaceholder(found?.key)?.end ?? 0;
      if (end >= likelyLength) return found;
      if ((await this.commits.get(formatSortable(end), read)) === undefined) return found;
    }
  }

  async #findLastKey(options?: TransactionOptions): Promise<Found | undefined> {
    const nearby = await this.#findNearby(undefined, options);
    if (nearby !== 'not-nearby') return nearby;
    // Many tombstones follow the last commit, because a longer stream's keys were deleted. A reverse
    // scan would have to pass all of them, so search from below instead.
    const starts = getSearchStarts(this.connection);
    const found =
      (await this.#searchUpward(starts.get(this.id) ?? 0, options)) ??
      (await this.#findBefore(undefined, options));
    if (starts.size === MAX_SEARCH_STARTS) starts.clear();
    starts.set(this.id, unlessPlaceholder(found?.key)?.end ?? 0);
    return found;
  }

  /** Looks for the last commit in ranges of doubling size. `from` affects only the speed. */
  async #searchUpward(from: number, options?: TransactionOptions): Promise<Found | undefined> {
    for (let position = from, step = 1; ; step *= 2) {
      const found = await this.#findKeyAt(position + step, options);
      if (found?.key.events === undefined) return undefined;
      if (found.key.end <= position + step) return found;
      position = found.key.end;
    }
  }

  async #findKeyAt(position: number, options?: TransactionOptions): Promise<Found | undefined> {
    const nearby = await this.#findNearby(position + 1, options);
    return nearby === 'not-nearby' ? this.#findBefore(position + 1, options) : nearby;
  }

  /** Like `#findBefore`, but gives up if it finds only tombstones in two small pages. */
  async #findNearby(
    before: number | undefined,
    options?: TransactionOptions,
  ): Promise<Found | undefined | 'not-nearby'> {
    const scan = { ...lastKeyBefore(before), ...options, pageSize: NEARBY_KEYS };
    let pageCount = 0;
    for await (const { records } of scanView(viewOf(this.commits), scan, 'entries', SPARE_KEYS)) {
      if (records[0]) return { key: this.#decode(records[0]), previous: records[1] };
      // The first page has only two keys (the limit and a spare), so read a second page.
      if (++pageCount === 2) return 'not-nearby';
    }
    return undefined;
  }

  /** Returns the last key that starts before a position, or the last of all. */
  async #findBefore(
    before: number | undefined,
    options?: TransactionOptions,
  ): Promise<Found | undefined> {
    const scan = { ...lastKeyBefore(before), ...options };
    for await (const { records } of scanView(viewOf(this.commits), scan, 'entries', SPARE_KEYS))
      if (records[0]) return { key: this.#decode(records[0]), previous: records[1] };
    return undefined;
  }

  #decode({ key, fields }: ScannedRecord): Commit | Placeholder {
    const start = Number(toLatin1(key.subarray(viewOf(this.commits).prefix.length)));
    return decodeCommit(this.name, start, toVersionedValue(fields) as VersionedValue);
  }

  #decodePrevious({ previous }: Found): Commit | Placeholder | undefined {
    try {
      return previous && this.#decode(previous);
    } catch {
      // The key does not hold a commit. That must fail only the calls that need its events.
      return { start: 0 };
    }
  }

  #createGapError(position: number): KvError {
    return this.createDamageError(`lacks the event at ${position}, which was not trimmed`);
  }

  #createBreakError({ start }: Commit): KvError {
    return this.createDamageError(`has events at ${start} that do not continue the earlier ones`);
  }

  #adviseRepair(): string {
    const namespace = Buffer.from(this.view.prefix).toString();
    const option = namespace && ` --namespace ${quoteShellWord(namespace)}`;
    return `If a restore, an import or a deletion of its keys is unfinished, finish that. Otherwise run: kvctl stream repair ${quoteShellWord(this.name)}${option}`;
  }
}

/** Returns the name of a commit's key among `CommitLog.keys`. */
export function formatCommitKey(start: number): string {
  return `at/${formatSortable(start)}`;
}

/** Whether `commit` continues the key before it. After a placeholder, a trim has kept it. */
export function follows(commit: Commit, previous: Commit | Placeholder): boolean {
  if (previous.events === undefined) return true;
  return previous.end === commit.start && mayPrecede(previous, commit);
}

function mayPrecede(previous: Commit, commit: Commit): boolean {
  return previous.end <= commit.start && (previous.life === '' || !isLaterLife(commit, previous));
}

function lastKeyBefore(position: number | undefined) {
  const lt = position === undefined ? undefined : formatSortable(position);
  return { lt, reverse: true, limit: 1 };
}

function unlessPlaceholder(found: Commit | Placeholder | undefined): Commit | undefined {
  return found?.events === undefined ? undefined : found;
}
