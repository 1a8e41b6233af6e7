import { NO_BYTES } from '../../core/bytes.js';
import type { CallSignal } from '../../core/cancellation.js';
import type { ReplicaGroup } from '../../core/cluster/replica-groups.js';
import { KvError } from '../../core/errors.js';
import { KeyRecord } from '../../core/records/key-record.js';
import type { RecordSizes } from '../../core/record-sizes.js';
import { headOf } from '../../core/records/record.js';
import type { Epoch } from '../../core/watch/epoch.js';
import type { Clock } from '../../io/ports/clock.js';
import type { GroupPage, RangeCall } from '../../io/messages/link.js';
import { changedKeys, type ChangedKey, type ChangedKeys, type Watched } from './changed-keys.js';
import { SharedReads, type FilledPage, type KeyReads } from './key-reads.js';

/** Twice a page of a scan, so that changes have room behind one. A larger record is sent alone. */
const PAGE_BYTES = 2 * 1024 * 1024;
/** Keys that a page reads at once: before it knows how large their records are, and at most. */
const FIRST_READS = 32;
const MOST_READS = 512;
/** A call stops waiting this long before its deadline, to have time for its page. */
export const PAGE_MS = 1_000;

/** One call, and the page that is being made for it. */
export interface WatchCall extends Watched {
  readonly request: RangeCall;
  readonly deadlineMs: number;
  readonly signal: CallSignal | undefined;
  readonly groups: readonly ReplicaGroup[];
  readonly epoch: Epoch;
  readonly entries: KeyRecord[];
}

/** Fills pages with the records of changed keys. */
export class PageReads {
  constructor(
    private readonly reads: KeyReads,
    private readonly clock: Clock,
    private readonly sizes: RecordSizes,
  ) {}

  /** Calls that were woken together and ask the same get one page. They have no entries of a scan. */
  fill(call: WatchCall, from: number, shared = new SharedReads()): Promise<FilledPage> {
    const { epoch, entries, gte, lt } = call;
    const { level, keysOnly, limit } = call.request;
    const partitions = Buffer.from(call.partitions).toString('latin1');
    const name = `${from} ${level} ${keysOnly} ${limit} ${gte.length} ${partitions}${gte}${lt}`;
    let page = shared.pages.get(name);
    if (page === undefined) {
      const reading = this.#read(call, changedKeys(epoch, from, call, limit), shared);
      page = reading.then((reached) => ({ entries, reached }));
      shared.pages.set(name, page);
    }
    return page;
  }

  /** Fills the page of a group. A key that cannot be read only ends it, even if it is the first. */
  async fillForGroup(
    call: WatchCall,
    from: number,
    shared: SharedReads,
  ): Promise<FilledPage & Omit<GroupPage, 'refused'>> {
    const {
      epoch,
      entries,
      request: { limit },
    } = call;
    const { keys, end } = changedKeys(epoch, from, call, limit + 1);
    const fitting = { keys: keys.slice(0, limit), end: keys[limit]?.first ?? end };
    const reached = await this.#read(call, fitting, shared);
    const next = keys[entries.length];
    return {
      entries,
      reached,
      positions: keys.slice(0, entries.length).map(({ last }) => last),
      stoppedAt: next === undefined ? NO_BYTES : Buffer.from(next.name, 'latin1'),
    };
  }

  /**
   * Adds the newest records of the keys, and returns the position that the page has reached. It
   * ends before a key that does not fit or can't be read, so that none is skipped.
   */
  async #read(call: WatchCall, { keys, end }: ChangedKeys, shared: SharedReads): Promise<number> {
    const { request, entries } = call;
    let bytes = entries.reduce((sum, { key, record }) => sum + key.length + record.length, 0);
    let largest = 0;
    let answers: (KeyRecord | KvError)[] = [];
    let start = 0;
    for (const [i, { first }] of keys.entries()) {
      if (i === start + answers.length) {
        const isLate = this.clock.monotonicMs() > call.deadlineMs - PAGE_MS;
        if (i > 0 && (isLate || call.signal?.aborted === true)) return first;
        const count = i === 0 ? FIRST_READS : Math.min(Math.ceil(PAGE_BYTES / largest), MOST_READS);
        start = i;
        const next = this.#fitting(keys.slice(i, i + count));
        answers = await Promise.all(next.map((key) => this.reads.newest(request, key, shared)));
      }
      const answer = answers[i - start] as KeyRecord | KvError;
      if (answer instanceof KvError) {
        if (entries.length === 0 && call.group === undefined) throw answer;
        return first;
      }
      const entry = request.keysOnly ? new KeyRecord(answer.key, headOf(answer.record)) : answer;
      largest = Math.max(largest, answer.record.length);
      // A head keeps its whole record in memory, so it counts as that.
      bytes += answer.key.length + answer.record.length;
      if (bytes > PAGE_BYTES && entries.length > 0) return first;
      entries.push(entry);
    }
    return end;
  }

  /** The first of the keys that fill a page, as far as their sizes are known. */
  #fitting(keys: readonly ChangedKey[]): readonly ChangedKey[] {
    let bytes = 0;
    const last = keys.findIndex(
      ({ name }) => (bytes += this.sizes.sizeOf(Buffer.from(name, 'latin1'))) >= PAGE_BYTES,
    );
    return last < 0 ? keys : keys.slice(0, last + 1);
  }
}
