import type { Consistency } from '../../core/quorums/consistency.js';
import { KvError, type ErrorCode, type Outcome } from '../../core/errors.js';
import type { Expectation } from '../../core/paxos/linear-decision.js';
import type { Receipt } from '../../core/quorums/receipt.js';
import type { Version } from '../../core/records/version.js';
import { consistencyToWire, versionOrNull, versionToWire } from './codec.js';
import { v1 } from './messages.js';
import { plainMessage, type Plain } from './plain-message.js';
import { codeFromWire, outcomeFromWire } from './status.js';

// The option and result types of `UnaryClient`'s key-value methods, and their protobuf conversions.
// `Plain<Message, Overrides>` is a protobuf message as a plain object. proto/quorate.proto
// documents the fields.

export interface UnaryConsistencyOptions {
  readonly consistency?: Consistency;
  /** The client's zone, for the zone-local consistency levels. */
  readonly zone?: string;
}

export interface UnaryReadOptions extends UnaryConsistencyOptions {
  readonly minVersion?: Version;
  readonly receipt?: boolean;
}

export interface UnaryWriteOptions extends UnaryConsistencyOptions {
  /** A version chosen by the caller. A retry with the same version takes effect only once. */
  readonly version?: Version;
  readonly receipt?: boolean;
  /** The condition of a compare-and-set. Requires LINEARIZABLE. */
  readonly expect?: Expectation;
}

export interface UnaryPutOptions extends UnaryWriteOptions {
  /** The time to live, counted from the version's timestamp. */
  readonly ttlMs?: number;
}

export type UnaryScanOptions = Partial<Plain<Omit<v1.ScanRequest, 'consistency'>>> &
  UnaryConsistencyOptions;

export interface UnaryBatchItem extends Pick<UnaryPutOptions, 'version' | 'ttlMs'> {
  readonly kind: 'get' | 'put' | 'delete';
  readonly key: Uint8Array;
  readonly value?: Uint8Array;
}

/** A key that was never written has no version, and a value that never expires has no expiry. */
type EntryMetadata = { version?: Version; expiresAtMs?: number };

export type UnaryEntry = Plain<v1.GetResponse, EntryMetadata & { receipt?: Receipt }>;
export type UnaryWriteResult = Plain<
  Omit<v1.PutResponse, 'lost'>,
  {
    version?: Version;
    requestId?: Version;
    shadowedBy?: Version;
    found?: UnaryEntry;
    receipt?: Receipt;
  }
>;
export type UnaryPage = Plain<
  v1.ScanResponse,
  { entries: readonly Plain<v1.ScanEntry, EntryMetadata & { version: Version }>[] }
>;
/** `code` is undefined if the item succeeded. */
type UnaryBatchResult = Plain<
  v1.BatchResult,
  EntryMetadata & { code: ErrorCode | undefined; outcome: Outcome; shadowedBy?: Version }
>;

export function optionsToWire(options: UnaryReadOptions & UnaryPutOptions) {
  const { consistency, version, minVersion, expect } = options;
  return {
    ...options,
    consistency: consistency ? consistencyToWire(consistency) : null,
    version: versionOrNull(version),
    minVersion: versionOrNull(minVersion),
    expect: expect ? expectationToWire(expect) : null,
  };
}

function expectationToWire(expect: Expectation): v1.Expectation.$Properties {
  if (expect.kind === 'version') return { version: versionToWire(expect.version) };
  return expect.kind === 'value' ? { value: expect.value } : { absent: true };
}

/** Omits the flag `lost` (a compare-and-set failed), because `found` is set in just that case. */
export function writeResultFromWire(response: v1.PutResponse): UnaryWriteResult {
  const { lost: _, ...written } = plainMessage(response) as UnaryWriteResult & { lost: boolean };
  return written;
}

/**
 * The results of an outcome query, indexed by their number on the wire. `lost` means that the
 * compare-and-set condition failed, `never` that the write will never take effect, and `forgotten`
 * that the key no longer records the request.
 */
const RESULTS = [undefined, 'applied', 'lost', 'never', 'forgotten'] as const;

export function outcomeResponseFromWire(response: v1.OutcomeResponse) {
  const result = RESULTS[response.result];
  if (result !== undefined) return { ...(plainMessage(response) as EntryMetadata), result };
  throw new KvError('INCOMPATIBLE', `${response.result} is not a known result`);
}

export function batchItemToWire(item: UnaryBatchItem): v1.BatchItem.$Properties {
  const { GET: get, PUT: put, DELETE } = v1.BatchItem.Kind;
  const kind = { get, put, delete: DELETE }[item.kind];
  return { ...item, kind, version: versionOrNull(item.version) };
}

export function batchResultFromWire(result: v1.BatchResult.$Properties): UnaryBatchResult {
  return {
    ...(plainMessage(result) as UnaryBatchResult),
    code: codeFromWire(result.code ?? v1.ErrorCode.ERROR_NONE),
    outcome: outcomeFromWire(result.outcome ?? v1.Outcome.NONE),
  };
}
