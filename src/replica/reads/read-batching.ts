// Serves a replica's single-key reads. A read requests either the whole record or only its header
// (digest, flags and version).
//
// A response also carries the partition's tombstone GC horizon. It *hides* the tombstones and
// expired values that it has passed, which are reported as absent. An empty horizon means that the
// partition has none.

import { SMALL_BYTES } from '../../core/byte-budget.js';
import { copyBytes, copyToBuffer } from '../../core/bytes.js';
import { isAtOrBelow, isHidden } from '../../core/records/horizon.js';
import { partitionOf } from '../../core/cluster/placement.js';
import { hasExpiry, headerOf } from '../../core/records/record.js';
import type { Clock } from '../../io/ports/clock.js';
import type { ReadResponse, ReadCall, ReplicaFailure } from '../../io/messages/peer.js';
import { StoreError, type Store } from '../../io/ports/store.js';
import type { Timers } from '../../io/ports/timers.js';
import { CORRUPT, describeStoreError, DEADLINE_PASSED, refused, STOPPING } from '../failure.js';
import type { HorizonTable } from '../store/horizon-table.js';
import type { KnownRecords } from '../commit/known-records.js';
import { recordKey } from '../store/layout.js';
import { lookUp, type Lookup } from '../store/lookup.js';

/** The maximum number of keys in one store read. Fewer are read if their records are large. */
const MAX_GROUP_KEYS = 1_024;
/** The maximum number of concurrent store reads. A large store spreads each over its threads. */
const MAX_GROUPS_IN_FLIGHT = 2;
/** The maximum number of queued reads. */
const MAX_WAITING = 16_384;

const OVERLOADED = refused('OVERLOADED', 'too many reads are waiting for the disk of this replica');
const ABSENT: ReadResponse = { kind: 'absent' };

type RequestedPart = 'record' | 'header';

interface QueuedRead {
  readonly call: ReadCall;
  readonly key: Uint8Array;
  /** The number that the caller uses to match the response. */
  readonly slot: number;
  readonly part: RequestedPart;
}

/**
 * Lets all reads that arrive in one turn of the event loop share one store read. Reads see only
 * synced records, because the store exposes a batch only after its sync.
 */
export class ReadBatching {
  #pending: QueuedRead[] = [];
  #isScheduled = false;
  #groupsInFlight = 0;
  #stopping = false;
  #onIdle: (() => void) | undefined;
  /** How often a stored record failed its checksum when it was read. */
  corrupt = 0;

  constructor(
    private readonly store: Store,
    private readonly clock: Clock,
    private readonly timers: Timers,
    private readonly horizons: HorizonTable,
    private readonly knownRecords: KnownRecords,
  ) {}

  /**
   * Queues a read. It gets exactly one response, and never synchronously. If a failure is returned
   * instead, the read was not queued, and the caller must respond to it.
   */
  read(call: ReadCall, slot: number, part: RequestedPart): ReplicaFailure | undefined {
    if (this.#stopping) return STOPPING;
    if (this.#pending.length >= MAX_WAITING) return OVERLOADED;
    this.#pending.push({ call, key: call.key, slot, part });
    this.#scheduleGroup();
    return undefined;
  }

  /** Stops accepting reads, and resolves when all accepted ones have their responses. */
  async stop(): Promise<void> {
    this.#stopping = true;
    if (this.#isIdle) return;
    await new Promise<void>((resolve) => {
      this.#onIdle = resolve;
    });
  }

  get #isIdle(): boolean {
    return this.#groupsInFlight === 0 && this.#pending.length === 0;
  }

  /**
   * Schedules a group for the next event loop turn. If too many groups are in flight, it does
   * nothing: the next group to finish calls this again.
   */
  #scheduleGroup(): void {
    if (this.#isScheduled || this.#groupsInFlight >= MAX_GROUPS_IN_FLIGHT) return;
    this.#isScheduled = true;
    this.timers.turn(() => {
      this.#isScheduled = false;
      const group = this.#respondFromMemory(this.#takeGroup());
      if (group.length > 0) void this.#readGroup(group);
      else this.#proceed();
    });
  }

  /**
   * Removes as many pending reads from the queue as fit the key and memory limits of one store
   * read.
   */
  #takeGroup(): QueuedRead[] {
    const group = this.#pending;
    const end = this.knownRecords.findReadEnd(group, 0, Math.min(group.length, MAX_GROUP_KEYS));
    this.#pending = end === group.length ? [] : group.splice(end);
    return group;
  }

  async #readGroup(group: readonly QueuedRead[]): Promise<void> {
    this.#groupsInFlight += 1;
    this.#proceed();
    // `changeSeq` counts changes to records. With its value from before the read, `knownRecords`
    // can tell whether a write overlapped the read.
    const { changeSeq } = this.knownRecords;
    const found = await this.#lookUp(group);
    this.#groupsInFlight -= 1;
    for (let i = 0; i < group.length; i++) {
      const { call, slot, part } = group[i] as QueuedRead;
      call.onRead(slot, this.#verifyAndBuildResponse(call, found[i], part, changeSeq));
    }
    this.#proceed();
  }

  /** Schedules the next group, or reports that no read is left. */
  #proceed(): void {
    if (this.#pending.length > 0) this.#scheduleGroup();
    else if (this.#isIdle) this.#onIdle?.();
  }

  /**
   * Reads the group's keys. A response must carry the record and its partition's committed
   * tombstone GC horizon as of the same instant. So if a partition's horizon was committed during
   * the read, its keys are read again. One store read covers all affected partitions, because
   * tombstone GC commits many horizons in a row.
   */
  async #lookUp(group: readonly QueuedRead[]): Promise<Lookup[]> {
    const storeKeys = group.map(({ key }) => recordKey(key));
    // `commits` counts the horizons that have been committed, in all partitions.
    let checkedCommits = this.horizons.commits;
    const found = await lookUp(this.store, storeKeys);
    while (this.horizons.commits !== checkedCommits) {
      const previousCommits = checkedCommits;
      checkedCommits = this.horizons.commits;
      const outdated = group.flatMap(({ call }, i) =>
        this.horizons.isCommittedSince(partitionOf(call.keyHash), previousCommits) ? [i] : [],
      );
      if (outdated.length === 0) break;
      const again = await lookUp(
        this.store,
        outdated.map((i) => storeKeys[i] as Buffer),
      );
      for (const [position, i] of outdated.entries()) found[i] = again[position];
    }
    return found;
  }

  /** Responds to the reads that have timed out or can be served from memory. Returns the others. */
  #respondFromMemory(group: readonly QueuedRead[]): QueuedRead[] {
    const nowMs = this.clock.monotonicMs();
    const remaining: QueuedRead[] = [];
    for (const read of group) {
      const { call, slot, part } = read;
      if (call.deadlineMs <= nowMs) {
        call.onRead(slot, DEADLINE_PASSED);
        continue;
      }
      const cached = this.#findInMemory(call, part);
      if (cached !== undefined || this.knownRecords.isAbsent(call.key, call.keyHash))
        call.onRead(slot, this.buildResponse(call, cached, part));
      else remaining.push(read);
    }
    return remaining;
  }

  /** Returns a copy of the record or header from memory, or undefined if the store must be read. */
  #findInMemory({ key, keyHash }: ReadCall, part: RequestedPart): Uint8Array | undefined {
    if (part === 'header') {
      const header = this.knownRecords.header(key, keyHash);
      if (header === undefined || !hasExpiry(header)) return header;
      // A record is hidden if it expired at or below the horizon, but the header lacks the expiry
      // time. So if the record was written at or below the horizon, read the whole record.
      const { committed } = this.horizons.of(partitionOf(keyHash));
      return isAtOrBelow(header, committed) ? undefined : header;
    }
    const record = this.knownRecords.record(key, keyHash);
    return record && copyToBuffer(record);
  }

  /**
   * Verifies and caches a record from the store, and builds its response. `changeSeq` was captured
   * before the read.
   */
  #verifyAndBuildResponse(
    call: ReadCall,
    record: Lookup,
    part: RequestedPart,
    changeSeq: number,
  ): ReadResponse {
    if (record instanceof StoreError) return refused('STORE_FAILED', describeStoreError(record));
    // `verifyRead` fails if the checksum is wrong, or the key index shows another record.
    if (!this.knownRecords.verifyRead(call.key, call.keyHash, record, changeSeq)) {
      this.corrupt += 1;
      return CORRUPT;
    }
    if (record !== undefined)
      this.knownRecords.cacheRead(call.key, call.keyHash, record, changeSeq);
    return this.buildResponse(call, record, part);
  }

  /** Builds the response. If only the header was requested, `record` may be just a header. */
  buildResponse(call: ReadCall, record: Uint8Array | undefined, part: RequestedPart): ReadResponse {
    const horizon = this.horizons.of(partitionOf(call.keyHash)).committed;
    if (record === undefined || isHidden(record, horizon)) {
      return horizon.length === 0 ? ABSENT : { kind: 'absent', horizon };
    }
    return buildFoundResponse(record, part, horizon);
  }
}

/** Builds the response for a record, omitting `horizon` if the partition has none, as most do. */
function buildFoundResponse(
  record: Uint8Array,
  part: RequestedPart,
  horizon: Uint8Array,
): ReadResponse {
  // A view of a large record's header would keep the whole record in memory.
  const wouldPinRecord = part === 'header' && record.length > SMALL_BYTES;
  const header = wouldPinRecord ? copyBytes(headerOf(record)) : headerOf(record);
  if (horizon.length === 0) {
    return part === 'record' ? { kind: 'found', header, record } : { kind: 'found', header };
  }
  return part === 'record'
    ? { kind: 'found', header, record, horizon }
    : { kind: 'found', header, horizon };
}
