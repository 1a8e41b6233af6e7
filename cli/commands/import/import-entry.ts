import { jsonToBytes } from '../../output/byte-text.js';
import { fieldText } from '../../input/json-text.js';
import { fieldOf, renderKey, type KeyTemplate } from './key-template.js';
import { leasePlanText, type LeasePlan } from './leased-keys.js';
import type { InputRecord } from '../../input/record-assembler.js';
import {
  EXPIRES_AT,
  expiryIn,
  optionOf,
  OWN_EXPIRY_FIELDS,
  TTL,
  type ExpiryField,
  type ImportedExpiry,
} from './record-expiry.js';

export interface ImportPlan {
  /** Undefined: records are entries, `{"key": ..., "value": ...}`, as `export` writes them. */
  readonly key: KeyTemplate | undefined;
  /** The field to store as the value. Undefined: the whole record, as JSON. */
  readonly valueField: readonly string[] | undefined;
  /** Expiry of records that have none of their own. Undefined: they do not expire. */
  readonly ttlMs: number | undefined;
  /** The fields that options name for the expiry. The first one that a record has decides. */
  readonly expiryFields?: readonly ExpiryField[];
  readonly leases?: LeasePlan | undefined;
}

export type ImportEntry =
  | { ok: true; key: Uint8Array; value: Uint8Array; expiry: ImportedExpiry | undefined }
  | { ok: false; reason: string; text: string };

const BYTES_RULE = 'text or {"base64": ...}';
const BASE64_MARKS = new Map(Object.entries({ true: true, 1: true, false: false, 0: false }));

/** Describes the plan in a resume point. Equal texts mean equal plans. */
export function planText(plan: ImportPlan): string {
  const { key, valueField, ttlMs, expiryFields = [], leases } = plan;
  const from = key === undefined ? 'entries' : `--key ${key.source}`;
  const value = valueField === undefined ? '' : ` --value ${valueField.join('.')}`;
  const fields = expiryFields.map((field) => ` ${optionOf(field)}`).join('');
  return `${from}${value}${fields}${ttlMs === undefined ? '' : ` --ttl ${ttlMs}ms`}${leasePlanText(leases)}`;
}

/** The fields that a CSV header must have, with dots in nested names. */
export function neededFields({ key, valueField, expiryFields = [] }: ImportPlan): string[] {
  const parts = key === undefined ? [['key'], ['value']] : [...key.fields];
  if (valueField !== undefined) parts.push(valueField);
  return [...parts, ...expiryFields.map(({ path }) => path)].map((path) => path.join('.'));
}

/** The fields that the plan reads, if a record has them. */
export function usedFields(plan: ImportPlan): string[] {
  return [...neededFields(plan), ...ownExpiryFields(plan).map(({ path }) => path.join('.'))];
}

/** Whether the field `base64` says that the field `value` is encoded. Undefined: it says neither. */
export function base64Mark({ key, valueField }: ImportPlan, record: unknown): boolean | undefined {
  if (key !== undefined && (valueField?.length !== 1 || valueField[0] !== 'value'))
    return undefined;
  const mark = fieldOf(record, ['base64']);
  if (mark === undefined || typeof mark === 'object') return undefined;
  return BASE64_MARKS.get(`${mark as string | number | boolean}`.toLowerCase());
}

/** The key and value of a record, or why it is rejected. The SDK checks their sizes later. */
export function entryOf(plan: ImportPlan, record: InputRecord): ImportEntry {
  if ('problem' in record) return { ok: false, reason: record.problem, text: record.text };
  const reject = (reason: string): ImportEntry => ({ ok: false, reason, text: record.json });
  const key = keyIn(plan, record);
  if (typeof key === 'string') return reject(key);
  const value = valueIn(plan, record);
  if (typeof value === 'string') return reject(value);
  const expiry = expiryOf(plan, record);
  return typeof expiry === 'string' ? reject(expiry) : { ok: true, key, value, expiry };
}

// The functions below return a part of an entry, or as a string why the record is rejected.

type Parsed = Extract<InputRecord, { json: string }>;

function keyIn({ key: template }: ImportPlan, { value, json }: Parsed): Uint8Array | string {
  if (template === undefined) {
    const problem = `has no "key" that is ${BYTES_RULE}; to make keys from other fields, give --key`;
    return jsonToBytes(fieldOf(value, ['key'])) ?? problem;
  }
  const key = renderKey(template, value, json);
  return key.ok ? (jsonToBytes(key.key) ?? 'its key holds half a surrogate pair') : key.reason;
}

function valueIn(plan: ImportPlan, { value: record, json }: Parsed): Uint8Array | string {
  const encoded = base64Mark(plan, record) === true && fieldOf(record, ['value']);
  if (typeof encoded === 'string') return decoded(encoded);
  const { key, valueField } = plan;
  if (key === undefined) {
    const problem = `has no "value" that is ${BYTES_RULE}; to store it as JSON, give --key '{key}' --value value`;
    return jsonToBytes(fieldOf(record, ['value'])) ?? problem;
  }
  if (valueField === undefined) return Buffer.from(json, 'utf8');
  const value = fieldOf(record, valueField);
  if (value === undefined) return `has no field "${valueField.join('.')}"`;
  // Other values are stored as JSON, as they were written. Parsed numbers would lose digits.
  const text = typeof value === 'string' ? value : fieldText(json, valueField);
  return jsonToBytes(text) ?? 'its value holds half a surrogate pair';
}

/** Some encoders break lines, and some leave the padding out. */
function decoded(text: string): Uint8Array | string {
  const digits = text.replaceAll(/\s/g, '');
  const base64 = digits.padEnd(4 * Math.ceil(digits.length / 4), '=');
  return jsonToBytes({ base64 }) ?? 'is marked "base64", but its "value" is not base64';
}

function expiryOf(
  plan: ImportPlan,
  { value: record, isLeased }: Parsed,
): ImportedExpiry | string | undefined {
  if (isLeased && plan.leases !== undefined && plan.leases.kind !== 'skip')
    return { ttlMs: plan.leases.ttlMs };
  for (const field of [...(plan.expiryFields ?? []), ...ownExpiryFields(plan)]) {
    const expiry = expiryIn(record, field);
    if (expiry === undefined) continue;
    const isTwofold = field === EXPIRES_AT && expiryIn(record, TTL) !== undefined;
    return isTwofold ? 'has both "expiresAt" and "ttl"' : expiry;
  }
  return plan.ttlMs === undefined ? undefined : { ttlMs: plan.ttlMs };
}

/** With `--key`, records are the user's data, in which these names may mean anything. */
function ownExpiryFields({ key }: ImportPlan): readonly ExpiryField[] {
  return key === undefined ? OWN_EXPIRY_FIELDS : [];
}
