// What a replica must never do with a stage. The numbers are the premises of "Why stages are
// correct" in coordinator/transactions/README.md. invariants.ts checks records and promises.

import { invariant, isThorough } from '../../core/invariant.js';
import { compareRecords, hasIntent } from '../../core/records/record.js';
import type { HashedKey } from '../../io/messages/peer.js';
import type { PromisedBallots } from '../paxos/promised-ballots.js';
import type { Stage } from './stage.js';
import type { HorizonTable } from '../store/horizon-table.js';
import type { RecordGroup } from '../commit/record-group.js';

/** Premises 2 and 3. */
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

/** Premises 1 and 4. Call this when the group's batch is to remove the stage for a release. */
export function assertReleased(stage: Stage, group: RecordGroup, horizons: HorizonTable): void {
  invariant(currentOf(stage, group) !== undefined, 'a stage would be released without a decision');
  if (!stage.isCommitted) return;
  for (const write of stage.writes) {
    const current = currentOf(write, group);
    invariant(
      (current !== undefined && compareRecords(current, write.record) >= 0) ||
        horizons.hides(write.keyHash, write.record),
      'a committed stage would be released without its records',
    );
  }
}

/** Premise 1. The survivor of a rescue may commit a stage that the others had refused. */
export function assertMayDropStage(stage: Stage): void {
  if (isThorough()) invariant(!stage.isCommitted, 'a committed stage would be dropped');
}

function currentOf(key: HashedKey, group: RecordGroup): Uint8Array | undefined {
  const { winner, stored } = group.stateOf(key);
  return winner ?? stored;
}
