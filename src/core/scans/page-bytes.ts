import type { RecordSizes } from '../record-sizes.js';

/** Upper bound on the size of a page. A first record that is larger is sent alone. */
export const PAGE_BYTES = 1024 * 1024;

/** What a page of up to `limit` records may hold, also if it returns only their keys. */
export function pageBytesOf(limit: number, { largest }: RecordSizes): number {
  return Math.min(limit * largest, Math.max(PAGE_BYTES, largest));
}
