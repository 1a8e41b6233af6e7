/**
 * Tracks how many records are done without a gap, from the first one on. Records end in any order.
 * So after an interruption, an import may skip only the records before the first one that is not
 * done.
 */
export class AcknowledgedPrefix {
  /** Records that are done beyond the prefix: index to end byte. */
  readonly #doneEnds = new Map<number, number>();

  /** The length of the prefix, in records and in bytes of the input. */
  constructor(
    public records = 0,
    public byte = 0,
  ) {}

  /** Marks record `index` (from 0) as done. Call it once for each record, in any order. */
  done(index: number, endByte: number): void {
    if (index !== this.records) {
      this.#doneEnds.set(index, endByte);
      return;
    }
    for (let end: number | undefined = endByte; end !== undefined;) {
      this.byte = end;
      this.#doneEnds.delete(this.records);
      end = this.#doneEnds.get(++this.records);
    }
  }
}
