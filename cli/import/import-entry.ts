import { jsonToBytes } from '../output/byte-text.js';
import { fieldText } from './json-text.js';
import { fieldOf, renderKey, type KeyTemplate } from './key-template.js';
import type { InputRecord } from './record-assembler.js';
import { parseTtlMs, TTL_RULE } from '../settings.js';

export interface ImportPlan {
  /** Undefined: records are entries, `{"key": ..., "value": ...}`, as `export` writes them. */
  readonly key: KeyTemplate | undefined;
  /** The field to store as the value. Undefined: the whole record, as JSON. */
  readonly valueField: readonly string[] | undefined;
  /** Expiry of records that have none of their own. Undefined: they do not expire. */
  readonly ttlMs: number | undefined;
}

/** When a record expires: at a fixed time, or some time after it is stored. */
export type ImportedExpiry = { readonly expiresAtMs: number } | { readonly ttlMs: number };

export type ImportEntry =
  | { ok: true; key: Uint8Array; value: Uint8Array; expiry: ImportedExpiry | undefined }
  | { ok: false; reason: string; text: string };

/** Describes the plan in a resume point. Equal texts mean equal plans. */
export function planText({ key, valueField, ttlMs }: ImportPlan): string {
  const from = key === undefined ? 'entries' : `--key ${key.source}`;
  const value = valueField === undefined ? '' : ` --value ${valueField.join('.')}`;
  return `${from}${value}${ttlMs === undefined ? '' : ` --ttl ${ttlMs}ms`}`;
}

/** The fields that every record must have, with dots in nested names, as a CSV header has them. */
export function neededFields({ key, valueField }: ImportPlan): string[] {
  if (key === undefined) return ['key', 'value'];
  const fields = valueField === undefined ? key.fields : [...key.fields, valueField];
  return fields.map((path) => path.join('.'));
}

/** The key and value of a record, or why it is rejected. The SDK checks their sizes later. */
export function entryOf(plan: ImportPlan, record: InputRecord): ImportEntry {
  if ('problem' in record) return { ok: false, reason: record.problem, text: record.text };
  const reject = (reason: string): ImportEntry => ({ ok: false, reason, text: record.json });
  const expiry = plan.ttlMs === undefined ? undefined : { ttlMs: plan.ttlMs };
  if (plan.key === undefined) return entryAsExported(record.value, expiry, reject);
  const key = renderKey(plan.key, record.value, record.json);
  if (!key.ok) return reject(key.reason);
  const keyBytes = jsonToBytes(key.key);
  if (keyBytes === undefined) return reject('its key holds half a surrogate pair');
  if (plan.valueField === undefined) {
    return { ok: true, key: keyBytes, value: Buffer.from(record.json, 'utf8'), expiry };
  }
  const value = fieldOf(record.value, plan.valueField);
  if (value === undefined) return reject(`has no field "${plan.valueField.join('.')}"`);
  // Other values are stored as JSON, as they were written. Parsed numbers would lose digits.
  const text = typeof value === 'string' ? value : fieldText(record.json, plan.valueField);
  const valueBytes = jsonToBytes(text);
  if (valueBytes === undefined) return reject('its value holds half a surrogate pair');
  return { ok: true, key: keyBytes, value: valueBytes, expiry };
}

function entryAsExported(
  record: unknown,
  expiry: ImportedExpiry | undefined,
  reject: (reason: string) => ImportEntry,
): ImportEntry {
  const key = jsonToBytes(fieldOf(record, ['key']));
  const value = jsonToBytes(fieldOf(record, ['value']));
  if (key === undefined || value === undefined) {
    return reject(
      `has no "${key === undefined ? 'key' : 'value'}" that is text or {"base64": ...}; to make keys from other fields, give --key`,
    );
  }
  const ownExpiry = expiryIn(fieldOf(record, ['expiresAt']), fieldOf(record, ['ttl']));
  if (typeof ownExpiry === 'string') return reject(ownExpiry);
  return { ok: true, key, value, expiry: ownExpiry ?? expiry };
}

/**
 * The expiry that an entry has itself, or as text why it is invalid. Empty text counts as absent,
 * because CSV has empty cells.
 */
function expiryIn(expiresAt: unknown, ttl: unknown): ImportedExpiry | string | undefined {
  const hasExpiry = isSaid(expiresAt);
  if (isSaid(ttl)) {
    if (hasExpiry) return 'has both "expiresAt" and "ttl"';
    const ttlMs = typeof ttl === 'string' ? parseTtlMs(ttl) : undefined;
    return ttlMs === undefined ? `has a "ttl" that is not ${TTL_RULE}` : { ttlMs };
  }
  if (!hasExpiry) return undefined;
  const expiresAtMs = typeof expiresAt === 'string' ? parseIsoTime(expiresAt) : undefined;
  return expiresAtMs === undefined
    ? 'has an "expiresAt" that is not an ISO 8601 time with a time zone, as in 2026-11-22T18:00:00.000Z'
    : { expiresAtMs };
}

function isSaid(field: unknown): boolean {
  return field !== undefined && field !== null && field !== '';
}

const ISO_TIME = /^(\d{4}-\d\d-\d\d)T\d\d:\d\d(?::\d\d(?:\.\d{1,9})?)?(?:Z|[+-]\d\d:\d\d)$/;

/**
 * Undefined for an invalid time. Date.parse alone would turn the 30th of February into the 2nd of
 * March.
 */
function parseIsoTime(text: string): number | undefined {
  const day = ISO_TIME.exec(text)?.[1];
  const timeMs = day === undefined ? Number.NaN : Date.parse(text);
  const isDay =
    !Number.isNaN(timeMs) && new Date(`${day}T00:00Z`).toISOString().startsWith(`${day}`);
  return isDay ? timeMs : undefined;
}
