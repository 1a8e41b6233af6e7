// Assertions of what a replica must never store, promise or drop. They run before a batch is
// written. They examine the state directly, so that they catch a bug in the rules that accepted the
// call (apply.ts and prepare-group.ts).

import { partitionOf } from '../../core/cluster/placement.js';
import { invariant, isThorough } from '../../core/invariant.js';
import { compareHorizons, isAtOrBelow } from '../../core/records/horizon.js';
import {
  hasExpiry,
  isTombstone,
  hasIntent,
  isPlainRecord,
  VERSION_OFFSET,
} from '../../core/records/record.js';
import { compareBytesAt, VERSION_BYTES } from '../../core/records/version.js';
import type { ApplyCall, PrepareCall } from '../../io/messages/peer.js';
import { isBelow, type PromisedBallots } from '../paxos/promised-ballots.js';
import { StagedKey } from '../stages/stage.js';
import type { StageTable } from '../stages/stage-table.js';
import type { HorizonTable } from '../store/horizon-table.js';

/** Call this when the call's record is to replace `current`, which is a record or a header. */
export function assertMayStore(
  call: ApplyCall,
  current: Uint8Array | undefined,
  horizons: HorizonTable,
  promises: PromisedBallots,
  stages: StageTable | undefined,
): void {
  const { key, keyHash, record, source } = call;
  // 'stage' and 'drop' calls store and discard a stage, and carry no record of a key.
  invariant(source !== 'stage' && source !== 'drop', 'a stage would be stored as a record');
  // A `StagedKey` call stores a record of a stage that is being released.
  const isReleased = call instanceof StagedKey;
  invariant(!isReleased || call.stage.isCommitted, 'an uncommitted value would be stored');
  invariant(
    source === 'copy' || !isAtOrBelow(record, horizons.of(partitionOf(keyHash)).promised),
    'a new write would be stored below a promised tombstone GC horizon',
  );
  // A rebuild suspends promises and stores whatever its sources have, so the remaining checks do
  // not apply.
  if (!promises.isEnforced(keyHash)) return;
  invariant(
    isReleased || stages?.findLock(call) === undefined,
    'a staged key would change before its release',
  );
  const ballot = promises.of(key, keyHash);
  invariant(
    ballot === undefined || !isBelow(record, ballot) || isReleased,
    'a record would be stored below a promised ballot',
  );
  if (current === undefined) return;
  invariant(!hasIntent(current) || !isPlainRecord(record), 'a plain write would replace an intent');
  // A client can violate this check, by marking two attempts of a transaction as fresh. It must not
  // crash a production node that way, so the check runs only with the extra assertions that tests
  // enable (`isThorough`).
  if (isThorough() && source === 'accept' && !isPlainRecord(current)) {
    invariant(
      compareBytesAt(record, VERSION_OFFSET, current, VERSION_OFFSET, VERSION_BYTES) !== 0,
      'a replica would accept two records with one ballot',
    );
  }
}

/** Call this when the call's ballot is to be reported as promised. */
export function assertPromised(
  call: PrepareCall,
  promises: PromisedBallots,
  stages: StageTable,
): void {
  const { key, keyHash, ballot } = call;
  invariant(stages.findLock(call) === undefined, 'a promise would overlook the stage of its key');
  const promised = promises.of(key, keyHash);
  invariant(
    promised !== undefined &&
      compareHorizons(promised, ballot) === 0 &&
      promises.entries.hasUnwritten,
    'a promise would be acknowledged without being stored',
  );
}

/**
 * Call this before tombstone GC deletes the record with this header. A horizon may pass the version
 * of an unfinished transaction, whose intents and decision must stay nonetheless.
 */
export function assertMayDrop(header: Uint8Array): void {
  invariant(
    !hasIntent(header) && (isTombstone(header) || hasExpiry(header)),
    'tombstone GC would drop an intent, an open decision or a value',
  );
}
