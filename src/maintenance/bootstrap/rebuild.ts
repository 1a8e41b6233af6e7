// Copies data to a replica that has lost it (bootstrap.ts), or that gains partitions in a
// membership change (members/partition-transfer.ts). The replicas that it copies from are called
// sources.
//
// Besides records, the replica must restore its Paxos promises and its horizons. Both are suspended
// during the rebuild, so that the replica accepts every copy, and are adopted from the sources at
// the end. A ballot lease in a record acts as a promise too.

import { NO_BYTES, toLatin1 } from '../../core/bytes.js';
import { KvError } from '../../core/errors.js';
import { MAX_SCAN_LIMIT } from '../../core/limits.js';
import {
  HORIZON_STATE_BYTES,
  isAtOrBelow,
  mergeHorizons,
  NO_HORIZON,
  NO_HORIZONS,
  readHorizons,
  type HorizonState,
} from '../../core/records/horizon.js';
import { compareKeys, keyAfter } from '../../core/scans/key-range.js';
import { encodeLastLeasedBallot, leaseRefuses } from '../../core/paxos/ballot-lease.js';
import {
  addPartition,
  allPartitions,
  countPartitions,
  emptyPartitionSet,
  toPartitionSet,
  listPartitions,
  difference,
  type PartitionSet,
} from '../../core/cluster/partition-set.js';
import { PARTITIONS } from '../../core/cluster/placement.js';
import { encodeRecord, hasIntent, versionOf } from '../../core/records/record.js';
import { successorOf } from '../../core/records/version.js';
import {
  isReplicaFailure,
  type Peer,
  type ReplicaFailure,
  type ReplicaPage,
  type ApplyResponse,
  type ApplyCall,
  type ScanResponse,
} from '../../io/messages/peer.js';
import type { RpcRequest } from '../../io/messages/peer-rpcs.js';
import { StoreError } from '../../io/ports/store.js';
import { nextTurn, sleep } from '../../io/ports/timers.js';
import type { LocalReplica } from '../../replica/local-replica.js';
import type { BlockedReason } from '../loop.js';
import { Pacer } from '../pace.js';
import { runExchange, type PartitionDifference } from '../anti-entropy/exchange.js';
import type { KeyDifference } from '../anti-entropy/key-difference.js';
import { MissedIntents } from './missed-intents.js';
import { PERSISTENT_DAMAGE_ADVICE } from '../record-repair.js';
import type { SystemPorts } from '../../io/ports/system-ports.js';
import { hashKey, type KeyHash } from '../../core/cluster/key-groups.js';

/**
 * The size of a scan page: large enough to keep the overhead low, and small enough that the source
 * can serve other requests between pages.
 */
const PAGE_ENTRIES = 4_096;
const PAGE_BYTES = 1024 * 1024;
/** Pages grow with the round-trip time, but must fit in one network message. */
const MAX_PAGE_BYTES = 3 * 1024 * 1024;
/**
 * The fraction of the page size that is used while serving requests, which wait while a page is
 * read and sent.
 */
const BUSY_PAGE_FRACTION = 1 / 4;
/**
 * The number of pages that are applied concurrently, or fewer if latency has made the pages larger.
 * Together, their records fill the group commits and still fit in the write queue.
 */
const MAX_CONCURRENT_PAGES = 3;
const CALL_TIMEOUT_MS = 10_000;
/** The time limit for comparing with one source, including the copies. */
const COMPARE_TIMEOUT_MS = 10 * 60_000;
/**
 * The pause before retrying a source that is comparing with another node or building its hash
 * trees.
 */
const BUSY_PAUSE_MS = 50;

const MALFORMED = 'it sent tombstone GC horizons that cannot be read';

export interface RebuildPorts extends Pick<SystemPorts, 'clock' | 'timers'> {
  /** The local replica, which serves no requests for the data that is being rebuilt. */
  readonly self: Peer;
  readonly keyGroups: boolean;
  readonly horizons: Pick<LocalReplica['horizons'], 'suspend' | 'adopt'>;
  readonly promises: Pick<LocalReplica['promiseTransfer'], 'openRecords' | 'suspend' | 'adopt'>;
  /** `sweeper.rebuild` recomputes the local key index and hash trees from the records on disk. */
  readonly sweeper: Pick<LocalReplica['sweeper'], 'rebuild'>;
  readonly placementVersion: () => number;
  /** Set if only some partitions are rebuilt, while the node serves the others. */
  readonly part?: {
    readonly partitions: PartitionSet;
    /** The partitions that are only compared, and not copied in pages first. */
    readonly skipBulkCopy: PartitionSet;
    /** Throttles the copying in favor of requests. Undefined for full speed. */
    readonly pace: Pacer | undefined;
    /**
     * The number of sources that are copied in parallel. Pages shrink by this factor, to fit in the
     * write queue.
     */
    readonly concurrentSources?: number;
  };
}

/** A record that this replica holds, and the sources that lack it. */
interface LocalRecord {
  readonly key: Uint8Array;
  readonly header: Uint8Array;
  readonly missingFrom: Set<string>;
}

/**
 * One rebuild:
 *
 * 1. The constructor suspends the local horizons and promises.
 * 2. The caller calls {@link copyFrom} for each source. It reads the source's promises, then its
 *    records, then its horizons.
 * 3. Records are copied in two passes. `#copyPages` bulk-copies the empty partitions in scan pages.
 *    `#compare` then uses hash trees to find and copy whatever still differs.
 * 4. {@link finish} deletes the local records that were deleted elsewhere, and adopts the sources'
 *    horizons and promises.
 */
export class Rebuild {
  /**
   * Partitions that need no bulk copy, because they were not empty at the start or have been
   * copied.
   */
  #skipBulkCopy: PartitionSet | undefined;
  /**
   * The progress of the bulk copy, so that it can resume after a failure. `next` is the first key
   * that is not yet known to be stored.
   */
  #bulkCopyProgress: { readonly partitions: PartitionSet; next: Uint8Array } | undefined;

  /** The highest horizons that any source reported, by partition. */
  readonly #horizons: (HorizonState | undefined)[] = [];
  /**
   * The ballots that the sources have promised, including those implied by a ballot lease in a
   * record.
   */
  readonly #promises: { readonly key: Uint8Array; readonly ballot: Uint8Array }[] = [];
  /** How many sources have been copied completely, by partition. */
  readonly #sourceCounts = new Uint8Array(PARTITIONS);
  /**
   * Records that a source lacks, by partition and key. There are few, unless many keys were deleted
   * after this folder was saved.
   */
  readonly #localOnlyRecords: (Map<string, LocalRecord> | undefined)[] = [];
  /** Preserves the transaction intents (provisional writes) that newer copies would overwrite. */
  readonly #missedIntents: MissedIntents;
  readonly #pace: Pacer;

  constructor(
    private readonly ports: RebuildPorts,
    private readonly signal: AbortSignal,
  ) {
    this.#missedIntents = new MissedIntents(ports);
    // A pacer pauses the copying while the node is busy with requests. The default one is never
    // busy, so it only estimates the round-trip time.
    this.#pace =
      ports.part?.pace ??
      new Pacer(ports.clock, ports.timers, /* isBusy */ () => false, /* pauseRatio */ 0);
    this.#skipBulkCopy = ports.part?.skipBulkCopy;
    ports.horizons.suspend(ports.part?.partitions);
    ports.promises.suspend(ports.part?.partitions);
  }

  /**
   * Copies the partitions from one source. If it returns a reason why it is blocked, it can be
   * called again.
   *
   * After success, everything that `source` held in these partitions when the call began is on disk
   * here, or something newer is.
   */
  async copyFrom(source: Peer, partitions: PartitionSet): Promise<BlockedReason | undefined> {
    this.#pace.resetRoundTrip();
    // The three steps run in order, and the first one that returns a problem ends the attempt.
    const problem =
      // Promises must be read before records. A promise that is released in between has been
      // replaced by a record, which is then read.
      (await this.#readPromises(source, partitions)) ??
      (await this.#copyRecords(source, partitions)) ??
      // Horizons must be read after records. Any tombstone that was missing by then lies at or
      // below these horizons.
      (await this.#readHorizons(source, partitions));
    if (problem !== undefined) return problem;
    this.#missedIntents.recordSourceCopied(source, partitions);
    for (const partition of listPartitions(partitions)) {
      this.#sourceCounts[partition] = (this.#sourceCounts[partition] ?? 0) + 1;
    }
    return undefined;
  }

  /**
   * Prefetches only the records, which shortens a later rebuild. These copies do not count toward
   * the rebuild.
   */
  prefetch(source: Peer, partitions: PartitionSet): Promise<BlockedReason | undefined> {
    this.#pace.resetRoundTrip();
    return this.#copyRecords(source, partitions);
  }

  /**
   * Ends the rebuild after the last source.
   *
   * A record that only this replica holds, at or below the horizon, was deleted on the others, and
   * its tombstone is gone. It must not come back, so it is deleted here too. Then this replica
   * adopts the horizons and promises of its sources.
   */
  async finish(partitions = allPartitions()): Promise<BlockedReason | undefined> {
    const partitionHorizons = listPartitions(partitions).map((partition) => ({
      partition,
      horizons: this.#horizons[partition] ?? NO_HORIZONS,
    }));
    const deleted = partitionHorizons.flatMap(({ partition, horizons }) =>
      [...(this.#localOnlyRecords[partition]?.values() ?? [])].filter((local) => {
        const isMissingFromAll = local.missingFrom.size >= (this.#sourceCounts[partition] ?? 0);
        return isMissingFromAll && isAtOrBelow(local.header, horizons.committed);
      }),
    );
    // Each deleted record is overwritten by a tombstone of the same version. A tombstone wins that
    // tie, and the horizon later removes it from disk. The exception is a record with a transaction
    // intent, which could win the tie, so its tombstone gets the next version.
    const tombstones = deleted.map(({ key, header }) => {
      const version = hasIntent(header) ? successorOf(versionOf(header)) : versionOf(header);
      return { key, record: encodeRecord(key, { version, tombstone: true, value: NO_BYTES }) };
    });
    try {
      const merged = await this.#missedIntents.buildMergedRecords(partitions);
      const failure = await this.#applyAll([...tombstones, ...merged]);
      if (failure !== undefined) return { blocked: failure.message };
      await Promise.all(
        partitionHorizons.map(({ partition, horizons }) =>
          this.ports.horizons.adopt(partition, horizons),
        ),
      );
      // A record below a promised ballot is normally marked as in doubt. That is unnecessary if the
      // partition has only one other replica: every round needs both replicas, so the source has
      // seen every round. After a membership change, earlier rounds may have had other replicas, so
      // a partial rebuild (`part`) always marks such records.
      const mayBeInDoubt = (partition: number): boolean =>
        this.ports.part !== undefined || this.#sourceCounts[partition] !== 1;
      await this.ports.promises.adopt(this.#promises, mayBeInDoubt, partitions);
      return undefined;
    } catch (error) {
      if (!(error instanceof KvError)) throw error;
      return { blocked: error.message };
    }
  }

  async #copyRecords(source: Peer, partitions: PartitionSet): Promise<BlockedReason | undefined> {
    this.#skipBulkCopy ??= await this.#findPartitionsWithData();
    const withData = this.#skipBulkCopy;
    if (withData === undefined) return { blocked: 'the data folder of this node cannot be read' };
    const emptyPartitions = difference(partitions, withData);
    // Without a bulk copy, the comparison does all the work, so it stays throttled for longer.
    if (countPartitions(emptyPartitions) === 0)
      return this.#compare(source, partitions, COMPARE_TIMEOUT_MS);
    const startedAtMs = this.ports.clock.monotonicMs();
    const blockedReason = await this.#copyPages(source, emptyPartitions);
    if (blockedReason !== undefined) return blockedReason;
    for (const partition of listPartitions(emptyPartitions)) addPartition(withData, partition);
    // Throttle the comparison for as long as the bulk copy took.
    return this.#compare(source, partitions, this.ports.clock.monotonicMs() - startedAtMs);
  }

  async #readHorizons(source: Peer, partitions: PartitionSet): Promise<BlockedReason | undefined> {
    const deadlineMs = this.ports.clock.monotonicMs() + CALL_TIMEOUT_MS;
    const request = { partitions, placementVersion: this.ports.placementVersion() };
    const response = await source.callRpc('horizons', request, deadlineMs);
    if (isReplicaFailure(response)) return blockedBy(source, response.message);
    const partitionList = listPartitions(partitions);
    if (response.horizons.length !== partitionList.length * HORIZON_STATE_BYTES)
      return blockedBy(source, MALFORMED);
    for (const [index, partition] of partitionList.entries()) {
      const horizons = readHorizons(response.horizons, index * HORIZON_STATE_BYTES);
      this.#horizons[partition] = mergeHorizons(this.#horizons[partition] ?? NO_HORIZONS, horizons);
    }
    return undefined;
  }

  async #readPromises(source: Peer, partitions: PartitionSet): Promise<BlockedReason | undefined> {
    // Promises are listed in pages, in key order. An empty `after` requests the first page, and
    // undefined means that the last page has been read.
    let after: Uint8Array | undefined = NO_BYTES;
    while (after !== undefined) {
      const sentAtMs = this.ports.clock.monotonicMs();
      const placementVersion = this.ports.placementVersion();
      const request: RpcRequest<'promises'> = { partitions, after, placementVersion };
      const response = await source.callRpc('promises', request, sentAtMs + CALL_TIMEOUT_MS);
      if (isReplicaFailure(response)) return blockedBy(source, response.message);
      this.#pace.recordResponse(sentAtMs);
      for (const [i, ballot] of response.ballots.entries()) {
        const key = Uint8Array.from(response.keys[i] as Uint8Array);
        this.#promises.push({ key, ballot: Uint8Array.from(ballot) });
      }
      after = response.more ? response.keys.at(-1) : undefined;
    }
    return undefined;
  }

  /**
   * Returns the partitions that hold data, or undefined if the disk cannot be read. The result is
   * all or none, because a folder with any data has some in nearly every partition.
   *
   * If there is data, the index is also rebuilt from the records. A damaged log may have lost an
   * index entry but not its record. The comparison would miss such a record, and keep it even if it
   * was deleted.
   */
  async #findPartitionsWithData(): Promise<PartitionSet | undefined> {
    const all = allPartitions();
    // Scan the local replica from the first key, for a single entry.
    const page = await this.#fetchPage(this.ports.self, NO_BYTES, all, /* limit */ 1);
    if (isReplicaFailure(page)) return undefined;
    const isEmpty =
      page.entries.length === 0 && page.corrupt.length === 0 && page.scannedTo === undefined;
    if (isEmpty) return emptyPartitionSet();
    try {
      await this.ports.sweeper.rebuild(this.signal);
      return all;
    } catch (error) {
      if (error instanceof KvError || error instanceof StoreError) return undefined;
      throw error;
    }
  }

  /**
   * Runs a hash tree comparison, which copies what was written during the bulk copy.
   *
   * It is throttled only for the first `pacedMs`, which after a bulk copy is the duration of that
   * copy. A throttled comparison that takes longer is slower than the incoming writes, and would
   * never catch up.
   */
  async #compare(
    source: Peer,
    partitions: PartitionSet,
    pacedMs: number,
  ): Promise<BlockedReason | undefined> {
    const { clock, timers, part } = this.ports;
    const pace = part?.pace;
    const pacedUntilMs = clock.monotonicMs() + (pace ? pacedMs : 0);
    for (;;) {
      const result = await runExchange(this.ports, source, partitions, {
        deadlineMs: Math.max(clock.monotonicMs(), pacedUntilMs) + COMPARE_TIMEOUT_MS,
        onlyPulls: true,
        recheckMs: 0,
        // Half-length digests can collide, and nothing may be missed here.
        exact: true,
        busy: () => clock.monotonicMs() < pacedUntilMs && pace?.busy === true,
        onDifference: (partition, differing) =>
          this.#recordDifference(source, partition, differing),
        signal: this.signal,
      });
      // A complete comparison has a `reason` only if part of a disk was unreadable.
      if (result.end === 'complete') {
        if (result.reason !== undefined) return { blocked: result.reason };
        const corruptCount = result.differences.reduce((sum, { corrupt }) => sum + corrupt, 0);
        if (corruptCount > 0)
          return {
            blocked: `${source.nodeId} or this node has damaged records (${corruptCount}); ${PERSISTENT_DAMAGE_ADVICE}`,
          };
        return this.#copyInDoubtRecords(source, result.differences);
      }
      // A throttled comparison missed its deadline. Retry here, unthrottled by now. A retry by the
      // caller would be throttled again.
      if (result.end === 'late' && pace !== undefined) continue;
      // The reason of a failure names the node that has failed, which may be this one.
      if (result.end === 'failed') return { blocked: result.reason ?? result.end };
      if (result.end !== 'busy' && result.end !== 'not-ready')
        return blockedBy(source, result.reason ?? result.end);
      // The source is comparing with another node, or is still building its hash trees.
      await sleep(timers, BUSY_PAUSE_MS);
    }
  }

  /**
   * Copies the partitions in which the comparison could not copy some records, because the source
   * refuses to read records that are in doubt.
   *
   * Scan pages do include such records, and this replica accepts them because its promises are
   * suspended. Adopting the source's promises later puts them in doubt here too. Waiting for a
   * Paxos round to settle them would not work: with two replicas, the round needs this one.
   */
  async #copyInDoubtRecords(
    source: Peer,
    differences: readonly PartitionDifference[],
  ): Promise<BlockedReason | undefined> {
    const inDoubt = differences.filter(({ rejected }) => rejected > 0).map((one) => one.partition);
    if (inDoubt.length === 0) return undefined;
    return this.#copyPages(source, toPartitionSet(inDoubt));
  }

  /**
   * Records what {@link finish} must know about a key on which this replica and the source differ:
   *
   * - The older record has an intent, which the newer record may overwrite.
   * - Only this replica has a record, so the key may have been deleted on the others.
   * - The older record has a ballot lease that would reject the newer one. This replica may have
   *   held that lease before it lost data, so it is restored as a promise.
   */
  #recordDifference(source: Peer, partition: number, differing: KeyDifference): void {
    const { key, winner, header, olderHeader } = differing;
    if (olderHeader !== undefined && hasIntent(olderHeader)) this.#missedIntents.trackKey(key);
    if (olderHeader === undefined) {
      if (winner !== 'own') return;
      const records = (this.#localOnlyRecords[partition] ??= new Map<string, LocalRecord>());
      const name = toLatin1(key);
      const local = records.get(name) ?? {
        key: Uint8Array.from(key),
        header: Uint8Array.from(header),
        missingFrom: new Set(),
      };
      local.missingFrom.add(source.nodeId);
      records.set(name, local);
    } else if (leaseRefuses(olderHeader, header)) {
      this.#promises.push({
        key: Uint8Array.from(key),
        ballot: encodeLastLeasedBallot(olderHeader),
      });
    }
  }

  /** Bulk-copies partitions in key order. Each page is applied while the next ones are fetched. */
  async #copyPages(source: Peer, partitions: PartitionSet): Promise<BlockedReason | undefined> {
    // Resume an interrupted copy only if it was for the same partitions. A partition set is a byte
    // array, so `compareKeys` can compare two sets.
    if (
      this.#bulkCopyProgress === undefined ||
      compareKeys(this.#bulkCopyProgress.partitions, partitions) !== 0
    ) {
      this.#bulkCopyProgress = { partitions, next: NO_BYTES };
    }
    const progress = this.#bulkCopyProgress;
    const fetchPage = (gte: Uint8Array) => this.#fetchPage(source, gte, partitions, PAGE_ENTRIES);
    // The pages that are being applied, oldest first. `next` is where to resume once a page is
    // stored.
    const inFlight: {
      readonly applied: Promise<ReplicaFailure | undefined>;
      readonly next: Uint8Array;
    }[] = [];
    const awaitOldest = async (): Promise<BlockedReason | undefined> => {
      const first = inFlight.shift();
      const failure = await first?.applied;
      if (failure === undefined && first !== undefined) progress.next = first.next;
      return failure && blockedBy(this.ports.self, failure.message);
    };
    let nextPage: ReturnType<typeof fetchPage> | undefined = fetchPage(progress.next);
    while (nextPage !== undefined) {
      const page: ScanResponse = await nextPage;
      if (isReplicaFailure(page)) return blockedBy(source, page.message);
      // Records that the source can't read are reported by the comparison. `scannedTo` is the last
      // key that the source has read, and is undefined on the last page.
      const scannedTo: Uint8Array | undefined = page.scannedTo;
      const pause = this.#pace.pauseIfDue();
      if (pause !== undefined) await pause;
      const next: Uint8Array = scannedTo === undefined ? progress.next : keyAfter(scannedTo);
      nextPage = scannedTo === undefined || this.signal.aborted ? undefined : fetchPage(next);
      // Yield so that the next request is sent first, and the source reads while this page is
      // checked.
      await nextTurn(this.ports.timers);
      // `latencyScale` is the factor by which pages are enlarged for a distant source.
      const isFull = inFlight.length >= MAX_CONCURRENT_PAGES / this.#pace.latencyScale;
      const failure = isFull ? await awaitOldest() : undefined;
      if (failure !== undefined) return failure;
      inFlight.push({ applied: this.#applyAll(page.entries), next });
    }
    while (inFlight.length > 0) {
      const failure = await awaitOldest();
      if (failure !== undefined) return failure;
    }
    this.#bulkCopyProgress = undefined;
    return undefined;
  }

  async #fetchPage(
    peer: Peer,
    gte: Uint8Array,
    partitions: PartitionSet,
    limit: number,
  ): Promise<ScanResponse> {
    const { clock, placementVersion } = this.ports;
    // The pacer keeps the fastest ping, so that a slow first one does not permanently inflate the
    // round-trip time.
    this.#pace.recordRoundTrip(peer.roundTripMs);
    const sizeFactor = (this.#pace.busy ? BUSY_PAGE_FRACTION : 1) * this.#pace.latencyScale;
    const maxBytes = Math.min(PAGE_BYTES * sizeFactor, MAX_PAGE_BYTES);
    const concurrentSources = this.ports.part?.concurrentSources ?? 1;
    // An empty `lt` means no upper bound. `whole` selects the partitions for which full records are
    // returned, including their values.
    return peer.scan(
      {
        gte,
        lt: NO_BYTES,
        reverse: false,
        limit: Math.ceil(Math.min(limit * sizeFactor, MAX_SCAN_LIMIT) / concurrentSources),
        maxBytes: Math.ceil(maxBytes / concurrentSources),
        partitions,
        whole: partitions,
        asDigest: false,
        // The scan need not wait for stages, because the `promises` RPC has waited for those that
        // matter. `isBelowMajority` makes the source wait only briefly.
        isBelowMajority: true,
        placementVersion: placementVersion(),
      },
      // A distant link may also have little bandwidth, so a larger page gets more time.
      clock.monotonicMs() + CALL_TIMEOUT_MS * Math.max(maxBytes / PAGE_BYTES, 1),
    );
  }

  /** Resolves when all entries are on disk. Returns a failure if there was one. */
  async #applyAll(entries: ReplicaPage['entries']): Promise<ReplicaFailure | undefined> {
    if (entries.length === 0) return undefined;
    const { self, clock } = this.ports;
    const deadlineMs = clock.monotonicMs() + CALL_TIMEOUT_MS;
    const placementVersion = this.ports.placementVersion();
    return new Promise((resolve) => {
      let remaining = entries.length;
      let failure: ReplicaFailure | undefined;
      const onApplied = (_slot: number, response: ApplyResponse): void => {
        if (isReplicaFailure(response)) failure = response;
        if (--remaining === 0) resolve(failure);
      };
      const shared = { deadlineMs, placementVersion, onApplied };
      // The responses need not be told apart, so every call has the slot 0.
      for (const { key, record } of entries)
        self.apply(buildCopyCall(key, hashKey(key, this.ports.keyGroups), record, shared), 0);
    });
  }
}

function blockedBy({ nodeId }: Peer, reason: string): BlockedReason {
  return { blocked: `${nodeId}: ${reason}` };
}

/**
 * Builds the call that stores a copy on a replica that is being filled. It carries no horizon,
 * because that replica's horizons are suspended.
 */
export function buildCopyCall(
  key: Uint8Array,
  keyHash: KeyHash,
  record: Uint8Array,
  shared: Pick<ApplyCall, 'deadlineMs' | 'placementVersion' | 'onApplied'>,
): ApplyCall {
  return {
    key,
    keyHash,
    record,
    source: 'copy',
    horizon: NO_HORIZON,
    traceparent: NO_BYTES,
    deadlineMs: shared.deadlineMs,
    placementVersion: shared.placementVersion,
    onApplied: shared.onApplied,
  };
}

/** Returns the ports of a rebuild that come from the local replica. */
export function replicaRebuildPorts(replica: LocalReplica) {
  const { whileRebuilding: self, horizons, sweeper, promiseTransfer: promises } = replica;
  return { self, horizons, sweeper, promises, keyGroups: replica.keyGroups };
}
