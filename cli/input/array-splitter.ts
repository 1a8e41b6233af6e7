// Splits a streamed JSON array into its elements, so that commands such as `kvctl import` can read
// arrays that are larger than memory.

import { ArrayFinder } from './array-finder.js';
import { BoundedText, MAX_RECORD_BYTES, type CollectedText } from './bounded-text.js';
import { UnreadableInputError } from './unreadable-input-error.js';
import type { RecordPosition } from './record-assembler.js';

/** The text of one array element. It may be invalid JSON. */
export type RawRecord = RecordPosition & CollectedText;

export interface ArraySplitterOptions {
  /**
   * The input is a sequence of objects or arrays, with no enclosing brackets and no commas between
   * them.
   */
  readonly isBare?: boolean;
  /**
   * The input was converted from another encoding, so byte offsets do not match the file and errors
   * report only the line.
   */
  readonly isDecoded: boolean;
  /**
   * A pattern for the text that may follow the array, with white space removed. An etcd export, for
   * example, continues with `,"count":3}`. By default, no text may follow.
   */
  readonly tail?: RegExp;
  /** The array is inside an object, under this name, with dots between nested names. */
  readonly path?: string | undefined;
}

const NEWLINE = 0x0a;
const QUOTE = 0x22;
const BACKSLASH = 0x5c;
const COMMA = 0x2c;
const OPEN_ARRAY = 0x5b;
const CLOSE_ARRAY = 0x5d;
const OPEN_OBJECT = 0x7b;
const CLOSE_OBJECT = 0x7d;

const MAX_TAIL_LENGTH = 1_000;

const TRAILING_TEXT_MESSAGE = 'unexpected data after the end of the array';

/**
 * What the splitter expects next:
 *
 * - `array`: the opening bracket.
 * - `first`: the first element, or the closing bracket. With `isBare`, any further element.
 * - `element`: an element, after a comma.
 * - `inside`: the rest of the current element.
 * - `nothing`: the array is closed, and only the tail may follow.
 *
 * With `path`, an {@link ArrayFinder} reads the text in the states `array` and `nothing`.
 */
type Expecting = 'array' | 'first' | 'element' | 'inside' | 'nothing';

/**
 * Finds the elements by counting brackets outside strings, and leaves all other syntax checks to
 * JSON.parse.
 *
 * After a syntax error between elements, the rest of the input cannot be trusted. `push` then
 * returns the elements before the error, and the next call throws {@link UnreadableInputError}.
 */
export class ArraySplitter {
  /** The text after the array, without white space. */
  tail = '';
  readonly #elementText = new BoundedText(MAX_RECORD_BYTES);
  readonly #isBare: boolean;
  readonly #finder: ArrayFinder | undefined;
  /** The position in the current chunk of the byte that the finder is reading. */
  #finderIndex = 0;
  #expecting: Expecting = 'array';
  /** The number of open brackets within the current element. */
  #depth = 0;
  #inString = false;
  #escaped = false;
  #line = 1;
  /** The line on which the current element begins. */
  #startLine = 1;
  /** The offset of the current chunk in the input, in bytes. */
  #chunkOffset = 0;
  #deferredError: UnreadableInputError | undefined;

  constructor(private readonly options: ArraySplitterOptions) {
    this.#isBare = options.isBare === true;
    if (this.#isBare) this.#expecting = 'first';
    if (options.path !== undefined)
      this.#finder = new ArrayFinder(options.path, (problem, advice) =>
        this.#throwSyntaxError(this.#finderIndex, problem, advice),
      );
  }

  /** Consumes the next chunk of the input, and returns the elements that end in it. */
  push(chunk: Uint8Array): RawRecord[] {
    if (this.#deferredError !== undefined) throw this.#deferredError;
    const records: RawRecord[] = [];
    try {
      this.#read(chunk, records);
    } catch (error) {
      if (!(error instanceof UnreadableInputError) || records.length === 0) throw error;
      this.#deferredError = error;
    }
    return records;
  }

  /** Call this at the end of the input. Throws if the array is not complete. */
  end(): void {
    if (this.#deferredError !== undefined) throw this.#deferredError;
    if (this.#isBare && this.#expecting === 'first') return;
    if (this.#finder !== undefined && this.#isOutsideArray) {
      this.#finderIndex = 0;
      this.#finder.end();
      return;
    }
    if (this.#expecting === 'nothing') {
      if (this.options.tail?.test(this.tail) === false)
        this.#throwSyntaxError(0, TRAILING_TEXT_MESSAGE);
      return;
    }
    if (this.#expecting === 'array') {
      this.#throwSyntaxError(0, 'expected a JSON array, but the input is empty');
    }
    const last =
      this.#expecting === 'inside' ? `; the last record starts on line ${this.#startLine}` : '';
    this.#throwSyntaxError(
      0,
      `the input ends in the middle of its ${this.#isBare ? 'last record' : 'array'}${last}`,
    );
  }

  get #isOutsideArray(): boolean {
    return this.#expecting === 'array' || this.#expecting === 'nothing';
  }

  /** Scans one chunk, and appends the elements that end in it to `records`. */
  #read(chunk: Uint8Array, records: RawRecord[]): void {
    // Where the current element starts in this chunk. It stays 0 if it began in an earlier chunk.
    let elementStart = 0;
    for (let index = 0; index < chunk.length; index++) {
      const byte = chunk[index] as number;
      if (byte === NEWLINE) this.#line++;
      if (this.#expecting !== 'inside') {
        if (this.#scanBetweenElements(byte, index)) elementStart = index;
      } else if (this.#inString) {
        if (this.#escaped) this.#escaped = false;
        else if (byte === BACKSLASH) this.#escaped = true;
        else if (byte === QUOTE) this.#inString = false;
      } else if (byte === QUOTE) {
        this.#inString = true;
      } else if (byte === OPEN_ARRAY || byte === OPEN_OBJECT) {
        this.#depth++;
      } else if (this.#depth === 0 && (byte === COMMA || byte === CLOSE_ARRAY)) {
        records.push(this.#finishRecord(chunk, elementStart, index));
        this.#expecting = byte === COMMA ? 'element' : 'nothing';
      } else if (byte === CLOSE_ARRAY || byte === CLOSE_OBJECT) {
        if (this.#depth === 0)
          this.#throwSyntaxError(index, `unmatched ${String.fromCharCode(byte)}`);
        this.#depth--;
        if (this.#isBare && this.#depth === 0) {
          records.push(this.#finishRecord(chunk, elementStart, index + 1));
          this.#expecting = 'first';
        }
      }
    }
    if (this.#expecting === 'inside') this.#elementText.add(chunk, elementStart, chunk.length);
    this.#chunkOffset += chunk.length;
  }

  #finishRecord(chunk: Uint8Array, from: number, to: number): RawRecord {
    this.#elementText.add(chunk, from, to);
    const { text, problem } = this.#elementText.take();
    return { line: this.#startLine, endByte: this.#chunkOffset + to, text: text.trim(), problem };
  }

  /** Handles a byte that is outside any element. Returns true if an element begins at this byte. */
  #scanBetweenElements(byte: number, index: number): boolean {
    if (this.#finder !== undefined && this.#isOutsideArray) {
      this.#finderIndex = index;
      if (this.#finder.scan(byte)) this.#expecting = 'first';
      return false;
    }
    if (isWhitespace(byte) || (this.#expecting === 'array' && isByteOrderMark(byte))) return false;
    if (this.#expecting === 'array') {
      if (byte !== OPEN_ARRAY) this.#throwSyntaxError(index, 'a JSON array must begin with [');
      this.#expecting = 'first';
      return false;
    }
    if (this.#expecting === 'nothing') {
      this.tail += String.fromCharCode(byte);
      if (this.options.tail === undefined || this.tail.length > MAX_TAIL_LENGTH) {
        this.#throwSyntaxError(index, TRAILING_TEXT_MESSAGE);
      }
      return false;
    }
    if (this.#isBare && byte !== OPEN_OBJECT && byte !== OPEN_ARRAY) {
      this.#throwSyntaxError(index, `a record was expected before ${String.fromCharCode(byte)}`);
    }
    if (byte === CLOSE_ARRAY && this.#expecting === 'first') {
      this.#expecting = 'nothing';
      return false;
    }
    if (byte === COMMA || byte === CLOSE_ARRAY || byte === CLOSE_OBJECT) {
      this.#throwSyntaxError(index, `a record was expected before ${String.fromCharCode(byte)}`);
    }
    this.#expecting = 'inside';
    this.#startLine = this.#line;
    this.#depth = byte === OPEN_ARRAY || byte === OPEN_OBJECT ? 1 : 0;
    this.#inString = byte === QUOTE;
    return true;
  }

  /**
   * `index` is the position in the current chunk. After the last chunk, 0 is the end of the input.
   */
  #throwSyntaxError(index: number, problem: string, advice?: string): never {
    const byte = this.options.isDecoded ? '' : ` (byte ${this.#chunkOffset + index})`;
    throw new UnreadableInputError(`line ${this.#line}${byte}: ${problem}`, advice);
  }
}

function isWhitespace(byte: number): boolean {
  return byte === 0x20 || byte === NEWLINE || byte === 0x0d || byte === 0x09;
}

/** Whether the byte is one of the three that make up the UTF-8 byte order mark. */
function isByteOrderMark(byte: number): boolean {
  return byte === 0xef || byte === 0xbb || byte === 0xbf;
}
