// Parses JSON Lines input, and its multi-line variants, for commands such as `kvctl import`.

import { compactJson, JSON_TOKEN, parseJson } from './json-text.js';
import type { TextLine } from './line-cutter.js';
import type { RecordForm, Taken } from './record-assembler.js';

/**
 * The maximum nesting depth of a value that spans lines. Deeper nesting suggests many truncated
 * lines, each of which would otherwise start a search for its end through the rest of the file.
 */
const DEEPEST = 100;

/**
 * Parses consecutive JSON values: one per line, several on a line, or one across several lines, as
 * `jq` prints them.
 *
 * Each line is first parsed as a complete value. If that fails and the line begins with a bracket,
 * its tokens and those of the following lines are scanned until the brackets balance.
 */
export class JsonLines implements RecordForm {
  /** The text so far of an incomplete value. */
  #text = '';
  #depth = 0;
  /**
   * A value inside an object or array has just ended, so a comma, colon or closing bracket must
   * follow.
   */
  #hasValue = false;
  /**
   * The parse error of the value's first line. It is reported if the value turns out to be invalid.
   */
  #problem = '';

  take({ text: line }: TextLine): Taken {
    if (this.#depth > 0) return this.#goOn(line);
    const text = line.trim();
    if (text === '') return 'nothing';
    const parsed = parseJson(text);
    if (parsed.ok) return { value: parsed.value, json: compactJson(text) };
    this.#problem = parsed.reason;
    return BEGINS_VALUE.test(text) ? this.#goOn(text) : { fault: parsed.reason };
  }

  giveUp(): string {
    this.#text = '';
    this.#depth = 0;
    this.#hasValue = false;
    return this.#problem;
  }

  /** Adds a line to the current value, and returns the value if it ends on this line. */
  #goOn(line: string): Taken {
    const end = this.#endIn(line);
    if (end === 'fault') return { fault: this.giveUp() };
    if (end === undefined) {
      this.#text += `${line}\n`;
      return 'open';
    }
    const text = this.#text + line.slice(0, end);
    const rest = line.slice(end).trim();
    const parsed = parseJson(text);
    const fault = this.giveUp();
    if (!parsed.ok || (rest !== '' && !BEGINS_VALUE.test(rest))) return { fault };
    const record = { value: parsed.value, json: compactJson(text) };
    return rest === '' ? record : { ...record, rest };
  }

  /**
   * Returns the offset in `line` at which the value ends, or undefined if it continues. Returns
   * `fault` as soon as the text cannot be JSON, because a malformed value would otherwise consume
   * all the lines after it.
   */
  #endIn(line: string): number | 'fault' | undefined {
    for (const { 0: token, index } of line.matchAll(JSON_TOKEN)) {
      if (token === ',' || token === ':') {
        this.#hasValue = false;
      } else if (token === '}' || token === ']') {
        this.#depth--;
        this.#hasValue = true;
        if (this.#depth === 0) return index + 1;
      } else {
        if (this.#hasValue || token === '"') return 'fault';
        const isOpened = token === '{' || token === '[';
        if (isOpened) this.#depth++;
        this.#hasValue = !isOpened;
        if (this.#depth > DEEPEST) return 'fault';
      }
    }
    return undefined;
  }
}

const BEGINS_VALUE = /^[{[]/;
