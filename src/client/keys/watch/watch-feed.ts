// Fetches the pages of one watch and merges them into one sequence. Each part has a *source* for
// its next page: its own call, or a subscription. The watch's resume token is the encoded cursors
// of all parts, joined with dots.
//
// A part's *cursor* holds its partitions, and its position in the change buffer of each replica
// that could continue it.
//
// A part's `mode` determines its source. Each page says in which mode the part continues:
//
//   mode      source        when
//   starting  own call      at first, after a split, and while it scans the keys or seeks a feeder
//   grouped   subscription  it has caught up, and shares a long poll with other watches
//   alone     own call      it has many changes or a slow consumer, or its feeder shares no polls

import { Cancellation } from '../../../core/cancellation.js';
import {
  isSubset,
  intersects,
  difference,
  type PartitionSet,
} from '../../../core/cluster/partition-set.js';
import { invalidArgument } from '../../../core/errors.js';
import { decodeResumeToken, encodeResumeToken } from '../../../core/watch/resume-token.js';
import type { ScannedRecord } from '../bulk/scan.js';
import type { Connection } from '../../connection/connection.js';
import { fetchWatchPage } from './next-page.js';
import {
  findWatchPartitions,
  type WatchPart,
  type WatchPlan,
  type WatchStep,
} from './watch-part.js';
import { getWatchRegistry } from './watch-registry.js';

export interface FeedPage {
  /**
   * Whether the consumer must discard its state, because all keys are about to be delivered again.
   */
  readonly reset: boolean;
  readonly records: readonly ScannedRecord[];
  /**
   * These return the resume token of the whole watch before and after this page. They are
   * functions, so that a token is encoded only if it is used.
   */
  readonly tokenBefore: () => string;
  readonly tokenAfter: () => string;
  /**
   * The time before which all parts have delivered all writes, or 0 if a part has no such time yet.
   */
  readonly resolvedMs: number;
}

/**
 * Provides the next result for a part: either its own call, or a subscription to a poll that
 * several watches share.
 */
interface Source {
  /**
   * Returns a page, or says that the part must be split, or that no replica can resume it. May be
   * called only after the source has reported that it is ready. Throws if the watch cannot
   * continue.
   */
  take(): WatchStep;
  abort(): void;
  /**
   * For a subscription with no changes to deliver: the part's state, advanced to the progress of
   * the shared poll.
   */
  readonly idlePart?: WatchPart | undefined;
}

/**
 * A watch starts as one part that covers all its partitions. A part is split when its chosen feeder
 * stores only some of them. Each part has at most one page in flight or ready, so a slow consumer
 * causes no buffering.
 */
export class WatchFeed {
  /** The sources that have a result to take, in arrival order. */
  readonly #ready: Source[] = [];
  #onReady: (() => void) | undefined;
  /** The current state of each part, by the source of its next page. */
  readonly #parts = new Map<Source, WatchPart>();
  /** Whether the watch skips the existing keys, and delivers only later changes. */
  #fromNow: boolean;
  /**
   * A `reset` is delayed until the first page arrives, so that no cache is emptied while the
   * cluster is unreachable.
   */
  #needsReset = false;
  /** Returns the resume token as of the last page. */
  #token: () => string;

  /**
   * Throws INVALID_ARGUMENT if `from` is not 'now', 'everything' or a resume token for these keys.
   */
  constructor(
    private readonly connection: Connection,
    private plan: WatchPlan,
    from: string,
    /** Limits each part's first page. The limit doubles with each page. */
    pageSize?: number,
  ) {
    this.#fromNow = from === 'now';
    const parts = from === 'now' || from === 'everything' ? undefined : this.#parseToken(from);
    // A token without positions may have been saved in the middle of the first page. The consumer
    // may then hold keys that have since been deleted, which a new scan would not report. Such a
    // token therefore starts over with a reset.
    if (parts?.every(({ cursor }) => cursor.positions.size > 0) === true) {
      for (const part of parts) this.#requestPage({ ...part, pageSize });
    } else this.#startFromScratch(pageSize);
    this.#token = this.#joinTokens();
    connection.onReplaced.add(this.#reset);
  }

  /** Waits for the next page of any part. Returns undefined once the feed is aborted. */
  async next(): Promise<FeedPage | undefined> {
    while (this.#parts.size > 0) {
      const ready = this.#ready.shift();
      if (ready === undefined) {
        await new Promise<void>((resolve) => {
          this.#onReady = resolve;
        });
      } else {
        const page = this.#consume(ready);
        if (page !== undefined) return page;
      }
    }
    return undefined;
  }

  abort(): void {
    this.connection.onReplaced.delete(this.#reset);
    this.#cancelCalls();
  }

  /**
   * Restarts the watch from all existing keys, in the cluster that the connection is now attached
   * to.
   */
  readonly #reset = (): void => {
    this.#cancelCalls();
    this.plan = { ...this.plan, clusterId: this.connection.describeCluster().id };
    this.#fromNow = false;
    this.#startFromScratch();
    this.#token = this.#joinTokens();
  };

  #cancelCalls(): void {
    for (const source of this.#parts.keys()) source.abort();
    this.#parts.clear();
    this.#ready.length = 0;
    this.#onReady?.();
  }

  /**
   * Consumes a ready source's result and requests what follows. Returns undefined if the result was
   * not a page.
   */
  #consume(source: Source): FeedPage | undefined {
    const part = this.#parts.get(source);
    if (part === undefined) return undefined;
    const step = source.take();
    if (step.kind === 'page') {
      // Cap the resolved time at the local clock. A node whose clock is ahead would otherwise vouch
      // for writes that have not happened yet.
      const atMs = Math.min(step.next.resolvedMs, Math.floor(this.connection.wallMs()));
      const next = atMs === step.next.resolvedMs ? step.next : { ...step.next, resolvedMs: atMs };
      // A part that stays in the shared poll keeps its subscription. Any other part needs a new
      // source.
      if (part.mode === 'grouped' && next.mode === 'grouped') this.#parts.set(source, next);
      else {
        this.#parts.delete(source);
        this.#requestPage(next);
      }
      this.#collectProgress(source);
      const reset = this.#needsReset;
      const tokenBefore = this.#token;
      this.#needsReset = false;
      this.#token = this.#joinTokens();
      let resolvedMs = Infinity;
      for (const other of this.#parts.values()) resolvedMs = Math.min(resolvedMs, other.resolvedMs);
      return { reset, records: step.records, tokenBefore, tokenAfter: this.#token, resolvedMs };
    }
    // The chosen feeder stores only `step.partitions`. Those become one part, and the rest another.
    if (step.kind === 'split') {
      // `failures` lists the nodes that have just failed this part. Both new parts inherit it, so
      // that they prefer other nodes.
      const { partitions, feeder, failures } = step;
      this.#parts.delete(source);
      this.#requestPage({ ...this.#narrowPart(part, partitions), feeder, failures });
      this.#requestPage({
        ...this.#narrowPart(part, difference(part.cursor.partitions, partitions)),
        failures,
      });
    } else {
      // No replica can resume the part, so the watch starts over.
      this.#reset();
    }
    return undefined;
  }

  /**
   * Advances the other parts that share a poll and have nothing to deliver, so that the resume
   * token and the resolved time include their progress.
   */
  #collectProgress(taken: Source): void {
    for (const source of this.#parts.keys()) {
      const part = source === taken ? undefined : source.idlePart;
      if (part !== undefined) this.#parts.set(source, part);
    }
  }

  #startFromScratch(pageSize?: number): void {
    const cursor = { partitions: findWatchPartitions(this.plan), positions: new Map() };
    this.#needsReset = !this.#fromNow;
    this.#requestPage({ mode: 'starting', cursor, resolvedMs: 0, pageSize });
  }

  #requestPage(part: WatchPart): void {
    const { mode, feeder } = part;
    if (mode !== 'grouped' || feeder === undefined) return this.#startOwnCall(part);
    const source: Source | undefined = getWatchRegistry(this.connection)
      .getFeederState(feeder)
      .subscribe(this.plan, part, (reason) => {
        // `reason` is 'changed' if there are changes to deliver. Otherwise the poll has only
        // advanced, and only the first part reports that, because each page advances all idle parts
        // (`#collectProgress`). The first part gets a page regularly, whatever its source, because
        // a node answers every poll within `POLL_WAIT_MS` even if nothing has changed.
        if (reason === 'changed' || this.#isFirstPart(source)) this.#markReady(source as Source);
      });
    // There is no subscription if the part has no position on this feeder.
    if (source === undefined) this.#startOwnCall({ ...part, mode: 'starting' });
    else this.#parts.set(source, part);
  }

  #isFirstPart(source: Source | undefined): boolean {
    return source === this.#parts.keys().next().value;
  }

  #startOwnCall(part: WatchPart): void {
    const call = new Cancellation();
    let outcome: () => WatchStep;
    const source = { take: () => outcome(), abort: () => call.abort() };
    const setOutcome = (getOutcome: () => WatchStep): void => {
      outcome = getOutcome;
      this.#markReady(source);
    };
    this.#parts.set(source, part);
    fetchWatchPage(this.connection, this.plan, part, this.#fromNow, call).then(
      (step) => setOutcome(() => step),
      (error: unknown) =>
        setOutcome(() => {
          throw error;
        }),
    );
  }

  #markReady(source: Source): void {
    if (!this.#ready.includes(source)) this.#ready.push(source);
    this.#onReady?.();
  }

  #narrowPart({ cursor, resolvedMs, pageSize }: WatchPart, partitions: PartitionSet): WatchPart {
    return { mode: 'starting', cursor: { ...cursor, partitions }, resolvedMs, pageSize };
  }

  /** Captures the parts' current cursors, and returns a function that encodes them on first use. */
  #joinTokens(): () => string {
    const { plan } = this;
    const parts = [...this.#parts.values()];
    let text: string | undefined;
    return () =>
      (text ??= parts
        .map(({ cursor }) => encodeResumeToken(plan, cursor).toString('base64url'))
        .join('.'));
  }

  /**
   * Parses a resume token. Its parts must cover each partition exactly once, because a truncated
   * token would lose keys.
   */
  #parseToken(text: string): WatchPart[] {
    const partitions = findWatchPartitions(this.plan);
    let uncovered = partitions;
    const parts = text.split('.').map((piece): WatchPart => {
      const token = Buffer.from(piece, 'base64url');
      const cursor = decodeResumeToken(this.plan, token);
      if (cursor === undefined || !isSubset(cursor.partitions, uncovered))
        throw createInvalidFromError();
      uncovered = difference(uncovered, cursor.partitions);
      return { mode: 'starting', cursor, resolvedMs: 0 };
    });
    if (intersects(uncovered, partitions)) throw createInvalidFromError();
    return parts;
  }
}

export function createInvalidFromError(): Error {
  return invalidArgument(
    'from',
    "must be 'everything', 'now', or a token from a watch of the same keys in this cluster",
  );
}
