// Detects the text encoding of the files that kvctl reads, converts them to UTF-8, and rejects
// binary files with advice on how to proceed.

import { isUtf8 } from 'node:buffer';
import { toLatin1 } from '../../src/core/bytes.js';
import { UnreadableInputError } from './unreadable-input-error.js';
import { tryOrUndefined } from '../process/system.js';

/** The text of an input, converted to UTF-8. */
export interface TextInput {
  readonly chunks: AsyncIterable<Uint8Array>;
  /**
   * The first bytes of the text, for format detection. `chunks` also yields them. Empty only if the
   * input is empty.
   */
  readonly start: Uint8Array;
  /** Whether the input was converted. Offsets in `chunks` then differ from those in the input. */
  readonly isDecoded: boolean;
}

/** Enough bytes to detect a byte order mark or UTF-16. */
const MIN_DETECTION_BYTES = 4;

/**
 * Converts the input from `encoding` to UTF-8. If `encoding` is undefined, UTF-16 is detected by
 * its byte order mark or its zero bytes. Anything else is assumed to be UTF-8, which the caller
 * must validate. Throws {@link UnreadableInputError} for archives and other binary files.
 */
export async function openText(
  chunks: AsyncIterable<Uint8Array>,
  encoding: string | undefined,
): Promise<TextInput> {
  const input = await peek(chunks, MIN_DETECTION_BYTES);
  rejectArchive(input.start);
  const sourceEncoding = encoding ?? detectEncoding(input.start);
  if (sourceEncoding === 'utf-8') {
    rejectBinary(input.start);
    return { ...input, isDecoded: false };
  }
  // Read ahead again, so that `start` holds converted text.
  return {
    ...(await peek(convertToUtf8(input.chunks, sourceEncoding), /* minBytes */ 1)),
    isDecoded: true,
  };
}

/**
 * Decodes an entire file in UTF-8 or UTF-16. Throws {@link UnreadableInputError} for anything else.
 */
export function decodeFile(bytes: Uint8Array): string {
  const encoding = detectEncoding(bytes);
  try {
    return new TextDecoder(encoding, { fatal: true }).decode(bytes);
  } catch {
    // Find the first line that is not UTF-8, for the message. If there is none, report line 1.
    const lines = toLatin1(bytes).split('\n');
    const index = lines.findIndex((line) => !isUtf8(Buffer.from(line, 'latin1')));
    const line = Math.max(index, 0) + 1;
    throw new UnreadableInputError(`line ${line} is not ${encoding}`, 'Save the file as UTF-8.');
  }
}

/** Returns the standard name of an encoding, or undefined if `TextDecoder` does not support it. */
export function normalizeEncodingName(label: string): string | undefined {
  return tryOrUndefined(() => new TextDecoder(label).encoding);
}

function detectEncoding(start: Uint8Array): 'utf-8' | 'utf-16le' | 'utf-16be' {
  if (start[0] === 0xff && start[1] === 0xfe) return 'utf-16le';
  if (start[0] === 0xfe && start[1] === 0xff) return 'utf-16be';
  // There is no byte order mark. A first line without control bytes is UTF-8. Otherwise, check how
  // its line feed is encoded: as `0A 00` in little-endian UTF-16, or as `00 0A` in big-endian, in
  // both cases starting at an even offset.
  const lineFeed = start.indexOf(LF);
  const line = lineFeed === -1 ? start : start.subarray(0, lineFeed);
  if (!line.some((byte) => byte < MIN_TEXT_BYTE)) return 'utf-8';
  if (lineFeed !== -1) {
    if (lineFeed % 2 === 0 && start[lineFeed + 1] === 0) return 'utf-16le';
    return lineFeed % 2 === 1 && start[lineFeed - 1] === 0 ? 'utf-16be' : 'utf-8';
  }
  // There is no line feed. Assume UTF-16 if all zero bytes are at odd offsets, or all at even ones,
  // and they make up at least a quarter of the bytes.
  const countZeros = (parity: number) =>
    line.filter((byte, index) => byte === 0 && index % 2 === parity).length;
  const [evenZeros, oddZeros] = [countZeros(0), countZeros(1)];
  if (evenZeros === 0 && oddZeros * 4 >= line.length) return 'utf-16le';
  return oddZeros === 0 && evenZeros * 4 >= line.length ? 'utf-16be' : 'utf-8';
}

const LF = 0x0a;
/** The tab character. Lower bytes do not occur in UTF-8 text, but are common in UTF-16. */
const MIN_TEXT_BYTE = 0x09;

/** Throws if the input begins with the magic number of gzip or ZIP. */
function rejectArchive(start: Uint8Array): void {
  if (start[0] === 0x1f && start[1] === 0x8b) {
    throw new UnreadableInputError(
      'the input is compressed with gzip',
      'Decompress it first: gunzip -c FILE | kvctl import',
    );
  }
  if (Buffer.from(start.subarray(0, 4)).toString('latin1') === 'PK\u0003\u0004') {
    throw new UnreadableInputError(
      'the input is binary: a ZIP archive, or a spreadsheet as .xlsx or .ods',
      'Save the sheet as "CSV UTF-8" and import that.',
    );
  }
}

/**
 * Throws if the input contains a NUL byte and its first line is not plain UTF-8 text. A NUL on a
 * later line is not enough, because an exported value may contain one.
 */
function rejectBinary(start: Uint8Array): void {
  if (!start.includes(0)) return;
  const lineFeed = start.indexOf(LF);
  const line = lineFeed === -1 ? start : start.subarray(0, lineFeed);
  if (line.includes(0) || !isUtf8(line)) {
    throw new UnreadableInputError(
      'the input is binary, not text',
      'If it is text in another encoding, specify it with --encoding.',
    );
  }
}

/**
 * Yields `chunks` converted from `encoding` to UTF-8. It counts lines only for the error message.
 */
async function* convertToUtf8(
  chunks: AsyncIterable<Uint8Array>,
  encoding: string,
): AsyncGenerator<Uint8Array> {
  const decoder = new TextDecoder(encoding, { fatal: true });
  let line = 1;
  // A call without a chunk flushes the decoder at the end of the input.
  const decode = (chunk?: Uint8Array): Uint8Array => {
    try {
      const text =
        encoding === 'windows-1252'
          ? decodeWindows1252(chunk ?? new Uint8Array())
          : decoder.decode(chunk, { stream: chunk !== undefined });
      for (let index = text.indexOf('\n'); index !== -1; index = text.indexOf('\n', index + 1))
        line++;
      return Buffer.from(text, 'utf8');
    } catch {
      throw new UnreadableInputError(
        `the text is not ${encoding}, starting near line ${line}`,
        'Specify the correct encoding with --encoding.',
      );
    }
  };
  for await (const chunk of chunks) yield decode(chunk);
  yield decode();
}

/**
 * Decodes windows-1252. Some releases of Node.js 20 to 24 decode it as ISO 8859-1, in which 0x80 to
 * 0x9f are control characters. This function maps those bytes to their Windows characters, such as
 * the euro sign, quotation marks and dashes.
 */
function decodeWindows1252(bytes: Uint8Array): string {
  return toLatin1(bytes).replaceAll(/[\u0080-\u009f]/g, (control) =>
    WINDOWS_1252_FROM_0X80.charAt(control.charCodeAt(0) - 0x80),
  );
}

const WINDOWS_1252_FROM_0X80 = '€\u0081‚ƒ„…†‡ˆ‰Š‹Œ\u008dŽ\u008f\u0090‘’“”•–—˜™š›œ\u009džŸ';

/**
 * Reads ahead until it has `minBytes` bytes or the input ends, and returns them as `start`. The
 * returned `chunks` still yield the entire input.
 */
async function peek(
  chunks: AsyncIterable<Uint8Array>,
  minBytes: number,
): Promise<{ readonly start: Uint8Array; readonly chunks: AsyncIterable<Uint8Array> }> {
  const rest = chunks[Symbol.asyncIterator]();
  let start: Uint8Array = new Uint8Array();
  while (start.length < minBytes) {
    const next = await rest.next();
    if (next.done === true) break;
    start = start.length === 0 ? next.value : Buffer.concat([start, next.value]);
  }
  async function* all(): AsyncGenerator<Uint8Array> {
    yield start;
    yield* { [Symbol.asyncIterator]: () => rest };
  }
  return { start, chunks: all() };
}
