import { Cancellation } from '../../core/cancellation.js';
import { isSubset, overlap, without, type PartitionSet } from '../../core/cluster/partition-set.js';
import { invalidArgument } from '../../core/errors.js';
import { decodeResumeToken, encodeResumeToken } from '../../core/watch/resume-token.js';
import type { ScannedRecord } from '../bulk/scan.js';
import type { Connection } from '../connection.js';
import { nextPage, type WatchPart, type WatchStep, type WatchPlan } from './next-page.js';

export interface FeedPage {
  readonly reset: boolean;
  readonly records: readonly ScannedRecord[];
  /** The tokens of the whole watch before and after this page. */
  readonly before: string;
  readonly after: string;
  /** The lowest of all parts; 0 if one has none yet. */
  readonly resolvedMs: number;
}

/**
 * The pages of one watch. It begins as one part with all partitions. A part is split when the node
 * that is to feed it has only some of them. Each part has one page under way or ready, so a slow
 * consumer makes no queue grow.
 */
export class Feed {
  #ready: { readonly part: WatchPart; readonly step: Promise<WatchStep> }[] = [];
  #onReady: (() => void) | undefined;
  readonly #parts = new Map<WatchPart, Cancellation>();
  #fromNow: boolean;
  /** A `reset` waits for the first page, so that no cache is emptied while the cluster is away. */
  #needsReset = false;
  #token: string;

  /** Throws INVALID_ARGUMENT if `from` is no token of these keys. */
  constructor(
    private readonly connection: Connection,
    private plan: WatchPlan,
    from: string,
  ) {
    this.#fromNow = from === 'now';
    const parts = from === 'now' || from === 'everything' ? undefined : this.#parse(from);
    // Half of a first page may have been delivered. A new scan would not tell of deletes since.
    if (parts?.every(({ cursor }) => cursor.positions.size > 0) === true) {
      for (const part of parts) this.#ask(part);
    } else this.#begin();
    this.#token = this.#joinTokens();
    connection.onReplaced.add(this.#reset);
  }

  /** Undefined once the feed is aborted. */
  async next(): Promise<FeedPage | undefined> {
    while (this.#parts.size > 0) {
      const ready = this.#ready.shift();
      if (ready === undefined) {
        await new Promise<void>((resolve) => {
          this.#onReady = resolve;
        });
      } else if (this.#parts.has(ready.part)) {
        const page = this.#take(ready.part, await ready.step);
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

  /** Begins anew with all keys, in the cluster that the connection has now. */
  readonly #reset = (): void => {
    this.#cancelCalls();
    this.plan = { ...this.plan, clusterId: this.connection.view().id };
    this.#fromNow = false;
    this.#begin();
    this.#token = this.#joinTokens();
  };

  #cancelCalls(): void {
    for (const calls of this.#parts.values()) calls.abort();
    this.#parts.clear();
    this.#ready = [];
    this.#onReady?.();
  }

  #take(part: WatchPart, step: WatchStep): FeedPage | undefined {
    const calls = this.#parts.get(part);
    if (calls === undefined) return undefined;
    this.#parts.delete(part);
    if (step.kind === 'page') {
      // A time from a clock that is ahead would claim writes that are yet to come.
      const atMs = Math.min(step.next.resolvedMs, Math.floor(this.connection.wallMs()));
      this.#ask({ ...step.next, resolvedMs: atMs }, calls);
      const reset = this.#needsReset;
      const before = this.#token;
      this.#needsReset = false;
      this.#token = this.#joinTokens();
      let resolvedMs = Infinity;
      for (const one of this.#parts.keys()) resolvedMs = Math.min(resolvedMs, one.resolvedMs);
      return { reset, records: step.records, before, after: this.#token, resolvedMs };
    }
    if (step.kind === 'split') {
      const { partitions, feeder, failures } = step;
      this.#ask({ ...this.#narrowed(part, partitions), feeder, failures });
      this.#ask({ ...this.#narrowed(part, without(part.cursor.partitions, partitions)), failures });
    } else this.#reset();
    return undefined;
  }

  #begin(): void {
    const cursor = { partitions: this.plan.partitions, positions: new Map() };
    this.#needsReset = !this.#fromNow;
    this.#ask({ cursor, token: encodeResumeToken(this.plan, cursor), resolvedMs: 0 });
  }

  #ask(part: WatchPart, calls = new Cancellation()): void {
    this.#parts.set(part, calls);
    const step = nextPage(this.connection, this.plan, part, this.#fromNow, calls);
    const onStep = (): void => {
      this.#ready.push({ part, step });
      this.#onReady?.();
    };
    step.then(onStep, onStep);
  }

  #narrowed(part: WatchPart, partitions: PartitionSet): WatchPart {
    const cursor = { ...part.cursor, partitions };
    return { cursor, token: encodeResumeToken(this.plan, cursor), resolvedMs: part.resolvedMs };
  }

  #joinTokens(): string {
    const parts = [...this.#parts.keys()];
    return parts.map(({ token }) => Buffer.from(token).toString('base64url')).join('.');
  }

  /** The parts must have each partition once: a token that was cut short would lose keys. */
  #parse(text: string): WatchPart[] {
    let left = this.plan.partitions;
    const parts = text.split('.').map((piece) => {
      const token = Buffer.from(piece, 'base64url');
      const cursor = decodeResumeToken(this.plan, token);
      if (cursor === undefined || !isSubset(cursor.partitions, left)) throw badFrom();
      left = without(left, cursor.partitions);
      return { cursor, token, resolvedMs: 0 };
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
