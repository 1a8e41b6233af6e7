// Reads the expiry of a record for `kvctl import`, from a field that holds either a TTL or a point
// in time. Ambiguous values are rejected, with advice on which option to use.

import { InvalidArgumentError } from 'commander';
import { MAX_TTL_MS } from '../../../src/core/limits.js';
import { MAX_WALL_MS } from '../../../src/core/records/version.js';
import { parseTtlMs, TTL_RULE } from '../../options/settings.js';
import { parseIsoTime } from '../../output/format.js';
import { fieldOf } from './key-template.js';

/** When a record expires: at a fixed time, or some time after it is stored. */
export type ImportedExpiry = { readonly expiresAtMs: number } | { readonly ttlMs: number };

const UNIT_MS = { ms: 1, s: 1_000, m: 60_000, h: 3_600_000, d: 86_400_000 };
type Unit = keyof typeof UNIT_MS;

/** A field that says when a record expires. */
export interface ExpiryField {
  /** `ttl` is a duration (`--ttl-field`), and `expires` is a point in time (`--expires-field`). */
  readonly kind: 'ttl' | 'expires';
  readonly path: readonly string[];
  /** The unit of numbers. Without one, the field must be text: `30s`, or a time in ISO 8601. */
  readonly unit: Unit | undefined;
}

export const EXPIRES_AT_FIELD: ExpiryField = {
  kind: 'expires',
  path: ['expiresAt'],
  unit: undefined,
};
export const TTL_FIELD: ExpiryField = { kind: 'ttl', path: ['ttl'], unit: undefined };

/**
 * The field names that `export`, `batch` and the SDK use, which need no option. The first one that
 * a record has applies.
 */
export const BUILT_IN_EXPIRY_FIELDS: readonly ExpiryField[] = [
  EXPIRES_AT_FIELD,
  TTL_FIELD,
  { kind: 'expires', path: ['expiresAtMs'], unit: 'ms' },
  { kind: 'ttl', path: ['ttlMs'], unit: 'ms' },
];

/**
 * An expiry in the distant past. The import counts such a record as expired, and does not store it.
 */
const ALREADY_EXPIRED = { expiresAtMs: 1 };

/** Returns a commander argument parser for `FIELD` or `FIELD:UNIT`. */
export function createExpiryFieldParser(kind: ExpiryField['kind']) {
  return (text: string): ExpiryField => {
    const [, name, unit] = /^([^:]+)(?::(ms|s|m|h|d))?$/.exec(text) ?? [];
    if (name !== undefined) return { kind, path: name.split('.'), unit: unit as Unit | undefined };
    throw new InvalidArgumentError('It must be FIELD, or FIELD:UNIT with ms, s, m, h or d.');
  };
}

/** Formats the command-line option that selects this field. */
export function formatExpiryOption({ kind, path, unit }: ExpiryField): string {
  const argument = path.join('.') + (unit === undefined ? '' : `:${unit}`);
  return `--${kind}-field ${/^[\w.:-]+$/.test(argument) ? argument : `'${argument}'`}`;
}

/**
 * Guesses the option that would read this value correctly. Only the user can know, so the result is
 * just advice.
 */
export function suggestExpiryOption(path: readonly string[], value: unknown): string {
  const number = toNumber(value);
  if (number === undefined) {
    const kind = parseTtlMs(String(value)) === undefined ? 'expires' : 'ttl';
    return formatExpiryOption({ kind, path, unit: undefined });
  }
  const name = path.at(-1) as string;
  // The guess uses the field's name (`ttlMs`, `expires_at`, or Redis's PTTL and PEXPIRE, which
  // count milliseconds) and the size of the number. A current Unix time is between 1e9 and 1e11 in
  // seconds, and above 1e12 in milliseconds.
  const isMs = /(?:ms|millis)$|^p(?:ttl|expire)/i.test(name) || number >= 1e11;
  const isTime = /at(?:_?ms)?$/i.test(name) || number >= (isMs ? 1e12 : 1e9);
  const option = formatExpiryOption({
    kind: isTime ? 'expires' : 'ttl',
    path,
    unit: isMs ? 'ms' : 's',
  });
  return `${option} if it counts ${isMs ? 'milliseconds' : 'seconds'}${isTime ? ' since 1970' : ''}`;
}

/** Empty text counts as absent, because CSV has empty cells. */
export function isFieldPresent(value: unknown): boolean {
  return value !== undefined && value !== null && value !== '';
}

/**
 * Returns the expiry in one field of a record, or a string that says why it is invalid. Returns
 * undefined if the field is absent or -1, which means no expiry.
 */
export function readExpiry(
  record: unknown,
  field: ExpiryField,
): ImportedExpiry | string | undefined {
  const value = fieldOf(record, field.path);
  if (!isFieldPresent(value)) return undefined;
  const number = toNumber(value);
  if (number === -1) return undefined;
  const { kind, path, unit } = field;
  const name = `"${path.join('.')}"`;
  if (number === undefined) return parseExpiryText(field, name, value);
  if (unit === undefined)
    return `has a number without a unit in ${name}: use ${suggestExpiryOption(path, value)}`;
  if (number === 0)
    return `has 0 in ${name}, which could mean "never expires" or "already expired"; use -1 for never`;
  const ms = Math.round(number * UNIT_MS[unit]);
  if (kind === 'ttl') {
    if (ms <= MAX_TTL_MS) return ms > 0 ? { ttlMs: ms } : ALREADY_EXPIRED;
    return `has a ${name} of more than ten years; it may be a timestamp, or in a different unit`;
  }
  // Any current Unix time in seconds (1e9 to 1e10) falls in early 1970 if it is read as
  // milliseconds.
  if (ms >= 1e9 && ms < 1e10) return `has a time in 1970 in ${name}; it may be in a different unit`;
  if (ms > MAX_WALL_MS)
    return `has a time thousands of years away in ${name}: use ${suggestExpiryOption(path, value)}`;
  // A time at or before 1970 is raised to the earliest positive one, and counts as expired.
  return { expiresAtMs: Math.max(ms, ALREADY_EXPIRED.expiresAtMs) };
}

function parseExpiryText(
  { kind, unit }: ExpiryField,
  name: string,
  value: unknown,
): ImportedExpiry | string {
  const text = typeof value === 'string' ? value : '';
  const isNot = unit === undefined ? 'is not' : 'is neither a plain number nor';
  if (kind === 'ttl') {
    const ttlMs = parseTtlMs(text);
    return ttlMs === undefined ? `has a ${name} that ${isNot} ${TTL_RULE}` : { ttlMs };
  }
  const expiresAtMs = parseIsoTime(text);
  return expiresAtMs === undefined
    ? `has an ${name} that ${isNot} an ISO 8601 time with a time zone, as in 2026-11-22T18:00:00.000Z`
    : { expiresAtMs };
}

/** Also accepts a number written as text, because CSV has only text. */
function toNumber(value: unknown): number | undefined {
  if (typeof value === 'number') return value;
  return typeof value === 'string' && /^\s*-?\d+(?:\.\d+)?\s*$/.test(value)
    ? Number(value)
    : undefined;
}
