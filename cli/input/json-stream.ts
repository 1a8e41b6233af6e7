// Streams the records of JSON text that may be larger than memory. A tokenizer finds where each
// record begins and ends, and its source text is kept, so that numbers keep their digits.

import { Tokenizer, TokenParser, TokenType, type ParsedTokenInfo } from '@streamparser/json';
import { quoteShellWord } from '../../src/core/shell-word.js';
import { printable } from '../output/byte-text.js';
import { tryOrUndefined } from '../process/system.js';
import type { InputRecord, RecordBatches } from './input-record.js';
import { compactJson, parseJson } from './json-text.js';
import { countLineBreaks } from './text-encoding.js';
import { UnreadableInputError } from './unreadable-input-error.js';

export interface JsonLayout {
  /**
   * The dotted name of the array of records in each outermost value, or '' for that value itself.
   * Without it, each outermost value is a record.
   */
  readonly path?: string;
  /** The records are the members of an object instead. Each gets its name as this field. */
  readonly keyedBy?: string | undefined;
  /** Whether an outermost value may lack the `path`. */
  readonly isOptional?: boolean;
  /** Is called where a value outside the records begins. A value in an array has no path. */
  readonly onValue?: (token: TokenType, path?: string, parent?: Container) => void;
  /** Returns advice for input that does not have this layout. */
  readonly suggestOption?: () => string | undefined;
}

type Container = { readonly path: string | undefined; readonly isObject: boolean };

/** These limits bound memory use. The export of any value that a node can store is within them. */
const MAX_RECORD_BYTES = 16 * 1024 * 1024;
const MAX_RECORD_TOKENS = 2 * 1024 * 1024;
const MAX_OUTER_DEPTH = 1_000;

const { LEFT_BRACE, RIGHT_BRACE, LEFT_BRACKET, RIGHT_BRACKET, COLON, COMMA } = TokenType;

/** Replaces the tokenizer's builder of strings, which takes most of its time. Only offsets are used. */
class StringLength {
  byteLength = 0;
  appendChar = () => this.byteLength++;
  appendBuf = (bytes: Uint8Array, start = 0, end = bytes.length) =>
    (this.byteLength += end - start);
  appendCharCode = () => {};
  reset = () => (this.byteLength = 0);
  toString = () => '…';
}

export class JsonStream {
  readonly #records: InputRecord[] = [];
  readonly #tokenizer = new Tokenizer();
  /** Checks the syntax around the records. JSON.parse checks each record. */
  readonly #outerSyntax = new TokenParser({ paths: [], keepStack: false, separator: '' });
  /** The open objects and arrays around the records. */
  readonly #containers: Container[] = [];
  /** The container of the records, once it is found in the current outermost value. */
  #found: Container | undefined;
  /** The name of the member whose value comes next, or is the unfinished record. */
  #name: string | undefined;
  /** The unfinished record. `depth` counts its open brackets. */
  #record: { depth: number; tokens: number; isAfterValue: boolean } | undefined;
  /** The offset of the unfinished record, or else of the latest token. It is on `line`. */
  #offset = 0;
  /** The input from `#bytesOffset` on. */
  #bytes = Buffer.alloc(0);
  #bytesOffset = 0;

  /** `line` and `firstByte` say where the text begins in the input. */
  constructor(
    private readonly layout: JsonLayout,
    private line = 1,
    private readonly firstByte = 0,
  ) {
    Object.assign(this.#tokenizer, { bufferedString: new StringLength() });
    this.#tokenizer.onToken = (token) => this.#onToken(token);
    this.#outerSyntax.onValue = () => {};
  }

  async *read(chunks: AsyncIterable<string>): RecordBatches {
    try {
      for await (const chunk of chunks) {
        this.write(chunk);
        yield this.#records.splice(0);
      }
    } catch (error) {
      yield this.#records;
      throw error;
    }
    const isComplete = tryOrUndefined(() => (this.#tokenizer.end(), this.#record === undefined));
    if (!isComplete || this.#containers.length > 0)
      this.#fail('the input ends in the middle of a JSON value; it may be truncated');
    if (this.#offset === 0 && this.layout.path !== undefined) this.#fail('the input is empty');
  }

  write(chunk: string): void {
    const bytes = Buffer.from(chunk);
    this.#bytes = Buffer.concat([this.#bytes.subarray(this.#offset - this.#bytesOffset), bytes]);
    this.#bytesOffset = this.#offset;
    try {
      this.#tokenizer.write(bytes);
    } catch (error) {
      if (error instanceof UnreadableInputError) throw error;
      const { message } = error as Error;
      const offset = /absolute position "(\d+)"/.exec(message)?.[1];
      if (offset !== undefined && this.#record === undefined) this.#advanceTo(Number(offset));
      const what = this.#record ? 'the JSON value that begins here is not closed, or' : 'the JSON';
      // The library's message goes on with its internal state.
      this.#fail(`${what} is invalid: ${message.split(/ at chunk | in state /)[0]}`);
    }
    if (this.#bytesOffset + this.#bytes.length - this.#offset > MAX_RECORD_BYTES)
      this.#failWithOption(`the value does not end within ${MAX_RECORD_BYTES} bytes`);
  }

  #onToken(info: ParsedTokenInfo): void {
    const { token, offset } = info;
    const opens = token === LEFT_BRACE || token === LEFT_BRACKET;
    const closes = token === RIGHT_BRACE || token === RIGHT_BRACKET;
    const beginsValue = !closes && token !== COMMA && token !== COLON;
    const record = this.#record;
    if (record !== undefined) {
      if (record.isAfterValue && beginsValue) throw new Error('a comma or a bracket is missing');
      if (++record.tokens > MAX_RECORD_TOKENS) this.#failWithOption('the value has too many parts');
      if (record.depth > 0) {
        record.isAfterValue = closes || (beginsValue && !opens);
        record.depth += opens ? 1 : closes ? -1 : 0;
        if (record.depth === 0 && this.#found === undefined) this.#endRecord(offset + 1);
        return;
      }
      // An element or a member ends at the next comma or bracket.
      this.#endRecord(offset);
    }
    const container = this.#containers.at(-1);
    const previousText = this.#advanceTo(offset);
    const isValue = beginsValue && (container?.isObject !== true || this.#name !== undefined);
    const isRecord = isValue && (container ? container === this.#found : !('path' in this.layout));
    if (container === undefined && !opens) throw new Error('expected { or [');
    this.#outerSyntax.write(isRecord ? { token: TokenType.NULL, value: null } : info);
    if (isRecord) this.#record = { depth: opens ? 1 : 0, tokens: 1, isAfterValue: !opens };
    else if (isValue) this.#beginOuterValue(token, container);
    else if (token === COLON) this.#name = JSON.parse(previousText) as string;
    else if (closes) this.#containers.pop();
    if (closes && this.#containers.length === 0 && !this.#found && !this.layout.isOptional)
      this.#failWithOption(`the input has no ${this.#describeLayout()}`);
  }

  #beginOuterValue(token: TokenType, parent: Container | undefined): void {
    const { path: wanted, keyedBy, onValue } = this.layout;
    const hasPath = parent?.isObject === true && parent.path !== undefined;
    const prefix = this.#containers.length === 1 ? '' : `${parent?.path}.`;
    const path = parent === undefined ? '' : hasPath ? prefix + this.#name : undefined;
    this.#name = undefined;
    if (parent === undefined) this.#found = undefined;
    onValue?.(token, path, parent);
    const container = { path, isObject: token === LEFT_BRACE };
    if (!container.isObject && token !== LEFT_BRACKET) return;
    if (this.#containers.push(container) > MAX_OUTER_DEPTH)
      this.#fail(`the text around the records is nested more than ${MAX_OUTER_DEPTH} deep`);
    if (path !== wanted || container.isObject !== (keyedBy !== undefined)) return;
    if (this.#found !== undefined) this.#fail(`the input has the ${this.#describeLayout()} twice`);
    this.#found = container;
  }

  #endRecord(end: number): void {
    const { line, layout } = this;
    const text = this.#advanceTo(end);
    const parsed = parseJson(text);
    if (!parsed.ok) throw new UnreadableInputError(`line ${line}: the value ${parsed.reason}`);
    let { value } = parsed;
    if (layout.keyedBy !== undefined)
      value = { ...(typeof value === 'object' && value), [layout.keyedBy]: this.#name };
    const endByte = this.firstByte + end;
    this.#records.push({ line, endByte, text, value, toJson: () => compactJson(text) });
    this.#record = this.#name = undefined;
  }

  /** Moves on to `offset`, and returns the text that was passed. */
  #advanceTo(offset: number): string {
    const base = this.#bytesOffset;
    const text = this.#bytes.toString('utf8', this.#offset - base, offset - base);
    this.#offset = offset;
    this.line += countLineBreaks(text);
    return text;
  }

  #describeLayout(): string {
    const { path, keyedBy } = this.layout;
    return `${keyedBy === undefined ? 'array' : 'object'} ${path ? `"${path}"` : 'at its top'}`;
  }

  #failWithOption(problem: string): never {
    const advice = 'Check --format, --array and --keyed-by, which say where the records are.';
    this.#fail(problem, this.layout.suggestOption?.() ?? advice);
  }

  #fail(problem: string, advice?: string): never {
    throw new UnreadableInputError(printable(`line ${this.line}: ${problem}`), advice);
  }
}

const toOption = (path: string) => `--array ${quoteShellWord(printable(path))}`;

/** Returns advice on options if `start` begins an object that has objects which may be records. */
export function suggestLayout(start: string): string | undefined {
  const [arrays, keyed, parents] = [new Set<string>(), new Set<string>(), new Set<Container>()];
  const onValue = (token: TokenType, _path?: string, parent?: Container): void => {
    if (token !== LEFT_BRACE || parent?.path === undefined) return;
    if (parent.isObject && parents.has(parent)) keyed.add(parent.path);
    if (!parent.isObject && parent.path !== '') arrays.add(parent.path);
    parents.add(parent);
  };
  // No value has this path, so the scan fails at the end of the first one, or earlier.
  tryOrUndefined(() => new JsonStream({ path: '\0', onValue }).write(start));
  const [object] = [...keyed].toSorted((a, b) => a.length - b.length);
  const options = [...arrays].slice(0, 10).map(toOption).join(' or ');
  const advice = [
    object !== undefined &&
      `To import the members of an object that is keyed by id, give ${object && `${toOption(object)} `}--keyed-by id`,
    options && `To import the elements of an array inside the object, give ${options}`,
  ];
  return advice.filter(Boolean).join('. ') || undefined;
}
