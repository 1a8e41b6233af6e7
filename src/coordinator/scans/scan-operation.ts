import { copyBytes, NO_BYTES } from '../../core/bytes.js';
import { KvError, type ErrorCode } from '../../core/errors.js';
import { isExpired } from '../../core/records/expiry.js';
import { KeyRecord } from '../../core/records/key-record.js';
import { isReserved } from '../../core/reserved-keys.js';
import { compareKeys, type RangeBounds } from '../../core/scans/key-range.js';
import { emptyPartitionSet } from '../../core/cluster/partition-set.js';
import {
  compareRecords,
  HEADER_BYTES,
  extendedHeaderOf,
  isTombstone,
  VERSION_OFFSET,
  versionOf,
} from '../../core/records/record.js';
import type { CoverPart, ScanCover } from '../../core/scans/scan-cover.js';
import { MAX_PAGE_BYTES } from '../../core/limits.js';
import { matchesDigests } from '../../core/scans/scan-digest.js';
import {
  mergePages,
  type MergedKey,
  type MergedRange,
  type MergePage,
} from '../../core/scans/scan-merge.js';
import { carriesMissedIntent } from '../../core/transactions/intents/intent.js';
import type {
  NodeResponse,
  NodeFailure,
  NodePage,
  NodeScan,
  PageResponse,
} from '../../io/messages/link.js';
import {
  isReplicaFailure,
  type ReplicaFailure,
  type ReplicaPage,
  type ScanResponse,
} from '../../io/messages/peer.js';
import { nextTurn } from '../../io/ports/timers.js';
import { DEADLINE_PASSED } from '../../replica/failure.js';
import type { CoordinatorContext } from '../context.js';
import { InFlightRequest, MEMORY_LIMIT_MESSAGE } from '../in-flight.js';
import { EARLIER_INCARNATION } from '../responses.js';
import { hasLostData } from '../peers/incarnations.js';
import { requestParts, type PartBounds } from './page-parts.js';
import { PageRace } from './page-race.js';
import { PageRange } from './page-range.js';
import type { PeerState } from '../peers/peer-state.js';
import { readKey } from '../reads/read-operation.js';
import type { ScanPlans } from './scan-plan.js';

/** What one scan adds to the bytes in flight: the size of an ordinary page. */
const CHARGE_BYTES = 64 * 1024;
/** How many sets of nodes a scan tries before it fails. */
const MAX_ATTEMPTS = 2;
/** Maximum number of keys that are read again at once. Fewer if their records are large. */
const MAX_CONCURRENT_REREADS = 32;

/**
 * How a salvage scan reads a key again. A salvage scan exports the data of a cluster that can no
 * longer write. So the read needs only one replica that has the newest record, and returns an
 * intent without waiting for its transaction.
 */
const SALVAGE_READ = { level: 'ONE', keepsIntent: true, prefersStale: false } as const;

type FoundEntries = Pick<ReplicaPage, 'entries'> & Pick<MergedRange, 'scannedTo'>;
type Race = PageRace<MergedRange | ReplicaPage>;
type ReceivedPage = MergePage & ReplicaPage;
type PartFailure = { readonly peer: PeerState; readonly failure: ReplicaFailure };

/**
 * Coordinates the read of one page of a range scan.
 *
 * Keys are hashed to partitions, so a scan needs a *cover*: a set of nodes that together hold each
 * partition as many times as the consistency level requires. A *part* of the cover is one node with
 * its partitions. For each partition, one node sends full records, and the others send only
 * extended headers.
 *
 * A key is read again if its replicas differ, or if only its extended header arrived. That read
 * repairs the replicas, so a later scan never returns an older value.
 */
export class ScanOperation extends InFlightRequest {
  readonly bytes = CHARGE_BYTES;
  readonly response: Promise<PageResponse>;
  /**
   * Set while pages are awaited. If some nodes are slow, the race calls `#gather` again in
   * parallel, without those nodes. The first success wins.
   */
  #race: Race | undefined;
  #resolve: (response: PageResponse) => void = () => {};

  constructor(
    private readonly context: CoordinatorContext,
    /** Computes the covers for the current member list. */
    private readonly plans: ScanPlans,
    private readonly request: Omit<NodeScan, 'kind'>,
    readonly deadlineMs: number,
    /** Transforms the response for each key that is read again. */
    private readonly mapRereadResponse = (response: NodeResponse) => response,
  ) {
    super();
    this.response = new Promise((resolve) => {
      this.#resolve = resolve;
    });
  }

  start(): void {
    this.context.inFlight.add(this);
    this.#readPage().then(
      // A page that arrives after the deadline counts as a timeout. The record repair
      // (maintenance/record-repair.ts) relies on no read succeeding after its deadline.
      (page) =>
        this.context.clock.monotonicMs() < this.deadlineMs ? this.#finish(page) : this.expire(),
      (error: unknown) => this.#finish(toPageFailure(error)),
    );
  }

  override onTick(nowMs: number): void {
    this.#race?.onTick(nowMs);
  }

  expire(): void {
    this.#finish(buildScanFailure('TIMED_OUT', TIMEOUT_MESSAGE));
  }

  cancel(): void {
    this.#finish(buildScanFailure('CANCELLED', 'the caller canceled the scan'));
  }

  #finish(response: PageResponse): void {
    if (!this.isInFlight) return;
    this.context.inFlight.remove(this);
    this.#resolve(response);
  }

  async #readPage(): Promise<NodePage> {
    const { gte, lt, reverse, token } = this.request;
    const scope = { clusterId: this.context.clusterId, gte, lt, reverse };
    const range = new PageRange(scope, token, this.plans);
    if (range.lt.length > 0 && compareKeys(range.gte, range.lt) >= 0) return EMPTY_FINAL_PAGE;
    this.#race = new PageRace(this.context, (race, excluded) =>
      this.#gather(race, range, excluded),
    );
    const found = await this.#race.result;
    this.#race = undefined;
    // The result is either merged pages, or a single page that all other replicas confirmed.
    const { entries, scannedTo } =
      'keys' in found
        ? await this.#buildFromMergedRange(found)
        : this.#buildFromConfirmedPage(found);
    return this.#createPage(entries, range.encodeToken(entries, scannedTo));
  }

  /**
   * Requests pages from the nodes of a cover, without the `overdue` nodes, and merges them. If
   * nodes fail, it tries once more with a cover that excludes them.
   *
   * There is a shortcut for a *mirrored* cover, in which all nodes serve the same partitions, and
   * the first is this node. Only the first node sends a page, and the others send a digest of their
   * pages. If the digests match, the first page is returned as it is. Otherwise the others are
   * asked for extended headers, which does not count as a failed attempt.
   */
  async #gather(
    race: Race,
    range: RangeBounds,
    overdue: readonly PeerState[],
  ): Promise<MergedRange | ReplicaPage> {
    const excluded = new Map<PeerState, ErrorCode>(overdue.map((peer) => [peer, 'TIMED_OUT']));
    const { reverse, limit, keysOnly } = this.request;
    const earlierPages: EarlierPage[] = [];
    // Remember the current state, to detect a node that loses its data while the scan runs.
    const { version } = this.context.incarnations;
    let phase: 'digests' | 'headers' = 'digests';
    let earlierFailures: readonly PartFailure[] = [];
    for (let failedAttempts = 0; ;) {
      const cover = this.#chooseCover(range, excluded, earlierFailures);
      const useDigests = phase === 'digests' && cover.isMirrored;
      const responses = await requestParts(
        cover,
        { gte: range.gte, lt: range.lt, reverse, limit },
        this.context.keyGroups,
        (index, bounds) => this.#requestPart(race, cover, index, bounds, useDigests),
        (part) => findEarlierPage(earlierPages, part),
      );
      const { pages, failures } = this.#collectPages(cover, responses, version, earlierPages);
      if (failures.length > 0) {
        if (++failedAttempts === MAX_ATTEMPTS) throw buildAttemptsError(failures);
        for (const { peer, failure } of failures) excluded.set(peer, failure.code);
        earlierFailures = failures;
      } else if (useDigests && isFirstPageConfirmed(pages)) {
        return pages[0] as ReplicaPage;
      } else if (phase === 'digests' && pages.some(({ digest }) => digest !== undefined)) {
        phase = 'headers';
      } else {
        return mergePages(pages, cover.assigned, reverse, !keysOnly, this.context.keyGroups);
      }
    }
  }

  /**
   * Returns a cover without the `excluded` nodes. If none exists, it throws an error that also
   * describes the `failures` of the previous attempt.
   */
  #chooseCover(
    range: RangeBounds,
    excluded: ReadonlyMap<PeerState, ErrorCode>,
    failures: readonly PartFailure[],
  ): ScanCover {
    const nowMs = this.context.clock.monotonicMs();
    // A canceled scan has already responded, so its caller never sees this error.
    if (!this.isInFlight || nowMs >= this.deadlineMs)
      throw new KvError('TIMED_OUT', TIMEOUT_MESSAGE);
    try {
      return this.plans.getCover(range, this.request.level, this.request.zone, excluded, nowMs);
    } catch (error) {
      if (!(error instanceof KvError) || failures.length === 0) throw error;
      throw new KvError(error.code, `${error.message} (${describeFailures(failures)})`);
    }
  }

  /** Separates pages from failures, and keeps the pages that a later attempt can reuse. */
  #collectPages(
    cover: ScanCover,
    responses: readonly ScanResponse[],
    incarnationsVersion: number,
    earlierPages: EarlierPage[],
  ): { pages: ReceivedPage[]; failures: PartFailure[] } {
    const pages: ReceivedPage[] = [];
    const failures: PartFailure[] = [];
    for (const [index, page] of responses.entries()) {
      const part = cover.parts[index] as CoverPart;
      const peer = this.#peerOf(part);
      if (isReplicaFailure(page)) {
        failures.push({ peer, failure: page });
      } else if (hasLostData(this.context.incarnations, incarnationsVersion, peer)) {
        failures.push({ peer, failure: EARLIER_INCARNATION });
      } else {
        // `checked` lets the merge skip the checksums of records that did not cross the network.
        pages.push({ checked: peer.local, ...page });
        if (page.digest === undefined) earlierPages.push({ part, page });
      }
    }
    return { pages, failures };
  }

  #peerOf(part: CoverPart): PeerState {
    return this.plans.table.members[part.member] as PeerState;
  }

  async #requestPart(
    race: Race,
    { parts }: ScanCover,
    index: number,
    { gte, lt, reverse, limit, maxBytes }: PartBounds,
    useDigests: boolean,
  ): Promise<ScanResponse> {
    if (!this.isInFlight) return DEADLINE_PASSED;
    const { keysOnly, level, zone, salvage = false } = this.request;
    const part = parts[index] as CoverPart;
    const asDigest = useDigests && index > 0;
    // A digest must describe the same page that the first node sends, so it uses that node's
    // settings.
    const { fullRecordPartitions } = asDigest ? (parts[0] as CoverPart) : part;
    const peer = this.#peerOf(part);
    // Calls to other nodes are sent at the end of this event loop turn. Delay the local read until
    // the next turn, so that it does not hold them up.
    if (peer.local && parts.length > 1) await nextTurn(this.context.timers);
    const page = await race.scanReplica(
      peer,
      {
        // The bounds are copied field by field, because a spread took 3 % of a short scan's time.
        gte,
        lt,
        reverse,
        limit,
        maxBytes,
        partitions: part.partitions,
        // The partitions for which the node sends full records.
        whole: keysOnly ? NO_PARTITIONS : fullRecordPartitions,
        asDigest,
        // Below a majority, also of the zone, a replica waits only briefly for a stage.
        isBelowMajority:
          salvage ||
          (level !== 'QUORUM' &&
            level !== 'LOCAL_QUORUM' &&
            this.plans.table.routes.some((one) => one.isBelowMajority(level, zone))),
        // It may then return the records of committed stages that are not released yet.
        mayGoBack: true,
        traceparent: this.request.traceparent,
        placementVersion: this.plans.table.placement.version,
      },
      this.deadlineMs,
    );
    const entries = page.kind === 'page' ? page.entries : [];
    const bytes = entries.reduce((sum, { record }) => sum + record.length, 0);
    if (!this.context.inFlight.chargeBytes(this, bytes))
      this.#finish(buildScanFailure('OVERLOADED', MEMORY_LIMIT_MESSAGE));
    return page;
  }

  /** Whether the result includes a key. It omits reserved, expired and, by default, deleted keys. */
  #isListed(key: Uint8Array, record: Uint8Array, nowMs: number): boolean {
    if (isReserved(key)) return false;
    return isTombstone(record) ? this.request.withTombstones === true : !isExpired(record, nowMs);
  }

  /** Builds the result from a page on which all replicas agree. */
  #buildFromConfirmedPage({ entries, scannedTo }: ReplicaPage): FoundEntries {
    const nowMs = this.context.clock.wallMs();
    const listed = entries.filter(({ key, record }) => this.#isListed(key, record, nowMs));
    return { entries: listed, scannedTo };
  }

  /** Builds the result from merged pages. Keys that need it are read again, in batches. */
  async #buildFromMergedRange({ keys, scannedTo }: MergedRange): Promise<FoundEntries> {
    const entries: KeyRecord[] = [];
    let bytes = 0;
    let lastExaminedKey: Uint8Array | undefined;
    // Use one time for all expiry checks. Otherwise, if the clock were set back, a key whose value
    // was not fetched because it had expired could count as alive again.
    const nowMs = this.context.clock.wallMs();
    for (let start = 0, end: number; start < keys.length && this.isInFlight; start = end) {
      end = this.#findBatchEnd(keys, start, nowMs);
      const batch = keys.slice(start, end);
      const records = await this.#resolveRecords(batch, nowMs);
      for (const [i, { key }] of batch.entries()) {
        const record = records[i];
        if (record !== undefined && this.#isListed(key, record, nowMs)) {
          const returnedRecord = this.request.keysOnly
            ? copyBytes(extendedHeaderOf(record))
            : record;
          const size = key.length + returnedRecord.length;
          const isFull = entries.length === this.request.limit || bytes + size > MAX_PAGE_BYTES;
          if (isFull && entries.length > 0) return { entries, scannedTo: lastExaminedKey };
          entries.push(new KeyRecord(key, returnedRecord));
          bytes += size;
        }
        lastExaminedKey = key;
      }
    }
    return { entries, scannedTo };
  }

  #createPage(entries: readonly KeyRecord[], token: Uint8Array): NodePage {
    let newest: KeyRecord | undefined;
    for (const entry of entries) {
      if (newest === undefined || compareRecords(entry.record, newest.record) > 0) newest = entry;
    }
    if (newest !== undefined) this.context.observe(versionOf(newest.record));
    if (this.request.countOnly !== true) return { kind: 'page', entries, token };
    // A count returns only two entries: the newest, so that the client's clock advances past it,
    // and the last, so that the client can report its progress.
    const sample = entries.filter(
      (entry, index) => entry === newest || index === entries.length - 1,
    );
    return { kind: 'page', entries: sample, omitted: entries.length - sample.length, token };
  }

  /**
   * Returns the index at which the next batch of keys ends, limiting the number and size of its
   * rereads.
   */
  #findBatchEnd(keys: readonly MergedKey[], start: number, nowMs: number): number {
    let rereads = 0;
    let bytes = 0;
    for (let end = start; end < keys.length; end++) {
      const merged = keys[end] as MergedKey;
      if (!this.#needsReread(merged, nowMs)) continue;
      if (++rereads > MAX_CONCURRENT_REREADS || bytes >= MAX_PAGE_BYTES) return end;
      bytes += this.context.sizes.sizeOf(merged.key);
    }
    return keys.length;
  }

  #needsReread({ key, agreed, corrupt, isFullRecord, newest }: MergedKey, nowMs: number): boolean {
    // A reserved key is left out anyway, so damage to it must not fail the scan.
    if (isReserved(key)) return false;
    if (newest === undefined || corrupt) return true;
    if ((!agreed || carriesMissedIntent(newest)) && this.request.salvage !== true) return true;
    // Only an extended header arrived, but the caller needs the value.
    return !isFullRecord && !this.request.keysOnly && this.#isListed(key, newest, nowMs);
  }

  /**
   * Returns the record for each key, after ensuring that as many replicas hold it as the level
   * needs.
   */
  async #resolveRecords(
    keys: readonly MergedKey[],
    nowMs: number,
  ): Promise<(Uint8Array | undefined)[]> {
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
    // This read may call other replicas than the scan did. `minVersion` makes it find, and repair,
    // at least the version that the scan saw.
    const { context, request, deadlineMs, mapRereadResponse } = this;
    // A damaged record may have been the newest. In that case, even a salvage scan needs as many
    // replicas as its level requires.
    const firstRead = request.salvage && !corrupt ? { ...request, ...SALVAGE_READ } : request;
    let response = mapRereadResponse(
      await readKey(context, firstRead, deadlineMs, key, versionBytesOf(newest)),
    );
    // STALE means that no replica had that version, so accept whatever they hold now.
    if (response.code === 'STALE')
      response = mapRereadResponse(await readKey(context, request, deadlineMs, key, NO_BYTES));
    const { code, message, record } = response;
    if (code === undefined) {
      records[index] = record;
      return;
    }
    const name = JSON.stringify(Buffer.from(key).toString('utf8'));
    const errorCode = corrupt && code === 'NO_QUORUM' ? 'RECORD_CORRUPT' : code;
    throw new KvError(errorCode, `key ${name}: ${message}`);
  }
}

/** Whether the other nodes' digests allow the first page to be returned without a merge. */
function isFirstPageConfirmed(pages: readonly ReplicaPage[]): boolean {
  const [first, ...others] = pages as [ReplicaPage];
  // A plain write that carries an intent was accepted only because its replica had missed that
  // transaction's lock on the key. The write may never take effect, so it must go through the merge
  // and be read again.
  return (
    matchesDigests(first, others) &&
    !first.entries.some(({ record }) => carriesMissedIntent(record))
  );
}

function describeFailures(failures: readonly PartFailure[]): string {
  return failures.map(({ peer, failure }) => `${peer.nodeId} ${failure.message}`).join(', ');
}

function buildAttemptsError(failures: readonly PartFailure[]): KvError {
  const isShed = failures.some(({ failure }) => failure.code === 'OVERLOADED');
  const code = isShed ? 'OVERLOADED' : 'NO_QUORUM';
  return new KvError(code, `two attempts failed: ${describeFailures(failures)}`);
}

/** A page from an earlier attempt, which is reused if the next cover has the same part. */
interface EarlierPage {
  readonly part: CoverPart;
  readonly page: ReplicaPage;
}

/** Returns the page that a node sent for the same part in an earlier attempt, if any. */
function findEarlierPage(
  earlier: readonly EarlierPage[],
  { member, partitions, fullRecordPartitions }: CoverPart,
) {
  return earlier.find(
    ({ part }) =>
      part.member === member &&
      compareKeys(part.partitions, partitions) === 0 &&
      compareKeys(part.fullRecordPartitions, fullRecordPartitions) === 0,
  )?.page;
}

/** Returns the version as 16 bytes, for use as a `minVersion`. */
function versionBytesOf(header: Uint8Array | undefined): Uint8Array {
  return header === undefined ? NO_BYTES : header.subarray(VERSION_OFFSET, HEADER_BYTES);
}

const TIMEOUT_MESSAGE = 'the scan did not finish its page before the deadline';
const EMPTY_FINAL_PAGE: NodePage = { kind: 'page', entries: [], token: NO_BYTES };
const NO_PARTITIONS = emptyPartitionSet();

function buildScanFailure(code: ErrorCode, message: string): NodeFailure {
  return { kind: 'failure', code, outcome: 'none', message };
}

/** Converts a thrown error to the failure response of a page request. */
export function toPageFailure(error: unknown): NodeFailure {
  return error instanceof KvError
    ? buildScanFailure(error.code, error.message)
    : buildScanFailure('INTERNAL', String(error));
}
