import type { Entry } from '../options.js';
import type { Connection } from '../connection.js';
import type { Change } from '../watch/change.js';
import type { LeaseKv, LeaseRecord } from './lease-record.js';
import { compareVersions, type Version } from '../../core/records/version.js';

/** A feed that has been silent for this long may be behind. */
const SILENT_MS = 5_000;

/**
 * Tells observers of changes of a lease. They only say when to look: a read decides who holds it.
 * So if the watch fails, as on nodes of earlier releases, callers just poll.
 */
export class LeaseFeed {
  readonly #changes: AsyncIterator<Change<LeaseRecord>>;
  /** The newest state that has come and was not yet asked for. */
  #news: Change<LeaseRecord> | undefined;
  #arrived = new AbortController();
  #isPulling = false;
  #heardMs = -Infinity;
  #wasReset = false;

  constructor(
    kv: LeaseKv,
    private readonly connection: Connection,
    key: string,
  ) {
    this.#changes = kv.watch({ key })[Symbol.asyncIterator]();
  }

  /** Until then a change would be told. */
  get liveUntilMs(): number {
    return this.#heardMs + SILENT_MS;
  }

  /** The next state after the version `known`. Undefined after `waitMs`, or for other news. */
  async next(
    known: Version | undefined,
    waitMs: number,
    signal: AbortSignal,
  ): Promise<Entry<LeaseRecord> | 'free' | undefined> {
    if (this.#news === undefined) {
      if (!this.#isPulling) void this.#pull();
      await this.connection.pause(waitMs, signal, this.#arrived.signal);
    }
    const change = this.#news;
    if (change === undefined) return undefined;
    this.#news = undefined;
    const wasReset = this.#wasReset;
    this.#wasReset = change.type === 'reset';
    if (change.type === 'reset') return undefined;
    if (change.type === 'resolved') return wasReset ? 'free' : undefined;
    if (known !== undefined && compareVersions(change.version, known) <= 0) return undefined;
    return change.type === 'put' ? change : 'free';
  }

  close(): void {
    void this.#changes.return?.();
  }

  async #pull(): Promise<void> {
    this.#isPulling = true;
    this.#arrived = new AbortController();
    const next = await this.#changes.next().catch(() => undefined);
    if (next === undefined || next.done === true) {
      this.#heardMs = -Infinity;
      return;
    }
    this.#isPulling = false;
    this.#news = next.value;
    this.#heardMs = this.connection.nowMs();
    this.#arrived.abort('arrived');
  }
}
