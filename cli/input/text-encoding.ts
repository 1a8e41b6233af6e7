// Turns the bytes of the files that kvctl reads into text.

import { tryOrUndefined } from '../process/system.js';
import { UnreadableInputError } from './unreadable-input-error.js';

export interface TextInput {
  readonly chunks: AsyncIterable<string>;
  /** The beginning of the text, which `chunks` also yields. */
  readonly start: string;
  readonly encoding: string;
}

export const LINE_BREAK = /\r\n?|\n/g;
export const countLineBreaks = (text: string): number => text.match(LINE_BREAK)?.length ?? 0;

/** Returns the standard name of an encoding, or undefined if `TextDecoder` does not support it. */
export function normalizeEncodingName(label: string): string | undefined {
  return tryOrUndefined(() => new TextDecoder(label).encoding);
}

/** Decodes the input as `given` and as its byte order mark declares, or else as UTF-8. */
export async function openText(
  input: AsyncIterable<Uint8Array>,
  given: string | undefined,
): Promise<TextInput> {
  const bytes = await readAhead(input, (head) => Buffer.concat(head).length >= 3);
  const declared = declaredEncoding(Buffer.concat(bytes.head));
  const encoding = given ?? declared ?? 'utf-8';
  if (declared !== undefined && declared !== encoding)
    throw new UnreadableInputError(
      `the input begins with the byte order mark of ${declared}, so it is not ${encoding}`,
      'Leave out --encoding.',
    );
  const text = decode(prepend(bytes.head, bytes.rest), encoding);
  const { head, rest } = await readAhead(text, (soFar) => /\S|\s{1000}/.test(soFar.join('')));
  return { chunks: prepend(head, rest), start: head.join(''), encoding };
}

/** Decodes an entire file as its byte order mark declares, or else as UTF-8. */
export function decodeFile(bytes: Uint8Array): string {
  const encoding = declaredEncoding(bytes) ?? 'utf-8';
  const text = tryOrUndefined(() => new TextDecoder(encoding, { fatal: true }).decode(bytes));
  if (text !== undefined) return text;
  throw new UnreadableInputError(`line ${findInvalidLine(bytes, encoding)} is not ${encoding}`);
}

function declaredEncoding([first, second, third]: Uint8Array): string | undefined {
  if (first === 0xef && second === 0xbb && third === 0xbf) return 'utf-8';
  if (first === 0xff && second === 0xfe) return 'utf-16le';
  return first === 0xfe && second === 0xff ? 'utf-16be' : undefined;
}

async function* decode(chunks: AsyncIterable<Uint8Array>, encoding: string): AsyncIterable<string> {
  const decoder = new TextDecoder(encoding, { fatal: true });
  let [linesBefore, isFirstLine] = [0, true];
  const decodeChunk = (chunk: Uint8Array, stream: boolean): string => {
    const text = tryOrUndefined(() => decoder.decode(chunk, { stream }));
    // UTF-16 can be valid UTF-8, but no text has a NUL in its first line.
    if (text === undefined || (isFirstLine && /[\r\n\0]/.exec(text)?.[0] === '\0'))
      throw new UnreadableInputError(
        `line ${linesBefore + (text ? 1 : findInvalidLine(chunk, encoding))} is not ${encoding} text`,
        'Name its encoding, such as --encoding windows-1252 for CSV from Excel, or --encoding utf-16le. Unpack a compressed file first, and save a spreadsheet as "CSV UTF-8".',
      );
    isFirstLine &&= !/[\r\n]/.test(text);
    for (let at = text.indexOf('\n'); at !== -1; at = text.indexOf('\n', at + 1)) linesBefore++;
    return text;
  };
  for await (const chunk of chunks) yield decodeChunk(chunk, true);
  decodeChunk(new Uint8Array(), false);
}

/** Returns the line of the first invalid bytes. A chunk may begin in the middle of a character. */
function findInvalidLine(chunk: Uint8Array, encoding: string): number {
  const text = new TextDecoder(encoding).decode(chunk);
  return countLineBreaks(text.slice(0, text.search(/[^\ufffd]\ufffd/) + 1)) + 1;
}

/** Reads chunks until they are enough, or the input ends. `rest` has the chunks after them. */
export async function readAhead<T>(input: AsyncIterable<T>, isEnough: (head: T[]) => boolean) {
  const rest = input[Symbol.asyncIterator]();
  const head: T[] = [];
  for (let next = await rest.next(); !next.done; next = await rest.next()) {
    head.push(next.value);
    if (isEnough(head)) break;
  }
  return { head, rest };
}

export async function* prepend<T>(head: readonly T[], rest: AsyncIterator<T>): AsyncIterable<T> {
  yield* head;
  yield* { [Symbol.asyncIterator]: () => rest };
}
