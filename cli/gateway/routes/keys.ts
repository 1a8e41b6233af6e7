// The routes that read, write and list keys.
//
// A write with an Idempotency-Key commits together with a *marker*: a key that stores
// the result for any repeat of the request.

import * as v from 'valibot';
import { viewOf } from '../../../src/client/internal.js';
import { invalidArgument } from '../../../src/core/errors.js';
import { MAX_PAGE_BYTES } from '../../../src/core/limits.js';
import { compareVersions, formatVersion, type Version } from '../../../src/core/records/version.js';
import { hasPrefix, keyAfter, prefixEnd } from '../../../src/core/scans/key-range.js';
import {
  DELETE,
  type Consistency,
  type Entry,
  type Kv,
  type ScanOptions,
  type Written,
} from '../../../src/index.js';
import { checkPrefix } from '../../options/prefixes.js';
import { bytesToDisplay } from '../../output/byte-text.js';
import { entryView, formatIsoTime } from '../../output/entry-view.js';
import { writtenView } from '../../output/written-view.js';
import type { HttpCall } from '../http-call.js';
import { markerOf, type Marker } from '../idempotency.js';
import { HttpError } from '../problem.js';
import { BYTES_TYPE, defineRoute, type HttpRoute } from '../route.js';
import {
  BYTES,
  CONSISTENCY,
  ENTRY,
  ETAG,
  FLAG,
  IDEMPOTENCY_KEY,
  PAGE_LIMIT,
  parameter,
  SCAN_CONSISTENCY,
  TTL,
  WRITTEN,
} from '../schemas.js';
import { conditionError } from './shared.js';

const CONDITION_FAILED = { 412: 'LOST: the condition failed. The current version is in version.' };

const KEY_PARAMETERS = {
  key: BYTES,
  consistency: v.optional(CONSISTENCY),
  'if-match': v.optional(ETAG),
};
const WRITE_PARAMETERS = {
  ...KEY_PARAMETERS,
  'if-none-match': v.optional(v.picklist(['*'], 'must be * for a write')),
  'idempotency-key': IDEMPOTENCY_KEY,
};

/**
 * Encodes the last key of a page. The prefix `1.` keeps a client's mistake, such as `null` or
 * `None`, from being decoded as a key.
 */
const formatCursor = (lastKey: Uint8Array): string =>
  `1.${Buffer.from(lastKey).toString('base64url')}`;
const CURSOR = parameter('the cursor of the previous page', (text) => {
  const lastKey = Buffer.from(text.slice('1.'.length), 'base64url');
  return text === '' || formatCursor(lastKey) === text ? lastKey : undefined;
});

export const KEY_ROUTES: readonly HttpRoute[] = [
  defineRoute({
    id: 'getKey',
    method: 'GET',
    path: '/v1/keys/{key}',
    summary: 'Read a value. The ETag header is its version.',
    parameters: { ...KEY_PARAMETERS, 'if-none-match': v.optional(ETAG) },
    response: BYTES_TYPE,
    responseHeaders: {
      ETag: 'The version, in quotes.',
      'Quorate-Expires-At': 'The expiry time, if any.',
    },
    statuses: {
      304: 'The key still has the version in If-None-Match.',
      404: 'NOT_FOUND: the key does not exist.',
      ...CONDITION_FAILED,
    },
    async handle(kv, parameters, call) {
      const { key, consistency, 'if-match': required, 'if-none-match': cached } = parameters;
      const entry = await kv.getEntry(key, { consistency });
      if (entry === undefined)
        throw new HttpError('NOT_FOUND', `${bytesToDisplay(key)} does not exist`);
      const { value, version, expiresAtMs } = entry;
      if (required && compareVersions(required, version) !== 0)
        throw conditionError(412, key, { found: entry });
      call.headers['etag'] = `"${formatVersion(version)}"`;
      if (expiresAtMs !== undefined)
        call.headers['quorate-expires-at'] = formatIsoTime(expiresAtMs);
      if (!cached || compareVersions(cached, version) !== 0) return value;
      call.status = 304;
      return undefined;
    },
  }),
  defineRoute({
    id: 'putKey',
    method: 'PUT',
    path: '/v1/keys/{key}',
    summary:
      'Store the body as a value. If-Match or If-None-Match makes it a compare-and-set, which can fail with 412. The write replaces the expiry, unless it has If-Match and keepTtl.',
    parameters: { ...WRITE_PARAMETERS, ttl: v.optional(TTL), keepTtl: v.optional(FLAG) },
    body: BYTES_TYPE,
    response: WRITTEN,
    responseHeaders: { ETag: 'The new version, in quotes.' },
    statuses: CONDITION_FAILED,
    async handle(kv, parameters, call) {
      const value = await call.readBody(viewOf(kv).connection.limits.maxValueBytes);
      const view = writtenView(parameters.key, await write(kv, parameters, call, value));
      call.headers['etag'] = `"${view.version}"`;
      return view;
    },
  }),
  defineRoute({
    id: 'deleteKey',
    method: 'DELETE',
    path: '/v1/keys/{key}',
    summary:
      'Delete a key, whether or not it exists. If-Match makes it a compare-and-set, which can fail with 412.',
    parameters: WRITE_PARAMETERS,
    response: WRITTEN,
    statuses: CONDITION_FAILED,
    handle: async (kv, parameters, call) =>
      writtenView(parameters.key, await write(kv, parameters, call, undefined)),
  }),
  defineRoute({
    id: 'listKeys',
    method: 'GET',
    path: '/v1/keys',
    summary:
      'List a page of entries in key order, from the key start if it is given. The last page has no cursor.',
    parameters: {
      prefix: v.optional(BYTES, ''),
      limit: PAGE_LIMIT,
      reverse: v.optional(FLAG, 'false'),
      cursor: v.optional(CURSOR),
      consistency: v.optional(SCAN_CONSISTENCY),
      start: v.optional(BYTES),
      keysOnly: v.optional(FLAG, 'false'),
    },
    response: v.object({ entries: v.array(ENTRY), cursor: v.optional(v.string()) }),
    async handle(kv, parameters, call) {
      const { prefix, limit, cursor: after, reverse, consistency, start, keysOnly } = parameters;
      checkPrefix('prefix', prefix);
      if (after?.length && !hasPrefix(after, prefix))
        throw invalidArgument('cursor', 'belongs to another prefix');
      const range = start?.length ? narrowRange(prefix, start, reverse) : { prefix };
      const page: Entry<Uint8Array | undefined>[] = [];
      let bytes = 0;
      // One extra entry shows whether there is another page.
      const options = { ...range, after, reverse, consistency, keysOnly, limit: limit + 1 };
      for await (const entry of kv.scan(options)) {
        const last = page.at(-1);
        bytes += entry.key.length + (entry.value?.length ?? 0);
        if (last !== undefined && (page.length === limit || bytes > MAX_PAGE_BYTES))
          return {
            entries: page.map(entryView),
            cursor: formatCursor(last.key),
          };
        // Throws if the gateway is buffering too many bytes.
        call.reserve(bytes);
        page.push(entry);
      }
      return { entries: page.map(entryView) };
    },
  }),
];

/**
 * Returns the range of the keys with the prefix that begins at `start`, in the direction of the
 * list.
 */
function narrowRange(prefix: Buffer, start: Buffer, reverse: boolean): ScanOptions {
  if (!hasPrefix(start, prefix))
    throw invalidArgument('start', 'must be a whole key, which begins with the prefix');
  return reverse ? { gte: prefix, lt: keyAfter(start) } : { gte: start, lt: prefixEnd(prefix) };
}

interface WriteParameters {
  readonly key: Uint8Array;
  readonly consistency?: Consistency | undefined;
  readonly ttl?: number | undefined;
  readonly keepTtl?: boolean | undefined;
  readonly 'if-match'?: Version | undefined;
  readonly 'if-none-match'?: '*' | undefined;
  readonly 'idempotency-key'?: string | undefined;
}

/** Stores `value`, or deletes the key if it is undefined. */
async function write(
  kv: Kv<Uint8Array>,
  parameters: WriteParameters,
  call: HttpCall,
  value: Uint8Array | undefined,
): Promise<Written> {
  const {
    key,
    consistency,
    ttl: ttlMs,
    keepTtl,
    'if-match': version,
    'if-none-match': ifAbsent,
  } = parameters;
  if (keepTtl && !version) throw invalidArgument('keepTtl', 'requires If-Match');
  if (version && ifAbsent)
    throw invalidArgument('if-match', 'cannot be combined with if-none-match');
  const isConditional = version !== undefined || ifAbsent !== undefined;
  if (isConditional && consistency !== undefined && consistency !== 'LINEARIZABLE')
    throw invalidArgument('consistency', 'a compare-and-set is always LINEARIZABLE');
  const hasMarker = parameters['idempotency-key'] !== undefined;
  if (hasMarker && !isConditional)
    checkLevelWithMarker(consistency ?? viewOf(kv).profile.write.level);
  const level = isConditional || hasMarker ? 'LINEARIZABLE' : consistency;
  // `writePhases` keeps the key's plain writes from overlapping with its LINEARIZABLE writes.
  return call.context.writePhases.run(kv, key, level, async (kvInPhase) => {
    const marker = markerOf(kvInPhase, parameters, call, value);
    if (marker) return writeOnce(kvInPhase, marker, parameters, value);
    if (!isConditional)
      return value
        ? kvInPhase.put(key, value, { consistency, ttlMs })
        : kvInPhase.delete(key, { consistency });
    const expect = version ? { version } : 'absent';
    const result = await kvInPhase.cas(key, { expect, ttlMs, keepTtl }, value ?? DELETE);
    if (!result.swapped) throw conditionError(412, key, result);
    return result;
  });
}

/**
 * Throws for a level whose promise a transaction does not keep. That reaches a majority of the
 * replicas, which may be fewer than the level names, or in other zones.
 */
function checkLevelWithMarker(level: Consistency): void {
  if (level === 'ONE' || level === 'QUORUM' || level === 'LINEARIZABLE') return;
  throw invalidArgument(
    'consistency',
    `a write with an Idempotency-Key is LINEARIZABLE, which does not include ${level}; pass consistency=LINEARIZABLE, or omit the header`,
  );
}

/** A write with an Idempotency-Key. It runs as a transaction, to include the marker. */
async function writeOnce(
  kv: Kv<Uint8Array>,
  marker: Marker,
  { key, ttl: ttlMs, keepTtl, 'if-match': required, 'if-none-match': ifAbsent }: WriteParameters,
  value: Uint8Array | undefined,
): Promise<Written> {
  // If the key has another version than `required`, the check fails and this expiry is not used.
  const current = keepTtl ? await kv.getEntry(key, { consistency: 'LINEARIZABLE' }) : undefined;
  const expiresAtMs = current?.expiresAtMs;
  const transaction = kv.transaction();
  if (required || ifAbsent) transaction.check(key, required ?? 'absent');
  if (value) transaction.put(key, value, expiresAtMs ? { expiresAtMs } : { ttlMs });
  else transaction.delete(key);
  const { result, version } = await marker.commit(
    transaction,
    () => ({ markerTtlMs: marker.ttlMs, expiresAtMs }),
    (failure) => conditionError(412, key, failure),
  );
  const written = { version, requestId: marker.id };
  if (result.expiresAtMs) return { ...written, expiresAtMs: result.expiresAtMs };
  // A commit does not report the value's expiry, and the value may be gone when the request is
  // repeated. So the expiry is computed from the marker's, whose TTL began at the same time.
  const markerExpiryMs = ttlMs === undefined ? undefined : await marker.readExpiry();
  if (ttlMs === undefined || markerExpiryMs === undefined) return written;
  return { ...written, expiresAtMs: markerExpiryMs - result.markerTtlMs + ttlMs };
}
