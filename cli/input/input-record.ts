/** One CSV row or JSON value, or an invalid one with the reason why it is rejected. */
export type InputRecord = ValidRecord | (RecordText & { readonly problem: string });

/** A record's source. It begins on `line`, from 1, and ends at `endByte` of the input in UTF-8. */
type RecordText = { readonly line: number; readonly endByte: number; readonly text: string };

export interface ValidRecord extends RecordText {
  readonly value: unknown;
  /** Returns the record as compact JSON, with all digits of its numbers. */
  readonly toJson: () => string;
  /** Whether the record is a key that had a lease in etcd. */
  readonly isLeased?: boolean;
}

/** A reader yields the records before a fault in the syntax, and then throws. */
export type RecordBatches = AsyncIterable<readonly InputRecord[]>;

/** Field names that differ only in case and surrounding spaces have the same result. */
export function normalizeName(name: string): string {
  return name.trim().toLowerCase().normalize('NFC');
}
