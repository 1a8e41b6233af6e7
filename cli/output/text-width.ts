import { createRequire } from 'node:module';

/** Latin letters and signs, and the ellipsis that ends a shortened cell, take one column each. */
const ONE_COLUMN_EACH = /^[ -~\u00ae-\u02ff\u2026]*$/;

let stringWidth: ((text: string) => number) | undefined;

/** Returns the number of columns that text takes on a terminal. */
export function measureWidth(text: string): number {
  if (ONE_COLUMN_EACH.test(text)) return text.length;
  // Loading string-width takes longer than a request, so only text that needs it pays for that.
  stringWidth ??= createRequire(import.meta.url)('#string-width') as (text: string) => number;
  return stringWidth(text);
}
