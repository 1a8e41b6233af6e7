// Converts values between bytes and the forms that the web console uses: base64, text, hex and
// indented JSON.

import { parseJson } from '../../../input/json-text.js';

const HEX_LINE_BYTES = 16;
/** Deeper levels are not indented further. The text would grow with the square of the depth. */
const MAX_INDENT = 16;

export function fromBase64(base64: string): Uint8Array {
  return Uint8Array.from(atob(base64), (character) => character.charCodeAt(0));
}

export function toBase64(bytes: Uint8Array): string {
  return btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join(''));
}

/** Returns undefined for invalid UTF-8. If `isTruncated`, the last character may be incomplete. */
export function decodeUtf8(bytes: Uint8Array, isTruncated = false): string | undefined {
  try {
    return new TextDecoder('utf-8', { fatal: true, ignoreBOM: true }).decode(bytes, {
      stream: isTruncated,
    });
  } catch {
    return undefined;
  }
}

export function toHex(bytes: Uint8Array): string {
  return Array.from(bytes, (byte) => byte.toString(16).padStart(2, '0')).join(' ');
}

/** Parses pairs of hexadecimal digits, ignoring whitespace. Returns undefined for other text. */
export function fromHex(text: string): Uint8Array | undefined {
  const digits = text.replaceAll(/\s/g, '');
  if (digits.length % 2 === 1 || /[^\da-f]/i.test(digits)) return undefined;
  return Uint8Array.from(digits.match(/../g) ?? [], (pair) => Number.parseInt(pair, 16));
}

/** Formats bytes as `hexdump -C` does. */
export function hexDump(bytes: Uint8Array): string {
  return Array.from({ length: Math.ceil(bytes.length / HEX_LINE_BYTES) }, (_, line) => {
    const offset = line * HEX_LINE_BYTES;
    const part = bytes.subarray(offset, offset + HEX_LINE_BYTES);
    const letters = String.fromCharCode(...part).replaceAll(/[^ -~]/g, '.');
    return `${offset.toString(16).padStart(6, '0')}  ${toHex(part).padEnd(3 * HEX_LINE_BYTES)} ${letters}`;
  }).join('\n');
}

export const isJson = (text: string): boolean => parseJson(text).ok;

/**
 * Indents valid JSON by changing only its whitespace. Parsing and printing it would round large
 * numbers and drop duplicate keys.
 */
export function indentJson(json: string): string {
  let depth = 0;
  const newline = (depthChange: number) => {
    depth += depthChange;
    return `\n${'  '.repeat(Math.min(depth, MAX_INDENT))}`;
  };
  // The tokens are: a string, an empty object or array, one punctuation mark, or whitespace.
  // Strings are matched whole, so that the punctuation inside them is left alone.
  return json.replaceAll(/"[^"\\]*(?:\\.[^"\\]*)*"|\{\s*\}|\[\s*\]|[{}[\],:]|\s+/g, (token) => {
    if (token === '{' || token === '[') return token + newline(1);
    if (token === '}' || token === ']') return newline(-1) + token;
    if (token === ',') return token + newline(0);
    return token === ':' ? ': ' : token.trim();
  });
}
