// Serves a replica's single-key reads. A read requests either the whole record or only its header
// (digest, flags and version).

import { SMALL_BYTES } from '../../core/byte-budget.js';
import { copyOf } from '../../core/bytes.js';
import { isAtOrBelow, isHidden } from '../../core/records/horizon.js';
import { partitionOf } from '../../core/cluster/placement.js';
import { hasExpiry, headerOf } from '../../core/records/record.js';
import type { Clock } from '../../io/ports/clock.js';
import type { ReadAnswer, ReadCall, ReplicaFailure } from '../../io/messages/peer.js';
import { StoreError, type Store } from '../../io/ports/store.js';
import type { Timers } from '../../io/ports/timers.js';
import { CORRUPT, describeStoreError, LATE, refused, STOPPING } from '../failure.js';
import type { HorizonTable } from '../tombstones/horizon-table.js';
import type { KnownRecords } from '../commit/known-records.js';
import { recordKey } from '../store/layout.js';
import { lookUp, type Lookup } from '../store/lookup.js';

/** The maximum number of keys in one store read. Fewer are read if their records are large. */
const GROUP_READS = 1_024;
/**
 * The maximum number of concurrent store reads. LevelDB has four threads, and this leaves some of
 * them for syncs and scans.
 */
const GROUPS_AT_ONCE = 2;
const MAX_WAITING = 16_384;

const OVERLOADED = refused('OVERLOADED', 'too many reads wait for the disk of this replica');
const ABSENT: ReadAnswer = { kind: 'absent' };
const NOTHING: readonly Lookup[] = [];

type Part = 'record' | 'header';

interface ReadGroup {
  readonly calls: ReadCall[];
  /** For each call, the number that its caller uses to match the response. */
  readonly slots: number[];
  readonly parts: Part[];
}

/**
 * All reads that arrive in one turn of the event loop share one store read, and those that can be
 * served from memory need none. Reads see only synced records, because the store exposes a batch
 * only after its sync.
 */
export class ReadBatching {
  #batching: ReadGroup = newGroup();
  #turnAsked = false;
  #underWay = 0;
  #stopping = false;
  #onIdle: (() => void) | undefined;
  /** How often a stored record failed its checksum when it was read. */
  corrupt = 0;

  constructor(
    private readonly store: Store,
    private readonly clock: Clock,
    private readonly timers: Timers,
    private readonly horizons: HorizonTable,
    private readonly known: KnownRecords,
  ) {}

  /**
   * Queues a read. It gets exactly one response, and never synchronously. If a failure is returned
   * instead, the read was not queued, and the caller must respond to it.
   */
  read(call: ReadCall, slot: number, part: Part): ReplicaFailure | undefined {
    if (this.#stopping) return STOPPING;
    const group = this.#batching;
    if (group.calls.length >= MAX_WAITING) return OVERLOADED;
    group.calls.push(call);
    group.slots.push(slot);
    group.parts.push(part);
    this.#askTurn();
    return undefined;
  }

  /** Stops accepting reads, and resolves when all accepted ones have their responses. */
  async stop(): Promise<void> {
    this.#stopping = true;
    if (this.#idle) return;
    await new Promise<void>((resolve) => {
      this.#onIdle = resolve;
    });
  }

  get #idle(): boolean {
    return this.#underWay === 0 && this.#batching.calls.length === 0;
  }

  /**
   * Schedules a group for the next turn. If too many are in flight, the first to finish does that.
   */
  #askTurn(): void {
    if (this.#turnAsked || this.#underWay >= GROUPS_AT_ONCE) return;
    this.#turnAsked = true;
    this.timers.turn(() => {
      this.#turnAsked = false;
      void this.#readGroup(this.#take());
    });
  }

  #take(): ReadGroup {
    const gathered = this.#batching;
    const end = this.known.endOfRead(
      gathered.calls,
      0,
      Math.min(gathered.calls.length, GROUP_READS),
    );
    this.#batching = {
      calls: gathered.calls.splice(end),
      slots: gathered.slots.splice(end),
      parts: gathered.parts.splice(end),
    };
    return gathered;
  }

  async #readGroup(group: ReadGroup): Promise<void> {
    const storeKeys = this.#sift(group);
    this.#underWay += 1;
    if (this.#batching.calls.length > 0) this.#askTurn();
    const { moment } = this.known;
    const found = storeKeys.length > 0 ? await this.#lookUp(group, storeKeys) : NOTHING;
    this.#underWay -= 1;
    for (let i = 0; i < group.calls.length; i++) {
      const call = group.calls[i] as ReadCall;
      const part = group.parts[i] as Part;
      const answer = this.#checked(call, found[i], part, moment);
      call.onRead(group.slots[i] as number, answer);
    }
    if (this.#batching.calls.length > 0) this.#askTurn();
    else if (this.#idle) this.#onIdle?.();
  }

  /**
   * Reads the group's keys. A response must carry the record and its partition's committed
   * tombstone GC horizon as of the same instant. If a horizon was committed during the read, that
   * partition's keys are therefore read again.
   */
  async #lookUp(group: ReadGroup, storeKeys: readonly Buffer[]): Promise<Lookup[]> {
    let { commits } = this.horizons;
    const found = await lookUp(this.store, storeKeys);
    while (this.horizons.commits !== commits) {
      const since = commits;
      ({ commits } = this.horizons);
      for (const [i, call] of group.calls.entries()) {
        if (!this.horizons.isCommittedSince(partitionOf(call.keyHash), since)) continue;
        [found[i]] = await lookUp(this.store, [storeKeys[i] as Buffer]);
      }
    }
    return found;
  }

  /**
   * Responds to the reads that have timed out or can be served from memory. Compacts the group to
   * the remaining ones, and returns their store keys.
   */
  #sift({ calls, slots, parts }: ReadGroup): Buffer[] {
    const nowMs = this.clock.monotonicMs();
    const storeKeys: Buffer[] = [];
    for (let i = 0; i < calls.length; i++) {
      const call = calls[i] as ReadCall;
      const slot = slots[i] as number;
      const part = parts[i] as Part;
      if (call.deadlineMs <= nowMs) {
        call.onRead(slot, LATE);
        continue;
      }
      const known = this.#recall(call, part);
      if (known !== undefined || this.known.isAbsent(call.key, call.keyHash)) {
        call.onRead(slot, this.#answer(call, known, part));
        continue;
      }
      const place = storeKeys.push(recordKey(call.key)) - 1;
      calls[place] = call;
      slots[place] = slot;
      parts[place] = part;
    }
    calls.length = storeKeys.length;
    slots.length = storeKeys.length;
    parts.length = storeKeys.length;
    return storeKeys;
  }

  /** Returns a copy of the record or header from memory, or undefined if the store must be read. */
  #recall({ key, keyHash }: ReadCall, part: Part): Uint8Array | undefined {
    if (part === 'header') {
      const header = this.known.header(key, keyHash);
      if (header === undefined || !hasExpiry(header)) return header;
      // The horizon may hide an expiring record, and the header lacks the expiry time.
      const { committed } = this.horizons.of(partitionOf(keyHash));
      return isAtOrBelow(header, committed) ? undefined : header;
    }
    const record = this.known.record(key, keyHash);
    return record && Buffer.from(record);
  }

  /**
   * Verifies and caches a record from the store, and builds its response. `changeSeq` was captured
   * before the read.
   */
  #checked(call: ReadCall, record: Lookup, part: Part, moment: number): ReadAnswer {
    if (record instanceof StoreError) return refused('STORE_FAILED', describeStoreError(record));
    if (!this.known.confirms(call.key, call.keyHash, record, moment)) {
      this.corrupt += 1;
      return CORRUPT;
    }
    if (record !== undefined) this.known.learn(call.key, call.keyHash, record, moment);
    return this.#answer(call, record, part);
  }

  /** Builds the response. If only the header was requested, `record` may be just a header. */
  #answer(call: ReadCall, record: Uint8Array | undefined, part: Part): ReadAnswer {
    const horizon = this.horizons.of(partitionOf(call.keyHash)).committed;
    if (record === undefined || isHidden(record, horizon)) {
      return horizon.length === 0 ? ABSENT : { kind: 'absent', horizon };
    }
    return foundAnswer(record, part, horizon);
  }
}

/** Builds the response for a record, omitting `horizon` if the partition has none, as most do. */
function foundAnswer(record: Uint8Array, part: Part, horizon: Uint8Array): ReadAnswer {
  // A view of a large record's header would keep the whole record in memory.
  const isPinning = part === 'header' && record.length > SMALL_BYTES;
  const header = isPinning ? copyOf(headerOf(record)) : headerOf(record);
  if (horizon.length === 0) {
    return part === 'record' ? { kind: 'found', header, record } : { kind: 'found', header };
  }
  return part === 'record'
    ? { kind: 'found', header, record, horizon }
    : { kind: 'found', header, horizon };
}

function newGroup(): ReadGroup {
  return { calls: [], slots: [], parts: [] };
}
