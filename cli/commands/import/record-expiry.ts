import { InvalidArgumentError } from 'commander';
import { MAX_TTL_MS } from '../../../src/core/limits.js';
import { MAX_WALL_MS } from '../../../src/core/records/version.js';
import { parseTtlMs, TTL_RULE } from '../../options/settings.js';
import { fieldOf } from './key-template.js';

/** When a record expires: at a fixed time, or some time after it is stored. */
export type ImportedExpiry = { readonly expiresAtMs: number } | { readonly ttlMs: number };

const UNIT_MS = { ms: 1, s: 1_000, m: 60_000, h: 3_600_000, d: 86_400_000 };
type Unit = keyof typeof UNIT_MS;

/** A field that says when a record expires. */
export interface ExpiryField {
  /** `ttl`: a duration. `expires`: a time. Each is named as its option is. */
  readonly kind: 'ttl' | 'expires';
  readonly path: readonly string[];
  /** The unit of numbers. Without one, the field must be text: `30s`, or a time in ISO 8601. */
  readonly unit: Unit | undefined;
}

export const EXPIRES_AT: ExpiryField = { kind: 'expires', path: ['expiresAt'], unit: undefined };
export const TTL: ExpiryField = { kind: 'ttl', path: ['ttl'], unit: undefined };

/** The names of `export`, `batch` and the SDK, which need no option. The first in this list decides. */
export const OWN_EXPIRY_FIELDS: readonly ExpiryField[] = [
  EXPIRES_AT,
  TTL,
  { kind: 'expires', path: ['expiresAtMs'], unit: 'ms' },
  { kind: 'ttl', path: ['ttlMs'], unit: 'ms' },
];

/** The pump skips a record with this expiry, and counts it. */
const LONG_AGO = { expiresAtMs: 1 };

/** For `argParser`: `FIELD` or `FIELD:UNIT`. */
export function expiryFieldArgument(kind: ExpiryField['kind']) {
  return (text: string, earlier?: ExpiryField): ExpiryField => {
    if (earlier !== undefined) throw new InvalidArgumentError('It may be given only once.');
    const [, name, unit] = /^([^:]+)(?::(ms|s|m|h|d))?$/.exec(text) ?? [];
    if (name !== undefined) return { kind, path: name.split('.'), unit: unit as Unit | undefined };
    throw new InvalidArgumentError('It must be FIELD, or FIELD:UNIT with ms, s, m, h or d.');
  };
}

/** The option that names this field. */
export function optionOf({ kind, path, unit }: ExpiryField): string {
  const argument = path.join('.') + (unit === undefined ? '' : `:${unit}`);
  return `--${kind}-field ${/^[\w.:-]+$/.test(argument) ? argument : `'${argument}'`}`;
}

/** The option that would probably read this value. Only the user can know, so it is just advice. */
export function likelyOption(path: readonly string[], value: unknown): string {
  const number = numberIn(value);
  if (number === undefined) {
    const kind = parseTtlMs(String(value)) === undefined ? 'expires' : 'ttl';
    return optionOf({ kind, path, unit: undefined });
  }
  const name = path.at(-1) as string;
  const isMs = /(?:ms|millis)$|^p(?:ttl|expire)/i.test(name) || number >= 1e11;
  const isTime = /at(?:_?ms)?$/i.test(name) || number >= (isMs ? 1e12 : 1e9);
  const option = optionOf({ kind: isTime ? 'expires' : 'ttl', path, unit: isMs ? 'ms' : 's' });
  return `${option} if it counts ${isMs ? 'milliseconds' : 'seconds'}${isTime ? ' since 1970' : ''}`;
}

/** Empty text counts as absent, because CSV has empty cells. */
export function isGiven(value: unknown): boolean {
  return value !== undefined && value !== null && value !== '';
}

/** The expiry in one field of a record, or as text why it is invalid. Undefined: it has none. */
export function expiryIn(record: unknown, field: ExpiryField): ImportedExpiry | string | undefined {
  const value = fieldOf(record, field.path);
  if (!isGiven(value)) return undefined;
  const number = numberIn(value);
  if (number === -1) return undefined;
  const { kind, path, unit } = field;
  const name = `"${path.join('.')}"`;
  if (number === undefined) return expiryInText(field, name, value);
  if (unit === undefined)
    return `has a number without a unit in ${name}: give ${likelyOption(path, value)}`;
  if (number === 0)
    return `has 0 in ${name}, which may mean that it expires never or already; write -1 for never`;
  const ms = Math.round(number * UNIT_MS[unit]);
  if (kind === 'ttl') {
    if (ms <= MAX_TTL_MS) return ms > 0 ? { ttlMs: ms } : LONG_AGO;
    return `has a ${name} of more than ten years; is it a time, or in another unit?`;
  }
  // Every present time in seconds is in January 1970 if it is read as milliseconds.
  if (ms >= 1e9 && ms < 1e10) return `has in ${name} a time in 1970; is it in another unit?`;
  if (ms > MAX_WALL_MS)
    return `has in ${name} a time thousands of years away: give ${likelyOption(path, value)}`;
  return { expiresAtMs: Math.max(ms, LONG_AGO.expiresAtMs) };
}

function expiryInText(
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

/** A number, also as text, which is all that CSV has. */
function numberIn(value: unknown): number | undefined {
  if (typeof value === 'number') return value;
  return typeof value === 'string' && /^\s*-?\d+(?:\.\d+)?\s*$/.test(value)
    ? Number(value)
    : undefined;
}

const ISO_TIME = /^(\d{4}-\d\d-\d\d)T\d\d:\d\d(?::\d\d(?:\.\d{1,9})?)?(?:Z|[+-]\d\d:\d\d)$/;

/** Undefined for an invalid time. Date.parse alone would take 30 February for 2 March. */
function parseIsoTime(text: string): number | undefined {
  const day = ISO_TIME.exec(text)?.[1];
  const timeMs = day === undefined ? Number.NaN : Date.parse(text);
  const isDay =
    !Number.isNaN(timeMs) && new Date(`${day}T00:00Z`).toISOString().startsWith(`${day}`);
  return isDay ? timeMs : undefined;
}
