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
  UnaryWritten,
} from '../../src/wire/messages/unary-messages.js';
import { errorView, refusal, usageError } from '../output/failure.js';
import { bytesToDisplay } from '../output/byte-text.js';
import { parseTtlMs, TTL_RULE } from '../options/settings.js';
import type { CallInput, RequestResult, ReceiptRows, SeenValue, KeyTarget } from './api.js';
import { chooseNode, type ClusterWatch } from './cluster-watch.js';
import { askReplicas, versionParts } from './key-copies.js';
import { keyBytes } from './key-text.js';
import { replicasOf } from '../admin/look.js';

const PREVIEW_CHARACTERS = 200;

type Result = Pick<RequestResult, 'version' | 'preview' | 'isShadowed' | 'failure'> & {
  readonly receipt?: Receipt | undefined;
};
/** Sends a request to a node. `nowMs` returns the current time on that node's clock. */
type Send<T> = (node: UnaryClient, options: UnaryWriteOptions, nowMs: () => number) => Promise<T>;

export function getKey(watch: ClusterWatch, target: KeyTarget): Promise<RequestResult> {
  return request(watch, 'get', target, async (node, options) => {
    const { found, value, version, receipt } = await node.get(keyBytes(target.key), options);
    const preview = found ? bytesToDisplay(value).slice(0, PREVIEW_CHARACTERS) : undefined;
    return { version: version && versionParts(version), preview, receipt };
  });
}

export async function putKey(watch: ClusterWatch, input: CallInput<'put'>): Promise<RequestResult> {
  const ttlMs = ['', 'never'].includes(input.ttl) ? 0 : parseTtlMs(input.ttl);
  if (ttlMs === undefined) throw usageError(`expiry: must be "never", or ${TTL_RULE}`, '');
  const value = Buffer.from(input.base64, 'base64');
  const { maxValueBytes } = (await watch.recent()).cluster;
  const problem = checkValue(value.length, { ...DEFAULT_LIMITS, maxValueBytes });
  if (problem !== undefined) throw problem;
  // An empty `ttl` keeps the key's current expiry.
  const keptMs = input.ttl === '' ? input.seen.expiresAtMs : undefined;
  return write(watch, 'put', input, (node, options, nowMs) => {
    const leftMs = keptMs === undefined ? undefined : Math.round(keptMs - nowMs());
    if (leftMs !== undefined && leftMs < 1)
      throw usageError(
        'the value has expired meanwhile',
        'Nothing was written. Give a new expiry.',
      );
    return node.put(keyBytes(input.key), value, { ...options, ttlMs: leftMs ?? ttlMs });
  });
}

export function deleteKey(watch: ClusterWatch, input: CallInput<'delete'>): Promise<RequestResult> {
  return write(watch, 'delete', input, (node, how) => node.delete(keyBytes(input.key), how));
}

/**
 * Writes unless the key has changed since the user saw it. Only LINEARIZABLE can compare and write
 * atomically. At the other levels, every reachable replica is read just before the write. If those
 * are not a majority, they may all have missed a write, so the key is also read at the request's
 * level.
 */
async function write(
  watch: ClusterWatch,
  operation: 'put' | 'delete',
  input: KeyTarget & { seen: SeenValue },
  send: Send<UnaryWritten>,
): Promise<RequestResult> {
  const key = keyBytes(input.key);
  const problem = checkKey(key, DEFAULT_LIMITS);
  if (problem !== undefined) throw problem;
  const seen = parseVersion(input.seen.version ?? '');
  const replicas = replicasOf(await watch.recent(), key);
  const held = await askReplicas(watch.settings, replicas, (node) =>
    node.get(key, { consistency: 'ONE' }),
  );
  const isUnseen = ({ found, version }: UnaryEntry) =>
    seen && version ? compareVersions(version, seen) > 0 : found;
  const isSeen = ({ version }: UnaryEntry) => seen && version && !compareVersions(version, seen);
  const conflict = refusal(
    'CONFLICT',
    seen ? 'the key has changed since you saw it' : 'the key exists already',
    'Nothing was written. Look at what it holds now.',
  );
  if (held.some(isUnseen)) throw conflict;
  // A value that has expired since it was seen is absent, under the same version.
  const isThere = input.seen.found && !held.some((each) => isSeen(each) && !each.found);
  const expect: UnaryWriteOptions['expect'] =
    seen && isThere ? { kind: 'version', version: seen } : { kind: 'absent' };
  return request(watch, operation, input, async (node, options, nowMs) => {
    const isAtomic = input.level === 'LINEARIZABLE';
    const needsRead = !isAtomic && 2 * held.length <= replicas.length;
    if (needsRead && isUnseen(await node.get(key, options))) throw conflict;
    const how = isAtomic ? { ...options, expect } : options;
    const { version, shadowedBy, receipt } = await send(node, how, nowMs);
    if (version === undefined) throw conflict;
    return { version: versionParts(version), isShadowed: shadowedBy !== undefined, receipt };
  });
}

/**
 * Sends one traced request through one node, without retries. A `KvError` is not thrown but
 * returned in the result.
 */
async function request(
  watch: ClusterWatch,
  operation: RequestResult['operation'],
  { level, ...target }: KeyTarget,
  send: Send<Result>,
): Promise<RequestResult> {
  const key = keyBytes(target.key);
  const look = await watch.recent();
  const { id: via, endpoint, zone } = chooseNode(look, target.via, replicasOf(look, key));
  const traceId = randomBytes(16).toString('hex');
  const traceparent = `00-${traceId}-${randomBytes(8).toString('hex')}-01`;
  const node = openUnaryClient(endpoint, { ...watch.settings, traceparent });
  let beganMs = performance.now();
  try {
    const { receipt, ...result } = await node
      // Connects first, so that the handshake is not measured.
      .describe()
      .then(({ wallMs }) => {
        beganMs = performance.now();
        const options = { consistency: level, receipt: true, ...(isLocal(level) && { zone }) };
        return send(node, options, () => wallMs + performance.now() - beganMs);
      })
      .catch((error: unknown): Result => {
        if (!(error instanceof KvError)) throw error;
        return { failure: errorView(error), receipt: error.receipt };
      });
    const tookMs = performance.now() - beganMs;
    // Only an admin may read traces, and older nodes have none. The receipt then lacks the times.
    const { spans = [] } = (receipt && (await node.trace(traceId).catch(() => undefined))) ?? {};
    return {
      ...result,
      operation,
      level,
      via,
      tookMs,
      receipt: receipt && receiptRows(receipt, spans),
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
function receiptRows({ needed, answered, replicas }: Receipt, spans: Span[]): ReceiptRows {
  const calls = spans.filter(({ name }) => name.startsWith('quorate.v1.Peer/'));
  return {
    needed,
    answered,
    replicas: replicas
      .map(({ node, result, reason }) => {
        const own = calls.filter((span) => (span.texts['quorate.peer'] ?? span.node) === node);
        const isTimed = own.length > 0 && own.every(({ error }) => error === '');
        const tookMs = isTimed ? sum(own.map((span) => span.tookMs)) : undefined;
        return { node, result, tookMs, ...(reason && { reason }) };
      })
      .sort((a, b) => a.node.localeCompare(b.node)),
  };
}
