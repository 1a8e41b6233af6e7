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
 * A page normally reads from all that is left of the scan's range. But after a page that began and
 * ended in the same key group, the next one ends with that group, so that only its replicas are
 * asked. The other nodes would send the same later keys for each page of a large group. The price
 * is one short page for each such group.
 */
export class PageRange implements RangeBounds {
  readonly gte: Uint8Array;
  readonly lt: Uint8Array;
  readonly #resumeKey: Uint8Array | undefined;
  /** The keys that share the resume key's prefix up to the end of its group's name. */
  readonly #group: RangeBounds | undefined;
  readonly #endsEarly: boolean = false;

  /** Throws INVALID_ARGUMENT if the token is not for this scan. */
  constructor(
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
    if (keyGroups && placement.members.length > placement.replicas)
      this.#group = findGroupRange(this.#resumeKey);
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
    // A token resumes after a key, and the group's bound may itself be an unread key.
    return encodeScanToken(this.scope, entries.at(-1)?.key ?? (this.#resumeKey as Uint8Array));
  }
}
