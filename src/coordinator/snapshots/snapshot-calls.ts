// Coordinates the snapshot requests that a backup makes. A snapshot is the state of the cluster as
// of one wall-clock millisecond, the snapshot time, which also identifies it. The client first asks
// the replicas to hold (retain) the snapshot, then reads it page by page, and finally releases it.
// Any node can coordinate any step.

import type { CallSignal } from '../../core/cancellation.js';
import { NO_BYTES } from '../../core/bytes.js';
import { invalidArgument, KvError } from '../../core/errors.js';
import { majority } from '../../core/quorums/consistency.js';
import { snapshotMarginMs } from '../../core/scans/snapshot-time.js';
import type { NodePage, NodeSnapshot } from '../../io/messages/link.js';
import type { CancelTimer } from '../../io/ports/timers.js';
import type { CoordinatorContext } from '../context.js';
import type { RouteTable } from '../peers/routes.js';
import { readSnapshotPage } from './snapshot-page.js';

/** How long to wait for the remaining replicas once enough of them hold the snapshot. */
const STRAGGLER_WAIT_MS = 250;
const RELEASE_TIMEOUT_MS = 1_000;
/** The snapshot time that a client sends to start a snapshot, leaving the choice to the node. */
const NEW_SNAPSHOT = 0;
const EMPTY_PAGE: NodePage = { kind: 'page', entries: [], token: NO_BYTES };

/** Holds, reads or releases a snapshot. Rejects with a KvError. */
export async function handleSnapshotCall(
  context: CoordinatorContext,
  request: NodeSnapshot,
  deadlineMs: number,
  signal?: CallSignal,
): Promise<NodePage> {
  const table = context.routes();
  // `isBackedUp` and `lacksRoles` are for a release. They tell the replicas whether a backup was
  // completed from the snapshot, and whether that backup omits the access roles.
  const { step, snapshotMs, isBackedUp = false, lacksRoles = false } = request;
  if (!Number.isSafeInteger(snapshotMs) || (snapshotMs === NEW_SNAPSHOT && step !== 'hold')) {
    throw invalidArgument('moment_ms', `${snapshotMs} is not the moment of a snapshot`);
  }
  if (step === 'page') return readSnapshotPage({ context, table, request, deadlineMs });
  // Access was checked on the request's key range. Holding or releasing needs the right to read all
  // keys, so that range must be unbounded.
  if (request.gte.length + request.lt.length > 0) {
    throw invalidArgument('gte, lt', 'must be empty, because a snapshot has all keys');
  }
  if (step === 'hold') {
    const page = await holdSnapshot(context, table, snapshotMs, deadlineMs);
    if (snapshotMs !== NEW_SNAPSHOT || signal?.aborted !== true) return page;
    // The canceled caller never learns the snapshot time, so it cannot release the snapshot.
    // Release it here, because a replica holds only a few snapshots.
    releaseSnapshot(context, table, {
      snapshotMs: page.snapshotMs,
      isBackedUp: false,
      lacksRoles: false,
    });
    throw new KvError('CANCELLED', 'the caller canceled the request');
  }
  releaseSnapshot(context, table, { snapshotMs, isBackedUp, lacksRoles });
  return { ...EMPTY_PAGE, snapshotMs };
}

/**
 * Asks all members to hold the snapshot, and succeeds if a majority of each partition's replicas
 * do. Given NEW_SNAPSHOT, it starts a new snapshot, whose time is slightly in the future to allow
 * for clock skew.
 */
async function holdSnapshot(
  context: CoordinatorContext,
  table: RouteTable,
  requestedTimeMs: number,
  deadlineMs: number,
): Promise<NodePage & { readonly snapshotMs: number }> {
  const { clock, timers, maxDriftMs } = context;
  const isNew = requestedTimeMs === NEW_SNAPSHOT;
  const snapshotMs = isNew
    ? Math.floor(clock.wallMs() + snapshotMarginMs(maxDriftMs))
    : requestedTimeMs;
  const holderIndexes = new Set<number>();
  const problems: string[] = [];
  /**
   * The members that refused with OVERLOADED. They may hold a snapshot of the same time for another
   * backup, so they must not be told to release it.
   */
  const busyIndexes = new Set<number>();
  const isHeldByMajorities = (): boolean =>
    table.placement.preference.every(
      (replicas) =>
        replicas.filter((memberIndex) => holderIndexes.has(memberIndex)).length >=
        majority(replicas.length),
    );
  let cancelStragglerWait: CancelTimer | undefined;
  // Wait until all members have responded, or until STRAGGLER_WAIT_MS after enough of them hold the
  // snapshot.
  await new Promise<unknown>((resolve, reject) => {
    const calls = table.members.map(async ({ nodeId, peer }, memberIndex) => {
      const response = await peer.callRpc('hold-snapshot', { snapshotMs, isNew }, deadlineMs);
      if (response.kind === 'reply') holderIndexes.add(memberIndex);
      else problems.push(`${nodeId}: ${response.message}`);
      if (response.kind !== 'reply' && response.code === 'OVERLOADED') busyIndexes.add(memberIndex);
      if (isHeldByMajorities())
        cancelStragglerWait ??= timers.after(STRAGGLER_WAIT_MS, () => resolve(undefined));
    });
    Promise.all(calls).then(resolve, reject);
  });
  cancelStragglerWait?.();
  if (isHeldByMajorities()) {
    const holders = table.members
      .filter((_, memberIndex) => holderIndexes.has(memberIndex))
      .map(({ nodeId }) => nodeId);
    return { ...EMPTY_PAGE, snapshotMs, holders };
  }
  if (isNew) {
    const members = table.members.filter((_, memberIndex) => !busyIndexes.has(memberIndex));
    releaseSnapshot(context, { members }, { snapshotMs, isBackedUp: false, lacksRoles: false });
  }
  throw new KvError(
    'NO_QUORUM',
    `a majority of the replicas of each key must hold the snapshot (${problems.join('; ')})`,
  );
}

/**
 * Tells the members to release the snapshot. It does not wait, because a replica that misses the
 * call eventually releases the snapshot by itself.
 */
function releaseSnapshot(
  context: CoordinatorContext,
  { members }: Pick<RouteTable, 'members'>,
  request: { snapshotMs: number; isBackedUp: boolean; lacksRoles: boolean },
): void {
  const deadlineMs = context.clock.monotonicMs() + RELEASE_TIMEOUT_MS;
  for (const { peer } of members) void peer.callRpc('release-snapshot', request, deadlineMs);
}
