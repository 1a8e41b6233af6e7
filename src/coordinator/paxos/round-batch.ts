import { MAX_DEDUP_ENTRIES } from '../../core/paxos/dedup-table.js';
import type { PreparedState, Proposal } from '../../core/paxos/linear-decision.js';
import { changedVersionOf, versionOf } from '../../core/records/record.js';
import { compareVersions, type Version } from '../../core/records/version.js';
import type { CoordinatorContext } from '../context.js';
import type { BallotBound } from './ballots.js';
import { BatchVersions } from './batch-versions.js';
import type { KeyLatches, LatchWaiter } from './key-latches.js';
import type { LinearTask } from './linear-task.js';
import type { Round } from './round.js';

/**
 * The maximum number of queued requests in one round: half the size of a key's deduplication table,
 * which keeps the results of recent requests for their retries.
 */
const MAX_BATCH_REQUESTS = Math.ceil(MAX_DEDUP_ENTRIES / 2);

/** A request that can be part of a batch. */
export interface BatchMember extends LatchWaiter {
  readonly task: LinearTask;
  /** Holds the version that the request's ballot, and any version that it writes, must exceed. */
  readonly ballotBound: BallotBound;
  /**
   * Applies the request to the record in `prepared`. Returns the resulting proposal, or undefined
   * if the request must wait for a later round. If `mayChange` is false, a request that would
   * change the value must wait.
   */
  tryJoin(round: Round, prepared: PreparedState, mayChange: boolean): Proposal | undefined;
}

/**
 * Batches requests for the same key into one CASPaxos round, because a round costs each replica one
 * disk sync however many requests it decides.
 *
 * On each node, the requests for a key queue for the key's latch. The request that holds the latch
 * is the *leader*, and the requests that join its round are *followers*. The leader (a
 * `LinearOperation`) drives the round:
 *
 * 1. `takeStamps` reserves a version for each queued write, and one for the ballot.
 * 2. The leader runs the prepare phase, which finds the key's current record.
 * 3. `combine` applies each request to the result of the previous request.
 * 4. The leader proposes the final record in the accept phase.
 */
export class RoundBatch<Member extends BatchMember> {
  /** The other requests that the leader's current round decides. */
  followers: readonly Member[] = [];
  /** Versions for the writes of the next round. */
  #stamps: readonly Version[] = [];

  constructor(
    private readonly leader: Member,
    private readonly latches: KeyLatches<Member>,
  ) {}

  /**
   * Takes a stamp (a new version from the node's clock) for each queued write, and one for the
   * leader. Returns the last stamp, from which the leader chooses its ballot.
   */
  takeStamps(context: CoordinatorContext): Promise<Version> {
    const writes = this.#listQueued().filter(({ task }) => task.change.kind === 'write');
    if (writes.length === 0) return context.stamp();
    return Promise.all([this.leader, ...writes].map(() => context.stamp())).then((stamps) => {
      this.#stamps = stamps;
      return stamps.at(-1) as Version;
    });
  }

  /**
   * Applies the requests in order to `prepared`, the key's state as the prepare phase found it, up
   * to the first request that cannot join the round. Returns the record to propose, or undefined if
   * not even the leader could join.
   */
  combine(round: Round, prepared: PreparedState): Uint8Array | undefined {
    const { leader } = this;
    const { ballot } = prepared;
    // A request that cannot share its round needs no separate version: it writes at the ballot.
    if (!canBatch(leader.task))
      return leader.tryJoin(round, prepared, /* mayChange */ true)?.record;
    const stamps = this.#stamps.filter(
      (stamp) => compareVersions(stamp, leader.ballotBound.version) > 0,
    );
    this.#stamps = [];
    // Hands out the stamps in order. When none is left, a change gets the ballot as its version.
    const versions = new BatchVersions(stamps, ballot);
    if (prepared.missedWrite !== undefined) versions.dropBelow(versionOf(prepared.missedWrite));
    const followers: Member[] = [];
    let record: Uint8Array | undefined;
    for (const member of [leader, ...this.#listQueued()]) {
      if (member !== leader && !canFollow(member.task, leader.task, ballot)) break;
      const isWrite = member.task.change.kind === 'write';
      const base = record ?? prepared.record;
      // The replicas have checked only that the ballot is above the key's last change. A stamp may
      // be below that change, which may be another node's write, or a transaction whose intent an
      // earlier member has applied. Such a stamp must not be used. For a key without a record, the
      // horizon stands in for its last change.
      if (isWrite && stamps.length > 0)
        versions.dropBelow(base ? changedVersionOf(base) : prepared.horizon);
      // The version of this write. Undefined means that it uses the ballot.
      const writeAt = isWrite ? versions.peekNext(member.ballotBound.version) : undefined;
      const current = { ...prepared, record: base, writeAt };
      const proposal = member.tryJoin(round, current, versions.mayChange);
      if (proposal === undefined) break;
      if (member !== leader) followers.push(member);
      record = proposal.record;
      if (proposal.isChange) versions.markUsed(writeAt);
      // Once a client sees a version, no later change in the batch may reuse that version. Only the
      // response to a successful counter increment has no version.
      const responseShowsVersion = isWrite || !proposal.isChange;
      if (responseShowsVersion) versions.markExposed();
    }
    this.followers = followers;
    return record;
  }

  #listQueued(): readonly Member[] {
    return canBatch(this.leader.task)
      ? this.latches.listWaiters(this.leader, MAX_BATCH_REQUESTS)
      : [];
  }
}

/**
 * Whether a request may share a round. Levels other than LINEARIZABLE may need more replicas than a
 * majority.
 */
function canBatch({ target, transaction }: LinearTask): boolean {
  return target.operation.options.level === 'LINEARIZABLE' && transaction === undefined;
}

/**
 * Whether a request may use the leader's round. It must need the same replicas as the leader. Its
 * request id, which is a version, must be below the ballot.
 */
function canFollow(task: LinearTask, leader: LinearTask, ballot: Version): boolean {
  return (
    canBatch(task) &&
    task.target.route === leader.target.route &&
    compareVersions(ballot, task.id) > 0
  );
}
