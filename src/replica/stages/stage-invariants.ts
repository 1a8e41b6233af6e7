// Assertions about a replica's stages. The numbered premises are those of "Why stages are correct"
// in coordinator/transactions/README.md.
//
// A stage's own `key` is the key of its transaction's decision, and its `writes` are the keys that
// it locks. `group` holds the writes of the group commit that is being prepared.

import { invariant, isThorough } from '../../core/invariant.js';
import { compareRecords, hasIntent } from '../../core/records/record.js';
import type { HashedKey } from '../../io/messages/peer.js';
import type { PromisedBallots } from '../paxos/promised-ballots.js';
import type { Stage } from './stage.js';
import type { HorizonTable } from '../store/horizon-table.js';
import type { RecordGroup } from '../commit/record-group.js';

/**
 * A replica votes only before any round on the decision has reached it (premise 2), and only if no
 * key has an intent or a newer record (premise 3).
 */
export function assertMayVote(stage: Stage, group: RecordGroup, promises: PromisedBallots): void {
  invariant(
    promises.of(stage.key, stage.keyHash) === undefined && currentOf(stage, group) === undefined,
    'a replica would vote for a stage after a round on its decision',
  );
  for (const write of stage.writes) {
    const current = currentOf(write, group);
    invariant(
      current === undefined || (!hasIntent(current) && compareRecords(write.record, current) > 0),
      'a replica would vote for a stage despite an intent or a newer record',
    );
  }
}

/**
 * A release leaves the decision on the replica (premise 1) and, after a commit, the new records too
 * (premise 4). Call this before a release removes the stage.
 */
export function assertReleased(stage: Stage, group: RecordGroup, horizons: HorizonTable): void {
  invariant(currentOf(stage, group) !== undefined, 'a stage would be released without a decision');
  if (!stage.isCommitted) return;
  for (const write of stage.writes) {
    const current = currentOf(write, group);
    invariant(
      (current !== undefined && compareRecords(current, write.record) >= 0) ||
        // A tombstone or expired value below the horizon counts as absent, and is not stored.
        horizons.hides(write.keyHash, write.record),
      'a committed stage would be released without its records',
    );
  }
}

/**
 * A committed stage is released, and never *dropped*, which means deleted without storing a
 * decision (premise 1).
 *
 * There is one legitimate exception. The survivor of a rescue decides alone, so it may commit a
 * stage that the other replicas had refused, and that the coordinator therefore drops. So this is
 * checked only if the thorough assertions are turned on.
 */
export function assertMayDropStage(stage: Stage): void {
  if (isThorough()) invariant(!stage.isCommitted, 'a committed stage would be dropped');
}

/** The key's record: the newest that the group will write (`winner`), or else the one on disk. */
function currentOf(key: HashedKey, group: RecordGroup): Uint8Array | undefined {
  const { winner, stored } = group.stateOf(key);
  return winner ?? stored;
}
