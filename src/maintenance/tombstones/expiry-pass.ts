// Frees the disk space of expired values while tombstone GC is stalled.
//
// Expired values are normally dropped when their partition's tombstone GC horizon, the version up
// to which all replicas have agreed to drop tombstones, passes them. The horizon cannot advance
// while a replica is down, so this pass replaces such values with small tombstones instead, called
// *expiry tombstones*.

import { NO_BYTES } from '../../core/bytes.js';
import type { MemberGossipStatus } from '../../core/cluster/membership.js';
import { isReplicaFailure } from '../../io/messages/peer.js';
import type { TombstoneCopy } from '../../replica/tombstones/expired-values.js';
import type { PickDeps } from '../maintenance-deps.js';

/**
 * A horizon can also stall with all replicas connected, for example because one is too full to
 * catch up. A horizon counts as stalled once it is this many runs of the pass behind. A partition
 * whose replicas are all connected is also checked only once in this many runs.
 */
const STALLED_RUNS = 5;
const APPLY_TIMEOUT_MS = 10_000;

export interface ExpiryPassOptions extends PickDeps<
  'replica' | 'placement' | 'peerOf' | 'timing' | 'clock' | 'log'
> {
  /** A wall time that has passed even if some clocks are wrong; -Infinity if none is known. */
  readonly confirmedWallMs: () => number;
  /**
   * Returns each member's status according to gossip. The connection to a dead member may still be
   * open.
   */
  readonly memberStatuses: () => readonly MemberGossipStatus[];
}

/**
 * Replaces the expired values on this replica's own disk. It does no I/O for partitions whose
 * horizon is advancing.
 */
export class ExpiryPass {
  #runs = 0;

  constructor(private readonly options: ExpiryPassOptions) {}

  /**
   * Call this after each periodic attempt to advance the horizons. Rejects with a StoreError, or
   * when aborted.
   */
  async run(signal: AbortSignal): Promise<void> {
    const { replica, placement, confirmedWallMs, timing, log } = this.options;
    const { expired } = replica.horizons;
    this.#runs += 1;
    // Partitions with all replicas connected are checked rarely. Their replicas may be voting on a
    // new horizon, and replacing a value forces that vote to compare the replicas again.
    const checksAllPartitions = this.#runs % STALLED_RUNS === 0;
    // A horizon normally trails the clock by `horizonLagMs`. It would thus have dropped the values
    // that expired before `dueMs`. If it has not even reached `stalledMs`, it has stalled.
    const dueMs = Math.min(replica.horizons.wallMs, confirmedWallMs()) - timing.horizonLagMs;
    const stalledMs = dueMs - STALLED_RUNS * timing.horizonEveryMs;
    const { members, preference } = placement();
    const absent = this.#findAbsentMembers();
    const replacedBefore = expired.replaced;
    const failures: unknown[] = [];
    // `preference` lists each partition's replicas, as indexes into `members`.
    for (const [partition, memberIndexes] of preference.entries()) {
      if (!replica.connected || !replica.memberList.serves(partition)) continue;
      const lacksReplica = memberIndexes.some((index) => absent.has(members[index]?.id ?? ''));
      if (!lacksReplica && !checksAllPartitions) continue;
      const untilMs = lacksReplica ? dueMs : stalledMs;
      // `replace` turns the values that expired before `untilMs` into tombstones.
      await expired
        .replace({ partition, untilMs, apply: this.#storeTombstone, signal })
        // One unreadable partition must not prevent the later ones from being freed.
        .catch((error: unknown) => failures.push(error));
      signal.throwIfAborted();
    }
    const values = expired.replaced - replacedBefore;
    if (values > 0) {
      const message = `tombstone GC is blocked, so ${values} expired values were replaced with tombstones`;
      log.info({ event: 'horizon.stalled', values }, message);
    }
    if (failures.length > 0) throw failures[0];
  }

  /** Returns the members that are dead or disconnected. */
  #findAbsentMembers(): ReadonlySet<string> {
    const { memberStatuses, peerOf } = this.options;
    const absent = memberStatuses().filter(
      ({ nodeId, status }) => status === 'dead' || !peerOf(nodeId)?.connected,
    );
    return new Set(absent.map(({ nodeId }) => nodeId));
  }

  /** Stores a tombstone on the local replica, and resolves with whether that succeeded. */
  readonly #storeTombstone = (copy: TombstoneCopy): Promise<boolean> => {
    const { replica, placement, clock } = this.options;
    return new Promise((resolve) => {
      replica.apply(
        {
          ...copy,
          source: 'copy',
          placementVersion: placement().version,
          deadlineMs: clock.monotonicMs() + APPLY_TIMEOUT_MS,
          traceparent: NO_BYTES,
          onApplied: (_, response) => resolve(!isReplicaFailure(response)),
        },
        // The slot, a tag that is passed back to `onApplied` and is not needed here.
        0,
      );
    });
  };
}
