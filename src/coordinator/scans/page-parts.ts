// Divides one page of a scan or snapshot among the nodes of its cover. Each node, with the
// partitions that it serves, is a *part* of the cover, and is asked only for its share of the
// page's keys and bytes.

import { hashKey } from '../../core/cluster/key-groups.js';
import { countPartitions, hasPartition } from '../../core/cluster/partition-set.js';
import { partitionOf, PARTITIONS } from '../../core/cluster/placement.js';
import { MAX_PAGE_BYTES } from '../../core/limits.js';
import { compareKeys, rangeAfter } from '../../core/scans/key-range.js';
import type { CoverPart, ScanCover } from '../../core/scans/scan-cover.js';
import { findMergeEnd } from '../../core/scans/scan-merge.js';
import type { ReplicaPage, ReplicaScan, ScanResponse } from '../../io/messages/peer.js';

/**
 * A node that serves a fraction of the partitions is asked for that fraction of the page, times
 * SHARE_MARGIN, plus SHARE_EXTRA_KEYS, because keys are not spread evenly.
 */
const SHARE_MARGIN = 1.1;
const SHARE_EXTRA_KEYS = 8;

type PageBounds = Pick<ReplicaScan, 'gte' | 'lt' | 'reverse' | 'limit'>;
export type PartBounds = PageBounds & Pick<ReplicaScan, 'maxBytes'>;

/** Requests a page from the node of `cover.parts[index]`. */
type RequestPart = (index: number, bounds: PartBounds) => Promise<ScanResponse>;

/**
 * Requests each part's share of the page, and returns the responses in the order of the parts. If
 * `findEarlier` returns a page that a part sent in an earlier attempt, that page is used instead.
 *
 * The first part may be the local replica. It is asked last, so that the other nodes work
 * meanwhile.
 */
export function requestParts(
  cover: ScanCover,
  page: PageBounds,
  keyGroups: boolean,
  requestPart: RequestPart,
  findEarlier?: (part: CoverPart) => ReplicaPage | undefined,
): Promise<ScanResponse[]> {
  const partitionCount = keyGroups ? cover.partitionCount : PARTITIONS;
  const responses: Promise<ScanResponse>[] = [];
  // Whether any part is asked for less than the whole page.
  let isDivided = false;
  for (let index = cover.parts.length - 1; index >= 0; index--) {
    const part = cover.parts[index] as CoverPart;
    const share = Math.min((countPartitions(part.partitions) / partitionCount) * SHARE_MARGIN, 1);
    isDivided ||= share < 1;
    const earlier = findEarlier?.(part);
    responses[index] =
      earlier === undefined ? requestPart(index, toShare(page, share)) : Promise.resolve(earlier);
  }
  const shares = Promise.all(responses);
  return keyGroups && isDivided
    ? shares.then((all) => requestMissingKeys(cover, page, all, requestPart))
    : shares;
}

function toShare({ gte, lt, reverse, limit: pageLimit }: PageBounds, share: number): PartBounds {
  const limit = Math.min(pageLimit, Math.ceil(pageLimit * share) + SHARE_EXTRA_KEYS);
  return { gte, lt, reverse, limit, maxBytes: Math.ceil(MAX_PAGE_BYTES * share) };
}

/**
 * Asks parts for more keys if their responses, once merged, would not fill the client's page.
 *
 * The merge ends at the earliest key at which any part stopped. A large key group can use up the
 * whole share of one part, and so cut the merged page short. The parts that stopped in that group
 * are therefore asked once more, for all that the page still lacks. No part is asked a third time,
 * which bounds the work for a page.
 */
async function requestMissingKeys(
  { parts }: ScanCover,
  bounds: PageBounds,
  responses: ScanResponse[],
  requestPart: RequestPart,
): Promise<ScanResponse[]> {
  const missing = new MissingKeys(parts, bounds);
  const extended = new Set<number>();
  while (responses.every((response) => response.kind === 'page')) {
    const end = findMergeEnd(responses, bounds.reverse);
    if (end === undefined) break;
    missing.subtractThrough(end, responses);
    const extendedBefore = extended.size;
    const pages: readonly ReplicaPage[] = responses;
    responses = await Promise.all(
      pages.map(async (page, index) => {
        const { scannedTo } = page;
        const [limit, maxBytes] = [missing.keysFor(index, page), missing.bytes];
        if (scannedTo === undefined || limit <= 0 || maxBytes <= 0 || extended.has(index))
          return page;
        // Extend every part that stopped in the same partition as the merge. The replicas of a key
        // group may have different shares, and so stop at different keys.
        if (partitionOfKey(scannedTo) !== partitionOfKey(end)) return page;
        extended.add(index);
        const next = await requestPart(index, {
          ...rangeAfter(bounds, scannedTo),
          limit,
          maxBytes,
        });
        return next.kind === 'page' ? joinPages(page, next) : next;
      }),
    );
    if (extended.size === extendedBefore) break;
  }
  return responses;
}

/**
 * Counts the keys and bytes that the client's page still lacks. Several parts send each key, so a
 * key is counted only for the part that sends its full record.
 */
class MissingKeys {
  bytes = MAX_PAGE_BYTES;
  #keys: number;
  /** For each part, how many of its entries `subtractThrough` has examined. */
  readonly #examined: number[] = [];

  constructor(
    private readonly parts: readonly CoverPart[],
    private readonly bounds: PageBounds,
  ) {
    this.#keys = bounds.limit;
  }

  /** Subtracts the entries up to and including the key `end`, unless an earlier call has. */
  subtractThrough(end: Uint8Array, pages: readonly ReplicaPage[]): void {
    const sign = this.bounds.reverse ? -1 : 1;
    for (const [index, { entries }] of pages.entries()) {
      const { fullRecordPartitions } = this.parts[index] as CoverPart;
      let at = this.#examined[index] ?? 0;
      for (let entry = entries[at]; entry !== undefined; entry = entries[++at]) {
        if (sign * compareKeys(entry.key, end) > 0) break;
        if (!hasPartition(fullRecordPartitions, partitionOfKey(entry.key))) continue;
        this.#keys -= 1;
        this.bytes -= entry.key.length + entry.record.length;
      }
      this.#examined[index] = at;
    }
  }

  /** Returns the most keys that the page can need from a part, beyond those that it has sent. */
  keysFor(index: number, { entries }: ReplicaPage): number {
    return this.#keys - (entries.length - (this.#examined[index] ?? 0));
  }
}

function partitionOfKey(key: Uint8Array): number {
  return partitionOf(hashKey(key, /* keyGroups */ true));
}

function joinPages(first: ReplicaPage, next: ReplicaPage): ReplicaPage {
  return {
    ...next,
    entries: first.entries.concat(next.entries),
    corrupt: first.corrupt.concat(next.corrupt),
  };
}
