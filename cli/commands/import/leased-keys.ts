// Handles the keys that had a lease in etcd, for `kvctl import --from etcd`. An etcd dump shows
// that a key had a lease, but not the lease's TTL, so the user chooses whether to skip such keys or
// give them a TTL.

import type { Kv } from '../../../src/index.js';
import { usageError } from '../../output/failure.js';
import type { Preview } from '../../output/preview.js';
import type { ForeignStore } from '../../input/record-source.js';
import { SKIPPED, type PutTarget } from './import-pump.js';

/** How an import treats leased keys: it skips them, or stores them with a TTL. */
export type LeasePlan =
  | { readonly kind: 'skip' }
  /**
   * `expire-only` (`--only-leased`) adds the TTL after an import that made the keys permanent.
   * It changes no value, and no other key.
   */
  | { readonly kind: 'expire' | 'expire-only'; readonly ttlMs: number };

export interface LeaseOptions {
  readonly from?: ForeignStore;
  readonly ttl?: number;
  readonly leaseTtl?: number;
  readonly skipLeased?: true;
  readonly onlyLeased?: true;
}

/**
 * Returns undefined if leased keys are imported like all others. Throws if the options conflict.
 */
export function buildLeasePlan(options: LeaseOptions): LeasePlan | undefined {
  const { from, ttl, leaseTtl, skipLeased, onlyLeased } = options;
  if (onlyLeased && (leaseTtl === undefined || ttl !== undefined))
    throw usageError('--only-leased requires --lease-ttl, and excludes --ttl');
  if (leaseTtl === undefined && !skipLeased) return undefined;
  if (from === undefined || from === 'consul')
    throw usageError('--lease-ttl and --skip-leased require --from etcd');
  if (leaseTtl === undefined) return { kind: 'skip' };
  if (skipLeased) throw usageError('specify either --lease-ttl or --skip-leased');
  return { kind: onlyLeased ? 'expire-only' : 'expire', ttlMs: leaseTtl };
}

/** Formats the plan as options, for the checkpoint file of a resumable import. */
export function describeLeasePlan(plan: LeasePlan | undefined): string {
  if (plan === undefined) return '';
  if (plan.kind === 'skip') return ' --skip-leased';
  return ` --lease-ttl ${plan.ttlMs}ms${plan.kind === 'expire-only' ? ' --only-leased' : ''}`;
}

/**
 * Returns whether a record is left out: `skip` omits leased keys, and `expire-only` omits all
 * others.
 */
export function isSkippedByLeasePlan(plan: LeasePlan | undefined, isLeased: boolean): boolean {
  return plan?.kind === (isLeased ? 'skip' : 'expire-only');
}

/**
 * Creates the target for the puts of `--only-leased`. It adds the TTL to a key only if the key is
 * unchanged since it was imported, and otherwise resolves to `SKIPPED`. In a dry run, it lists the
 * key in `preview` instead of writing.
 */
export function createAddTtlTarget(kv: Kv<Uint8Array>, preview: Preview | undefined): PutTarget {
  return {
    async put(key, value, expiry) {
      const entry = await kv.getEntry(key, { consistency: 'QUORUM' });
      if (entry === undefined || entry.expiresAtMs !== undefined) return SKIPPED;
      if (Buffer.compare(entry.value, value) !== 0) return SKIPPED;
      if (preview !== undefined) return preview.add([{ change: 'overwrite', key }]);
      const { swapped } = await kv.cas(
        key,
        { expect: { version: entry.version }, ...expiry },
        value,
      );
      return swapped ? undefined : SKIPPED;
    },
  };
}
