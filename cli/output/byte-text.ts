// Converts keys and values, which are arbitrary bytes, to and from the text that kvctl prints and
// reads: JSON, hexadecimal, and text that is safe to show on a terminal.

import { isUtf8 } from 'node:buffer';
import { asBuffer } from '../../src/core/bytes.js';

/** Bytes in JSON: a string if they are UTF-8, else `{"base64": ...}`. The mapping is one to one. */
export type BytesJson = string | { readonly base64: string };

export function bytesToJson(bytes: Uint8Array): BytesJson {
  const buffer = asBuffer(bytes);
  return isUtf8(buffer) ? buffer.toString('utf8') : { base64: buffer.toString('base64') };
}

/**
 * The inverse of {@link bytesToJson}. Returns undefined for any other value, and for invalid
 * Unicode.
 */
export function jsonToBytes(value: unknown): Uint8Array | undefined {
  if (typeof value === 'string') {
    return LONE_SURROGATE.test(value) ? undefined : Buffer.from(value, 'utf8');
  }
  if (typeof value !== 'object' || value === null) return undefined;
  const names = Object.keys(value);
  const base64 = (value as { base64?: unknown }).base64;
  if (names.length !== 1 || typeof base64 !== 'string') return undefined;
  const bytes = Buffer.from(base64, 'base64');
  // `Buffer.from` ignores invalid characters, so encode the result again to validate the input.
  return bytes.toString('base64') === base64 ? bytes : undefined;
}

/**
 * Formats bytes for display: as UTF-8 with control characters escaped, or else as `0x` and
 * hexadecimal digits.
 */
export function bytesToDisplay(bytes: Uint8Array): string {
  const buffer = asBuffer(bytes);
  return isUtf8(buffer) ? printable(buffer.toString('utf8')) : `0x${buffer.toString('hex')}`;
}

/**
 * Parses an even number of hexadecimal digits, with or without `0x`. Returns undefined for anything
 * else.
 */
export function hexToBytes(text: string): Uint8Array | undefined {
  const digits = text.replace(/^0x/i, '');
  return /^(?:[0-9a-f]{2})*$/i.test(digits) ? Buffer.from(digits, 'hex') : undefined;
}

/**
 * Escapes control characters, so that data cannot break lines or send commands to the user's
 * terminal.
 */
export function printable(text: string): string {
  return text.replaceAll(
    // C0 and C1 controls, line separators, and bidirectional text controls.
    // oxlint-disable-next-line no-control-regex
    /[\u0000-\u001f\u007f-\u009f\u2028\u2029\u202a-\u202e\u2066-\u2069]/g,
    (character) =>
      SHORT_ESCAPES[character] ?? `\\u${character.charCodeAt(0).toString(16).padStart(4, '0')}`,
  );
}

/** Half of a surrogate pair, which JavaScript strings may contain and UTF-8 may not. */
const LONE_SURROGATE = /\p{Surrogate}/u;

const SHORT_ESCAPES: Record<string, string> = { '\n': '\\n', '\r': '\\r', '\t': '\\t' };
