import { bufferOf, NO_BYTES } from '../../src/core/bytes.js';
import { compareKeys, keyAfter, prefixEnd } from '../../src/core/scans/key-range.js';
import { decodeScanToken } from '../../src/core/scans/scan-token.js';
import { withNode } from '../output/node-reports.js';
import type { Input, KeyPage, KeyRow } from './api.js';
import { chooseNode, type ClusterWatch } from './cluster-watch.js';
import { versionParts } from './key-copies.js';
import { keyBytes, keyText } from './key-text.js';

const PAGE_ROWS = 50;
/** Bounds the work for a page. Each large folder takes one, a long run of deleted keys several. */
const MAX_SCANS = 16;
/** Deleted keys count towards the limit of a scan, so a run of them is crossed in longer steps. */
const LONG_STEP = 1_000;
/** A list that is watched rests this many times as long as its scans took, without the way there. */
const REST_TIMES = 50;
const MAX_REST_MS = 15_000;

/**
 * A page of the keys with a prefix. Keys that are alike up to their next `/` make one row, a
 * folder, and the scan jumps over them. It reads at ONE, because a higher level would repair the
 * differences that the page is there to show.
 */
export async function listKeys(
  watch: ClusterWatch,
  input: Input<'keys'>,
  maxScans = MAX_SCANS,
): Promise<KeyPage> {
  const look = await watch.recent();
  const { id: via, endpoint, roundTripMs = 0 } = chooseNode(look, input.via);
  const prefix = keyBytes(input.prefix);
  const lt = prefixEnd(prefix) ?? NO_BYTES;
  const rows: KeyRow[] = [];
  let from = higherOf(keyBytes(input.from), prefix);
  let limit = PAGE_ROWS + 1;
  let workMs = 0;
  const page = (next?: Uint8Array): KeyPage => {
    const restMs = Math.min(REST_TIMES * workMs, MAX_REST_MS);
    return { via, rows, next: next && keyText(next), restMs };
  };
  for (let scans = 0; scans < maxScans; scans++) {
    const range = { gte: from, lt, reverse: false };
    const beganMs = performance.now();
    const { entries, token } = await withNode(endpoint, watch.settings, (node) =>
      node.scan({ ...range, limit, keysOnly: true, consistency: 'ONE' }),
    );
    workMs += Math.max(performance.now() - beganMs - roundTripMs, 1);
    for (const { key, version, expiresAtMs } of entries) {
      if (compareKeys(key, from) < 0) continue;
      if (rows.length === PAGE_ROWS) return page(key);
      const slash = bufferOf(key).indexOf('/', prefix.length);
      const shown = slash < 0 ? key : key.subarray(0, slash + 1);
      rows.push({
        key: keyText(shown),
        version: slash < 0 ? versionParts(version) : undefined,
        expiresAtMs: slash < 0 ? expiresAtMs : undefined,
      });
      from = slash < 0 ? keyAfter(key) : (prefixEnd(shown) as Uint8Array);
    }
    if (token.length === 0) return page();
    // Only the token tells how far the scan has come among deleted keys.
    const scannedTo = decodeScanToken({ ...range, clusterId: look.cluster.clusterId }, token);
    if (scannedTo !== undefined) from = higherOf(from, keyAfter(scannedTo));
    limit = entries.length === 0 ? LONG_STEP : PAGE_ROWS + 1;
  }
  return page(from);
}

function higherOf(a: Uint8Array, b: Uint8Array): Uint8Array {
  return compareKeys(a, b) > 0 ? a : b;
}
