// The range that one page of a scan or snapshot reads, and the token that leads to the next page.

import { NO_BYTES } from '../../core/bytes.js';
import { findGroupRange } from '../../core/cluster/key-groups.js';
import { invalidArgument } from '../../core/errors.js';
import {
  compareKeys,
  isBelow,
  isInRange,
  rangeAfter,
  type RangeBounds,
} from '../../core/scans/key-range.js';
import {
  decodeScanToken,
  encodeScanToken,
  staysInGroup,
  type TokenScope,
} from '../../core/scans/scan-token.js';
import type { ScanPlans } from './scan-plan.js';

/**
 * The key range of one page, which is normally all that is left of the scan's range.
 *
 * While a scan passes through a large key group, the nodes without that group would send the same
 * later keys for every page. So if a page began and ended in the same group, the next page's range
 * ends where that group ends, and only the group's replicas are asked. The price is one short page
 * for each such group.
 */
export class PageRange implements RangeBounds {
  readonly gte: Uint8Array;
  readonly lt: Uint8Array;
  /** The last key that earlier pages have passed. Undefined for the first page. */
  readonly #resumeKey: Uint8Array | undefined;
  /**
   * The range of the resume key's group: for `user/{42}/cart`, all keys that start with
   * `user/{42}`.
   */
  readonly #group: RangeBounds | undefined;
  /** Whether this range ends where `#group` ends, before the end of the scan's range. */
  readonly #endsEarly: boolean = false;

  /** Throws INVALID_ARGUMENT if the token is not for this scan. */
  constructor(
    /** The cluster, key range and direction of the whole scan. */
    private readonly scope: TokenScope,
    token: Uint8Array,
    { keyGroups, table: { placement } }: ScanPlans,
  ) {
    ({ gte: this.gte, lt: this.lt } = scope);
    if (token.length === 0) return;
    this.#resumeKey = decodeScanToken(scope, token);
    if (this.#resumeKey === undefined)
      throw invalidArgument('token', 'is invalid, or belongs to another cluster or range');
    ({ gte: this.gte, lt: this.lt } = rangeAfter(scope, this.#resumeKey));
    // If every member holds every group, ending a page with its group would save nothing.
    if (keyGroups && placement.members.length > placement.replicas)
      this.#group = findGroupRange(this.#resumeKey);
    // `staysInGroup` tells whether the previous page began and ended in this group.
    if (this.#group === undefined || !staysInGroup(token)) return;
    const end = scope.reverse ? this.#group.gte : this.#group.lt;
    this.#endsEarly = compareKeys(this.gte, end) < 0 && isBelow(end, this.lt);
    if (!this.#endsEarly) return;
    if (scope.reverse) this.gte = end;
    else this.lt = end;
  }

  /**
   * Returns the token of a page with these entries, which is empty if the scan is finished.
   * `scannedTo` is undefined if the page has reached the end of this range.
   */
  encodeToken(
    entries: readonly { readonly key: Uint8Array }[],
    scannedTo: Uint8Array | undefined,
  ): Uint8Array {
    if (scannedTo !== undefined) {
      const isInGroup = this.#group !== undefined && isInRange(scannedTo, this.#group);
      return encodeScanToken(this.scope, scannedTo, isInGroup);
    }
    if (!this.#endsEarly) return NO_BYTES;
    // The group is finished, but the scan is not. A token resumes after its key, and the group's
    // bound may itself be an unread key, so the token gets the last key that was read.
    return encodeScanToken(this.scope, entries.at(-1)?.key ?? (this.#resumeKey as Uint8Array));
  }
}
