import { asBuffer, NO_BYTES } from '../../src/core/bytes.js';
import { compareKeys, keyAfter, prefixEnd } from '../../src/core/scans/key-range.js';
import { decodeScanToken } from '../../src/core/scans/scan-token.js';
import { withNode } from '../admin/node-reports.js';
import type { CallInput, KeyPage, KeyRow } from './api.js';
import type { ClusterPoller } from './cluster-poller.js';
import { chooseNode } from './node-choice.js';
import { toVersionParts } from './replica-requests.js';
import { decodeKeyText, encodeKeyText } from './key-text.js';

const PAGE_ROWS = 50;
/** Bounds the work for one page. A large folder costs one scan, and many deleted keys several. */
const MAX_SCANS = 16;
/**
 * Deleted keys count toward a scan's limit. So after a scan that found no live key, the next scan
 * uses this larger limit.
 */
const LIMIT_AMONG_DELETED = 1_000;
/**
 * The browser reloads the list whenever keys change. To limit the load, it must first wait this
 * many times as long as the node spent on the list.
 */
const COOLDOWN_FACTOR = 50;
const MAX_COOLDOWN_MS = 15_000;

/**
 * Lists a page of the keys under a prefix for the web console, as a file browser does. Under
 * `user/`, the keys `user/1`, `user/eu/2` and `user/eu/3` make two rows: the key `user/1` and the
 * folder `user/eu/`.
 *
 * Scans read at ONE. A higher level would repair the differences that the console is meant to show.
 */
export async function listKeys(
  poller: ClusterPoller,
  input: CallInput<'keys'>,
  maxScans = MAX_SCANS,
): Promise<KeyPage> {
  const status = await poller.recentStatus();
  // `input.via` is the id of the node that the user chose for the scans, or empty for any node.
  const {
    id: via,
    endpoint,
    roundTripMs = 0,
  } = await chooseNode(poller.settings, status, input.via);
  const prefix = decodeKeyText(input.prefix);
  // An empty `end` means that the range has no upper bound.
  const end = prefixEnd(prefix) ?? NO_BYTES;
  const rows: KeyRow[] = [];
  // All keys before `from` have been listed. Each row moves it past its key or its entire folder.
  let from = maxKey(decodeKeyText(input.from), prefix);
  // One key more than the page has rows: the next page begins with that key.
  let limit = PAGE_ROWS + 1;
  let workMs = 0;
  const buildPage = (next?: Uint8Array): KeyPage => {
    const cooldownMs = Math.min(COOLDOWN_FACTOR * workMs, MAX_COOLDOWN_MS);
    return { via, rows, next: next && encodeKeyText(next), cooldownMs };
  };
  for (let scans = 0; scans < maxScans; scans++) {
    const range = { gte: from, lt: end, reverse: false };
    const startedAtMs = performance.now();
    const { entries, token } = await withNode(endpoint, poller.settings, (node) =>
      node.scan({ ...range, limit, keysOnly: true, consistency: 'ONE' }),
    );
    // Estimates the node's work as the elapsed time minus the network's, and at least 1 ms.
    workMs += Math.max(performance.now() - startedAtMs - roundTripMs, 1);
    for (const { key, version, expiresAtMs } of entries) {
      const isInLastFolder = compareKeys(key, from) < 0;
      if (isInLastFolder) continue;
      if (rows.length === PAGE_ROWS) return buildPage(key);
      const slash = asBuffer(key).indexOf('/', prefix.length);
      if (slash < 0) {
        rows.push({ key: encodeKeyText(key), version: toVersionParts(version), expiresAtMs });
        from = keyAfter(key);
      } else {
        const folder = key.subarray(0, slash + 1);
        rows.push({ key: encodeKeyText(folder), version: undefined });
        from = prefixEnd(folder) as Uint8Array;
      }
    }
    // An empty continuation token means that the scan reached the end of the range.
    if (token.length === 0) return buildPage();
    // The scan may have passed deleted keys after its last entry. Only its token tells how far.
    const scannedTo = decodeScanToken({ ...range, clusterId: status.cluster.clusterId }, token);
    if (scannedTo !== undefined) from = maxKey(from, keyAfter(scannedTo));
    limit = entries.length === 0 ? LIMIT_AMONG_DELETED : PAGE_ROWS + 1;
  }
  // The scan budget is used up. The page may be short, and the next one continues from here.
  return buildPage(from);
}

function maxKey(a: Uint8Array, b: Uint8Array): Uint8Array {
  return compareKeys(a, b) > 0 ? a : b;
}
