// Guarded accepts: a Paxos optimization that lets a coordinator send its accept while one vote of a
// majority is still missing. A vote here is a replica's promise or accept, not a transaction's
// stage. This file defines the condition that the receiving replica checks.

import { compareHorizons, isHidden } from '../records/horizon.js';
import { compareRecords, hasIntent } from '../records/record.js';

// A guarded accept saves a round trip. With three replicas, and n1 as the coordinator:
//
// 1. n1 collects one vote less than a majority from its near replicas. Here that is only its own
//    vote.
// 2. n1 sends its record to n2 and n3, with a *guard* that says what the missing vote must be.
// 3. Each receiver casts that vote itself, and stores the record only if the guard holds.
// 4. Once one guard has held, the near replicas get an ordinary accept.
//
// The vote is one of two kinds:
//
// - A promise. The near replicas have promised the ballot, and the proposal builds on their newest
//   record. The guard holds if the receiver can promise too, and its own record would not have
//   changed the proposal. A majority has then promised, as Paxos requires before an accept.
// - The accept of a transaction's commit decision. The near replicas have accepted the decision,
//   and the record has the new value of one key. The guard holds if the receiver has accepted the
//   decision too. The decision is then chosen, so the value is committed.
//
// Either way, a replica stores only records that an ordinary round could have sent it. No record is
// tentative, so reads, repair and backups need not know about guards.
//
// One hazard remains. n1 votes, sends the accept, and then loses its disk and so its vote. If the
// accept reaches n2 afterward, n2 counts a vote that no longer exists.
//
// To prevent this, a replica that has lost data fetches the promises of other replicas before it
// votes again. It asks enough of them to overlap every majority (core/cluster/replica-groups.ts),
// so it asks at least one of these:
//
// - Another near replica, which gives it the lost vote back.
// - The receiver, which from then on rejects all guards that were sent earlier (see `seenCommit`).
//
// Repairing a corrupt record and transferring a partition fetch promises in the same way.
//
// test/features/guards/model.ts checks the guards for every order of events on three replicas, with
// one lost disk. Repairs, membership changes and more replicas are left to scripted tests in that
// folder, and to the simulation.

/** The condition under which a replica may store the record of a guarded accept. */
export interface AcceptGuard {
  /**
   * The key of the transaction decision that the guard requires, or undefined if it requires a
   * promise.
   */
  readonly decisionKey: Uint8Array | undefined;
  /**
   * The header of the decision, or of the record on which the proposal builds. Empty if there is no
   * such record.
   */
  readonly base: Uint8Array;
  /**
   * For a promise, the highest tombstone GC horizon among the near replicas. Empty if there is
   * none.
   */
  readonly horizon: Uint8Array;
  /**
   * Tells the receiver how old the guard is. This is the receiver's commit counter as the
   * coordinator last saw it, while the near replicas' votes were still valid. If a recovering
   * replica has fetched the receiver's promises since its counter had this value, the receiver
   * rejects the guard.
   */
  readonly seenCommit: number;
}

/**
 * Whether the coordinator would have proposed the same record if it had waited for the receiver's
 * promise. `stored` is the receiver's record or header, and `receiverHorizon` is its committed
 * tombstone GC horizon.
 */
export function isProposalUnchanged(
  { base, horizon }: Pick<AcceptGuard, 'base' | 'horizon'>,
  stored: Uint8Array | undefined,
  receiverHorizon: Uint8Array,
): boolean {
  // The proposal did not take the receiver's higher horizon into account.
  if (compareHorizons(receiverHorizon, horizon) > 0) return false;
  if (stored === undefined) return true;
  // The near replicas had no record. The receiver's record makes no difference only if it is a
  // tombstone or expired value below their horizon, and so counts as absent.
  if (base.length === 0) return isHidden(stored, horizon);
  const order = compareRecords(stored, base);
  // An older record still matters if it has an intent, because the base may be a plain write that
  // was stored without seeing that intent.
  return order === 0 || (order < 0 && !hasIntent(stored));
}
