// The web console's `get`, `put` and `delete` calls. Each sends one traced request through the node
// that the user chose, and reports how each replica responded (the receipt).

import { randomBytes } from 'node:crypto';
import { KvError } from '../../src/core/errors.js';
import { checkKey, checkValue, DEFAULT_LIMITS } from '../../src/core/limits.js';
import { isLocal } from '../../src/core/quorums/consistency.js';
import type { Receipt } from '../../src/core/quorums/receipt.js';
import { compareVersions, parseVersion } from '../../src/core/records/version.js';
import { sum } from '../../src/observe/histogram.js';
import { openUnaryClient, type UnaryClient } from '../../src/wire/client/unary-client.js';
import type { Span } from '../../src/wire/messages/reports.js';
import type {
  UnaryEntry,
  UnaryWriteOptions,
  UnaryWriteResult,
} from '../../src/wire/messages/unary-messages.js';
import { errorView, refusalError, usageError } from '../output/failure.js';
import { bytesToDisplay } from '../output/byte-text.js';
import { parseTtlMs, TTL_RULE } from '../options/settings.js';
import type { CallInput, RequestResult, ReceiptRows, SeenValue, KeyTarget } from './api.js';
import type { ClusterPoller } from './cluster-poller.js';
import { chooseNode } from './node-choice.js';
import { queryReplicas, toVersionParts } from './replica-requests.js';
import { decodeKeyText } from './key-text.js';
import { findKeyReplicas } from '../admin/cluster-status.js';

const PREVIEW_CHARACTERS = 200;

type SendResult = Pick<RequestResult, 'version' | 'preview' | 'isShadowed' | 'failure'> & {
  readonly receipt?: Receipt | undefined;
};
/**
 * The request itself, which `sendTraced` runs on a connected node. `nowMs` returns the current time
 * on that node's clock.
 */
type Send<T> = (node: UnaryClient, options: UnaryWriteOptions, nowMs: () => number) => Promise<T>;

export function getKey(poller: ClusterPoller, target: KeyTarget): Promise<RequestResult> {
  return sendTraced(poller, 'get', target, async (node, options) => {
    const { found, value, version, receipt } = await node.get(decodeKeyText(target.key), options);
    const preview = found ? bytesToDisplay(value).slice(0, PREVIEW_CHARACTERS) : undefined;
    return { version: version && toVersionParts(version), preview, receipt };
  });
}

export async function putKey(
  poller: ClusterPoller,
  input: CallInput<'put'>,
): Promise<RequestResult> {
  // A TTL of 0 means that the value does not expire.
  const ttlMs = ['', 'never'].includes(input.ttl) ? 0 : parseTtlMs(input.ttl);
  if (ttlMs === undefined) throw usageError(`expiry: must be "never", or ${TTL_RULE}`, '');
  const value = Buffer.from(input.base64, 'base64');
  const { maxValueBytes } = (await poller.recentStatus()).cluster;
  const problem = checkValue(value.length, { ...DEFAULT_LIMITS, maxValueBytes });
  if (problem !== undefined) throw problem;
  // An empty `ttl` keeps the key's current expiry.
  const expiresAtMs = input.ttl === '' ? input.seen.expiresAtMs : undefined;
  return writeIfUnchanged(poller, 'put', input, (node, options, nowMs) => {
    const remainingMs = expiresAtMs === undefined ? undefined : Math.round(expiresAtMs - nowMs());
    if (remainingMs !== undefined && remainingMs < 1)
      throw usageError(
        'the value has expired since you loaded it',
        'Nothing was written. Enter a new expiry.',
      );
    return node.put(decodeKeyText(input.key), value, { ...options, ttlMs: remainingMs ?? ttlMs });
  });
}

export function deleteKey(
  poller: ClusterPoller,
  input: CallInput<'delete'>,
): Promise<RequestResult> {
  return writeIfUnchanged(poller, 'delete', input, (node, writeOptions) =>
    node.delete(decodeKeyText(input.key), writeOptions),
  );
}

/**
 * Writes unless the key has changed since the user loaded it (`input.seen`).
 *
 * 1. Read the key from every reachable replica, and refuse if any of them has a newer version.
 * 2. At LINEARIZABLE, make the write conditional. No other level can compare and write atomically.
 * 3. At the other levels, fewer than a majority may have responded in step 1, and they may all have
 *    missed a write. In that case, also read the key at the request's level before writing.
 */
async function writeIfUnchanged(
  poller: ClusterPoller,
  operation: 'put' | 'delete',
  input: KeyTarget & { seen: SeenValue },
  send: Send<UnaryWriteResult>,
): Promise<RequestResult> {
  const key = decodeKeyText(input.key);
  const problem = checkKey(key, DEFAULT_LIMITS);
  if (problem !== undefined) throw problem;
  const seenVersion = parseVersion(input.seen.version ?? '');
  const replicas = findKeyReplicas(await poller.recentStatus(), key);
  const copies = await queryReplicas(poller.settings, replicas, (node) =>
    node.get(key, { consistency: 'ONE' }),
  );
  // If either side has no version to compare, any value that exists counts as a change.
  const isNewerThanSeen = ({ found, version }: UnaryEntry) =>
    seenVersion && version ? compareVersions(version, seenVersion) > 0 : found;
  const hasSeenVersion = ({ version }: UnaryEntry) =>
    seenVersion && version && compareVersions(version, seenVersion) === 0;
  const conflict = refusalError(
    'CONFLICT',
    seenVersion ? 'the key has changed since you loaded it' : 'the key already exists',
    'Nothing was written. Check its current value.',
  );
  if (copies.some(isNewerThanSeen)) throw conflict;
  // Build the condition for step 2. A value that has expired keeps its version, but replicas report
  // `found: false`. The write must then expect an absent key.
  const seenValueStillExists =
    input.seen.found && !copies.some((each) => hasSeenVersion(each) && !each.found);
  const expect: UnaryWriteOptions['expect'] =
    seenVersion && seenValueStillExists
      ? { kind: 'version', version: seenVersion }
      : { kind: 'absent' };
  return sendTraced(poller, operation, input, async (node, options, nowMs) => {
    const isAtomic = input.level === 'LINEARIZABLE';
    const hasReadMajority = 2 * copies.length > replicas.length;
    const needsReadAtLevel = !isAtomic && !hasReadMajority;
    if (needsReadAtLevel && isNewerThanSeen(await node.get(key, options))) throw conflict;
    const writeOptions = isAtomic ? { ...options, expect } : options;
    const { version, shadowedBy, receipt } = await send(node, writeOptions, nowMs);
    // A write returns no version if its `expect` condition did not hold.
    if (version === undefined) throw conflict;
    return { version: toVersionParts(version), isShadowed: shadowedBy !== undefined, receipt };
  });
}

/**
 * Sends one traced request through one node, without retries. A `KvError` is not thrown but
 * returned in the result.
 */
async function sendTraced(
  poller: ClusterPoller,
  operation: RequestResult['operation'],
  { level, ...target }: KeyTarget,
  send: Send<SendResult>,
): Promise<RequestResult> {
  const key = decodeKeyText(target.key);
  const status = await poller.recentStatus();
  // `target.via` is the id of the coordinator that the user chose, or empty for any replica.
  const {
    id: via,
    endpoint,
    zone,
  } = await chooseNode(poller.settings, status, target.via, findKeyReplicas(status, key));
  const traceId = randomBytes(16).toString('hex');
  // A W3C trace context header. The flag `01` asks the nodes to record the trace.
  const traceparent = `00-${traceId}-${randomBytes(8).toString('hex')}-01`;
  const node = openUnaryClient(endpoint, { ...poller.settings, traceparent });
  let startedAtMs = performance.now();
  try {
    const { receipt, ...result } = await node
      // Connects first, so that the handshake is not measured.
      .describe()
      .then(({ wallMs }) => {
        startedAtMs = performance.now();
        const options = { consistency: level, receipt: true, ...(isLocal(level) && { zone }) };
        // The node's current time is its clock at the handshake plus the time elapsed since.
        return send(node, options, () => wallMs + performance.now() - startedAtMs);
      })
      .catch((error: unknown): SendResult => {
        if (!(error instanceof KvError)) throw error;
        return { failure: errorView(error), receipt: error.receipt };
      });
    const tookMs = performance.now() - startedAtMs;
    // Only an admin may read traces. For others, the receipt lacks the times.
    const trace = receipt && (await node.trace(traceId).catch(() => undefined));
    const spans = trace?.spans ?? [];
    return {
      ...result,
      operation,
      level,
      via,
      atMs: Date.now(),
      tookMs,
      receipt: receipt && buildReceiptRows(receipt, spans),
      traceId: spans.length > 0 ? traceId : undefined,
    };
  } finally {
    node.close();
  }
}

/**
 * Adds each replica's latency to a receipt. `spans` are the coordinator's, and include one for each
 * completed call to a replica.
 */
function buildReceiptRows({ needed, answered, replicas }: Receipt, spans: Span[]): ReceiptRows {
  const calls = spans.filter(({ name }) => name.startsWith('quorate.v1.Peer/'));
  return {
    needed,
    answered,
    replicas: replicas
      .map(({ node, result, reason }) => {
        // A span belongs to the peer that it names, or else to the node that recorded it.
        const replicaSpans = calls.filter(
          (span) => (span.texts['quorate.peer'] ?? span.node) === node,
        );
        const isTimed = replicaSpans.length > 0 && replicaSpans.every(({ error }) => error === '');
        const tookMs = isTimed ? sum(replicaSpans.map((span) => span.tookMs)) : undefined;
        return { node, result, tookMs, ...(reason && { reason }) };
      })
      .sort((a, b) => a.node.localeCompare(b.node)),
  };
}
