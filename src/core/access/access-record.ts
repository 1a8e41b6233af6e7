// Encodes, validates and compares the access record: the single stored record that holds a
// cluster's custom roles and certificate revocations.

import { invalidArgument } from '../errors.js';
import { reservedKey } from '../reserved-keys.js';
import { BUILT_IN_ROLES, type RoleRules } from './grant.js';
import type { Revocation, RevocationsByName } from './revocations.js';
import { fromStoredTimes, toStoredTimes } from './stored-revocations.js';

export const ACCESS_KEY = reservedKey('access');

/** The highest rate limit that a role may have, in calls per second. */
export const MAX_CALLS_PER_SECOND = 10_000_000;
const MAX_ROLES = 256;
const MAX_PREFIXES = 16;
const MAX_PREFIX_BYTES = 256;
const MAX_REVOKED = 4_096;
const FORMAT = 1;
const NAME_PATTERN = /^[\w.-]{1,64}$/;

/**
 * The custom roles and the revocations of a cluster. It is stored as JSON under {@link ACCESS_KEY}.
 * In memory it has maps, because `constructor` and `__proto__` are valid names.
 */
export interface AccessRecord {
  readonly roles: ReadonlyMap<string, RoleRules>;
  /** Every identity name that has been revoked, even if it was readmitted since. */
  readonly revoked: RevocationsByName;
}

export const EMPTY_ACCESS: AccessRecord = { roles: new Map(), revoked: new Map() };

export function accessToJson({ roles, revoked }: AccessRecord): object {
  return {
    format: FORMAT,
    roles: Object.fromEntries(roles),
    revoked: Object.fromEntries(
      [...toStoredTimes(revoked)].map(([name, atMs]) => [name, formatTime(atMs)]),
    ),
  };
}

export function encodeAccess(record: AccessRecord): Uint8Array {
  return Buffer.from(JSON.stringify(accessToJson(record)));
}

/**
 * Parses and validates an access record. Throws INVALID_ARGUMENT, naming the invalid field. Error
 * messages never quote a value, because it may be a secret.
 */
export function decodeAccess(bytes: Uint8Array): AccessRecord {
  let json: unknown;
  try {
    json = JSON.parse(new TextDecoder('utf-8', { fatal: true }).decode(bytes));
  } catch {
    throw invalidArgument('access record', 'is not JSON in UTF-8');
  }
  const fields = parseFields('access record', json, ['format', 'roles', 'revoked']);
  const { format, roles = {}, revoked = {} } = fields;
  if (format !== FORMAT) throw invalidArgument('format', `must be ${FORMAT}`);
  const record = {
    roles: parseNamedEntries('roles', roles, MAX_ROLES, parseRules),
    revoked: fromStoredTimes(parseNamedEntries('revoked', revoked, MAX_REVOKED, parseTime)),
  };
  for (const name of BUILT_IN_ROLES.keys()) {
    if (record.roles.has(name)) {
      throw invalidArgument(`roles.${name}`, 'is built in, and cannot be changed');
    }
  }
  return record;
}

/**
 * Returns undefined if the bytes are invalid. A release without these checks may have stored them.
 */
export function decodeAccessIfValid(bytes: Uint8Array): AccessRecord | undefined {
  try {
    return decodeAccess(bytes);
  } catch {
    return undefined;
  }
}

/** The rules that a role has lost. */
export interface RemovedRules extends RoleRules {
  readonly role: string;
}

/** Lists the rate limits that `after` lacks, and the prefixes that it no longer grants in full. */
export function listRemovedRules(before: AccessRecord, after: AccessRecord): RemovedRules[] {
  return [...before.roles].flatMap(([role, old]) => {
    const rules: RoleRules = after.roles.get(role) ?? { read: [], write: [] };
    // A writable prefix is also readable.
    const read = findUncovered(old.read, [...rules.read, ...rules.write]);
    const write = findUncovered(old.write, rules.write);
    const perSecond = rules.perSecond === undefined ? old.perSecond : undefined;
    if (perSecond !== undefined) return { role, read, write, perSecond };
    return read.length + write.length > 0 ? { role, read, write } : [];
  });
}

/** Returns the prefixes that do not fall under any of the `covering` prefixes. */
function findUncovered(prefixes: readonly string[], covering: readonly string[]): string[] {
  return prefixes.filter((prefix) => !covering.some((other) => prefix.startsWith(other)));
}

/** Returns a human-readable description of each difference between two access records. */
export function describeChanges(before: AccessRecord, after: AccessRecord): string[] {
  const changes: string[] = [];
  for (const [name, rules] of after.roles) {
    const old = before.roles.get(name);
    const text = JSON.stringify(rules);
    if (text !== JSON.stringify(old)) changes.push(`set role ${name} to ${text}`);
    const [from, to] = [old?.perSecond, rules.perSecond];
    if (from !== undefined && to !== undefined && from !== to)
      changes.push(`changed the limit of role ${name} from ${from} to ${to} calls a second`);
  }
  for (const name of before.roles.keys()) {
    if (!after.roles.has(name)) changes.push(`deleted role ${name}`);
  }
  changes.push(...listRemovedRules(before, after).map(describeRemoval));
  for (const [name, revocation] of after.revoked)
    changes.push(...describeRevocation(name, before.revoked.get(name), revocation));
  for (const name of before.revoked.keys()) {
    if (!after.revoked.has(name)) changes.push(`lifted the revocation of ${name}`);
  }
  return changes;
}

function describeRevocation(
  name: string,
  old: Revocation | undefined,
  { state, atMs }: Revocation,
): string[] {
  if (old?.state === state && old.atMs === atMs) return [];
  const at = formatTime(atMs);
  if (state === 'revoked') return [`revoked ${name} at ${at}`];
  if (old?.state === 'revoked' && state === 'dated')
    return [`limited the revocation of ${name} to certificates from before ${at}`];
  if (old !== undefined && atMs < old.atMs)
    return [`moved the revocation of ${name} back from ${formatTime(old.atMs)} to ${at}`];
  return [`${state === 'dated' ? 'revoked' : 'readmitted'} ${name} at ${at}`];
}

function describeRemoval({ role, read, write, perSecond }: RemovedRules): string {
  const rules = [
    ...read.map((prefix) => `read ${JSON.stringify(prefix)}`),
    ...write.map((prefix) => `write ${JSON.stringify(prefix)}`),
    ...(perSecond === undefined ? [] : [`the limit of ${perSecond} calls a second`]),
  ];
  return `removed from role ${role}: ${rules.join(', ')}`;
}

function parseRules(field: string, json: unknown): RoleRules {
  const {
    read = [],
    write = [],
    perSecond,
  } = parseFields(field, json, ['read', 'write', 'perSecond']);
  const rules = {
    read: parsePrefixes(`${field}.read`, read),
    write: parsePrefixes(`${field}.write`, write),
  };
  const count = rules.read.length + rules.write.length;
  if (count > MAX_PREFIXES) {
    throw invalidArgument(field, `${count} prefixes, the limit is ${MAX_PREFIXES}`);
  }
  if (perSecond === undefined) return rules;
  const isInteger = typeof perSecond === 'number' && Number.isInteger(perSecond);
  if (!isInteger || perSecond < 1 || perSecond > MAX_CALLS_PER_SECOND) {
    throw invalidArgument(
      `${field}.perSecond`,
      `must be a whole number, 1 to ${MAX_CALLS_PER_SECOND}`,
    );
  }
  return { ...rules, perSecond };
}

function parsePrefixes(field: string, json: unknown): string[] {
  if (!Array.isArray(json)) throw invalidArgument(field, 'must be a list of prefixes');
  return json.map((prefix: unknown) => {
    // A lone surrogate has no UTF-8 encoding, so the prefix would match different bytes than it
    // shows.
    if (typeof prefix !== 'string' || /\p{Surrogate}/u.test(prefix)) {
      throw invalidArgument(field, 'each prefix must be text');
    }
    const bytes = Buffer.byteLength(prefix);
    if (bytes > MAX_PREFIX_BYTES) {
      throw invalidArgument(field, `a prefix of ${bytes} bytes, the limit is ${MAX_PREFIX_BYTES}`);
    }
    return prefix;
  });
}

function parseTime(field: string, json: unknown): number {
  const atMs = typeof json === 'string' ? Date.parse(json) : Number.NaN;
  // Date.parse also accepts local times, on which nodes would disagree, and dates like February 30.
  // Requiring the text to round-trip rules out both.
  if (
    Number.isNaN(atMs) ||
    ![formatTime(atMs), formatTime(atMs).replace('.000', '')].includes(String(json))
  ) {
    throw invalidArgument(field, 'must be a time in UTC, such as 2026-12-18T15:00:00Z');
  }
  return atMs;
}

function formatTime(atMs: number): string {
  return new Date(atMs).toISOString();
}

/** Parses a JSON object whose keys are role or identity names into a map. */
function parseNamedEntries<T>(
  field: string,
  json: unknown,
  maxEntries: number,
  parseValue: (field: string, json: unknown) => T,
): Map<string, T> {
  const entries = Object.entries(requireObject(field, json));
  if (entries.length > maxEntries) {
    throw invalidArgument(field, `${entries.length} names, the limit is ${maxEntries}`);
  }
  if (!entries.every(([name]) => NAME_PATTERN.test(name))) {
    throw invalidArgument(field, 'a name must be 1 to 64 characters of a-z A-Z 0-9 . _ -');
  }
  return new Map(entries.map(([name, value]) => [name, parseValue(`${field}.${name}`, value)]));
}

/** Rejects unknown fields, because a misspelled `revoked` or `perSecond` would allow too much. */
function parseFields(
  field: string,
  json: unknown,
  allowedFields: readonly string[],
): Record<string, unknown> {
  const fields = requireObject(field, json);
  if (Object.keys(fields).every((name) => allowedFields.includes(name))) return fields;
  throw invalidArgument(field, `may have only the fields ${allowedFields.join(', ')}`);
}

function requireObject(field: string, json: unknown): Record<string, unknown> {
  if (typeof json !== 'object' || json === null || Array.isArray(json)) {
    throw invalidArgument(field, 'must be a JSON object');
  }
  return json as Record<string, unknown>;
}
