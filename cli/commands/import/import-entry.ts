// Converts one input record of `kvctl import` (a JSON object or CSV row) into the key, value and
// expiry to store, or into the reason why the record is rejected.

import { jsonToBytes } from '../../output/byte-text.js';
import { findFieldText } from '../../input/json-text.js';
import { fieldOf, renderKey, type KeyTemplate } from './key-template.js';
import { describeLeasePlan, type LeasePlan } from './leased-keys.js';
import type { InputRecord, ValidRecord } from '../../input/input-record.js';
import {
  EXPIRES_AT_FIELD,
  readExpiry,
  formatExpiryOption,
  BUILT_IN_EXPIRY_FIELDS,
  TTL_FIELD,
  type ExpiryField,
  type ImportedExpiry,
} from './record-expiry.js';

/** How records are converted, according to the command's options. */
export interface ImportPlan {
  /**
   * The `--key` template. If undefined, records have the form that `kvctl export` writes: `{"key":
   * ..., "value": ...}`.
   */
  readonly key: KeyTemplate | undefined;
  /**
   * The path of the field to store as the value. If undefined, `--key` stores the whole record as
   * JSON.
   */
  readonly valueField: readonly string[] | undefined;
  /** The TTL of records that have no expiry of their own. If undefined, they do not expire. */
  readonly ttlMs: number | undefined;
  /**
   * The fields named by `--ttl-field` and `--expires-field`. The first one that a record has
   * applies.
   */
  readonly expiryFields?: readonly ExpiryField[];
  /** How to treat keys that had a lease in etcd: skip them, or give them a TTL. */
  readonly leases?: LeasePlan | undefined;
}

/** Where and for how long a record is stored. */
export interface ImportKey {
  readonly key: Uint8Array;
  /** The first field of `--key` that is empty in this record. */
  readonly emptyField: string | undefined;
  readonly expiry: ImportedExpiry | undefined;
  /** False if the record has no expiry, or that of `--ttl`. */
  readonly hasOwnExpiry: boolean;
}

export type ImportEntry =
  (ImportKey & { ok: true; value: Uint8Array }) | { ok: false; reason: string };

const BYTES_RULE = 'text or {"base64": ...}';
/** The accepted spellings of a record's `base64` field, and what each means. */
const BASE64_MARKS = new Map(Object.entries({ true: true, 1: true, false: false, 0: false }));

/**
 * Describes the plan for the checkpoint file, so that a resumed import can check that it has the
 * same options. Equal texts mean equal plans.
 */
export function describeImportPlan(plan: ImportPlan): string {
  const { key, valueField, ttlMs, expiryFields = [], leases } = plan;
  const from = key === undefined ? 'entries' : `--key ${key.source}`;
  const value = valueField === undefined ? '' : ` --value ${valueField.join('.')}`;
  const fields = expiryFields.map((field) => ` ${formatExpiryOption(field)}`).join('');
  return `${from}${value}${fields}${ttlMs === undefined ? '' : ` --ttl ${ttlMs}ms`}${describeLeasePlan(leases)}`;
}

/** Returns the fields that a CSV header must have, with dots in nested names. */
export function listRequiredFields({ key, valueField, expiryFields = [] }: ImportPlan): string[] {
  const paths = key === undefined ? [['key'], ['value']] : [...key.fields];
  if (valueField !== undefined) paths.push(valueField);
  return [...paths, ...expiryFields.map(({ path }) => path)].map((path) => path.join('.'));
}

/** Returns the fields that the plan reads if a record has them. */
export function listUsedFields(plan: ImportPlan): string[] {
  return [
    ...listRequiredFields(plan),
    ...builtInExpiryFields(plan).map(({ path }) => path.join('.')),
  ];
}

/**
 * A record may have a field `base64`, which says that its field `value` is encoded in base64.
 * Returns that flag, or undefined if it is absent or invalid, or if the plan does not store the
 * field `value`.
 */
export function parseBase64Mark(
  { key, valueField }: ImportPlan,
  record: unknown,
): boolean | undefined {
  // With `--key`, the `value` field is stored only by `--value value`.
  if (key !== undefined && (valueField?.length !== 1 || valueField[0] !== 'value'))
    return undefined;
  const flag = fieldOf(record, ['base64']);
  if (flag === undefined || typeof flag === 'object') return undefined;
  return BASE64_MARKS.get(`${flag as string | number | boolean}`.toLowerCase());
}

/**
 * Returns the key, value and expiry of a record, or the reason why it is rejected. The SDK checks
 * the sizes later.
 */
export function toImportEntry(plan: ImportPlan, record: InputRecord): ImportEntry {
  if ('problem' in record) return { ok: false, reason: record.problem };
  const where = toImportKey(plan, record);
  if (typeof where === 'string') return { ok: false, reason: where };
  const value = extractValue(plan, record);
  if (typeof value === 'string') return { ok: false, reason: value };
  const { key, emptyField, expiry, hasOwnExpiry } = where;
  return { ok: true, key, value, emptyField, expiry, hasOwnExpiry };
}

// The functions below return a part of an entry, or a string with the reason why the record is
// rejected.

export function toImportKey(plan: ImportPlan, record: ValidRecord): ImportKey | string {
  const rendered = plan.key && renderKey(plan.key, record.value, record.text);
  if (rendered?.ok === false) return rendered.reason;
  const key = jsonToBytes(rendered ? rendered.key : fieldOf(record.value, ['key']));
  if (key === undefined)
    return rendered
      ? 'its key contains an unpaired surrogate'
      : `has no "key" that is ${BYTES_RULE}; to make keys from other fields, use --key`;
  const own = extractOwnExpiry(plan, record);
  if (typeof own === 'string') return own;
  const expiry = own ?? (plan.ttlMs === undefined ? undefined : { ttlMs: plan.ttlMs });
  return { key, emptyField: rendered?.emptyField, expiry, hasOwnExpiry: own !== undefined };
}

function extractValue(
  plan: ImportPlan,
  { value: record, toJson }: ValidRecord,
): Uint8Array | string {
  const encoded = parseBase64Mark(plan, record) === true && fieldOf(record, ['value']);
  if (typeof encoded === 'string') return decodeBase64(encoded);
  const { key, valueField } = plan;
  if (key === undefined) {
    const problem = `has no "value" that is ${BYTES_RULE}; to store it as JSON, use --key '{key}' --value value`;
    return jsonToBytes(fieldOf(record, ['value'])) ?? problem;
  }
  if (valueField === undefined) return Buffer.from(toJson(), 'utf8');
  const value = fieldOf(record, valueField);
  if (value === undefined) return `has no field "${valueField.join('.')}"`;
  // A value that is not a string is stored as its original JSON text, because parsed numbers could
  // lose digits.
  const text = typeof value === 'string' ? value : findFieldText(toJson(), valueField);
  return jsonToBytes(text) ?? 'its value contains an unpaired surrogate';
}

/** Tolerates line breaks and missing padding, which some encoders produce. */
function decodeBase64(text: string): Uint8Array | string {
  const digits = text.replaceAll(/\s/g, '');
  const base64 = digits.padEnd(4 * Math.ceil(digits.length / 4), '=');
  return jsonToBytes({ base64 }) ?? 'is marked "base64", but its "value" is not base64';
}

/**
 * Returns the expiry from the first source that applies: the TTL for leased keys, the fields named
 * by options, and the built-in fields (such as `expiresAt` and `ttl`). Undefined means none.
 */
function extractOwnExpiry(
  plan: ImportPlan,
  { value: record, isLeased }: ValidRecord,
): ImportedExpiry | string | undefined {
  if (isLeased && plan.leases !== undefined && plan.leases.kind !== 'skip')
    return { ttlMs: plan.leases.ttlMs };
  for (const field of [...(plan.expiryFields ?? []), ...builtInExpiryFields(plan)]) {
    const expiry = readExpiry(record, field);
    if (expiry === undefined) continue;
    const hasBoth = field === EXPIRES_AT_FIELD && readExpiry(record, TTL_FIELD) !== undefined;
    return hasBoth ? 'has both "expiresAt" and "ttl"' : expiry;
  }
  return undefined;
}

/**
 * Returns the expiry fields that are read without an option. There are none with `--key`, because
 * records are then the user's own data, in which those names could mean anything.
 */
function builtInExpiryFields({ key }: ImportPlan): readonly ExpiryField[] {
  return key === undefined ? BUILT_IN_EXPIRY_FIELDS : [];
}
