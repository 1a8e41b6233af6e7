// Encodes and decodes the requests that return a page of records from a key range: scans, snapshot
// reads, watch polls and lock waits. They share the protobuf messages `RangeRequest` and
// `RangePage`. A node page goes from a coordinator to the SDK, and a replica page from a replica to
// a coordinator.
//
// A range goes from `gte` (inclusive) to `lt` (exclusive). A `token` says where the previous page
// ended. On the wire, `snapshotMs` is called `momentMs`, and is 0 if there is no snapshot.

import { NO_BYTES } from '../../core/bytes.js';
import { invalidArgument, KvError, messageOf } from '../../core/errors.js';
import { KeyRecord } from '../../core/records/key-record.js';
import { MAX_SCAN_LIMIT } from '../../core/limits.js';
import { DIGEST_BYTES, isExtendedHeader } from '../../core/records/record.js';
import { keyAfter } from '../../core/scans/key-range.js';
import { isTicket } from '../../core/watch/lock-ticket.js';
import type {
  GroupPage,
  GroupUpdate,
  NodeGroupPoll,
  NodePage,
  NodeScan,
  PageRequest,
  RangeCall,
} from '../../io/messages/link.js';
import type { ReplicaPage, ReplicaScan } from '../../io/messages/peer.js';
import { FrameReader } from './frame-reader.js';
import type { FrameBody } from './frame-writer.js';
import { TRACEPARENT_BYTES } from './call-options.js';
import { requireConsistency, requireLength, requireOneToMax } from './codec.js';
import { checkLists } from './list-limits.js';
import { v1 } from './messages.js';
import { bytesSize, elementSize, putBytes, putElement } from './protobuf-fields.js';
import { requirePartitions } from './rpc-fields.js';

// The protobuf tags of the fields of `RangePage`: field number × 8 + wire type.
const KEYS_TAG = 10;
const RECORDS_TAG = 18;
const SCANNED_TO_TAG = 26;
const CORRUPT_TAG = 34;
const TOKEN_TAG = 42;
const DIGEST_TAG = 50;

/**
 * The snapshot operations, indexed by their number on the wire: read a page, hold the snapshot, or
 * release it.
 */
const SNAPSHOT_STEPS = ['page', 'hold', 'let-go'] as const;

const NO_KEYS: readonly Uint8Array[] = [];

export const PAGE_CALL_KINDS: Readonly<Record<PageRequest['kind'], v1.CallKind>> = {
  scan: v1.CallKind.CALL_SCAN,
  snapshot: v1.CallKind.CALL_HOLD,
  watch: v1.CallKind.CALL_CHANGES,
  'group-poll': v1.CallKind.CALL_CHANGES,
  'lock-wait': v1.CallKind.CALL_CHANGES,
};

/**
 * Encodes the call's body. The consistency level, zone, timeout and trace parent are fields of the
 * call itself.
 */
export function encodePageRequest(request: PageRequest): Uint8Array {
  return v1.RangeRequest.encode(toRangeFields(request)).finish();
}

/** On the wire, every kind of page request is a `RangeRequest`. */
function toRangeFields(request: PageRequest): v1.RangeRequest.$Properties {
  if (request.kind === 'snapshot')
    return { ...request, step: SNAPSHOT_STEPS.indexOf(request.step), momentMs: request.snapshotMs };
  if (request.kind !== 'lock-wait') return request;
  // A lock wait is sent as a watch of the lock's key alone. Its token is the ticket, which is the
  // client's place in the lock's queue.
  const { lockKey, ticket, waitMs } = request;
  return { gte: lockKey, lt: keyAfter(lockKey), token: ticket, waitMs, limit: 1, keysOnly: true };
}

/** Throws INVALID_ARGUMENT, naming the invalid field. */
export function decodePageRequest(call: v1.Call): PageRequest {
  const level = requireConsistency(call.consistency);
  const traceparent = requireLength(call.traceparent, TRACEPARENT_BYTES, 'traceparent');
  const request = decodeRangeRequest(call.body);
  const { gte, lt, reverse, limit, keysOnly, token, momentMs, valuesAfterMs } = request;
  const step = SNAPSHOT_STEPS[request.step];
  if (step === undefined) throw invalidArgument('step', `${request.step}, it must be 0 to 2`);
  const { kind, zone, timeoutMs } = call;
  requireOneToMax(limit, MAX_SCAN_LIMIT, 'limit');
  const range = { gte, lt, reverse, limit, keysOnly, token };
  const scan: NodeScan = { kind: 'scan', level, zone, timeoutMs, traceparent, ...range };
  if (kind === PAGE_CALL_KINDS.snapshot)
    return {
      ...scan,
      kind: 'snapshot',
      step,
      snapshotMs: momentMs,
      // For an incremental backup: records that last changed up to this time come without values.
      valuesAfterMs,
      // These two matter only when the snapshot is released. They say that a backup of all keys was
      // completed from the snapshot, and that this backup omits the access roles.
      isBackedUp: request.isBackedUp,
      lacksRoles: request.lacksRoles,
    };
  if (kind === PAGE_CALL_KINDS.watch && request.group)
    return groupPollFromWire(scan, request.group as GroupUpdate, request.waitMs);
  if (kind === PAGE_CALL_KINDS.watch) return changesFromWire(scan, request);
  // A `salvage` scan repairs no replica, and so needs no writable disk. A `countOnly` scan counts
  // the keys instead of listing them all.
  if (request.salvage) return { ...scan, salvage: true };
  if (request.withTombstones) return { ...scan, withTombstones: true };
  return request.countOnly ? { ...scan, countOnly: true } : scan;
}

function decodeRangeRequest(body: Uint8Array): v1.RangeRequest {
  return decodeBody(() => {
    checkLists(v1.RangeRequest, body);
    return v1.RangeRequest.decode(body);
  }, 'RangeRequest');
}

/**
 * Decodes the poll of a watch group, a set of watched ranges that share one long poll. The ranges
 * are listed in `group`, so the request's own bounds and token must be empty.
 */
function groupPollFromWire(range: RangeCall, group: GroupUpdate, waitMs: number): NodeGroupPoll {
  const { gte, lt, token, reverse, ...call } = range;
  if (reverse) throw invalidArgument('reverse', 'cannot be combined with a watch');
  if (gte.length + lt.length + token.length > 0)
    throw invalidArgument('group', 'cannot be combined with a range or a token');
  return { ...call, kind: 'group-poll', group: toPlainGroupUpdate(group), waitMs };
}

/**
 * Copies the fields explicitly. A decoded message inherits its default values, so a spread would
 * lose them.
 */
function toPlainGroupUpdate({
  id,
  sequence,
  position,
  added,
  removed,
  interrupt,
}: GroupUpdate): GroupUpdate {
  return { id, sequence, position, added, removed, interrupt };
}

/**
 * Decodes a watch poll. On the wire, a wait for a lock is the same request, except that its token
 * is a lock ticket.
 */
export function changesFromWire(
  range: RangeCall,
  { fromNow, waitMs, partitions }: v1.RangeRequest | v1.ChangesRequest,
): PageRequest {
  if (!isTicket(range.token)) return { ...range, kind: 'watch', fromNow, waitMs, partitions };
  const { level, zone, timeoutMs, traceparent, gte: lockKey, token: ticket } = range;
  return { kind: 'lock-wait', level, zone, timeoutMs, traceparent, lockKey, ticket, waitMs };
}

export function encodeReplicaScan(scan: ReplicaScan): Uint8Array {
  const fields = scan.snapshotMs === undefined ? scan : { ...scan, momentMs: scan.snapshotMs };
  return v1.RangeRequest.encode(fields).finish();
}

/** Throws INVALID_ARGUMENT, naming the invalid field. */
export function decodeReplicaScan(body: Uint8Array, placementVersion: number): ReplicaScan {
  const request = decodeRangeRequest(body);
  // Both fields are bitmaps of partitions. `partitions` selects the partitions to scan, and `whole`
  // selects those whose records are returned with their values.
  requirePartitions(request.partitions);
  requirePartitions(request.whole, 'whole');
  const { gte, lt, reverse, maxBytes, partitions, whole, asDigest, momentMs } = request;
  // An unset limit decodes as 0. Every page may have at least one record.
  const limit = Math.max(request.limit, 1);
  const scan = { gte, lt, reverse, limit, maxBytes, partitions, whole, asDigest, placementVersion };
  return momentMs > 0 ? { ...scan, snapshotMs: momentMs } : scan;
}

export function buildNodePageBody(page: NodePage): FrameBody {
  const { entries, token, reset = false, resolvedMs = 0, omitted = 0, group = null } = page;
  // A watch sets `reset` (all keys are sent again), `resolvedMs` (writes up to this time were
  // delivered) or `group`. A count sets `omitted`, the number of keys that it does not list.
  // Neither kind of page has snapshot fields.
  const extraFields =
    reset || resolvedMs > 0 || omitted > 0 || group
      ? v1.RangePage.encode({ reset, resolvedMs, omitted, group }).finish()
      : encodeSnapshotFields(page);
  // Only a replica page has these three fields.
  const scannedTo = NO_BYTES;
  const corrupt = NO_KEYS;
  const digest = NO_BYTES;
  return new PageBody(entries, scannedTo, corrupt, token, digest, extraFields);
}

/** Throws INVALID_ARGUMENT if the page is malformed. The returned bytes are views into `body`. */
export function decodeNodePage(body: Uint8Array): NodePage {
  const page = decodeBody(() => v1.RangePage.decode(new FrameReader(body)), 'RangePage');
  const { token, reset, resolvedMs } = page;
  return {
    kind: 'page',
    entries: decodeEntries(page),
    token,
    ...(page.omitted > 0 && { omitted: page.omitted }),
    ...((reset || resolvedMs > 0) && { reset, resolvedMs }),
    ...(page.group && { group: page.group as GroupPage }),
    ...(page.momentMs > 0 && { snapshotMs: page.momentMs, holders: page.holders }),
  };
}

export function buildReplicaPageBody(page: ReplicaPage): FrameBody {
  const { entries, scannedTo = NO_BYTES, corrupt, digest = NO_BYTES } = page;
  // Only a node page has a token.
  const token = NO_BYTES;
  return new PageBody(entries, scannedTo, corrupt, token, digest, encodeSnapshotFields(page));
}

/** `holders` are the nodes that hold the snapshot. Returns no bytes for any other kind of page. */
function encodeSnapshotFields({
  snapshotMs,
  holders = [],
}: Pick<NodePage, 'snapshotMs' | 'holders'>): Uint8Array {
  return snapshotMs === undefined
    ? NO_BYTES
    : v1.RangePage.encode({ momentMs: snapshotMs, holders: [...holders] }).finish();
}

/** Throws INVALID_ARGUMENT if the page is malformed. The returned bytes are views into `body`. */
export function decodeReplicaPage(body: Uint8Array): ReplicaPage {
  const page = decodeBody(() => v1.RangePage.decode(new FrameReader(body)), 'RangePage');
  const digest = requireLength(page.digest, DIGEST_BYTES, 'page.digest');
  return {
    kind: 'page',
    entries: decodeEntries(page),
    corrupt: page.corrupt,
    ...(page.momentMs > 0 && { snapshotMs: page.momentMs }),
    ...(digest.length === 0 ? {} : { digest }),
    ...(page.scannedTo.length === 0 ? {} : { scannedTo: page.scannedTo }),
  };
}

/**
 * Runs a generated decoder, and converts its errors to INVALID_ARGUMENT with the message type's
 * name.
 */
export function decodeBody<T>(decode: () => T, message: string): T {
  try {
    return decode();
  } catch (cause) {
    if (cause instanceof KvError) throw cause;
    throw invalidArgument(
      'request',
      `not a valid quorate.v1.${message} message (${messageOf(cause)})`,
    );
  }
}

/**
 * Encodes a `RangePage` by hand. The output equals the generated encoder's, but is produced faster,
 * which matters because a page has thousands of fields.
 */
class PageBody implements FrameBody {
  readonly length: number;

  constructor(
    private readonly entries: readonly KeyRecord[],
    /** For a replica page: the last key that the scan has passed. Empty at the end of the range. */
    private readonly scannedTo: Uint8Array,
    /** For a replica page: the keys whose records cannot be trusted. */
    private readonly corrupt: readonly Uint8Array[],
    private readonly token: Uint8Array,
    /** For a replica page: a hash of the entries, if it was requested instead of them. */
    private readonly digest: Uint8Array,
    /** The remaining fields, already encoded. */
    private readonly extraFields: Uint8Array,
  ) {
    let length = bytesSize(scannedTo) + bytesSize(token) + bytesSize(digest) + extraFields.length;
    for (const { key, record } of entries) length += elementSize(key) + elementSize(record);
    for (const key of corrupt) length += elementSize(key);
    this.length = length;
  }

  writeTo(out: Uint8Array, start: number): void {
    let offset = start;
    for (const { key } of this.entries) offset = putElement(out, offset, KEYS_TAG, key);
    for (const { record } of this.entries) offset = putElement(out, offset, RECORDS_TAG, record);
    offset = putBytes(out, offset, SCANNED_TO_TAG, this.scannedTo);
    for (const key of this.corrupt) offset = putElement(out, offset, CORRUPT_TAG, key);
    offset = putBytes(out, offset, TOKEN_TAG, this.token);
    out.set(this.extraFields, putBytes(out, offset, DIGEST_TAG, this.digest));
  }
}

function decodeEntries(page: v1.RangePage): readonly KeyRecord[] {
  const { keys, records } = page;
  if (keys.length !== records.length) {
    throw invalidArgument('page', `${keys.length} keys and ${records.length} records`);
  }
  return keys.map((key, index) => {
    const record = records[index] as Uint8Array;
    // A record may come without its value, but must include its extended header.
    if (!isExtendedHeader(record)) {
      throw invalidArgument(
        `page.records[${index}]`,
        `${record.length} bytes are not a valid record`,
      );
    }
    return new KeyRecord(key, record);
  });
}
