// Converts the arguments and results that the forms of a transaction share.

import { Buffer } from 'node:buffer';
import { invalidArgument } from '../../core/errors.js';
import type { RecordFields } from '../../core/records/record.js';
import type { PutWrite } from '../../core/transactions/transaction.js';
import { encodeValue, decodeValue, buildEntry } from '../api/entry.js';
import { stripPrefix } from '../api/stored-keys.js';
import type { Entry } from '../api/types/options.js';
import type { Lifetime } from '../api/types/transactions.js';
import { listOptions, LIFETIME } from '../api/unknown-options.js';
import type { View } from '../keys/view.js';
import { parseLifetime } from '../requests/request-plan.js';

export const LIFETIME_OPTIONS = listOptions<Lifetime>()(LIFETIME);

/** Validates the expiry options of a put that will be sent later. */
export function checkLifetime<V>(view: View<V>, options: Lifetime): Lifetime {
  const lifetime = parseLifetime(options);
  if (lifetime.expiresAtMs === undefined) return lifetime;
  const agoMs = Math.floor(view.connection.wallMs()) - lifetime.expiresAtMs;
  if (agoMs >= 0) throw invalidArgument('expiresAtMs', `is ${agoMs} ms in the past`);
  return lifetime;
}

/**
 * Encodes a put. It copies the value, because the caller may change the bytes before they are
 * sent.
 */
export function encodePut<V>(view: View<V>, value: V, lifetime: Lifetime = {}): PutWrite {
  const { ttlMs, expiresAtMs } = parseLifetime(lifetime);
  return {
    kind: 'put',
    value: Buffer.from(encodeValue(view.codec, value)),
    ttlMs,
    expiresAtMs,
  };
}

export function decodeEntry<V>(
  view: View<V>,
  key: Uint8Array,
  fields: RecordFields | undefined,
): Entry<V> | undefined {
  if (fields === undefined || fields.tombstone) return undefined;
  // Decode a copy, because a codec may return the bytes themselves and the caller may change
  // them.
  const value = decodeValue(view.codec, Buffer.from(fields.value), key);
  return buildEntry(stripPrefix(view.prefix, key), value, fields);
}
