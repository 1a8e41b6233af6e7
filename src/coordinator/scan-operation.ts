import { copyOf, NO_BYTES } from '../core/bytes.js';
import { invalidArgument, KvError, type ErrorCode } from '../core/errors.js';
import { isExpired } from '../core/records/expiry.js';
import { KeyRecord } from '../core/records/key-record.js';
import { isReserved } from '../core/reserved-keys.js';
import { compareKeys, keyAfter } from '../core/scans/key-range.js';
import { countPartitions, emptyPartitionSet } from '../core/cluster/partition-set.js';
import { PARTITIONS } from '../core/cluster/placement.js';
import {
  compareRecords,
  HEADER_BYTES,
  headOf,
  isTombstone,
  VERSION_AT,
  versionOf,
} from '../core/records/record.js';
import type { CoverPart, ScanCover } from '../core/scans/scan-cover.js';
import { PAGE_BYTES } from '../core/scans/page-bytes.js';
import { areDigestsOf } from '../core/scans/scan-digest.js';
import {
  mergePages,
  type MergedKey,
  type MergedRange,
  type MergePage,
} from '../core/scans/scan-merge.js';
import { decodeScanToken, encodeScanToken, type TokenScope } from '../core/scans/scan-token.js';
import { coversIntent } from '../core/transactions/intent.js';
import type {
  NodeAnswer,
  NodeFailure,
  NodePage,
  NodeScan,
  PageAnswer,
  RangeCall,
} from '../io/messages/link.js';
import {
  isReplicaFailure,
  type ReplicaFailure,
  type ReplicaPage,
  type ScanAnswer,
} from '../io/messages/peer.js';
import { nextTurn } from '../io/ports/timers.js';
import type { Context } from './context.js';
import { InFlightRequest, NO_ROOM } from './in-flight.js';
import { EARLIER_INCARNATION } from './answers.js';
import { hasLostData } from './incarnations.js';
import { PageRace } from './page-race.js';
import type { PeerState } from './peer-state.js';
import { readKey } from './read-operation.js';
import type { ScanPlans } from './scan-plan.js';

/** What one scan adds to the bytes in flight: the size of an ordinary page. */
const CHARGE_BYTES = 64 * 1024;
/** Maximum number of keys that are read again at once. Fewer if their records are large. */
const REREADS_AT_ONCE = 32;
/**
 * A node that covers part of the partitions is asked for that part of the page, plus a margin,
 * because keys are not spread evenly.
 */
const SHARE_MARGIN = 1.1;
const SHARE_EXTRA = 8;

type Range = Pick<RangeCall, 'gte' | 'lt'>;
type Race = PageRace<MergedRange | ReplicaPage>;

/**
 * Reads one page of a scan.
 *
 * Each node of a cover sends a page of its partitions. The pages are merged as far as all of them
 * reach. Keys on which replicas differ are read again one by one: that repairs them, so a later
 * scan never returns an older value. It also fetches records of which only the header came.
 * Deleted, expired and reserved keys are left out.
 */
export class ScanOperation extends InFlightRequest {
  readonly bytes = CHARGE_BYTES;
  readonly answer: Promise<PageAnswer>;
  readonly #scope: TokenScope;
  #race: Race | undefined;
  #resolve: (answer: PageAnswer) => void = () => {};

  constructor(
    private readonly context: Context,
    private readonly plans: ScanPlans,
    private readonly request: Omit<NodeScan, 'kind'>,
    readonly deadlineMs: number,
    /** Applied to the answer of each key that is read again. */
    private readonly checked = (answer: NodeAnswer) => answer,
  ) {
    super();
    const { gte, lt, reverse } = request;
    this.#scope = { clusterId: context.clusterId, gte, lt, reverse };
    this.answer = new Promise((resolve) => {
      this.#resolve = resolve;
    });
  }

  start(): void {
    this.context.inFlight.add(this);
    this.#page().then(
      // Replicas rely on this: no answer counts after the deadline (maintenance/record-repair.ts).
      (page) =>
        this.context.clock.monotonicMs() < this.deadlineMs ? this.#finish(page) : this.expire(),
      (error: unknown) => this.#finish(failureOf(error)),
    );
  }

  override onTick(nowMs: number): void {
    this.#race?.onTick(nowMs);
  }

  expire(): void {
    this.#finish(scanFailure('TIMED_OUT', LATE));
  }

  cancel(): void {
    this.#finish(scanFailure('CANCELLED', 'the caller cancelled the scan'));
  }

  #finish(answer: PageAnswer): void {
    if (!this.isInFlight) return;
    this.context.inFlight.remove(this);
    this.#resolve(answer);
  }

  async #page(): Promise<NodePage> {
    const range = this.#remainingRange();
    if (range.lt.length > 0 && compareKeys(range.gte, range.lt) >= 0) return NOTHING_LEFT;
    this.#race = new PageRace(this.context, (race, without) => this.#gather(race, range, without));
    const found = await this.#race.result;
    this.#race = undefined;
    return 'keys' in found ? this.#build(found) : this.#liveEntriesOf(found);
  }

  /** The range that the pages before this one have left. */
  #remainingRange(): Range {
    const { gte, lt, reverse, token } = this.request;
    if (token.length === 0) return { gte, lt };
    const last = lastKeyOf(this.#scope, token);
    return reverse ? { gte, lt: last } : { gte: keyAfter(last), lt };
  }

  /**
   * Asks the nodes of a cover, and merges their pages.
   *
   * If nodes fail, it asks a second cover without them.
   *
   * If all nodes hold the same partitions, only the first sends a page, and the others a digest of
   * it. Equal digests confirm the page. Otherwise the others are asked again, this time for
   * headers.
   */
  async #gather(
    race: Race,
    range: Range,
    overdue: readonly PeerState[],
  ): Promise<MergedRange | ReplicaPage> {
    const without = new Map<PeerState, ErrorCode>(overdue.map((peer) => [peer, 'TIMED_OUT']));
    const earlier: EarlierPage[] = [];
    const { incarnations } = this.context;
    const incarnationsVersion = incarnations.version;
    let byDigest = true;
    for (let attempt = 1; ;) {
      const { level, zone, reverse, keysOnly } = this.request;
      const nowMs = this.context.clock.monotonicMs();
      // A cancelled scan has been answered already, so its caller never sees this error.
      if (!this.isInFlight || nowMs >= this.deadlineMs) throw new KvError('TIMED_OUT', LATE);
      const cover = this.plans.planFor(level, zone, without, nowMs);
      const pages = await this.#askAll(race, cover, range, byDigest && cover.isMirrored, earlier);
      const failures: { readonly peer: PeerState; readonly failure: ReplicaFailure }[] = [];
      const answered: (MergePage & ReplicaPage)[] = [];
      for (const [index, page] of pages.entries()) {
        const part = cover.parts[index] as CoverPart;
        const peer = this.#peerOf(part);
        if (isReplicaFailure(page)) {
          failures.push({ peer, failure: page });
        } else if (hasLostData(incarnations, incarnationsVersion, peer)) {
          failures.push({ peer, failure: EARLIER_INCARNATION });
        } else {
          answered.push({ checked: peer.local, ...page });
          if (page.digest === undefined) earlier.push({ part, page });
        }
      }
      if (failures.length === 0) {
        const [own, ...others] = answered as [MergePage & ReplicaPage];
        const isConfirmed = byDigest && cover.isMirrored && areDigestsOf(own, others);
        if (isConfirmed && !own.entries.some(({ record }) => coversIntent(record))) return own;
        if (!byDigest || answered.every(({ digest }) => digest === undefined)) {
          return mergePages(answered, cover.assigned, reverse, !keysOnly);
        }
        byDigest = false;
        continue;
      }
      for (const { peer, failure } of failures) without.set(peer, failure.code);
      if (attempt++ === 2) {
        const each = failures.map(({ peer, failure }) => `${peer.nodeId} ${failure.message}`);
        const isShed = failures.some(({ failure }) => failure.code === 'OVERLOADED');
        const code = isShed ? 'OVERLOADED' : 'NO_QUORUM';
        throw new KvError(code, `two attempts failed: ${each.join(', ')}`);
      }
    }
  }

  #peerOf(part: CoverPart): PeerState {
    return this.plans.table.members[part.member] as PeerState;
  }

  /** Asks in reverse order: the first part may be this node's, which reads while others work. */
  #askAll(
    race: Race,
    cover: ScanCover,
    range: Range,
    byDigest: boolean,
    earlier: readonly EarlierPage[],
  ): Promise<ScanAnswer[]> {
    const pages: Promise<ScanAnswer>[] = [];
    for (let index = cover.parts.length - 1; index >= 0; index--) {
      const known = pageFrom(earlier, cover.parts[index] as CoverPart);
      pages[index] =
        known === undefined
          ? this.#ask(race, cover, index, range, byDigest)
          : Promise.resolve(known);
    }
    return Promise.all(pages);
  }

  async #ask(
    race: Race,
    { parts }: ScanCover,
    index: number,
    range: Range,
    byDigest: boolean,
  ): Promise<ScanAnswer> {
    const { reverse, limit, keysOnly } = this.request;
    const part = parts[index] as CoverPart;
    const asDigest = byDigest && index > 0;
    // The digest covers the page that the first node sends.
    const { whole } = asDigest ? (parts[0] as CoverPart) : part;
    const share = Math.min((countPartitions(part.partitions) / PARTITIONS) * SHARE_MARGIN, 1);
    const peer = this.#peerOf(part);
    // Calls to other nodes leave at the end of this turn, so the local read starts in the next.
    if (peer.local && parts.length > 1) await nextTurn(this.context.timers);
    const page = await race.ask(
      peer,
      {
        // Adding fields after a spread is slow in V8: it took 3 % of a short scan.
        gte: range.gte,
        lt: range.lt,
        reverse,
        limit: Math.min(limit, Math.ceil(limit * share) + SHARE_EXTRA),
        maxBytes: Math.ceil(PAGE_BYTES * share),
        partitions: part.partitions,
        whole: keysOnly ? NO_PARTITIONS : whole,
        asDigest,
        traceparent: this.request.traceparent,
        placementVersion: this.plans.table.placement.version,
      },
      this.deadlineMs,
    );
    const entries = page.kind === 'page' ? page.entries : [];
    const bytes = entries.reduce((sum, { record }) => sum + record.length, 0);
    if (!this.context.inFlight.keep(this, bytes)) this.#finish(scanFailure('OVERLOADED', NO_ROOM));
    return page;
  }

  /** Answers a page on which all replicas agree, without deleted, expired and reserved keys. */
  #liveEntriesOf({ entries, scannedTo }: ReplicaPage): NodePage {
    const nowMs = this.context.clock.wallMs();
    const alive = entries.filter(({ key, record }) => !isDead(record, nowMs) && !isReserved(key));
    return this.#pageOf(alive, scannedTo);
  }

  async #build({ keys, scannedTo }: MergedRange): Promise<NodePage> {
    const entries: KeyRecord[] = [];
    let bytes = 0;
    let last: Uint8Array | undefined;
    // The whole page uses one time for expiry. If the clock were set back in between, a key that was
    // skipped as expired could be needed after all, and only its header is here.
    const nowMs = this.context.clock.wallMs();
    for (let start = 0, end: number; start < keys.length && this.isInFlight; start = end) {
      end = this.#batchEnd(keys, start, nowMs);
      const batch = keys.slice(start, end);
      const records = await this.#recordsOf(batch, nowMs);
      for (const [i, { key }] of batch.entries()) {
        const record = records[i];
        if (record !== undefined && !isDead(record, nowMs) && !isReserved(key)) {
          const answered = this.request.keysOnly ? copyOf(headOf(record)) : record;
          const size = key.length + answered.length;
          const isFull = entries.length === this.request.limit || bytes + size > PAGE_BYTES;
          if (isFull && entries.length > 0) return this.#pageOf(entries, last);
          entries.push(new KeyRecord(key, answered));
          bytes += size;
        }
        last = key;
      }
    }
    return this.#pageOf(entries, scannedTo);
  }

  /** A page after which the scan resumes at `resumeAfter`; undefined if the range is finished. */
  #pageOf(entries: readonly KeyRecord[], resumeAfter: Uint8Array | undefined): NodePage {
    let newest: KeyRecord | undefined;
    for (const entry of entries) {
      if (newest === undefined || compareRecords(entry.record, newest.record) > 0) newest = entry;
    }
    if (newest !== undefined) this.context.observe(versionOf(newest.record));
    const token = resumeAfter === undefined ? NO_BYTES : encodeScanToken(this.#scope, resumeAfter);
    if (this.request.countOnly !== true) return { kind: 'page', entries, token };
    // The client's clock must pass the newest version, and its progress names the last key.
    const kept = entries.filter((entry, at) => entry === newest || at === entries.length - 1);
    return { kind: 'page', entries: kept, omitted: entries.length - kept.length, token };
  }

  /** Where the next batch of keys ends, so that few enough of them must be read again. */
  #batchEnd(keys: readonly MergedKey[], start: number, nowMs: number): number {
    let rereads = 0;
    let bytes = 0;
    for (let end = start; end < keys.length; end++) {
      const merged = keys[end] as MergedKey;
      if (!this.#needsReread(merged, nowMs)) continue;
      if (++rereads > REREADS_AT_ONCE || bytes >= PAGE_BYTES) return end;
      bytes += this.context.sizes?.sizeOf(merged.key) ?? 0;
    }
    return keys.length;
  }

  #needsReread({ key, agreed, whole, newest }: MergedKey, nowMs: number): boolean {
    // A reserved key is left out anyway, so damage to it must not fail the scan.
    if (isReserved(key)) return false;
    if (!agreed || newest === undefined || coversIntent(newest)) return true;
    return !whole && !this.request.keysOnly && !isDead(newest, nowMs);
  }

  /** The record to answer for each key, held by as many replicas as the level needs. */
  async #recordsOf(keys: readonly MergedKey[], nowMs: number): Promise<(Uint8Array | undefined)[]> {
    const records = keys.map(({ newest }) => newest);
    const rereads: Promise<void>[] = [];
    for (const [i, key] of keys.entries()) {
      if (this.#needsReread(key, nowMs)) rereads.push(this.#reread(key, records, i));
    }
    if (rereads.length > 0) await Promise.all(rereads);
    return records;
  }

  async #reread(
    { key, newest, corrupt }: MergedKey,
    records: (Uint8Array | undefined)[],
    index: number,
  ): Promise<void> {
    // This read may ask other replicas than the scan did. `minVersion` makes it find, and repair,
    // at least what the scan saw.
    const { context, request, deadlineMs, checked } = this;
    let answer = checked(await readKey(context, request, deadlineMs, key, versionBytesOf(newest)));
    if (answer.code === 'STALE')
      answer = checked(await readKey(context, request, deadlineMs, key, NO_BYTES));
    const { code, message, record } = answer;
    if (code === undefined) {
      records[index] = record;
      return;
    }
    const name = JSON.stringify(Buffer.from(key).toString('utf8'));
    const why = corrupt && code === 'NO_QUORUM' ? 'RECORD_CORRUPT' : code;
    throw new KvError(why, `key ${name}: ${message}`);
  }
}

/** The key after which a scan resumes. Throws INVALID_ARGUMENT if the token is not for this scan. */
export function lastKeyOf(scope: TokenScope, token: Uint8Array): Uint8Array {
  const last = decodeScanToken(scope, token);
  if (last !== undefined) return last;
  throw invalidArgument('token', 'belongs to another cluster, another range, or no page at all');
}

/** Whether a record, or its header, is a tombstone or has expired. */
function isDead(record: Uint8Array, nowMs: number): boolean {
  return isTombstone(record) || isExpired(record, nowMs);
}

/** A page from the first attempt. It is used again if another node of the cover failed. */
interface EarlierPage {
  readonly part: CoverPart;
  readonly page: ReplicaPage;
}

/** The page that this node sent for the same part in an earlier attempt. */
function pageFrom(earlier: readonly EarlierPage[], { member, partitions, whole }: CoverPart) {
  return earlier.find(
    ({ part }) =>
      part.member === member &&
      compareKeys(part.partitions, partitions) === 0 &&
      compareKeys(part.whole, whole) === 0,
  )?.page;
}

/** The version as 16 bytes, for use as a `minVersion`. */
function versionBytesOf(header: Uint8Array | undefined): Uint8Array {
  return header === undefined ? NO_BYTES : header.subarray(VERSION_AT, HEADER_BYTES);
}

const LATE = 'the scan did not finish its page before the deadline';
const NOTHING_LEFT: NodePage = { kind: 'page', entries: [], token: NO_BYTES };
const NO_PARTITIONS = emptyPartitionSet();

function scanFailure(code: ErrorCode, message: string): NodeFailure {
  return { kind: 'failure', code, outcome: 'none', message };
}

export function failureOf(error: unknown): NodeFailure {
  return error instanceof KvError
    ? scanFailure(error.code, error.message)
    : scanFailure('INTERNAL', String(error));
}
