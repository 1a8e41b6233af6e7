import type { TextLine } from './line-cutter.js';

/** Where a record is in the input. */
export interface RecordPlace {
  /** The line on which the record begins, from 1. */
  readonly line: number;
  /** Offset of its end, in bytes. */
  readonly endByte: number;
}

/** A record, also as compact JSON with all digits of its numbers; or a text with its problem. */
export type InputRecord = RecordPlace &
  (
    | { readonly value: unknown; readonly json: string; readonly isLeased?: boolean }
    | { readonly problem: string; readonly text: string }
  );

export type RecordBatches = AsyncIterable<readonly InputRecord[]>;

export type Taken =
  /** The line has no record. */
  | 'nothing'
  /** The record continues on the next line. */
  | 'open'
  /** The record ends here. `rest` must be read as a line of its own. */
  | { readonly value: unknown; readonly json: string; readonly rest?: string }
  /** The record ends here, and is invalid as a whole. */
  | { readonly problem: string }
  /** The first line of the record is invalid. The lines after it may be records of their own. */
  | { readonly fault: string };

/**
 * Largest size of a record that spans lines, which are kept until it ends. It is more than twice
 * the largest value that a node can store, because quotes may double the size of a CSV record.
 */
const MAX_OPEN_BYTES = 4.5 * 1024 * 1024;

/** A format whose records are made of lines. */
export interface RecordForm {
  take(line: TextLine): Taken;
  /** Drops the record that has not ended, and returns what is wrong with it. */
  giveUp(): string;
  end?(): void;
}

/**
 * Assembles records from lines. Most records are one line, and some span several.
 *
 * A quote or bracket that is never closed would take all following lines into one record, and all
 * of them would be lost. So a record is given up at its first fault, at the end of the input, or
 * when it is too long. Then only its first line is rejected, and the others are read again.
 */
export class RecordAssembler {
  /** The lines so far of a record that has not ended. */
  #open: TextLine[] = [];
  /** Lines to read again before any other, in reverse order. */
  readonly #again: TextLine[] = [];

  constructor(
    private readonly form: RecordForm,
    private readonly maxBytes = MAX_OPEN_BYTES,
  ) {}

  push(lines: readonly TextLine[]): InputRecord[] {
    const records: InputRecord[] = [];
    for (const line of lines) {
      this.#take(line, records);
      this.#takeAgain(records);
    }
    return records;
  }

  end(): InputRecord[] {
    const records: InputRecord[] = [];
    while (this.#open.length > 0) {
      this.#reject(this.form.giveUp(), records);
      this.#takeAgain(records);
    }
    this.form.end?.();
    return records;
  }

  #takeAgain(records: InputRecord[]): void {
    for (let line = this.#again.pop(); line !== undefined; line = this.#again.pop()) {
      this.#take(line, records);
    }
  }

  #take(line: TextLine, records: InputRecord[]): void {
    const [first = line] = this.#open;
    if (line.problem !== undefined) {
      const fault = first === line ? line.problem : this.form.giveUp();
      this.#open.push(line);
      this.#reject(fault, records);
      return;
    }
    const taken = this.form.take(line);
    if (taken === 'nothing') return;
    if (taken === 'open' || 'fault' in taken) {
      this.#open.push(line);
      if (taken !== 'open') this.#reject(taken.fault, records);
      else if (line.endByte - first.endByte > this.maxBytes) {
        const fault = `${this.form.giveUp()}; it does not end within ${this.maxBytes} bytes`;
        this.#reject(fault, records);
      }
      return;
    }
    const { endByte } = line;
    if ('problem' in taken) {
      const text = [...this.#open, line].map((one) => one.text + one.lineBreak).join('');
      records.push({ line: first.number, endByte, problem: taken.problem, text: text.trimEnd() });
    } else {
      records.push({ line: first.number, endByte, value: taken.value, json: taken.json });
      if (taken.rest !== undefined) this.#again.push({ ...line, text: taken.rest });
    }
    if (this.#open.length > 0) this.#open = [];
  }

  #reject(problem: string, records: InputRecord[]): void {
    const [first, ...others] = this.#open as [TextLine, ...TextLine[]];
    records.push({ line: first.number, endByte: first.endByte, problem, text: first.text });
    this.#open = [];
    for (const line of others.reverse()) this.#again.push(line);
  }
}
