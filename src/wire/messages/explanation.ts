// Builds the report for `kvctl explain`: what each replica of a key stores, which record wins, and
// why. A "copy" is one replica's response to a read of the key. It has the whole record, or only
// its header, or says that the key is absent or that the read failed.

import type { KeyHash } from '../../core/cluster/key-groups.js';
import { NO_BYTES } from '../../core/bytes.js';
import { isExpired } from '../../core/records/expiry.js';
import { isHidden, NO_HORIZON } from '../../core/records/horizon.js';
import {
  compareRecords,
  decodeRecord,
  formatDigest,
  isTombstone,
  versionOf,
} from '../../core/records/record.js';
import { compareVersions, formatVersion } from '../../core/records/version.js';
import { partitionOf } from '../../core/cluster/placement.js';
import type { ReplicaCopy } from '../../io/messages/peer.js';
import type { ExplainedReplica, ExplainReport } from './reports.js';
import { decodeDecision, readTransactionId } from '../../core/transactions/decision.js';
import { deriveOutcome, decodeIntent } from '../../core/transactions/intents/intent.js';

/**
 * Builds the report from the read response of each replica. `nowMs` is the wall time that
 * determines which records have expired.
 */
export function explain(
  keyHash: KeyHash,
  copies: readonly ReplicaCopy[],
  nowMs: number,
): ExplainReport {
  const horizons = copies.flatMap(({ response }) =>
    response.kind === 'absent' ? [response.horizon ?? NO_HORIZON] : [],
  );
  const replicas = copies.map((copy) => explainCopy(copy, horizons, nowMs));
  const recordOfReplica = ({ node }: ExplainedReplica): Uint8Array => {
    const response = copies.find((copy) => copy.node === node)?.response;
    return response?.kind === 'found' ? (response.record ?? response.header) : NO_BYTES;
  };
  const compare: ReplicaComparator = (a, b) =>
    compareRecords(recordOfReplica(a), recordOfReplica(b));
  return { partition: partitionOf(keyHash), replicas, ...findWinner(replicas, compare) };
}

type ReplicaComparator = (a: ExplainedReplica, b: ExplainedReplica) => number;

/**
 * Determines which replicas have the winning record, and why. The default comparison needs only the
 * reported fields, not the records, so `replicas` may come from the reports of several nodes.
 */
export function findWinner(
  replicas: readonly ExplainedReplica[],
  compare: ReplicaComparator = (a, b) =>
    Number(toSortKey(a) > toSortKey(b)) - Number(toSortKey(a) < toSortKey(b)),
): Pick<ExplainReport, 'winner' | 'why'> {
  const withRecord = replicas.filter(({ version }) => version !== undefined);
  const winners = withRecord.filter((copy) =>
    withRecord.every((other) => compare(copy, other) >= 0),
  );
  const losers = withRecord.filter((copy) => !winners.includes(copy));
  return {
    winner: winners.map(({ node }) => node).join(','),
    why: describeWinner(winners, losers, replicas),
  };
}

/**
 * Returns a string that sorts in record order: by version, then tombstones after values, then by
 * digest.
 */
export function toSortKey({ version, tombstone, digest }: ExplainedReplica): string {
  return version ? `${formatVersion(version)} ${tombstone ? 1 : 0} ${digest}` : '';
}

/**
 * Describes the transaction that has an intent on any replica of the key.
 * Whether it committed is stored in a decision record under another key, so this reads that key
 * from each of its replicas too. Returns an empty string if there is no intent.
 */
export async function explainIntent(
  copies: readonly ReplicaCopy[],
  readCopies: (key: Uint8Array) => Promise<readonly ReplicaCopy[]>,
  nowMs: number,
): Promise<string> {
  const intent = copies.map((copy) => decodeIntent(recordOf(copy))).find(Boolean);
  if (intent === undefined) return '';
  const { decisionKey, attempt, placedAt } = intent;
  const decisionTexts = (await readCopies(decisionKey)).map((copy) => {
    const { node, response } = copy;
    if (response.kind !== 'found' && response.kind !== 'absent') return `${node} ${response.kind}`;
    const decision = decodeDecision(decisionKey, recordOf(copy));
    if (decision === undefined) return `${node} not decided`;
    return `${node} ${deriveOutcome(attempt, decision).kind === 'committed' ? 'applied' : 'not to be applied'}`;
  });
  const ageMs = Math.max(Math.round(nowMs - placedAt.wallMs), 0);
  return ` The key has an intent of the transaction ${formatVersion(readTransactionId(decisionKey))}, ${ageMs} ms old. Its decision: ${decisionTexts.join(', ')}.`;
}

function recordOf({ response }: ReplicaCopy): Uint8Array | undefined {
  return response.kind === 'found' ? response.record : undefined;
}

/**
 * Describes one replica's copy. `horizons` belong to the replicas that have no record. The record
 * is reported as `hidden` if it is a tombstone or expired value that all those replicas would have
 * dropped.
 */
function explainCopy(
  { node, response }: ReplicaCopy,
  horizons: readonly Uint8Array[],
  nowMs: number,
): ExplainedReplica {
  const defaults = {
    node,
    digest: '',
    recordBytes: 0,
    valueBytes: 0,
    tombstone: false,
    expired: false,
    hidden: false,
    reason: '',
  };
  if (response.kind === 'absent') return { ...defaults, result: 'absent' };
  if (response.kind !== 'found') {
    return { ...defaults, result: response.kind, reason: `${response.code}: ${response.message}` };
  }
  const { record, header } = response;
  // Only the header is known, and it contains neither the sizes nor the expiry.
  if (record === undefined) {
    const version = versionOf(header);
    const digest = formatDigest(header);
    return { ...defaults, result: 'found', version, digest, tombstone: isTombstone(header) };
  }
  const fields = decodeRecord(record);
  if (fields === undefined) {
    return {
      ...defaults,
      result: 'failed',
      reason: 'RECORD_CORRUPT: the record cannot be decoded',
    };
  }
  return {
    node,
    result: 'found',
    version: fields.version,
    digest: formatDigest(record),
    recordBytes: record.length,
    valueBytes: fields.value.length,
    tombstone: fields.tombstone,
    ...(fields.expiresAtMs === undefined ? {} : { expiresAtMs: fields.expiresAtMs }),
    expired: isExpired(record, nowMs),
    hidden: horizons.length > 0 && horizons.every((horizon) => isHidden(record, horizon)),
    reason: '',
  };
}

function describeWinner(
  winners: readonly ExplainedReplica[],
  losers: readonly ExplainedReplica[],
  replicas: readonly ExplainedReplica[],
): string {
  const [winning] = winners;
  if (winning === undefined) return 'No replica that answered holds a record of this key.';
  const describeRecord = (where = '') =>
    winning.tombstone
      ? `a tombstone${where}, so the key is deleted`
      : winning.expired
        ? `a value${where} that has expired, so the key is absent`
        : `the value${where}`;
  if (losers.length === 0) {
    if (winners.length === replicas.length)
      return `All replicas hold the same record: ${describeRecord()}.`;
    const lacking = replicas.filter(({ result }) => result === 'absent').map(({ node }) => node);
    const others =
      lacking.length === 0
        ? 'no responding replica differs'
        : `${lacking.join(' and ')} ${lacking.length === 1 ? 'has' : 'have'} no record`;
    return `${winners.length} of ${replicas.length} replicas ${winners.length === 1 ? 'holds' : 'hold'} ${describeRecord()}, and ${others}.`;
  }
  const tied = losers.some(
    ({ version }) => version && winning.version && compareVersions(version, winning.version) === 0,
  );
  const location = ` on ${winners.map(({ node }) => node).join(' and ')}`;
  if (!tied) return `The highest version wins: ${describeRecord(location)}.`;
  return winning.tombstone
    ? `The versions are equal but the bytes differ, so the tombstone${location} wins and the key is deleted.`
    : `The versions are equal but the bytes differ, so the greater digest wins: ${describeRecord(location)}.`;
}
