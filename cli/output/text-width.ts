const NOT_ASCII = /[^ -~]/;

/** A flag, or an emoji with its skin tone and the emoji that are joined to it. */
const EMOJI =
  /\p{Regional_Indicator}{2}|(?:\p{Emoji_Modifier_Base}\p{Emoji_Modifier}|\p{Emoji}\ufe0f|\p{Emoji_Presentation})(?:\u200d\p{Extended_Pictographic}\p{Emoji_Modifier}?\ufe0f?)*/gu;

const ZERO_WIDTH = /[\p{Mark}\p{Default_Ignorable_Code_Point}]/u;

/** The Unicode blocks of Chinese, Japanese and Korean text, and of full-width forms. */
const DOUBLE_WIDTH =
  /[\u1100-\u115f\u2e80-\u303e\u3041-\ua4cf\ua960-\ua97f\uac00-\ud7a3\uf900-\ufaff\ufe10-\ufe19\ufe30-\ufe6f\uff01-\uff60\uffe0-\uffe6\u{16fe0}-\u{1b2ff}\u{1f200}-\u{1f2ff}\u{20000}-\u{3fffd}]/u;

/** Returns the number of columns that text takes on a terminal. */
export function measureWidth(text: string): number {
  if (!NOT_ASCII.test(text)) return text.length;
  let width = 0;
  // Each emoji is replaced by two spaces, because it takes two columns.
  for (const character of text.normalize('NFC').replaceAll(EMOJI, '  '))
    if (!ZERO_WIDTH.test(character)) width += DOUBLE_WIDTH.test(character) ? 2 : 1;
  return width;
}
