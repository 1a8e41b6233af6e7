// A background task that settles (completes) the Paxos rounds and transactions that their
// coordinators abandoned. It looks for three kinds of leftovers:
//
// - A *promise* without a write: n1 prepared a ballot on this replica, and died before the accept.
// - A plain write that a round has missed (core/paxos/missed-write.ts).
// - An *open record*, which holds a transaction's intent or its commit decision.

import { partitionOf } from '../core/cluster/placement.js';
import { hashKey } from '../core/cluster/key-groups.js';
import { hash32 } from '../core/records/hash.js';
import type { UnsettledKey } from '../replica/paxos/promised-ballots.js';
import { untilAborted, Loop } from './loop.js';
import type { PickDeps } from './maintenance-deps.js';

/** The interval between checks. A round that is older than this may have been abandoned. */
const CHECK_INTERVAL_MS = 1_000;
/**
 * The maximum number of promises, and of open records, that one check settles. Their rounds run
 * concurrently. A coordinator that dies under load leaves hundreds.
 */
const MAX_KEYS_PER_CHECK = 512;
const TIMEOUT_MS = 2_000;
const MIB = 2 ** 20;
/**
 * Settling an open record sends its value over the network, so large ones take longer, and another
 * replica may still be settling them. The check interval, the age at which a record counts as
 * abandoned, and the timeout therefore grow by `EXTRA_MS_PER_MIB` for each MiB of open records, up
 * to `MAX_EXTRA_MS`.
 */
const EXTRA_MS_PER_MIB = 500;
const MAX_EXTRA_MS = 16_000;

export interface SettleRoundsOptions extends PickDeps<
  'replica' | 'settle' | 'clock' | 'timers' | 'random' | 'log'
> {
  /** Asks the members for the hashes of the keys on which they are running commits. */
  readonly findCommittingKeys: (deadlineMs: number) => Promise<ReadonlySet<number>>;
}

/**
 * Settles each leftover by running a no-op Paxos round on its key. An abandoned promise costs
 * memory. It also makes the replica reject older records that repair copies to it, so the replicas
 * would stay different. Each replica checks at random times, so that replicas seldom settle the
 * same key at once.
 *
 * Settling a key of an undecided transaction aborts the transaction. A key is therefore skipped
 * while a coordinator reports a running commit on it, unless that commit may be waiting for the round.
 */
export class SettleRounds extends Loop<SettleRoundsOptions> {
  protected readonly name = 'settling abandoned Paxos rounds';
  #lastCheckAtMs = -Infinity;

  protected pauseMs(): number {
    // Between 0.75 and 1.25 times the interval.
    return CHECK_INTERVAL_MS * (0.75 + this.options.random.fraction() / 2);
  }

  protected async work(signal: AbortSignal): Promise<void> {
    const { replica, settle, findCommittingKeys, clock } = this.options;
    // For the local replica, `connected` means that it is serving.
    if (!replica.connected) return;
    const extraMs = Math.min((EXTRA_MS_PER_MIB * replica.openRecords.bytes) / MIB, MAX_EXTRA_MS);
    if (clock.monotonicMs() < this.#lastCheckAtMs + extraMs) return;
    this.#lastCheckAtMs = clock.monotonicMs();
    // The keys whose promise is unchanged since the last check, or that have rejected a record.
    const promised = replica.promises.collectUnsettled(MAX_KEYS_PER_CHECK);
    const open = replica.openRecords.findOlderThan(CHECK_INTERVAL_MS + extraMs, MAX_KEYS_PER_CHECK);
    if (promised.length === 0 && open.length === 0) return;

    const timeoutMs = TIMEOUT_MS + extraMs;
    const committingKeyHashes = await untilAborted(
      findCommittingKeys(this.#lastCheckAtMs + timeoutMs),
      signal,
    );
    // While the members were queried, a commit may have ended and a new commit may have taken its
    // key. Keep only the records that are still the same, so that the new commit is not aborted.
    const stillOpen = open.filter((record) => replica.openRecords.isStillOpen(record));
    const keys = [...promised, ...stillOpen].filter(({ key, hasRefused }: UnsettledKey) => {
      const partition = partitionOf(hashKey(key, replica.keyGroups));
      const isLeftToCommit = hasRefused !== true && committingKeyHashes.has(hash32(key));
      return !isLeftToCommit && replica.memberList.serves(partition);
    });
    const deadlineMs = clock.monotonicMs() + timeoutMs;
    // `settle` runs a no-op Paxos round on the key, at a ballot higher than `above`. This replica
    // would refuse a lower ballot.
    const rounds = keys.map(({ key, above }) => settle(key, above, deadlineMs));
    await untilAborted(Promise.all(rounds), signal);
  }
}
