// Fetches the pages of one watch and merges them into one sequence. The watch's partitions are
// divided into parts, and each part is served by one replica, its feeder. The watch's resume token
// is the tokens of all parts, joined with dots.

import { Cancellation } from '../../core/cancellation.js';
import { isSubset, overlap, without, type PartitionSet } from '../../core/cluster/partition-set.js';
import { invalidArgument } from '../../core/errors.js';
import { decodeResumeToken, encodeResumeToken } from '../../core/watch/resume-token.js';
import type { ScannedRecord } from '../bulk/scan.js';
import type { Connection } from '../connection.js';
import { nextPage } from './next-page.js';
import type { WatchPart, WatchPlan, WatchStep } from './watch-part.js';
import { watchesOf } from './watches.js';

export interface FeedPage {
  /**
   * Whether the consumer must discard its state, because all keys are about to be delivered again.
   */
  readonly reset: boolean;
  readonly records: readonly ScannedRecord[];
  /**
   * Return the resume token of the whole watch before and after this page. Tokens are encoded
   * lazily.
   */
  readonly before: () => string;
  readonly after: () => string;
  /** The lowest resolved timestamp of all parts, or 0 if a part has none yet. */
  readonly resolvedMs: number;
}

/**
 * Provides the next result for a part: either its own call, or a subscription to a poll that
 * several watches share.
 */
interface Source {
  /**
   * May be called only after the source has reported that it is ready. Throws if the watch cannot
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
export class Feed {
  readonly #ready: Source[] = [];
  #onReady: (() => void) | undefined;
  readonly #parts = new Map<Source, WatchPart>();
  #fromNow: boolean;
  /**
   * A `reset` is delayed until the first page arrives, so that no cache is emptied while the
   * cluster is unreachable.
   */
  #needsReset = false;
  #token: () => string;

  /**
   * Throws INVALID_ARGUMENT if `from` is not 'now', 'everything' or a resume token for these keys.
   */
  constructor(
    private readonly connection: Connection,
    private plan: WatchPlan,
    from: string,
  ) {
    this.#fromNow = from === 'now';
    const parts = from === 'now' || from === 'everything' ? undefined : this.#parse(from);
    // A token without positions may come from the middle of the first page. A new scan would not
    // report keys deleted since then, so start over with a reset.
    if (parts?.every(({ cursor }) => cursor.positions.size > 0) === true) {
      for (const part of parts) this.#ask(part);
    } else this.#begin();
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
        const page = this.#take(ready);
        if (page !== undefined) return page;
      }
    }
    return undefined;
  }

  /** Cancels all calls. */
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
    this.plan = { ...this.plan, clusterId: this.connection.view().id };
    this.#fromNow = false;
    this.#begin();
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
  #take(source: Source): FeedPage | undefined {
    const part = this.#parts.get(source);
    if (part === undefined) return undefined;
    const step = source.take();
    if (step.kind === 'page') {
      // Cap the timestamp, because one from a clock that is ahead would cover writes that have not
      // happened yet.
      const atMs = Math.min(step.next.resolvedMs, Math.floor(this.connection.wallMs()));
      const next = atMs === step.next.resolvedMs ? step.next : { ...step.next, resolvedMs: atMs };
      if (part.mode === 'grouped' && next.mode === 'grouped') this.#parts.set(source, next);
      else {
        this.#parts.delete(source);
        this.#ask(next);
      }
      this.#collectProgress(source);
      const reset = this.#needsReset;
      const before = this.#token;
      this.#needsReset = false;
      this.#token = this.#joinTokens();
      let resolvedMs = Infinity;
      for (const one of this.#parts.values()) resolvedMs = Math.min(resolvedMs, one.resolvedMs);
      return { reset, records: step.records, before, after: this.#token, resolvedMs };
    }
    if (step.kind === 'split') {
      const { partitions, feeder, failures } = step;
      this.#parts.delete(source);
      this.#ask({ ...this.#narrowed(part, partitions), feeder, failures });
      this.#ask({ ...this.#narrowed(part, without(part.cursor.partitions, partitions)), failures });
    } else this.#reset();
    return undefined;
  }

  #collectProgress(taken: Source): void {
    for (const source of this.#parts.keys()) {
      const part = source === taken ? undefined : source.idlePart;
      if (part !== undefined) this.#parts.set(source, part);
    }
  }

  #begin(): void {
    const cursor = { partitions: this.plan.partitions, positions: new Map() };
    this.#needsReset = !this.#fromNow;
    this.#ask({ mode: 'starting', cursor, resolvedMs: 0 });
  }

  /**
   * Requests a part's next page, through its feeder's shared poll if the part is grouped and
   * otherwise with its own call.
   */
  #ask(part: WatchPart): void {
    const { mode, feeder } = part;
    if (mode !== 'grouped' || feeder === undefined) return this.#call(part);
    const source: Source | undefined = watchesOf(this.connection)
      .on(feeder)
      .subscribe(this.plan, part, (reason) => {
        // Every page collects the progress of all parts, so only the first part needs to wake the
        // watch for mere progress.
        if (reason === 'changed' || source === this.#parts.keys().next().value)
          this.#markReady(source as Source);
      });
    if (source === undefined) this.#call({ ...part, mode: 'starting' });
    else this.#parts.set(source, part);
  }

  #call(part: WatchPart): void {
    const call = new Cancellation();
    let outcome: () => WatchStep;
    const source = { take: () => outcome(), abort: () => call.abort() };
    const settle = (settled: () => WatchStep): void => {
      outcome = settled;
      this.#markReady(source);
    };
    this.#parts.set(source, part);
    nextPage(this.connection, this.plan, part, this.#fromNow, call).then(
      (step) => settle(() => step),
      (error: unknown) =>
        settle(() => {
          throw error;
        }),
    );
  }

  #markReady(source: Source): void {
    if (!this.#ready.includes(source)) this.#ready.push(source);
    this.#onReady?.();
  }

  #narrowed({ cursor, resolvedMs }: WatchPart, partitions: PartitionSet): WatchPart {
    return { mode: 'starting', cursor: { ...cursor, partitions }, resolvedMs };
  }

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
  #parse(text: string): WatchPart[] {
    let left = this.plan.partitions;
    const parts = text.split('.').map((piece): WatchPart => {
      const token = Buffer.from(piece, 'base64url');
      const cursor = decodeResumeToken(this.plan, token);
      if (cursor === undefined || !isSubset(cursor.partitions, left)) throw badFrom();
      left = without(left, cursor.partitions);
      return { mode: 'starting', cursor, resolvedMs: 0 };
    });
    if (overlap(left, this.plan.partitions)) throw badFrom();
    return parts;
  }
}

export function badFrom(): Error {
  return invalidArgument(
    'from',
    "must be 'everything', 'now', or a token from a watch of the same keys in this cluster",
  );
}
