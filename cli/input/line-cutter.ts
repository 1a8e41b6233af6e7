import { BoundedText, MAX_RECORD_BYTES, type TakenText } from './bounded-text.js';

export interface TextLine extends TakenText {
  /** Line number, from 1. */
  readonly number: number;
  /** Offset of the next line in the input, in bytes. */
  readonly endByte: number;
  /** CR, LF, CR and LF, or empty at the end of the input. */
  readonly lineBreak: string;
}

const LF = 0x0a;
const CR = 0x0d;

/** Cuts a stream of bytes into lines, which may span chunks. Keeps at most one line in memory. */
export class LineCutter {
  readonly #line: BoundedText;
  #number = 1;
  #byte = 0;
  /** The last chunk ended with CR. An LF at the start of the next chunk belongs to it. */
  #endsInCr = false;

  constructor(maxBytes = MAX_RECORD_BYTES) {
    this.#line = new BoundedText(maxBytes);
  }

  push(chunk: Uint8Array): TextLine[] {
    const lines: TextLine[] = [];
    if (chunk.length === 0) return lines;
    let from = 0;
    if (this.#endsInCr) {
      from = chunk[0] === LF ? 1 : 0;
      lines.push(this.#cut(this.#byte + from, from === 1 ? '\r\n' : '\r'));
      this.#endsInCr = false;
    }
    // Each search runs only once the last match is passed. So a chunk without CR is searched for it
    // once, and not once per line.
    let lf = chunk.indexOf(LF, from);
    let cr = chunk.indexOf(CR, from);
    while (lf !== -1 || cr !== -1) {
      const isCr = cr !== -1 && (lf === -1 || cr < lf);
      const at = isCr ? cr : lf;
      this.#line.add(chunk, from, at);
      if (isCr && at === chunk.length - 1) {
        this.#endsInCr = true;
        from = chunk.length;
        break;
      }
      const isBoth = isCr && lf === at + 1;
      from = at + (isBoth ? 2 : 1);
      lines.push(this.#cut(this.#byte + from, isBoth ? '\r\n' : isCr ? '\r' : '\n'));
      if (lf !== -1 && lf < from) lf = chunk.indexOf(LF, from);
      if (isCr) cr = chunk.indexOf(CR, from);
    }
    this.#line.add(chunk, from, chunk.length);
    this.#byte += chunk.length;
    return lines;
  }

  /** The last line, if it has no line break. */
  end(): TextLine[] {
    if (this.#endsInCr) return [this.#cut(this.#byte, '\r')];
    return this.#line.isEmpty ? [] : [this.#cut(this.#byte, '')];
  }

  #cut(endByte: number, lineBreak: string): TextLine {
    const number = this.#number++;
    const { text, problem } = this.#line.take();
    const hasMark = number === 1 && text.charCodeAt(0) === BYTE_ORDER_MARK;
    return { number, endByte, text: hasMark ? text.slice(1) : text, lineBreak, problem };
  }
}

const BYTE_ORDER_MARK = 0xfeff;
