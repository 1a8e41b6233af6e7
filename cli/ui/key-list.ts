import { bufferOf, NO_BYTES } from '../../src/core/bytes.js';
import { compareKeys, prefixEnd } from '../../src/core/scans/key-range.js';
import { bytesToDisplay } from '../output/byte-text.js';
import { withNode } from '../output/node-reports.js';
import type { Input, KeyPage, KeyRow } from './api.js';
import type { ClusterWatch } from './cluster-watch.js';
import { chooseNode, versionParts } from './key-parts.js';
import { keyBytes, keyText } from './key-text.js';

const PAGE_ROWS = 50;
/** Bounds the work for a page. Each large folder, and each long run of deleted keys, takes one. */
const MAX_SCANS = 16;

/**
 * A page of the keys with a prefix. Keys that are alike up to their next `/` make one row, a
 * folder, and the scan jumps over them. It reads at ONE, because a higher level would repair the
 * differences that the page is there to show.
 */
export async function listKeys(watch: ClusterWatch, input: Input<'keys'>): Promise<KeyPage> {
  const { id: via, endpoint } = chooseNode(await watch.recent(), input.via);
  const prefix = keyBytes(input.prefix);
  const lt = prefixEnd(prefix) ?? NO_BYTES;
  const rows: KeyRow[] = [];
  let from = higherOf(keyBytes(input.from), prefix);
  let range: { gte: Uint8Array; token?: Uint8Array } = { gte: from };
  for (let scans = 0; scans < MAX_SCANS; scans++) {
    const { entries, token } = await withNode(endpoint, watch.settings, (node) =>
      node.scan({ ...range, lt, limit: PAGE_ROWS + 1, keysOnly: true, consistency: 'ONE' }),
    );
    for (const { key, version, expiresAtMs } of entries) {
      if (compareKeys(key, from) < 0) continue;
      if (rows.length === PAGE_ROWS) return { via, rows, next: keyText(key) };
      const slash = bufferOf(key).indexOf('/', prefix.length);
      const shown = slash < 0 ? key : key.subarray(0, slash + 1);
      rows.push({
        key: keyText(shown),
        label: bytesToDisplay(shown.subarray(bufferOf(prefix).lastIndexOf('/') + 1)),
        version: slash < 0 ? versionParts(version) : undefined,
        expiresAtMs: slash < 0 ? expiresAtMs : undefined,
      });
      from = slash < 0 ? key : (prefixEnd(shown) as Uint8Array);
    }
    if (token.length === 0) return { via, rows, next: undefined };
    const endsInFolder = entries.length > 0 && rows.at(-1)?.version === undefined;
    range = endsInFolder ? { gte: from } : { ...range, token };
  }
  return { via, rows, next: keyText(from) };
}

function higherOf(a: Uint8Array, b: Uint8Array): Uint8Array {
  return compareKeys(a, b) > 0 ? a : b;
}
