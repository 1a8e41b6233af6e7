// The handlers for the unary `Kv` methods that work on key ranges: scans, watch polls and
// snapshots. Each one makes a single page request to the coordinator.

import { NO_BYTES } from '../../core/bytes.js';
import { invalidArgument, KvError } from '../../core/errors.js';
import { MAX_SCAN_LIMIT } from '../../core/limits.js';
import { isTombstone } from '../../core/records/record.js';
import { prefixEnd } from '../../core/scans/key-range.js';
import type { NodePage, PageResponse, PageRequest, RangeCall } from '../../io/messages/link.js';
import { requireConsistency, requireAtMost } from '../messages/codec.js';
import { scanEntryToWire } from '../messages/entry-codec.js';
import { v1 } from '../messages/messages.js';
import { changesFromWire } from '../messages/range-codec.js';
import type { KvBackend } from '../../io/messages/kv-backend.js';
import type { UnaryContext } from './handlers.js';

const DEFAULT_LIMIT = 1_000;
/** A snapshot page has only the values that changed after `valuesAfterMs`, so 0 means all. */
const ALL_VALUES = 0;

/**
 * Handles `Kv.Scan`. A nonzero `momentMs` reads from the snapshot of that time. The response's
 * `token` lets the next request continue where this page ended.
 */
export async function handleScan(
  backend: KvBackend,
  request: v1.ScanRequest,
  context: UnaryContext,
): Promise<v1.ScanResponse.$Properties> {
  const { reverse, zone, keysOnly, momentMs: snapshotMs } = request;
  const range = { ...parseRange(request, context), reverse, zone };
  const scan: PageRequest =
    snapshotMs > 0
      ? { ...range, kind: 'snapshot', step: 'page', snapshotMs, valuesAfterMs: ALL_VALUES }
      : { ...range, kind: 'scan' };
  const { token, entries } = await readPage(backend, scan, context);
  return {
    token,
    entries: entries.map(({ key, record }) => scanEntryToWire(key, record, keysOnly)),
  };
}

/**
 * Handles `Kv.Changes`, one long poll of a watch. `reset` tells the client to discard its state,
 * because all keys will be sent again. Every write acknowledged at QUORUM or above before
 * `resolvedMs` has been delivered.
 */
export async function handleChanges(
  backend: KvBackend,
  request: v1.ChangesRequest,
  context: UnaryContext,
): Promise<v1.ChangesResponse.$Properties> {
  const watch = changesFromWire(parseRange(request, context), request);
  const { token, entries, reset = false, resolvedMs = 0 } = await readPage(backend, watch, context);
  const changes = entries.map(({ key, record }) => ({
    ...scanEntryToWire(key, record, request.keysOnly),
    deleted: isTombstone(record),
  }));
  return { changes, token, reset, resolvedMs };
}

/**
 * Handles `Kv.Hold`, which creates a cluster-wide snapshot (if `momentMs` is 0) or renews one, or
 * releases it if `letGo` is set. The response lists the nodes that hold the snapshot.
 */
export async function handleHold(
  backend: KvBackend,
  { momentMs: snapshotMs, letGo }: v1.HoldRequest,
  context: UnaryContext,
): Promise<v1.HoldResponse.$Properties> {
  // An empty request has the default range, which covers all keys.
  const allKeys = parseRange(v1.ScanRequest.decode(NO_BYTES), context);
  const step = letGo ? 'let-go' : 'hold';
  const hold = {
    ...allKeys,
    kind: 'snapshot',
    step,
    snapshotMs,
    valuesAfterMs: ALL_VALUES,
  } as const;
  const page = await readPage(backend, hold, context);
  return { momentMs: page.snapshotMs ?? 0, nodes: [...(page.holders ?? [])] };
}

/**
 * Validates the fields that all range requests share. The range is either a prefix, or goes from
 * `gte` (inclusive) to `lt` (exclusive). An empty `lt` means no upper bound.
 */
function parseRange(request: v1.ScanRequest | v1.ChangesRequest, context: UnaryContext): RangeCall {
  const { gte, lt, prefix, limit, keysOnly, token } = request;
  requireAtMost(limit, MAX_SCAN_LIMIT, 'limit');
  if (prefix.length > 0 && gte.length + lt.length > 0)
    throw invalidArgument('prefix', 'cannot be combined with gte or lt');
  return {
    ...(prefix.length === 0 ? { gte, lt } : { gte: prefix, lt: prefixEnd(prefix) ?? NO_BYTES }),
    reverse: false,
    zone: '',
    limit: limit === 0 ? DEFAULT_LIMIT : limit,
    keysOnly,
    token,
    level: requireConsistency(request.consistency),
    // `readPage` passes the deadline separately.
    timeoutMs: 0,
    traceparent: context.traceparent,
  };
}

/** Reads one page within the connection's memory budget. Throws if the request fails. */
async function readPage(
  backend: KvBackend,
  request: PageRequest,
  context: UnaryContext,
): Promise<NodePage> {
  const read = () => backend.page(request, context.deadlineMs, context.signal);
  // If the page does not fit the budget, `account.read` waits for memory and reads it again.
  const page = await context.account.read(context.signal, read, countPageBytes);
  if (page.kind === 'failure')
    throw new KvError(page.code, page.message, { outcome: page.outcome });
  return page;
}

function countPageBytes(page: PageResponse): number {
  const entries = page.kind === 'page' ? page.entries : [];
  return entries.reduce((sum, { key, record }) => sum + key.length + record.length, 0);
}
