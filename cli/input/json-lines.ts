// Parses JSON Lines input, and its multi-line variants, for commands such as `kvctl import`.

import { compactJson, JSON_TOKEN, parseJson } from './json-text.js';
import type { TextLine } from './line-splitter.js';
import type { LineRecordParser, LineParseResult } from './record-assembler.js';

/**
 * The maximum nesting depth of a value that spans lines. Deeper nesting suggests many truncated
 * lines, each of which would otherwise start a search for its end through the rest of the file.
 */
const MAX_DEPTH = 100;

/**
 * Parses consecutive JSON values: one per line, several on a line, or one across several lines, as
 * `jq` prints them.
 *
 * Each line is first parsed as a complete value. If that fails and the line begins with a bracket,
 * its tokens and those of the following lines are scanned until the brackets balance.
 */
export class JsonLines implements LineRecordParser {
  /** The text so far of an incomplete value. */
  #pendingText = '';
  /** The number of open brackets. It is above 0 while a value is incomplete. */
  #depth = 0;
  /**
   * A value inside an object or array has just ended, so a comma, colon or closing bracket must
   * follow.
   */
  #isAfterValue = false;
  /**
   * The parse error of the value's first line. It is reported if the value turns out to be invalid.
   */
  #firstLineError = '';

  /**
   * Returns a record (`value` and `json`), `nothing` for a blank line, `open` if the value
   * continues on the next line, or a `fault` that rejects the value's first line. If another value
   * follows on the same line, its text is returned as `rest`, which the caller passes in again.
   */
  parseLine({ text: line }: TextLine): LineParseResult {
    if (this.#depth > 0) return this.#continueValue(line);
    const text = line.trim();
    if (text === '') return 'nothing';
    const parsed = parseJson(text);
    if (parsed.ok) return { value: parsed.value, json: compactJson(text) };
    this.#firstLineError = parsed.reason;
    return STARTS_WITH_BRACKET.test(text) ? this.#continueValue(text) : { fault: parsed.reason };
  }

  /**
   * Resets the parser, and returns the error to report if the discarded text was not a valid value.
   */
  discardPending(): string {
    this.#pendingText = '';
    this.#depth = 0;
    this.#isAfterValue = false;
    return this.#firstLineError;
  }

  /** Looks for the end of a value that is too long to keep. See {@link LineRecordParser}. */
  skipLine({ text }: TextLine): 'open' | 'fault' | { readonly rest: string } {
    const end = this.#scanToValueEnd(text) ?? 'open';
    return typeof end === 'number' ? { rest: text.slice(end) } : end;
  }

  /** Adds a line to the current value, and returns the value if it ends on this line. */
  #continueValue(line: string): LineParseResult {
    const end = this.#scanToValueEnd(line);
    if (end === 'fault') return { fault: this.discardPending() };
    if (end === undefined) {
      this.#pendingText += `${line}\n`;
      return 'open';
    }
    const text = this.#pendingText + line.slice(0, end);
    const rest = line.slice(end).trim();
    const parsed = parseJson(text);
    // The state is reset in either case. `fault` is used only if the value is invalid.
    const fault = this.discardPending();
    if (!parsed.ok || (rest !== '' && !STARTS_WITH_BRACKET.test(rest))) return { fault };
    const record = { value: parsed.value, json: compactJson(text) };
    return rest === '' ? record : { ...record, rest };
  }

  /**
   * Returns the offset in `line` at which the value ends, or undefined if it continues. Returns
   * `fault` as soon as the text cannot be JSON, because a malformed value would otherwise consume
   * all the lines after it.
   */
  #scanToValueEnd(line: string): number | 'fault' | undefined {
    for (const { 0: token, index } of line.matchAll(JSON_TOKEN)) {
      if (token === ',' || token === ':') {
        this.#isAfterValue = false;
      } else if (token === '}' || token === ']') {
        this.#depth--;
        this.#isAfterValue = true;
        if (this.#depth === 0) return index + 1;
      } else {
        // Two values in a row are invalid, and so is a lone quote, which is an unterminated string.
        if (this.#isAfterValue || token === '"') return 'fault';
        const isOpeningBracket = token === '{' || token === '[';
        if (isOpeningBracket) this.#depth++;
        this.#isAfterValue = !isOpeningBracket;
        if (this.#depth > MAX_DEPTH) return 'fault';
      }
    }
    return undefined;
  }
}

const STARTS_WITH_BRACKET = /^[{[]/;
