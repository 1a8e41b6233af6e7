import { encodeUint48, NO_BYTES } from '../bytes.js';
import { invariant } from '../invariant.js';
import {
  changedOf,
  decodeRecord,
  encodeRecord,
  hasIntent,
  isPlainRecord,
  type RecordFields,
} from '../records/record.js';
import {
  compareVersions,
  encodeVersion,
  readVersion,
  readWallMs,
  type Version,
} from '../records/version.js';
import { joinList, splitList } from './byte-lists.js';
import { idIn, type Decision } from './decision.js';
import { decodeWrite, encodeWrite, type PartWrite } from './transaction.js';

/** What a transaction wants to do with a key. It is stored in the record, beside the present value. */
export interface Intent {
  readonly decisionKey: Uint8Array;
  /** The attempt of a coordinator that has placed it: a random writer id, in hexadecimal. */
  readonly attempt: string;
  /** The ballot that has placed it. */
  readonly placedAt: Version;
  /** When the client first tried the transaction. In a conflict, the older one wins. */
  readonly sinceMs: number;
  /** Undefined if the key is only checked or read. */
  readonly write: PartWrite | undefined;
}

/** By attempt: the version at which it has committed, or undefined if it never will. */
export type ResolvedAttempts = ReadonlyMap<string, Version | undefined>;

/** The writer id in the version of a transaction names the attempt that has committed it. */
export function attemptOf(version: Version): string {
  return Buffer.from(encodeVersion(version)).toString('hex', 8);
}

/** The version at which the intents of this attempt take effect; undefined if they do not. */
export function commitVersionOf(attempt: string, decision: Decision): Version | undefined {
  return decision.kind === 'applied' && attemptOf(decision.version) === attempt
    ? decision.version
    : undefined;
}

export function encodeIntent(
  { decisionKey, attempt, sinceMs, write }: Omit<Intent, 'placedAt'>,
  placedAt: Version,
): Uint8Array {
  const writer = Buffer.from(attempt, 'hex');
  return joinList([
    decisionKey,
    writer,
    encodeVersion(placedAt),
    encodeUint48(sinceMs),
    encodeWrite(write),
  ]);
}

/** The intent of a whole, undamaged record, if it has one. */
export function intentIn(record: Uint8Array | undefined): Intent | undefined {
  if (record === undefined || !hasIntent(record)) return undefined;
  const [decisionKey, writer, placedAt, since, write] = splitList(
    decodeRecord(record)?.intent ?? NO_BYTES,
    5,
  );
  invariant(write !== undefined, 'the intent of a record cannot be decoded');
  return {
    decisionKey: decisionKey as Uint8Array,
    attempt: Buffer.from(writer as Uint8Array).toString('hex'),
    placedAt: readVersion(placedAt as Uint8Array, 0),
    sinceMs: readWallMs(since as Uint8Array, 0),
    write: decodeWrite(write),
  };
}

/** The record as clients get it. A head stays as it is: it ends before the intent. */
export function withoutIntent(key: Uint8Array, record: Uint8Array): Uint8Array {
  const fields = hasIntent(record) ? decodeRecord(record) : undefined;
  return fields === undefined ? record : encodeRecord(key, { ...fields, intent: undefined });
}

/** The fields of the record once its intent has taken effect, or has been dropped. */
export function resolveIntent(record: Uint8Array, committedAt: Version | undefined): RecordFields {
  const fields = { ...(decodeRecord(record) as RecordFields), intent: undefined };
  const { write, decisionKey } = intentIn(record) as Intent;
  // A plain write that covers the intent may be newer than the transaction.
  if (!committedAt || !write || compareVersions(committedAt, changedOf(record)) < 0) return fields;
  const { value, ttlMs, expiresAtMs } = write;
  return {
    ...fields,
    changed: committedAt,
    tombstone: value === undefined,
    value: value ?? NO_BYTES,
    expiresAtMs: ttlMs === undefined ? expiresAtMs : idIn(decisionKey).wallMs + ttlMs,
  };
}

/** Whether this is a plain write that covers an intent. It may never take effect. */
export function coversIntent(header: Uint8Array): boolean {
  return hasIntent(header) && isPlainRecord(header);
}

/**
 * Returns `newest`, the newest of the records that replicas hold of a key, without losing an intent.
 *
 * A plain write may have reached a replica that missed the intent. It *covers* the intent: it is
 * newer, but only the decision can tell which of them counts. So the result is the plain write with
 * the last intent attached. Its round had resolved all earlier ones.
 */
export function withCoveredIntent(
  key: Uint8Array,
  newest: Uint8Array | undefined,
  records: readonly (Uint8Array | undefined)[],
): Uint8Array | undefined {
  if (newest === undefined || !isPlainRecord(newest)) return newest;
  let last: Intent | undefined;
  for (const record of records) {
    const intent = intentIn(record);
    if (intent && (!last || compareVersions(intent.placedAt, last.placedAt) > 0)) last = intent;
  }
  if (last === undefined) return newest;
  return encodeRecord(key, {
    ...(decodeRecord(newest) as RecordFields),
    intent: encodeIntent(last, last.placedAt),
  });
}
