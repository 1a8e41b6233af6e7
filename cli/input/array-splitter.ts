// Splits a streamed JSON array into its elements, so that commands such as `kvctl import` can read
// arrays that are larger than memory.

import { BoundedText, MAX_RECORD_BYTES, type TakenText } from './bounded-text.js';
import { BrokenInput } from './broken-input.js';
import type { RecordPlace } from './record-assembler.js';

/** The text of one array element. It may be invalid JSON. */
export type RawRecord = RecordPlace & TakenText;

export interface ArrayOptions {
  /**
   * The input is a sequence of objects or arrays, with no enclosing brackets and no commas between
   * them.
   */
  readonly isBare?: boolean;
  /**
   * The input was converted from another encoding, so byte offsets do not match the file and errors
   * report only the line.
   */
  readonly isDecoded?: boolean;
  /**
   * A pattern for the text that may follow the array, with white space removed. By default, no text
   * may follow.
   */
  readonly tail?: RegExp;
}

const NEWLINE = 0x0a;
const QUOTE = 0x22;
const BACKSLASH = 0x5c;
const COMMA = 0x2c;
const OPEN_ARRAY = 0x5b;
const CLOSE_ARRAY = 0x5d;
const OPEN_OBJECT = 0x7b;
const CLOSE_OBJECT = 0x7d;

const LONGEST_TAIL = 1_000;

const FOLLOWED = 'something follows the end of the array';

/**
 * What the splitter expects next:
 *
 * - `array`: the opening bracket.
 * - `first`: the first element, or the closing bracket. With `isBare`, any further element.
 * - `element`: an element, after a comma.
 * - `inside`: the rest of the current element.
 * - `nothing`: the array is closed, and only the tail may follow.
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
  readonly #record = new BoundedText(MAX_RECORD_BYTES);
  readonly #isBare: boolean;
  #expecting: Expecting = 'array';
  /** The number of open brackets within the current element. */
  #depth = 0;
  #inString = false;
  #escaped = false;
  #line = 1;
  /** The line on which the current element begins. */
  #startLine = 1;
  /** The offset of the current chunk in the input, in bytes. */
  #byte = 0;
  #fault: BrokenInput | undefined;

  constructor(private readonly options: ArrayOptions = {}) {
    this.#isBare = options.isBare === true;
    if (this.#isBare) this.#expecting = 'first';
  }

  /** Consumes the next chunk of the input, and returns the elements that end in it. */
  push(chunk: Uint8Array): RawRecord[] {
    if (this.#fault !== undefined) throw this.#fault;
    const records: RawRecord[] = [];
    try {
      this.#read(chunk, records);
    } catch (error) {
      if (!(error instanceof BrokenInput) || records.length === 0) throw error;
      this.#fault = error;
    }
    return records;
  }

  /** Call this at the end of the input. Throws if the array is not complete. */
  end(): void {
    if (this.#fault !== undefined) throw this.#fault;
    if (this.#isBare && this.#expecting === 'first') return;
    if (this.#expecting === 'nothing') {
      if (this.options.tail?.test(this.tail) === false) this.#broken(0, FOLLOWED);
      return;
    }
    if (this.#expecting === 'array') {
      this.#broken(0, 'the input is empty, where a JSON array was expected');
    }
    const last =
      this.#expecting === 'inside' ? `; the last record is from line ${this.#startLine}` : '';
    this.#broken(
      0,
      `the input ends before its ${this.#isBare ? 'last record' : 'array'} does${last}`,
    );
  }

  #read(chunk: Uint8Array, records: RawRecord[]): void {
    let from = 0;
    for (let at = 0; at < chunk.length; at++) {
      const code = chunk[at] as number;
      if (code === NEWLINE) this.#line++;
      if (this.#expecting !== 'inside') {
        if (this.#between(code, at)) from = at;
      } else if (this.#inString) {
        if (this.#escaped) this.#escaped = false;
        else if (code === BACKSLASH) this.#escaped = true;
        else if (code === QUOTE) this.#inString = false;
      } else if (code === QUOTE) {
        this.#inString = true;
      } else if (code === OPEN_ARRAY || code === OPEN_OBJECT) {
        this.#depth++;
      } else if (this.#depth === 0 && (code === COMMA || code === CLOSE_ARRAY)) {
        records.push(this.#take(chunk, from, at));
        this.#expecting = code === COMMA ? 'element' : 'nothing';
      } else if (code === CLOSE_ARRAY || code === CLOSE_OBJECT) {
        if (this.#depth === 0)
          this.#broken(at, `a ${String.fromCharCode(code)} that nothing opened`);
        this.#depth--;
        if (this.#isBare && this.#depth === 0) {
          records.push(this.#take(chunk, from, at + 1));
          this.#expecting = 'first';
        }
      }
    }
    if (this.#expecting === 'inside') this.#record.add(chunk, from, chunk.length);
    this.#byte += chunk.length;
  }

  #take(chunk: Uint8Array, from: number, to: number): RawRecord {
    this.#record.add(chunk, from, to);
    const { text, problem } = this.#record.take();
    return { line: this.#startLine, endByte: this.#byte + to, text: text.trim(), problem };
  }

  /** Handles a byte that is outside any element. Returns true if an element begins at this byte. */
  #between(code: number, at: number): boolean {
    if (isBlank(code) || (this.#expecting === 'array' && isByteOrderMark(code))) return false;
    if (this.#expecting === 'array') {
      if (code !== OPEN_ARRAY) this.#broken(at, 'a JSON array must begin with [');
      this.#expecting = 'first';
      return false;
    }
    if (this.#expecting === 'nothing') {
      this.tail += String.fromCharCode(code);
      if (this.options.tail === undefined || this.tail.length > LONGEST_TAIL) {
        this.#broken(at, FOLLOWED);
      }
      return false;
    }
    if (this.#isBare && code !== OPEN_OBJECT && code !== OPEN_ARRAY) {
      this.#broken(at, `a record was expected before ${String.fromCharCode(code)}`);
    }
    if (code === CLOSE_ARRAY && this.#expecting === 'first') {
      this.#expecting = 'nothing';
      return false;
    }
    if (code === COMMA || code === CLOSE_ARRAY || code === CLOSE_OBJECT) {
      this.#broken(at, `a record was expected before ${String.fromCharCode(code)}`);
    }
    this.#expecting = 'inside';
    this.#startLine = this.#line;
    this.#depth = code === OPEN_ARRAY || code === OPEN_OBJECT ? 1 : 0;
    this.#inString = code === QUOTE;
    return true;
  }

  #broken(at: number, problem: string): never {
    const byte = this.options.isDecoded === true ? '' : ` (byte ${this.#byte + at})`;
    throw new BrokenInput(`line ${this.#line}${byte}: ${problem}`);
  }
}

function isBlank(code: number): boolean {
  return code === 0x20 || code === NEWLINE || code === 0x0d || code === 0x09;
}

function isByteOrderMark(code: number): boolean {
  return code === 0xef || code === 0xbb || code === 0xbf;
}
