// Encodes and resolves intents. Each intent goes through these steps:
//
// 1. A commit attempt places an intent in the record of each key, by Paxos (`encodeIntent`).
// 2. One decision record states whether the transaction committed.
// 3. Whoever finds an intent (`decodeIntent`) looks up that decision (`deriveOutcome`).
// 4. `resolveIntent` then applies or drops the intent.

import { encodeUint48, toHex, NO_BYTES } from '../../bytes.js';
import { invariant } from '../../invariant.js';
import {
  changedVersionOf,
  decodeRecord,
  encodeRecord,
  hasIntent,
  isPlainRecord,
  type RecordFields,
} from '../../records/record.js';
import {
  compareVersions,
  encodeVersion,
  readVersion,
  readWallMs,
  type Version,
} from '../../records/version.js';
import { joinList, splitList } from '../byte-lists.js';
import { readTransactionId, type Decision } from '../decision.js';
import { asPut, decodeWrite, encodeWrite, expiryOfWrite, type ItemWrite } from '../transaction.js';

/** The length of the list that `encodeIntent` writes. */
const INTENT_FIELD_COUNT = 5;
/** An encoded version has 8 bytes of timestamp, and then 8 bytes of writer id. */
const WRITER_ID_OFFSET = 8;

/** An intent, as it is stored in the key's record next to the current value. */
export interface Intent {
  /** The key of the record that states whether the transaction committed. */
  readonly decisionKey: Uint8Array;
  /**
   * Identifies the commit attempt that placed the intent: 8 random bytes, in hexadecimal. If the
   * attempt commits, they become the writer id (the last 8 bytes) of the commit's version.
   */
  readonly attempt: string;
  /** The Paxos ballot that placed the intent. */
  readonly placedAt: Version;
  /** When the client first tried the transaction. In a conflict, the older one wins. */
  readonly startedWallMs: number;
  /** Undefined if the key is only checked or read. */
  readonly write: ItemWrite | undefined;
}

/** Whether the intents of one attempt take effect, and at which version. */
export type AttemptOutcome =
  { readonly kind: 'committed'; readonly version: Version } | { readonly kind: 'aborted' };

/** The known outcomes, by attempt. */
export type ResolvedAttempts = ReadonlyMap<string, AttemptOutcome>;

/** Returns the attempt that committed a transaction, which is the writer id of its version. */
export function attemptOf(version: Version): string {
  return Buffer.from(encodeVersion(version)).toString('hex', WRITER_ID_OFFSET);
}

/**
 * Derives the outcome of one attempt from the decision of its transaction. An `applied` decision
 * commits exactly one attempt, so the transaction's other attempts count as aborted.
 */
export function deriveOutcome(attempt: string, decision: Decision): AttemptOutcome {
  return decision.kind === 'applied' && attemptOf(decision.version) === attempt
    ? { kind: 'committed', version: decision.version }
    : { kind: 'aborted' };
}

export function encodeIntent(
  { decisionKey, attempt, startedWallMs, write }: Omit<Intent, 'placedAt'>,
  placedAt: Version,
): Uint8Array {
  const attemptBytes = Buffer.from(attempt, 'hex');
  return joinList([
    decisionKey,
    attemptBytes,
    encodeVersion(placedAt),
    encodeUint48(startedWallMs),
    encodeWrite(write),
  ]);
}

/** Decodes the intent of a full, intact record. Returns undefined if it has none. */
export function decodeIntent(record: Uint8Array | undefined): Intent | undefined {
  if (record === undefined || !hasIntent(record)) return undefined;
  const [decisionKey, attemptBytes, placedAt, startedAt, write] = splitList(
    decodeRecord(record)?.intent ?? NO_BYTES,
    INTENT_FIELD_COUNT,
  );
  invariant(write !== undefined, 'the intent of a record cannot be decoded');
  return {
    decisionKey: decisionKey as Uint8Array,
    attempt: toHex(attemptBytes as Uint8Array),
    placedAt: readVersion(placedAt as Uint8Array, /* offset */ 0),
    startedWallMs: readWallMs(startedAt as Uint8Array, /* offset */ 0),
    write: decodeWrite(write),
  };
}

/**
 * Returns the record as clients get it, without its intent. `record` may also be only an extended
 * header. That is returned unchanged, because it ends before the intent.
 */
export function withoutIntent(key: Uint8Array, record: Uint8Array): Uint8Array {
  const fields = hasIntent(record) ? decodeRecord(record) : undefined;
  return fields === undefined ? record : encodeRecord(key, { ...fields, intent: undefined });
}

/**
 * Returns the record's fields after its intent has been applied or dropped. A caller that has
 * already decoded the intent passes it as the third argument.
 */
export function resolveIntent(
  record: Uint8Array,
  outcome: AttemptOutcome,
  { write, decisionKey } = decodeIntent(record) as Intent,
): RecordFields {
  const fields = { ...(decodeRecord(record) as RecordFields), intent: undefined };
  if (outcome.kind === 'aborted' || write === undefined) return fields;
  // Keep the value if it is newer than the commit. That happens when a plain write reached a
  // replica that had missed the intent (see `withMissedIntent`).
  if (compareVersions(outcome.version, changedVersionOf(record)) < 0) return fields;
  return {
    ...fields,
    // The version of the value's last change, which is the version that users see.
    changed: outcome.version,
    tombstone: write.kind === 'delete',
    value: asPut(write)?.value ?? NO_BYTES,
    // A time to live counts from the timestamp in the transaction's id.
    expiresAtMs: expiryOfWrite(write, readTransactionId(decisionKey)),
  };
}

/**
 * Whether this is a plain write to which {@link withMissedIntent} has attached an intent. If the
 * intent's transaction commits at a higher version, it replaces the write. So a reader cannot
 * return this value until it knows the transaction's outcome.
 */
export function carriesMissedIntent(header: Uint8Array): boolean {
  return hasIntent(header) && isPlainRecord(header);
}

/**
 * Returns `newest`, the newest of the replicas' records for a key, without losing an intent.
 *
 * Suppose that n1 has an intent, and n2 missed the intent and then stored a plain write. n2's
 * record is newer, and would replace the intent. But only the transaction's decision can tell which
 * write counts. So the result is the plain write with the intent attached.
 *
 * Only the latest intent matters, because the round that placed it had resolved all earlier ones.
 */
export function withMissedIntent(
  key: Uint8Array,
  newest: Uint8Array | undefined,
  records: readonly (Uint8Array | undefined)[],
): Uint8Array | undefined {
  if (newest === undefined || !isPlainRecord(newest)) return newest;
  let latestIntent: Intent | undefined;
  for (const record of records) {
    const intent = decodeIntent(record);
    if (intent && (!latestIntent || compareVersions(intent.placedAt, latestIntent.placedAt) > 0))
      latestIntent = intent;
  }
  if (latestIntent === undefined) return newest;
  return encodeRecord(key, {
    ...(decodeRecord(newest) as RecordFields),
    intent: encodeIntent(latestIntent, latestIntent.placedAt),
  });
}
