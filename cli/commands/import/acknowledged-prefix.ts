/**
 * Tracks the longest run of finished records at the start of an input, like a cumulative
 * acknowledgment in TCP. Records finish in any order, so an interrupted `kvctl import` may skip
 * only those before the first unfinished one. For example, once records 0, 1 and 3 have finished,
 * the prefix has 2 records; when record 2 finishes, it has 4.
 */
export class AcknowledgedPrefix {
  /** The end offset in the input of each finished record beyond the prefix, by index. */
  readonly #endOffsetsAhead = new Map<number, number>();

  /** Takes the initial length of the prefix, in records and in bytes of the input. */
  constructor(
    public records = 0,
    public byte = 0,
  ) {}

  /**
   * Marks record `index` (counted from 0) as finished. Call it once for each record, in any order.
   */
  markDone(index: number, endByte: number): void {
    if (index !== this.records) {
      this.#endOffsetsAhead.set(index, endByte);
      return;
    }
    // Extend the prefix by this record, and by each following record that has already finished.
    for (let end: number | undefined = endByte; end !== undefined;) {
      this.byte = end;
      this.#endOffsetsAhead.delete(this.records);
      this.records++;
      end = this.#endOffsetsAhead.get(this.records);
    }
  }
}
