// Splits the input of commands such as `kvctl import` into lines, for the CSV and JSON Lines
// parsers.

import { BoundedText, MAX_RECORD_BYTES, type CollectedText } from './bounded-text.js';

export interface TextLine extends CollectedText {
  /** Line number, from 1. */
  readonly number: number;
  /** Offset of the next line in the input, in bytes. */
  readonly endByte: number;
  /** The line's terminator: LF, CR or CRLF. It is empty if the input ends without one. */
  readonly lineBreak: string;
}

const LF = 0x0a;
const CR = 0x0d;

/** Splits a stream of bytes into lines, which may span chunks. It buffers at most one line. */
export class LineSplitter {
  readonly #line: BoundedText;
  #lineNumber = 1;
  /** The offset of the current chunk in the input, in bytes. */
  #chunkOffset = 0;
  /** The last chunk ended with CR. An LF at the start of the next chunk belongs to it. */
  #endsInCr = false;

  constructor(maxBytes = MAX_RECORD_BYTES) {
    this.#line = new BoundedText(maxBytes);
  }

  /** Consumes the next chunk of the input, and returns the lines that end in it. */
  push(chunk: Uint8Array): TextLine[] {
    const lines: TextLine[] = [];
    if (chunk.length === 0) return lines;
    let lineStart = 0;
    if (this.#endsInCr) {
      lineStart = chunk[0] === LF ? 1 : 0;
      lines.push(this.#finishLine(this.#chunkOffset + lineStart, lineStart === 1 ? '\r\n' : '\r'));
      this.#endsInCr = false;
    }
    // The positions of the next LF and CR are cached, and each is searched for again only after it
    // has been passed. A chunk without any CR is thus scanned for it once, not once per line.
    let lfIndex = chunk.indexOf(LF, lineStart);
    let crIndex = chunk.indexOf(CR, lineStart);
    while (lfIndex !== -1 || crIndex !== -1) {
      const isCr = crIndex !== -1 && (lfIndex === -1 || crIndex < lfIndex);
      const breakIndex = isCr ? crIndex : lfIndex;
      this.#line.add(chunk, lineStart, breakIndex);
      // A CR at the end of the chunk may be half of a CRLF, so the next chunk finishes this line.
      if (isCr && breakIndex === chunk.length - 1) {
        this.#endsInCr = true;
        lineStart = chunk.length;
        break;
      }
      const isCrLf = isCr && lfIndex === breakIndex + 1;
      lineStart = breakIndex + (isCrLf ? 2 : 1);
      lines.push(
        this.#finishLine(this.#chunkOffset + lineStart, isCrLf ? '\r\n' : isCr ? '\r' : '\n'),
      );
      if (lfIndex !== -1 && lfIndex < lineStart) lfIndex = chunk.indexOf(LF, lineStart);
      if (isCr) crIndex = chunk.indexOf(CR, lineStart);
    }
    this.#line.add(chunk, lineStart, chunk.length);
    this.#chunkOffset += chunk.length;
    return lines;
  }

  /** Call this at the end of the input. Returns the last line, if it is still buffered. */
  end(): TextLine[] {
    if (this.#endsInCr) return [this.#finishLine(this.#chunkOffset, '\r')];
    return this.#line.isEmpty ? [] : [this.#finishLine(this.#chunkOffset, '')];
  }

  #finishLine(endByte: number, lineBreak: string): TextLine {
    const number = this.#lineNumber++;
    const { text, problem } = this.#line.take();
    const hasByteOrderMark = number === 1 && text.charCodeAt(0) === BYTE_ORDER_MARK;
    return { number, endByte, text: hasByteOrderMark ? text.slice(1) : text, lineBreak, problem };
  }
}

const BYTE_ORDER_MARK = 0xfeff;
