import { compactJson, JSON_TOKEN, parseJson } from './json-text.js';
import type { TextLine } from './line-cutter.js';
import type { RecordForm, Taken } from './record-assembler.js';

/**
 * Deepest nesting of a value that spans lines. Deeper nesting means that many lines were cut off,
 * and each would start a search for its end through the rest of the file.
 */
const DEEPEST = 100;

/**
 * Reads JSON values that follow each other: one per line, several on a line, or one on several
 * lines, as `jq` prints them.
 */
export class JsonLines implements RecordForm {
  /** The lines so far of a value that has not ended. */
  #text = '';
  #depth = 0;
  /** A value inside an object or array has just ended: a comma, colon or bracket must follow. */
  #hasValue = false;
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
   * Where the value ends in `line`, or undefined. Reports a fault as soon as the text cannot be
   * JSON, because otherwise a broken value would take in all lines after it.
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
