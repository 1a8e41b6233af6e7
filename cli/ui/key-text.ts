// Keys are bytes, and addresses are text. Percent-encoding maps each key to one text, also if it
// is not UTF-8, and leaves most keys readable.

import type { KeyText } from './api.js';

export const KEY_TEXT = /^(?:[\w.~/:-]|%[\dA-Fa-f]{2})*$/;

export function keyText(bytes: Uint8Array): KeyText {
  return Array.from(bytes, (byte) => {
    const character = String.fromCharCode(byte);
    return KEY_TEXT.test(character) ? character : `%${byte.toString(16).padStart(2, '0')}`;
  }).join('');
}

/** Characters that are not encoded, as in an address that was typed, count as UTF-8. */
export function keyBytes(text: KeyText): Uint8Array {
  const parts = text
    .split(/%([\da-f]{2})/i)
    .map((part, at) =>
      at % 2 ? [Number.parseInt(part, 16)] : [...new TextEncoder().encode(part)],
    );
  return Uint8Array.from(parts.flat());
}

const CHARACTER = /%[cd].%[89ab].|%e.(?:%[89ab].){2}|%f.(?:%[89ab].){3}|%5cx[\dA-Fa-f]{2}|%../g;
/** Characters that show as nothing or as a space, or turn the direction of the text around them. */
const UNSEEN = /(?! |\p{Variation_Selector})[\p{Cc}\p{Z}\p{Default_Ignorable_Code_Point}\u2800]/u;
/** A browser joins spaces, and nobody sees one at the edge of a name or a folder. */
const UNSEEN_SPACES = /(?<=^|\/) +| +(?=$|\/)| {2,}/g;

/** A key as people read and type it: text, with `\xff` for each byte that is none or would not be seen. */
export function typedOf(text: KeyText = ''): string {
  const typed = text.replaceAll(CHARACTER, (encoded) => {
    try {
      const character = decodeURIComponent(encoded);
      if (!UNSEEN.test(character) && !character.startsWith('\\x')) return character;
    } catch {
      // These bytes are not UTF-8.
    }
    return encoded.replaceAll('%', '\\x');
  });
  return typed.replaceAll(UNSEEN_SPACES, (spaces) => '\\x20'.repeat(spaces.length));
}

export function fromTyped(typed: string): KeyText {
  return keyText(keyBytes(typed.replaceAll('%', '%25').replaceAll(/\\x(?=[\dA-Fa-f]{2})/g, '%')));
}
