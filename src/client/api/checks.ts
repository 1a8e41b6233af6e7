// Validates arguments. The `check…` functions throw INVALID_ARGUMENT, naming `field`.

import { invalidArgument, KvError } from '../../core/errors.js';
import { MAX_TIMEOUT_MS, MAX_TTL_MS } from '../../core/limits.js';
import {
  type Consistency,
  isConsistency,
  CONSISTENCY_LEVELS,
} from '../../core/quorums/consistency.js';
import { isBytes, tagOf } from '../../core/realms.js';
import { type Version, MAX_WALL_MS, MAX_LOGICAL } from '../../core/records/version.js';
import { typeOf, encodeText } from './codecs/codec.js';

const MAX_UINT32 = 0xffff_ffff;

/**
 * Returns `items` if it is iterable. Rejects a string or bytes, which are iterable too, but would
 * be treated as a list of characters or numbers.
 */
export function checkIterable<T>(field: string, items: Iterable<T>): Iterable<T> {
  if (Array.isArray(items)) return items as T[];
  if (tagOf(items) === 'String' || isBytes(items))
    throw invalidArgument(
      field,
      `must be a list, got ${typeOf(items)}; put a single item in an array`,
    );
  if (typeof (items as Partial<Iterable<T>> | null | undefined)?.[Symbol.iterator] === 'function') {
    return items;
  }
  throw invalidArgument(field, `must be iterable, got ${typeOf(items)}`);
}

export function checkArray(field: string, items: readonly unknown[]): void {
  if (!Array.isArray(items)) throw invalidArgument(field, `must be an array, got ${typeOf(items)}`);
}

/**
 * Runs `prepare`, and prefixes the message of any KvError that it throws with `path`, as in
 * `entries[17].key: must not be empty`.
 */
export function withErrorPath<T>(path: string, prepare: () => T): T {
  try {
    return prepare();
  } catch (error) {
    if (!(error instanceof KvError)) throw error;
    throw new KvError(error.code, `${path}.${error.message}`, { cause: error.cause });
  }
}

export function isObject(value: unknown): value is object {
  return typeof value === 'object' && value !== null;
}

/**
 * Copies options that are read after the call has returned, when the caller may have reused the
 * object. Anything other than a plain object is returned unchanged.
 */
export function copyOptions<T>(options: T): T {
  // A plain object's prototype has no prototype itself. This test also works across realms.
  const prototype: unknown = isObject(options) && Object.getPrototypeOf(options);
  if (!prototype || Object.getPrototypeOf(prototype) !== null) return options;
  const copy = { ...options } as Record<string, unknown>;
  for (const name in copy) if (isBytes(copy[name])) copy[name] = Buffer.from(copy[name]);
  return copy as T;
}

export function checkFunction(field: string, value: unknown): void {
  if (typeof value === 'function') return;
  throw invalidArgument(field, `must be a function, got ${typeOf(value)}`);
}

export function checkObject(field: string, value: unknown): void {
  if (!isObject(value)) throw invalidArgument(field, `must be an object, got ${typeOf(value)}`);
}

export function checkInteger(field: string, value: number, min: number, max: number): number {
  if (Number.isInteger(value) && value >= min && value <= max) return value;
  throw invalidArgument(
    field,
    `must be a whole number from ${min} to ${max}, got ${formatValue(value)}`,
  );
}

/** Rounds a computed delay up to whole milliseconds. */
export function checkDelay(field: string, delayMs: number): number {
  return checkInteger(
    field,
    typeof delayMs === 'number' ? Math.ceil(delayMs) : delayMs,
    0,
    MAX_TTL_MS,
  );
}

export function checkFlag(field: string, value: boolean): boolean {
  if (typeof value === 'boolean') return value;
  throw invalidArgument(field, `must be true or false, got ${formatValue(value)}`);
}

export function checkTimeout(field: string, value: number): number {
  if (typeof value === 'number' && value >= 1 && value <= MAX_TIMEOUT_MS) return value;
  throw invalidArgument(
    field,
    `must be from 1 to ${MAX_TIMEOUT_MS} milliseconds, got ${formatValue(value)}`,
  );
}

export function checkSignal(signal: AbortSignal): AbortSignal {
  // Check the shape rather than the class, because jsdom and polyfills have their own classes.
  const { aborted, addEventListener } = Object(signal) as Record<string, unknown>;
  if (typeof aborted === 'boolean' && typeof addEventListener === 'function') return signal;
  throw invalidArgument('signal', `must be an AbortSignal, got ${typeOf(signal)}`);
}

export function checkVersion(field: string, version: Version): Version {
  checkObject(field, version);
  checkInteger(`${field}.wallMs`, version.wallMs, 0, MAX_WALL_MS);
  checkInteger(`${field}.logical`, version.logical, 0, MAX_LOGICAL);
  checkInteger(`${field}.writerHi`, version.writerHi, 0, MAX_UINT32);
  checkInteger(`${field}.writerLo`, version.writerLo, 0, MAX_UINT32);
  return version;
}

export function checkLevel(field: string, level: Consistency): Consistency {
  if (isConsistency(level)) return level;
  throw invalidArgument(
    field,
    `unknown level ${formatValue(level)}; the levels are ${CONSISTENCY_LEVELS.join(', ')}`,
  );
}

export function checkZone(zone: string): string {
  if (typeof zone === 'string' && zone.length > 0 && zone.length <= 64) {
    // Called only to reject text that UTF-8 cannot represent.
    encodeText('zone', zone);
    return zone;
  }
  throw invalidArgument('zone', `must be a string of 1 to 64 characters, got ${formatValue(zone)}`);
}

function formatValue(value: unknown): string {
  if (typeof value === 'string') return JSON.stringify(value);
  return typeof value === 'number' || typeof value === 'boolean' ? String(value) : typeOf(value);
}
