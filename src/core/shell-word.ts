/** Quotes text where necessary, so that a POSIX shell reads it as one word, and expands nothing. */
export function quoteShellWord(text: string): string {
  return /^[\w%+,./:@-]+$/.test(text) ? text : `'${text.replaceAll("'", String.raw`'\''`)}'`;
}
