// Guarded accepts: a Paxos optimization that lets a coordinator send its accept while one vote of a
// majority is still missing. This file defines the condition that the receiving replica checks.

import { compareHorizons, isHidden } from '../records/horizon.js';
import { compareRecords, hasIntent } from '../records/record.js';

/**
 * The feature flag of nodes that can check an {@link AcceptGuard}. It does not change the stored
 * format.
 */
export const GUARDED_ACCEPTS = 'guarded-accepts';

// A guarded accept saves a round trip. The coordinator collects one vote less than a majority from
// its *near* replicas, which usually means just its own. It then sends its record to the other
// replicas together with a *guard*, which says what the missing vote must be. Each receiver casts
// that vote itself, and stores the record only if the vote completes the majority.
//
// The vote is one of two kinds:
//
// - A promise. The near replicas have promised the ballot, and the record builds on their newest
//   one. The guard holds if the receiver could promise too, and if its response would not have
//   changed the proposal. A majority has then promised, as Paxos requires before an accept.
// - The accept of a transaction's commit decision. The near replicas have accepted the decision,
//   and the record has the new value of one key. The guard holds if the receiver has accepted the
//   decision too. The decision is then chosen, so the value is committed.
//
// Either way, a replica stores only records that an ordinary round could have sent it. No record is
// tentative, so reads, repair and backups need not know about guards. The near replicas get an
// ordinary accept once one guard has held.
//
// One hazard remains. The receiver counts the votes of the near replicas without seeing them, and a
// near replica may lose its disk, and so its vote, while the accept is in transit. Before such a
// replica votes again, it fetches the promises of enough others to overlap every majority
// (core/cluster/replica-groups.ts). So it asks at least one of the following:
//
// - Another near replica, which gives it the lost vote back.
// - The receiver. Once a replica has handed out its promises, it rejects all guards that were sent
//   earlier (see `seenCommit`).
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
   * The header (checksum, flags and version) of the decision, or of the record on which the
   * proposal builds. Empty if there is no such record.
   */
  readonly base: Uint8Array;
  /**
   * For a promise, the highest tombstone GC horizon (the version up to which tombstones may have
   * been dropped) among the near replicas. Empty if there is none.
   */
  readonly horizon: Uint8Array;
  /**
   * Dates the guard. It is the receiver's count of disk commits, as the coordinator last saw it
   * while the votes of the near replicas were still valid. The receiver rejects the guard if it has
   * handed out its promises since it had that count.
   */
  readonly seenCommit: number;
}

/**
 * Whether the coordinator would have proposed the same record if it had waited for the receiver's
 * promise. `stored` is the receiver's record or header, and `receiverHorizon` is its committed
 * tombstone GC horizon.
 */
export function isProposalUnchanged(
  { base, horizon }: AcceptGuard,
  stored: Uint8Array | undefined,
  receiverHorizon: Uint8Array,
): boolean {
  if (compareHorizons(receiverHorizon, horizon) > 0) return false;
  if (stored === undefined) return true;
  // The near replicas had no record. The receiver's record is irrelevant only if their horizon
  // hides it, as a tombstone or expired value that counts as dropped.
  if (base.length === 0) return isHidden(stored, horizon);
  const order = compareRecords(stored, base);
  // An older record still matters if it has an intent (a transaction's provisional operation),
  // because the base may be a non-Paxos write that was stored without seeing that intent.
  return order === 0 || (order < 0 && !hasIntent(stored));
}
