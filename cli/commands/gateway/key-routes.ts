// The routes that read, write and list keys, and commit transactions.

import { Readable } from 'node:stream';
import * as v from 'valibot';
import { connectionOf } from '../../../src/client/connect-through.js';
import { invalidArgument, messageOf } from '../../../src/core/errors.js';
import { MAX_PAGE_BYTES } from '../../../src/core/limits.js';
import { compareVersions, formatVersion, type Version } from '../../../src/core/records/version.js';
import { MAX_TRANSACTION_BYTES } from '../../../src/core/transactions/transaction.js';
import type { Consistency, Entry, Kv, Transaction, Written } from '../../../src/index.js';
import { UnreadableInputError } from '../../input/unreadable-input-error.js';
import { bytesToDisplay, bytesToJson } from '../../output/byte-text.js';
import { entryView, formatIsoTime } from '../../output/entry-view.js';
import { CommandFailure } from '../../output/failure.js';
import { writtenView } from '../../output/written-view.js';
import { addLines, committedView, readTransactionLines } from '../coordination/transaction-json.js';
import { HttpError } from './problem.js';
import { BYTES_TYPE, defineRoute, validate, type HttpRoute } from './route.js';
import {
  BYTES,
  CONSISTENCY,
  ENTRY,
  ETAG,
  FLAG,
  integer,
  JSON_INTEGER,
  OPERATION,
  parameter,
  SCAN_CONSISTENCY,
  TTL,
  WRITTEN,
} from './schemas.js';

const MAX_PAGE_ENTRIES = 1_000;
/** Leaves room for base64 and JSON escapes. */
const MAX_TRANSACTION_BODY_BYTES = 4 * MAX_TRANSACTION_BYTES;
const OPERATIONS = v.array(OPERATION);

const KEY_PARAMETERS = {
  key: BYTES,
  consistency: v.optional(CONSISTENCY),
  'if-match': v.optional(ETAG),
};
const WRITE_PARAMETERS = {
  ...KEY_PARAMETERS,
  'if-none-match': v.optional(v.picklist(['*'], 'must be * for a write')),
};

/** The format number keeps a client's mistake, such as `null` or `None`, from decoding as a key. */
const formatCursor = (lastKey: Uint8Array): string =>
  `1.${Buffer.from(lastKey).toString('base64url')}`;
const CURSOR = parameter('the cursor of the previous page', (text) => {
  const lastKey = Buffer.from(text.slice(2), 'base64url');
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
    async handle(kv, parameters, exchange) {
      const { key, consistency, 'if-match': required, 'if-none-match': cached } = parameters;
      const entry = await kv.getEntry(key, { consistency });
      if (entry === undefined)
        throw new HttpError('NOT_FOUND', `${bytesToDisplay(key)} does not exist`);
      const { value, version, expiresAtMs } = entry;
      if (required && compareVersions(required, version) !== 0)
        throw conditionError(412, key, { found: entry });
      exchange.headers['etag'] = `"${formatVersion(version)}"`;
      if (expiresAtMs !== undefined)
        exchange.headers['quorate-expires-at'] = formatIsoTime(expiresAtMs);
      if (!cached || compareVersions(cached, version) !== 0) return value;
      exchange.status = 304;
      return undefined;
    },
  }),
  defineRoute({
    id: 'putKey',
    method: 'PUT',
    path: '/v1/keys/{key}',
    summary:
      'Store the body as a value. If-Match or If-None-Match makes it a compare-and-set, which can fail with 412.',
    parameters: { ...WRITE_PARAMETERS, ttl: v.optional(TTL) },
    body: BYTES_TYPE,
    response: WRITTEN,
    async handle(kv, parameters, exchange) {
      const value = await exchange.readBody(connectionOf(kv).limits.maxValueBytes);
      const view = writtenView(parameters.key, await write(kv, parameters, value));
      exchange.headers['etag'] = `"${view.version}"`;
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
    handle: async (kv, parameters) =>
      writtenView(parameters.key, await write(kv, parameters, undefined)),
  }),
  defineRoute({
    id: 'listKeys',
    method: 'GET',
    path: '/v1/keys',
    summary: 'List a page of entries in key order. The last page has no cursor.',
    parameters: {
      prefix: v.optional(BYTES, ''),
      limit: v.optional(integer(1, MAX_PAGE_ENTRIES), '100'),
      reverse: v.optional(FLAG, 'false'),
      cursor: v.optional(CURSOR),
      consistency: v.optional(SCAN_CONSISTENCY),
    },
    response: v.object({ entries: v.array(ENTRY), cursor: v.optional(v.string()) }),
    async handle(kv, { prefix, limit, cursor: after, reverse, consistency }, exchange) {
      if (after?.length && !prefix.equals(after.subarray(0, prefix.length)))
        throw invalidArgument('cursor', 'belongs to another prefix');
      const page: Entry<Uint8Array>[] = [];
      let bytes = 0;
      // One extra entry shows whether there is another page.
      for await (const entry of kv.scan({
        prefix,
        after,
        reverse,
        consistency,
        limit: limit + 1,
      })) {
        const last = page.at(-1);
        bytes += entry.key.length + entry.value.length;
        if (last !== undefined && (page.length === limit || bytes > MAX_PAGE_BYTES))
          return {
            entries: page.map(entryView),
            cursor: formatCursor(last.key),
          };
        exchange.reserve(bytes);
        page.push(entry);
      }
      return { entries: page.map(entryView) };
    },
  }),
  defineRoute({
    id: 'commitTransaction',
    method: 'POST',
    path: '/v1/transactions',
    summary:
      'Check and change up to 32 keys atomically. A check takes one of value, version and absent, and fails with 409.',
    parameters: {},
    body: OPERATIONS,
    response: v.object({
      committed: v.boolean(),
      version: v.string(),
      requestId: v.string(),
      written: JSON_INTEGER,
      deleted: JSON_INTEGER,
    }),
    async handle(kv, _, exchange) {
      const transaction = kv.transaction();
      const writes = await addOperations(
        transaction,
        await exchange.readBody(MAX_TRANSACTION_BODY_BYTES),
      );
      const bytes = writes.reduce((sum, { value }) => sum + (value?.length ?? 0), 0);
      if (bytes > MAX_TRANSACTION_BYTES)
        throw new HttpError(
          'TOO_LARGE',
          `body: has ${bytes} bytes of values, the limit is ${MAX_TRANSACTION_BYTES}`,
        );
      const result = await transaction.commit();
      if (!result.committed) throw conditionError(409, result.key, result);
      return committedView(result, writes);
    },
  }),
];

interface WriteParameters {
  readonly key: Uint8Array;
  readonly consistency?: Consistency | undefined;
  readonly ttl?: number | undefined;
  readonly 'if-match'?: Version | undefined;
  readonly 'if-none-match'?: '*' | undefined;
}

/** Stores `value`, or deletes the key if it is undefined. */
async function write(
  kv: Kv<Uint8Array>,
  parameters: WriteParameters,
  value: Uint8Array | undefined,
): Promise<Written> {
  const {
    key,
    consistency,
    ttl: ttlMs,
    'if-match': version,
    'if-none-match': ifAbsent,
  } = parameters;
  if (!version && !ifAbsent)
    return value ? kv.put(key, value, { consistency, ttlMs }) : kv.delete(key, { consistency });
  if (version && ifAbsent)
    throw invalidArgument('if-match', 'cannot be combined with if-none-match');
  if (consistency !== undefined && consistency !== 'LINEARIZABLE')
    throw invalidArgument('consistency', 'a compare-and-set is always LINEARIZABLE');
  const result = await kv.cas(key, { expect: version ? { version } : 'absent', ttlMs }, value);
  if (!result.swapped) throw conditionError(412, key, result);
  return result;
}

/** Parses the body as `kvctl transact` parses its input. Returns the transaction's writes. */
async function addOperations(transaction: Transaction<Uint8Array>, body: Buffer) {
  try {
    const lines = await readTransactionLines({ chunks: Readable.from(splitIntoChunks(body)) });
    validate(
      OPERATIONS,
      lines.map((line) => 'value' in line && line.value),
      'body.',
    );
    return addLines(transaction, lines);
  } catch (error) {
    const isInputError = error instanceof CommandFailure || error instanceof UnreadableInputError;
    throw isInputError ? invalidArgument('body', messageOf(error)) : error;
  }
}

/** The parser handles a whole chunk at once. Small chunks let it reject a bad body early. */
function* splitIntoChunks(body: Buffer): Generator<Buffer> {
  const size = 16 * 1024;
  for (let start = 0; start < body.length; start += size) yield body.subarray(start, start + size);
}

function conditionError(
  status: number,
  key: Uint8Array,
  { found, requestId }: { found: Entry<unknown> | undefined; requestId?: string },
): HttpError {
  const version = found && formatVersion(found.version);
  const state = version === undefined ? 'does not exist' : `has version ${version}`;
  const message = `the condition failed: ${bytesToDisplay(key)} ${state}`;
  return new HttpError('LOST', message, { status, key: bytesToJson(key), version, requestId });
}
