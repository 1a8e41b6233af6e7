// Computes the record that a coordinator proposes in a CASPaxos round for a LINEARIZABLE request,
// given what the prepare phase found. Start at `decide`.
//
// Each record carries a deduplication table of recent request results, so that a retry gets its
// original result. The table's *floor* is the highest request id that it has evicted. A *plain*
// write is one at any other consistency level, which normally bypasses Paxos.

import { NO_BYTES } from '../bytes.js';
import { decodeCount, encodeCount, withoutSum, withSum } from './addition.js';
import {
  floorAheadOf,
  hasChangedAfter,
  recall,
  remember,
  type FloorAhead,
  type Remembered,
} from './answered-requests.js';
import { LEASE_MS } from './ballot-lease.js';
import {
  ANSWERED,
  encodeDedupTable,
  floorOf,
  SERIAL,
  NOT_KNOWN,
  type AnsweredCode,
} from './dedup-table.js';
import { invariant } from '../invariant.js';
import { MAX_RETRY_AGE_MS } from '../limits.js';
import { decodeRecord, encodeRecord, type RecordFields } from '../records/record.js';
import { compareVersions, type Version } from '../records/version.js';

/** What a LINEARIZABLE request does with the value of its key. */
export type LinearChange =
  | { readonly kind: 'read' }
  | { readonly kind: 'write'; readonly next: NextValue; readonly expect?: Expectation }
  /**
   * Adds to a counter, which keeps its expiry. If it has none, it gets `ttlMs`. The result is
   * `lost` if the key does not hold a counter, or if the sum would be out of bounds.
   */
  | { readonly kind: 'add'; readonly delta: number; readonly ttlMs?: number }
  /**
   * Queries the outcome of an earlier request with this id. If that has not taken effect yet, it
   * never will.
   */
  | { readonly kind: 'outcome' }
  /**
   * A plain write that must be completed by a round. Its id is its own version. It takes effect
   * unless the value has changed since that version.
   */
  | { readonly kind: 'plain'; readonly next: NextValue };

/** What a key will hold. Without `value` the key is deleted. */
export interface NextValue {
  readonly value?: Uint8Array | undefined;
  readonly expiresAtMs?: number | undefined;
}

/** What a compare-and-set expects the current value to be. */
export type Expectation =
  | { readonly kind: 'version'; readonly version: Version }
  | { readonly kind: 'value'; readonly value: Uint8Array }
  | { readonly kind: 'absent' };

export interface LinearRequest {
  readonly key: Uint8Array;
  /** The version that identifies the request in all its attempts. Its ballots are above it. */
  readonly id: Version;
  readonly change: LinearChange;
  /**
   * Whether the client has no other serial request in flight for this key. See {@link SERIAL_FLAG}.
   */
  readonly isSerial?: boolean;
  /** How much older than `id` the client's oldest request in flight for this key is. Default: 0. */
  readonly openMs?: number;
  /** Whether no earlier attempt of this request has taken effect, or still can. Default: false. */
  readonly isFresh?: boolean;
  /** For a plain write: replicas may hold it already, and clients may have read it. */
  readonly mayBeStored?: boolean;
  /** The {@link Proposal.futureFloor} of an earlier, preempted ballot of this request. */
  readonly previousFloor?: Version | undefined;
}

/** What a round knows about the key once a majority has promised its ballot. */
export interface Prepared {
  /** The newest record that any replica of the majority holds; undefined when none holds any. */
  readonly record: Uint8Array | undefined;
  /**
   * The highest tombstone GC horizon that these replicas have committed. An absent key has this
   * version.
   */
  readonly horizon: Version;
  readonly ballot: Version;
  /** The version of a put or delete that shares its round with later ones. Default: the ballot. */
  readonly writeAt?: Version | undefined;
  /** The wall clock of the coordinator. It decides what has expired. */
  readonly nowMs: number;
  /** Versions with a higher wall time were stamped by a wrong clock (core/clocks/hlc.ts). */
  readonly reachMs: number;
}

/**
 * The request may have completed and been evicted from the deduplication table, so it is never
 * applied. Only a request with an id above `floor` is known to be new.
 */
export interface Forgotten {
  readonly kind: 'forgotten';
  readonly floor: Version;
}

/** A record that a majority must accept before `result` is returned to the client. */
export interface Proposal {
  readonly kind: 'propose';
  readonly record: Uint8Array;
  readonly result: LinearResult;
  /** Whether the value or its expiry changes. */
  readonly isChange: boolean;
  /**
   * Set if the request was admitted although it is below the floor, because a wrong clock had
   * pushed that floor into the future. This is {@link FutureFloor.highest}.
   */
  readonly floorAhead: Version | undefined;
}

export interface LinearResult {
  /** 0 for a read, and for an outcome that is no longer known. */
  readonly code: AnsweredCode | 0;
  /**
   * The version of the change that took effect, or of the last change that was found. Absent when
   * the key was never written.
   */
  readonly version: Version | undefined;
}

/**
 * The change function of CASPaxos (Rystsov, arXiv 1802.07000): decides what a coordinator proposes,
 * given what a majority has promised and holds. It does no I/O. The deduplication table is part of
 * the state that a round reads and writes.
 *
 * Every proposal is a record whose version is the ballot, even for a read or a failed
 * compare-and-set. Once a majority has accepted that record, it wins everywhere, and only then is
 * the result returned. A record that repeats the old value keeps `changed`, the version that users
 * see.
 */
export function decide(
  request: LinearRequest,
  prepared: Prepared,
  held = prepared.record && decodeRecord(prepared.record),
): Proposal | Forgotten {
  const { id, change } = request;
  // If the ballot were below the id, the record with the result could look older than a retry of
  // the request. The retry would then take effect again.
  invariant(
    compareVersions(prepared.ballot, id) > 0,
    'the ballot of a round must be above the id of its request',
  );
  const register = new Register(request, prepared, held);
  if (change.kind === 'read') return register.keep(0, changedOf(held));
  const known = register.recall();
  if (change.kind === 'outcome') return decideOutcome(register, known);
  if (change.kind === 'plain') return decidePlainWrite(register, known, change.next);
  if (known.kind !== 'new') return decideRetry(register, known);
  if (change.kind === 'add') return decideAddition(register, change.delta, change.ttlMs);
  const isMet = !change.expect || meets(register.present, changedOf(held), change.expect);
  const { writeAt } = prepared;
  invariant(
    writeAt === undefined || compareVersions(writeAt, prepared.ballot) < 0,
    'a write would get a version above that of its record',
  );
  return isMet ? register.write(change.next, ANSWERED.applied, writeAt, writeAt) : register.lose();
}

/**
 * Gives a retried write or addition its original result, if the deduplication table still has it.
 */
function decideRetry(register: Register, known: Remembered): Proposal | Forgotten {
  return known.kind === 'answered' && known.result !== NOT_KNOWN
    ? register.keep(known.result as AnsweredCode, known.version)
    : { kind: 'forgotten', floor: floorOf(register.table) };
}

/**
 * A time to live counts from now, not from the stamp of the request. Otherwise a delayed request
 * could start a window that has already ended, and a rate limiter would stop counting under load.
 */
function decideAddition(register: Register, delta: number, ttlMs: number | undefined): Proposal {
  const { present, prepared } = register;
  const count = present === undefined ? 0 : decodeCount(present.value);
  const sum = count === undefined ? Number.NaN : count + delta;
  if (!Number.isSafeInteger(sum)) return register.lose();
  const expiresAtMs =
    present?.expiresAtMs ?? (ttlMs === undefined ? undefined : prepared.nowMs + ttlMs);
  const next = { value: encodeCount(sum), expiresAtMs };
  return register.write(next, ANSWERED.added, withSum(prepared.ballot, sum));
}

/**
 * Reports a request's outcome. If the request has no result yet, records one so that it cannot take
 * effect later.
 */
function decideOutcome(register: Register, known: Remembered): Proposal {
  const { changed, prepared } = register;
  switch (known.kind) {
    case 'answered':
      return known.result === ANSWERED.added
        ? register.keep(ANSWERED.applied, withoutSum(known.version))
        : register.keep(known.result as AnsweredCode, known.version);
    case 'forgotten':
      return register.keep(NOT_KNOWN, undefined, register.tableWith(NOT_KNOWN, changed));
    case 'new':
      return register.keep(
        ANSWERED.never,
        undefined,
        register.tableWith(ANSWERED.never, prepared.ballot),
      );
  }
}

function decidePlainWrite(
  register: Register,
  known: Remembered,
  next: NextValue,
): Proposal | Forgotten {
  const { request, prepared, held, changed } = register;
  if (known.kind === 'answered') {
    // If a newer change has replaced the write, it is reported as lost, even if it took effect.
    const { result, version } = known;
    return result === NOT_KNOWN || (result === ANSWERED.applied && !isAt(version, changed))
      ? register.keep(ANSWERED.lost, changed)
      : register.keep(result as AnsweredCode, version);
  }
  // Compare with the last change, not with the record: a round gives an old value a new version.
  const { id } = request;
  if (compareVersions(id, changed) > 0) return register.write(next, ANSWERED.applied, id, id);
  // A wrong clock may have stamped the last change ahead of this write, although it is older. A
  // write that has not taken effect yet is then placed above it.
  const isAhead = changed.wallMs > prepared.reachMs;
  if (isAhead && known.kind === 'new') return register.write(next);
  // A second attempt cannot tell whether the write has taken effect. If it recorded a loss, the
  // first attempt would find that, and the older value would hide an acknowledged write.
  if (isAhead && request.isFresh !== true && !hasChangedAfter(register.table, id, prepared.reachMs))
    return { kind: 'forgotten', floor: floorOf(register.table) };
  return held === undefined ? { kind: 'forgotten', floor: prepared.horizon } : register.lose();
}

/**
 * The CASPaxos register: a key's state as one request finds it, with methods that build its
 * proposals.
 */
class Register {
  /** The current value, or undefined if the key is absent, deleted or expired. */
  readonly present: RecordFields | undefined;
  /** The version of the last change, or the tombstone GC horizon if the key has no record. */
  readonly changed: Version;
  readonly table: Uint8Array;
  readonly #ahead: FloorAhead | undefined;

  constructor(
    readonly request: LinearRequest,
    readonly prepared: Prepared,
    readonly held: RecordFields | undefined,
  ) {
    this.present = presentOf(held, prepared.nowMs);
    this.changed = changedOf(held) ?? prepared.horizon;
    this.table = dedupTableOf(held, prepared.horizon);
    this.#ahead = admitBelowFloor(request, prepared, this.table);
  }

  recall(): Remembered {
    const { id, isSerial } = this.request;
    // Rounds change a key at their ballot, which is above the id. So a change at the id itself is
    // this request, applied as a plain write.
    return this.held !== undefined && isAt(id, this.changed)
      ? { kind: 'answered', result: ANSWERED.applied, version: id }
      : recall(this.table, id, isSerial, this.#ahead);
  }

  /** Returns the deduplication table with this result recorded for the request. */
  tableWith(code: AnsweredCode | 0, version: Version): Uint8Array {
    const { id, isSerial, openMs } = this.request;
    const { nowMs, reachMs } = this.prepared;
    const answered = { id, result: isSerial === true ? code | SERIAL : code, version };
    return remember(this.table, answered, nowMs, reachMs - nowMs, openMs);
  }

  /** Proposes the current value again. */
  keep(code: AnsweredCode | 0, version: Version | undefined, table = this.table): Proposal {
    return this.#propose(this.present ?? {}, this.changed, table, { code, version });
  }

  /**
   * Keeps the value, and records that the request lost: its condition failed or it was superseded.
   */
  lose(): Proposal {
    const table = this.tableWith(ANSWERED.lost, this.changed);
    return this.keep(ANSWERED.lost, changedOf(this.held), table);
  }

  /** Proposes a new value. The version of the change is the ballot, unless `changedAt` is given. */
  write(
    next: NextValue,
    code: AnsweredCode = ANSWERED.applied,
    version = this.prepared.ballot,
    changedAt?: Version,
  ): Proposal {
    return this.#propose(next, changedAt, this.tableWith(code, version), { code, version });
  }

  #propose(
    { value, expiresAtMs }: NextValue,
    changedAt: Version | undefined,
    dedupTable: Uint8Array,
    result: LinearResult,
  ): Proposal {
    const { held } = this;
    const { ballot, nowMs } = this.prepared;
    const record = encodeRecord(this.request.key, {
      version: ballot,
      tombstone: value === undefined,
      expiresAtMs,
      changed: changedAt === undefined || isAt(ballot, changedAt) ? undefined : changedAt,
      dedupTable,
      // A lease lets this coordinator skip its next prepare (ballot-lease.ts). It is taken only if
      // the same coordinator proposed the previous record, and the ballot is not ahead of the
      // clock. Tombstone GC must not drop the record, and its promise with it, before the lease
      // ends.
      leased:
        value !== undefined &&
        (expiresAtMs === undefined || expiresAtMs >= ballot.wallMs + LEASE_MS) &&
        (isAt(ballot, held?.version) ? held?.leased === true : isSameCoordinator(held, ballot)) &&
        ballot.wallMs <= nowMs,
      value: value ?? NO_BYTES,
    });
    const isChange = changedAt === undefined || changedAt === this.prepared.writeAt;
    return { kind: 'propose', record, result, isChange, floorAhead: this.#ahead?.highest };
  }
}

/**
 * Decides whether to admit a request that is below the floor because a wrong clock has pushed that
 * floor into the future. Otherwise the key would reject every request until real time reaches the
 * floor. Returns the future floor if the request is admitted.
 *
 * Only a fresh request (see `isFresh`) is admitted. If its ballot is preempted, its next ballot is
 * admitted too, unless the floor has risen meanwhile. A risen floor means that a wrong clock has
 * written the key again, and this request's result may have been evicted.
 */
function admitBelowFloor(
  { id, isFresh = false, mayBeStored = false, previousFloor }: LinearRequest,
  { nowMs, reachMs }: Prepared,
  table: Uint8Array,
): FloorAhead | undefined {
  const maxDriftMs = reachMs - nowMs;
  const ahead = floorAheadOf(table, nowMs, maxDriftMs);
  if (ahead === undefined || !isFresh) return undefined;
  // A node whose clock is ahead may have evicted a request this old because of its age.
  if (id.wallMs < nowMs + 2 * maxDriftMs - MAX_RETRY_AGE_MS) return undefined;
  // Clients may have read this plain write, and then the value that replaced it. If it were
  // applied now, they would see the old value return.
  if (mayBeStored && hasChangedAfter(table, id, reachMs)) return undefined;
  return previousFloor === undefined || isAt(ahead.highest, previousFloor) ? ahead : undefined;
}

function isAt(version: Version, other: Version | undefined): boolean {
  return other !== undefined && compareVersions(version, other) === 0;
}

/**
 * Returns the deduplication table with which a round starts. If the round finds a plain write or
 * nothing, the floor is the version of that write, or the horizon. The plain write is listed too:
 * it may have a round of its own in flight, which must not apply it again after later changes.
 */
export function dedupTableOf(held: RecordFields | undefined, horizon: Version): Uint8Array {
  if (held?.dedupTable !== undefined) return held.dedupTable;
  const id = held?.version;
  return encodeDedupTable(
    id ?? horizon,
    id === undefined ? [] : [{ id, result: ANSWERED.applied, version: id }],
  );
}

/** Whether the coordinator of this ballot also proposed the stored record. */
function isSameCoordinator(held: RecordFields | undefined, ballot: Version): boolean {
  return (
    held?.dedupTable !== undefined &&
    held.version.writerHi === ballot.writerHi &&
    held.version.writerLo === ballot.writerLo
  );
}

/** Returns the record if it holds a value, or undefined if it is a tombstone or has expired. */
export function presentOf(held: RecordFields | undefined, nowMs: number): RecordFields | undefined {
  if (held === undefined || held.tombstone) return undefined;
  return held.expiresAtMs !== undefined && held.expiresAtMs <= nowMs ? undefined : held;
}

function changedOf(held: RecordFields | undefined): Version | undefined {
  return held?.changed ?? held?.version;
}

/** Whether the key's current value and the version of its last change satisfy a compare-and-set. */
export function meets(
  present: RecordFields | undefined,
  changed: Version | undefined,
  expect: Expectation,
): boolean {
  switch (expect.kind) {
    case 'absent':
      return present === undefined;
    case 'version':
      return present !== undefined && isAt(expect.version, changed);
    case 'value':
      return present !== undefined && Buffer.compare(present.value, expect.value) === 0;
  }
}
