import type { ErrorCode, Outcome } from '../../../src/core/errors.js';
import { decodeExpectation } from '../../../src/core/paxos/expectation.js';
import { buildExpiredResponse, isExpired, ttlOf } from '../../../src/core/records/expiry.js';
import { HybridClock } from '../../../src/core/clocks/hlc.js';
import { RESULT_CODES, floorOf } from '../../../src/core/paxos/dedup-table.js';
import {
  decide,
  type LinearChange,
  type Expectation,
} from '../../../src/core/paxos/linear-decision.js';
import { decodeRecord, versionOf, type RecordFields } from '../../../src/core/records/record.js';
import {
  encodeVersion,
  readVersion,
  ZERO_VERSION,
  type Version,
} from '../../../src/core/records/version.js';
import type { Clock } from '../../../src/io/ports/clock.js';
import {
  SUCCESS_RESPONSE,
  type NodeResponse,
  type NodeCall,
} from '../../../src/io/messages/link.js';
import { LockAges } from '../../../src/replica/paxos/lock-ages.js';

/** Records by key, in hexadecimal. */
type Records = Map<string, Uint8Array>;
/** The part of a call that is used here. */
type CallFields = Pick<NodeCall, 'kind' | 'key' | 'record' | 'options'>;

/** Copies a call's fields, because some of them are getters. */
export function copyCall({ kind, key, record, options }: CallFields): CallFields {
  return { kind, key, record, options };
}

/** LINEARIZABLE operations on a single replica, decided by the same rule as real rounds. */
export class FakeRegister {
  readonly #records: Records;
  readonly #ballots: HybridClock;
  readonly #lockAges: LockAges;

  constructor(records: Records, clock: Clock) {
    this.#records = records;
    this.#lockAges = new LockAges(clock);
    this.#ballots = new HybridClock({
      wallMs: () => clock.wallMs(),
      writer: { hi: 0xba110, lo: 0 },
      maxDriftMs: Infinity,
      after: ZERO_VERSION,
    });
  }

  execute(call: CallFields, nowMs: number): NodeResponse {
    const { kind, key } = call;
    const held = this.#records.get(nameOf(key));
    const id =
      kind === 'get'
        ? ZERO_VERSION
        : kind === 'put'
          ? versionOf(call.record)
          : readVersion(call.options.requestId, 0);
    this.#ballots.observe(id);
    if (held !== undefined) this.#ballots.observe(versionOf(held));
    const ballot = this.#ballots.stamp() ?? ZERO_VERSION;
    const decision = decide(
      { key, id, change: changeOf(call), isSerial: call.options.inTurn },
      { record: held, horizon: ZERO_VERSION, ballot, nowMs, maxAcceptedWallMs: Infinity },
    );
    if (decision.kind === 'forgotten') {
      const above = held === undefined ? ZERO_VERSION : floorUnder(held);
      return { ...TOO_LATE, version: encodeVersion(above) };
    }
    this.#records.set(nameOf(key), decision.record);
    const lockAgeMs = this.#lockAges.onStored(key, decision.record);
    const age = lockAgeMs === undefined ? {} : { lockAgeMs };
    const { code, version } = decision.result;
    const versionField = version === undefined ? {} : { version: encodeVersion(version) };
    if (code === 0 && kind === 'outcome') return TOO_LATE;
    if (code === 0) {
      return {
        ...SUCCESS_RESPONSE,
        record: this.#read(key, nowMs),
        ...(call.options.lockAge && age),
      };
    }
    return code === RESULT_CODES.lost
      ? {
          ...SUCCESS_RESPONSE,
          record: this.#read(key, nowMs),
          result: code,
          ...versionField,
          ...age,
        }
      : { ...SUCCESS_RESPONSE, result: code, ...versionField };
  }

  #read(key: Uint8Array, nowMs: number): Uint8Array | undefined {
    return readAt(this.#records, key, nowMs);
  }
}

/** The record that is returned at that time. */
export function readAt(records: Records, key: Uint8Array, nowMs: number): Uint8Array | undefined {
  const record = records.get(nameOf(key));
  return record !== undefined && isExpired(record, nowMs)
    ? buildExpiredResponse(key, record)
    : record;
}

function changeOf({
  kind,
  record,
  options: { expect, add, addWithTtl },
}: CallFields): LinearChange {
  if (kind === 'get') return { kind: 'read' };
  if (kind === 'outcome') return { kind: 'outcome' };
  if (add !== 0) return { kind: 'add', delta: add };
  if (addWithTtl !== 0) return { kind: 'add', delta: addWithTtl, ttlMs: ttlOf(record) };
  const { tombstone, value, expiresAtMs } = decodeRecord(record) as RecordFields;
  const expected = expect.length === 0 ? {} : { expect: decodeExpectation(expect) as Expectation };
  return {
    kind: 'write',
    next: {
      ...(tombstone ? {} : { value }),
      ...(expiresAtMs === undefined ? {} : { expiresAtMs }),
    },
    ...expected,
  };
}

function floorUnder(record: Uint8Array): Version {
  const { dedupTable, version } = decodeRecord(record) as RecordFields;
  return dedupTable === undefined ? version : floorOf(dedupTable);
}

export function refusal(code: ErrorCode, outcome: Outcome, message: string): NodeResponse {
  return { ...SUCCESS_RESPONSE, code, outcome, message };
}

const TOO_LATE = refusal('REFUSED', 'none', 'came too late');

export function nameOf(key: Uint8Array): string {
  return Buffer.from(key).toString('hex');
}
