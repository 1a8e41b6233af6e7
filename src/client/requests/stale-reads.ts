// Handles STALE, the error of a read whose `minVersion` none of the responding replicas has. The
// response's receipt, which lists what each replica returned, shows whether a retry can help.

import { KvError, type KvErrorDetails } from '../../core/errors.js';
import { MAX_RETRY_AGE_MS } from '../../core/limits.js';
import type { Receipt } from '../../core/quorums/receipt.js';
import { compareVersions, readVersion } from '../../core/records/version.js';
import type { Connection } from '../connection/connection.js';
import type { RequestPlan } from './request-plan.js';

const SESSION_REMEDY = 'start a new session: call kv.session() without the token';
const READ_REMEDY = 'read without minVersion';

/**
 * Whether the write that `minVersion` refers to is lost, so that retries are useless: every replica
 * has responded without it, and it cannot still be in flight.
 *
 * A session requires only versions that a replica has already stored, so those are never in flight.
 * Any other version may still arrive, until it is so old that nodes would reject it.
 */
export function isWriteLost(
  connection: Connection,
  plan: RequestPlan,
  receipt: Receipt | undefined,
): boolean {
  // Without a receipt or a `minVersion` (empty if not given), there is nothing to judge by.
  if (receipt === undefined || plan.minVersion.length === 0) return false;
  if (findPossibleHolders(plan, receipt).length > 0) return false;
  const ageMs = connection.wallMs() - readVersion(plan.minVersion, 0).wallMs;
  return plan.isSessionRead || ageMs > MAX_RETRY_AGE_MS + connection.describeCluster().maxDriftMs;
}

/** Builds the STALE error of a read, with advice that depends on the replicas' responses. */
export function buildStaleError(
  connection: Connection,
  plan: RequestPlan,
  message: string,
  details: KvErrorDetails,
): KvError {
  const { receipt } = details;
  const remedy = plan.isSessionRead ? SESSION_REMEDY : READ_REMEDY;
  if (isWriteLost(connection, plan, receipt)) {
    const lost = plan.isSessionRead
      ? 'a write that this session has seen is lost, so start a new session'
      : 'no replica has that write';
    return new KvError('STALE', `${message}; ${lost}`, {
      ...details,
      retryable: false,
      advice: `No replica has the write, which can happen after a restore, a rescue or the loss of a disk. Retrying does not help, so ${remedy}.`,
    });
  }
  if (receipt === undefined || plan.minVersion.length === 0)
    return new KvError('STALE', message, details);
  const holders = findPossibleHolders(plan, receipt);
  const retry =
    holders.length === 0
      ? 'No replica has the write, but it may still be in flight. Retry.'
      : `The write may be on ${holders.join(' or ')}, which the read did not reach. Retry, and see \`kvctl cluster status\`.`;
  const advice = `${retry} If the write was lost, for example in a restore or a disk failure, ${remedy}.`;
  return new KvError('STALE', message, { ...details, advice });
}

/** Returns the replicas that may have `minVersion`, including those that did not respond. */
function findPossibleHolders({ minVersion }: RequestPlan, { replicas }: Receipt): string[] {
  const wanted = readVersion(minVersion, 0);
  return replicas
    .filter(
      ({ result, version }) =>
        result !== 'ok' || (version !== undefined && compareVersions(version, wanted) >= 0),
    )
    .map(({ node }) => node);
}
