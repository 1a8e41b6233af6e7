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
  readonly reset: boolean;
  readonly records: readonly ScannedRecord[];
  /** The tokens of the whole watch before and after this page. Encoded only if they are used. */
  readonly before: () => string;
  readonly after: () => string;
  /** The lowest of all parts; 0 if one has none yet. */
  readonly resolvedMs: number;
}

/** Where the next step of a part comes from: a call of its own, or a subscription. */
interface Source {
  /** Only after the source has reported that it is ready. Throws if the watch cannot go on. */
  take(): WatchStep;
  abort(): void;
  /** For a subscription without changes: how far its group has come. */
  readonly idlePart?: WatchPart | undefined;
}

/**
 * The pages of one watch. It begins as one part with all partitions. A part is split when the node
 * that is to feed it has only some of them. Each part has one page in flight or ready, so a slow
 * consumer makes no queue grow.
 */
export class Feed {
  readonly #ready: Source[] = [];
  #onReady: (() => void) | undefined;
  readonly #parts = new Map<Source, WatchPart>();
  #fromNow: boolean;
  /** A `reset` waits for the first page, so that no cache is emptied while the cluster is away. */
  #needsReset = false;
  #token: () => string;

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

  /** Begins anew with all keys, in the cluster that the connection has now. */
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

  #take(source: Source): FeedPage | undefined {
    const part = this.#parts.get(source);
    if (part === undefined) return undefined;
    const step = source.take();
    if (step.kind === 'page') {
      // A time from a clock that is ahead would claim writes that are yet to come.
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

  #ask(part: WatchPart): void {
    const { mode, feeder } = part;
    if (mode !== 'grouped' || feeder === undefined) return this.#call(part);
    const source: Source | undefined = watchesOf(this.connection)
      .on(feeder)
      .subscribe(this.plan, part, (reason) => {
        // Every page collects the progress of all parts, so only the first has to wake the watch.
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

  /** The parts must have each partition once: a token that was cut short would lose keys. */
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
