// Converts between the three forms of a key in the web console: raw bytes, `KeyText`
// (percent-encoded, for URLs and JSON), and display text (what users read and type).
// Percent-encoding gives every key exactly one text form, even if it is not UTF-8, and leaves most
// keys readable.

import type { KeyText } from './api.js';

/** Matches a `KeyText`: letters, digits and `_.~/:-` stand for themselves, and `%hh` for a byte. */
export const KEY_TEXT_PATTERN = /^(?:[\w.~/:-]|%[\dA-Fa-f]{2})*$/;

export function encodeKeyText(bytes: Uint8Array): KeyText {
  return Array.from(bytes, (byte) => {
    const character = String.fromCharCode(byte);
    return KEY_TEXT_PATTERN.test(character) ? character : `%${byte.toString(16).padStart(2, '0')}`;
  }).join('');
}

/** Decodes a key. Unencoded characters, as in a hand-typed URL, are taken as UTF-8. */
export function decodeKeyText(text: KeyText): Uint8Array {
  const parts = text
    .split(/%([\da-f]{2})/i)
    // `split` keeps the captured hex digits, so they are the parts at the odd indexes.
    .map((part, index) =>
      index % 2 ? [Number.parseInt(part, 16)] : [...new TextEncoder().encode(part)],
    );
  return Uint8Array.from(parts.flat());
}

export function stringToKeyText(text: string): KeyText {
  return encodeKeyText(new TextEncoder().encode(text));
}

export function keyTextToString(text: KeyText = ''): string {
  return new TextDecoder('utf-8', { ignoreBOM: true }).decode(decodeKeyText(text));
}

/**
 * Matches the encoded form of one unit of display text. The alternatives are, in order:
 *
 * - A UTF-8 character of 2, 3 or 4 bytes. Its first byte is c0-df, e0-ef or f0-ff, and the others
 *   are 80-bf.
 * - Text that looks like an escape, such as `\xff`. `%5c` is the backslash.
 * - Any other encoded byte.
 */
const ENCODED_CHARACTER =
  /%[cd].%[89ab].|%e.(?:%[89ab].){2}|%f.(?:%[89ab].){3}|%5cx[\dA-Fa-f]{2}|%../g;
/**
 * Matches a character that is invisible, looks like a space, or changes the direction of the text.
 * The lookahead exempts the ordinary space, and the variation selectors that emoji use. U+2800 is
 * the blank Braille pattern.
 */
const INVISIBLE =
  /(?! |\p{Variation_Selector})[\p{Cc}\p{Z}\p{Default_Ignorable_Code_Point}\u2800]/u;
/** Spaces that a user would miss: repeated ones, and those at either end of a path segment. */
const INVISIBLE_SPACES = /(?<=^|\/) +| +(?=$|\/)| {2,}/g;

/** Formats a key for display, with an escape such as `\xff` for invalid or invisible bytes. */
export function toDisplayKey(text: KeyText = ''): string {
  const display = text.replaceAll(ENCODED_CHARACTER, (encoded) => {
    try {
      const character = decodeURIComponent(encoded);
      // A literal `\xff` in a key would look like an escape, so its backslash is escaped too.
      if (!INVISIBLE.test(character) && !character.startsWith('\\x')) return character;
    } catch {
      // These bytes are not UTF-8.
    }
    return encoded.replaceAll('%', '\\x');
  });
  return display.replaceAll(INVISIBLE_SPACES, (spaces) => '\\x20'.repeat(spaces.length));
}

/** The inverse of `toDisplayKey`. */
export function fromDisplayKey(display: string): KeyText {
  return encodeKeyText(
    decodeKeyText(display.replaceAll('%', '%25').replaceAll(/\\x(?=[\dA-Fa-f]{2})/g, '%')),
  );
}
