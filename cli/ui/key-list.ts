import { bufferOf, NO_BYTES } from '../../src/core/bytes.js';
import { compareKeys, keyAfter, prefixEnd } from '../../src/core/scans/key-range.js';
import { decodeScanToken } from '../../src/core/scans/scan-token.js';
import { withNode } from '../admin/node-reports.js';
import type { CallInput, KeyPage, KeyRow } from './api.js';
import { chooseNode, type ClusterWatch } from './cluster-watch.js';
import { versionParts } from './key-copies.js';
import { keyBytes, keyText } from './key-text.js';

const PAGE_ROWS = 50;
/** Bounds the work for one page. A large folder costs one scan, and many deleted keys several. */
const MAX_SCANS = 16;
/** The scan limit after a scan that found no live key. Deleted keys count toward the limit. */
const LIMIT_AMONG_DELETED = 1_000;
/**
 * The browser reloads the list whenever keys change. To limit the load, it must first wait this
 * many times as long as the node spent on the list.
 */
const REST_PER_WORK = 50;
const MAX_REST_MS = 15_000;

/**
 * Lists a page of the keys under a prefix for the web console, as a file browser does. Under
 * `user/`, the keys `user/1`, `user/eu/2` and `user/eu/3` make two rows: the key `user/1` and the
 * folder `user/eu/`.
 *
 * Scans read at ONE. A higher level would repair the differences that the console is meant to show.
 */
export async function listKeys(
  watch: ClusterWatch,
  input: CallInput<'keys'>,
  maxScans = MAX_SCANS,
): Promise<KeyPage> {
  const look = await watch.recent();
  const { id: via, endpoint, roundTripMs = 0 } = chooseNode(look, input.via);
  const prefix = keyBytes(input.prefix);
  const end = prefixEnd(prefix) ?? NO_BYTES;
  const rows: KeyRow[] = [];
  // All keys before `from` have been listed. Each row moves it past its key or its entire folder.
  let from = higherOf(keyBytes(input.from), prefix);
  // One key more than the page has rows: the next page begins with that key.
  let limit = PAGE_ROWS + 1;
  let workMs = 0;
  const page = (next?: Uint8Array): KeyPage => {
    const restMs = Math.min(REST_PER_WORK * workMs, MAX_REST_MS);
    return { via, rows, next: next && keyText(next), restMs };
  };
  for (let scans = 0; scans < maxScans; scans++) {
    const range = { gte: from, lt: end, reverse: false };
    const beganMs = performance.now();
    const { entries, token } = await withNode(endpoint, watch.settings, (node) =>
      node.scan({ ...range, limit, keysOnly: true, consistency: 'ONE' }),
    );
    workMs += Math.max(performance.now() - beganMs - roundTripMs, 1);
    for (const { key, version, expiresAtMs } of entries) {
      const isInLastFolder = compareKeys(key, from) < 0;
      if (isInLastFolder) continue;
      if (rows.length === PAGE_ROWS) return page(key);
      const slash = bufferOf(key).indexOf('/', prefix.length);
      if (slash < 0) {
        rows.push({ key: keyText(key), version: versionParts(version), expiresAtMs });
        from = keyAfter(key);
      } else {
        const folder = key.subarray(0, slash + 1);
        rows.push({ key: keyText(folder), version: undefined });
        from = prefixEnd(folder) as Uint8Array;
      }
    }
    if (token.length === 0) return page();
    // The scan may have passed deleted keys after its last entry. Only its token tells how far.
    const scannedTo = decodeScanToken({ ...range, clusterId: look.cluster.clusterId }, token);
    if (scannedTo !== undefined) from = higherOf(from, keyAfter(scannedTo));
    limit = entries.length === 0 ? LIMIT_AMONG_DELETED : PAGE_ROWS + 1;
  }
  return page(from);
}

function higherOf(a: Uint8Array, b: Uint8Array): Uint8Array {
  return compareKeys(a, b) > 0 ? a : b;
}
