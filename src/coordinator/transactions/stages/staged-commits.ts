import { NO_BYTES } from '../../../core/bytes.js';
import { maxAcceptedWallMs } from '../../../core/clocks/hlc.js';
import { partitionOf } from '../../../core/cluster/placement.js';
import { invariant } from '../../../core/invariant.js';
import { INTENT_WAIT_MS } from '../../../core/load/tuning.js';
import { hashKey } from '../../../core/cluster/key-groups.js';
import { horizonVersion } from '../../../core/records/horizon.js';
import { headerOf, versionOf } from '../../../core/records/record.js';
import {
  compareVersions,
  higherVersion,
  ZERO_VERSION,
  type Version,
} from '../../../core/records/version.js';
import {
  ABORTED,
  decodeDecision,
  encodeDecision,
  readTransactionId,
  buildStagedDecision,
  type Decision,
} from '../../../core/transactions/decision.js';
import {
  buildStagedRecord,
  encodeStage,
  evaluateCheck,
  type StagedWrite,
} from '../../../core/transactions/stages/stage-body.js';
import {
  MAX_TRANSACTION_BYTES,
  type FoundRecords,
} from '../../../core/transactions/transaction.js';
import { sleep } from '../../../io/ports/timers.js';
import type { CoordinatorContext } from '../../context.js';
import { createVersionAbove } from '../../paxos/ballots.js';
import { routeOf, type Route } from '../../peers/routes.js';
import { isRead, type Attempt } from '../attempt.js';
import type { DecisionRounds } from '../decision-rounds.js';
import type { KeyOperations } from '../key-operations.js';
import { readLocalRecords, type LocalRecord } from './local-records.js';
import type { StageReleases } from './stage-releases.js';
import { mayVote, StageVotes } from './stage-votes.js';
import { WriterIds } from '../writer-ids.js';

/** In decisions and results, `lost` means that a check has failed, and `applied` means a commit. */
const CHECK_FAILED: Decision = { kind: 'aborted', isLost: true };

type StagedResult =
  /** `records` has one entry per item: the record that was read, or that failed its check. */
  | {
      readonly kind: 'committed' | 'lost';
      readonly decision: Decision;
      readonly records: FoundRecords;
    }
  /** This attempt did not commit: the decision is an abort, or the commit of another attempt. */
  | { readonly kind: 'overruled'; readonly decision: Decision };

interface BuiltStage {
  /** The version at which the transaction would commit. */
  readonly version: Version;
  readonly writes: readonly StagedWrite[];
  /** The encoded stage. */
  readonly record: Uint8Array;
}

/**
 * Commits a transaction as a stage, in four steps:
 *
 * 1. The coordinator builds each key's new record from the record on its own replica.
 * 2. It sends the new records to all replicas, as one stage. A replica that has nothing newer votes
 *    by storing the stage, which locks the keys.
 * 3. The votes give a verdict, which determines the decision (see the table).
 * 4. The coordinator sends the decision, which releases the stages. The client does not wait for
 *    this step.
 *
 *   verdict    meaning                    decision
 *   unanimous  all replicas have voted    commit, without a Paxos round
 *   majority   a majority has voted       a Paxos round proposes to commit
 *   undecided  a majority may have voted  a Paxos round commits if so, and otherwise aborts
 *   refused    no majority can vote       none: the stage is dropped, and the caller uses intents
 */
export class StagedCommits {
  readonly #writerIds: WriterIds;

  constructor(
    private readonly context: CoordinatorContext,
    private readonly keyOperations: KeyOperations,
    private readonly decisions: DecisionRounds,
    private readonly releases: StageReleases,
  ) {
    this.#writerIds = new WriterIds(context.random);
  }

  /**
   * Resolves to undefined if the transaction must use intents. This call has then had no effect.
   */
  async commit(attempt: Attempt): Promise<StagedResult | undefined> {
    const { context, releases } = this;
    const { request, items, decisionKey: key } = attempt;
    const routesAtStart = context.routes();
    const route = this.chooseRoute(attempt);
    if (route === undefined) return undefined;
    const found = await readLocalRecords(context, route, attempt);
    if (found === undefined) return undefined;
    const stage = this.#build(attempt, found);
    if (stage === undefined) return this.#confirmFailedCheck(attempt, found);
    // The request may have ended, or the members may have changed, during the read.
    if (!request.isInFlight || context.routes() !== routesAtStart) return undefined;

    const { version, writes } = stage;
    // From here on, the transaction may commit even if the request fails. An error reports this
    // `outcome` to the client: 'unknown', or 'none' if the request has certainly had no effect.
    request.outcome = 'unknown';
    // Earlier stages may still lock these keys, so their releases must arrive first.
    releases.flush();
    const votes = new StageVotes(context, route, attempt, stage.record);
    const sentAtMs = context.clock.monotonicMs();
    const verdict = await votes.collect();
    if (verdict === 'refused') {
      // Here and below, `votes` supplies the stage's key and its hash.
      releases.drop(route.peers, votes, version);
      request.outcome = 'none';
      // The cause may be another node's Paxos round on one of the keys. Intents would preempt that
      // round at once, so give it one round trip to finish.
      await sleep(context.timers, Math.min(context.clock.monotonicMs() - sentAtMs, INTENT_WAIT_MS));
      return undefined;
    }

    const decisionRecord = await this.#decide(attempt, version, verdict, votes);
    releases.add(route, votes, decisionRecord);
    const decision =
      verdict === 'unanimous'
        ? buildStagedDecision(version)
        : (decodeDecision(key, decisionRecord) as Decision);
    if (decision.kind !== 'applied' || compareVersions(decision.version, version) !== 0)
      return { kind: 'overruled', decision };
    votes.forEachNonVoter((peer, hintHolderId) => releases.sendRecords(peer, writes, hintHolderId));
    const reads = items.map((item, index) => (isRead(item) ? writes[index]?.record : undefined));
    return { kind: 'committed', decision, records: reads };
  }

  /** Returns the replicas of all keys, or undefined if the transaction cannot be staged. */
  chooseRoute({ request, items }: Attempt): Route | undefined {
    const { staging, routes, clock } = this.context;
    // A staged commit uses the transaction id as the ballot of its decision. A ballot must not be
    // used twice, so the request must be fresh.
    if (!request.operation.fresh || !staging.replica.mayStage) return undefined;
    const table = routes();
    const route = routeOf(table, hashKey(request.operation.key, this.context.keyGroups));
    const { peers, quorum } = route;
    // Stages need an odd number of replicas, and at least three. A replica that has lost its data
    // rebuilds from some of the others, and waits until they have decided their stages. With an
    // even number of replicas, those others are not a majority, and might be unable to decide.
    if (peers.length === 1 || peers.length % 2 === 0) return undefined;
    if (
      !items.every(({ key }) =>
        routeOf(table, hashKey(key, this.context.keyGroups)).hasSameReplicas(route),
      )
    )
      return undefined;
    const nowMs = clock.monotonicMs();
    const voters = peers.filter((peer) => mayVote(peer, nowMs));
    return voters.length >= quorum && voters.some(({ local }) => local) ? route : undefined;
  }

  /** Returns undefined if a check fails, a key needs a Paxos round, or the stage is too large. */
  #build({ items, decisionKey }: Attempt, found: readonly LocalRecord[]): BuiltStage | undefined {
    const { clock, maxDriftMs, nodeId: coordinatorId } = this.context;
    // The commit's version must exceed the transaction id and the versions of all old records.
    const id = readTransactionId(decisionKey);
    let highest = id;
    for (const { record } of found) if (record) highest = higherVersion(highest, versionOf(record));
    const nowMs = clock.wallMs();
    const version = createVersionAbove(highest, nowMs, this.#writerIds.next());
    const writes: StagedWrite[] = [];
    let bytes = 0;
    for (const item of items) {
      // `writes` has one entry for each earlier item, so its length is this item's index.
      const { record: base, horizon = NO_BYTES } = found[writes.length] as LocalRecord;
      const record = buildStagedRecord(item, id, {
        record: base,
        horizon: horizonVersion(horizon),
        ballot: version,
        nowMs,
        maxAcceptedWallMs: maxAcceptedWallMs(nowMs, maxDriftMs),
      });
      if (record === undefined) return undefined;
      bytes += item.key.length + record.length;
      if (bytes > MAX_TRANSACTION_BYTES) return undefined;
      writes.push({ key: item.key, base: base ? headerOf(base) : NO_BYTES, horizon, record });
    }
    const record = encodeStage(decisionKey, version, { coordinatorId, writes });
    return { version, writes, record };
  }

  /**
   * Handles a transaction for which no stage could be built, in case the cause is a check that
   * fails on the local replica. That replica may be out of date, so LINEARIZABLE reads must confirm
   * the failure. An abort must then be written as the decision, or a retry could still commit. No
   * key is locked.
   *
   * Resolves to undefined, so that the transaction uses intents, unless a check has certainly
   * failed.
   */
  async #confirmFailedCheck(
    { request, items, decisionKey: key }: Attempt,
    local: readonly LocalRecord[],
  ): Promise<StagedResult | undefined> {
    const { clock, horizonOf } = this.context;
    const id = readTransactionId(key);
    const horizon = horizonOf(partitionOf(hashKey(request.operation.key, this.context.keyGroups)));
    // Wrong clocks can move the horizon past the transaction id, and a round then assumes that GC
    // may have dropped the decision. Only intents can handle that (`#findEarlierHorizon`).
    if (compareVersions(id, horizonVersion(horizon)) <= 0) return undefined;
    const localFailure = findFailedCheck(items, local, clock.wallMs());
    if (localFailure === -1) return undefined;
    // Earlier stages on these keys would block the reads.
    this.releases.flush();
    // The response names the first check that fails, so the earlier checks are confirmed too.
    const checked = items.slice(0, localFailure + 1).filter(({ expect }) => expect.length > 0);
    const reading = Promise.all(checked.map((item) => this.keyOperations.read(item.key, request)));
    // This coordinator runs the commits on a key one at a time. The reads have started, so the next
    // commit need not wait any longer.
    request.releaseKeys?.();
    const responses = await reading;
    // The time 0 turns expiry off, because the reads have already decided what has expired.
    const index = findFailedCheck(checked, responses, 0);
    if (index === -1 || !request.isInFlight) return undefined;

    // The next round uses the transaction id as its ballot. A retry must not use that ballot again,
    // and `unknown` keeps the client from marking a retry as fresh.
    request.outcome = 'unknown';
    const options = { proposed: CHECK_FAILED, firstBallot: id };
    const decision = await this.decisions.decide(key, options, request);
    if (decision.kind !== 'aborted') return { kind: 'overruled', decision };
    const records = items.map((item) =>
      item === checked[index] ? responses[index]?.record : undefined,
    );
    return { kind: 'lost', decision: CHECK_FAILED, records };
  }

  /**
   * Returns the record of the chosen decision. A unanimous vote needs no Paxos round: every replica
   * then has the stage, so any later round can only commit.
   */
  #decide(
    { request, decisionKey: key }: Attempt,
    version: Version,
    verdict: 'unanimous' | 'majority' | 'undecided',
    votes: StageVotes,
  ): Uint8Array | Promise<Uint8Array> {
    // `undecided` means that no majority is known to have voted. The round proposes to abort, but
    // commits instead if it finds the stage on a majority.
    if (verdict === 'undecided') return this.decisions.choose(key, { proposed: ABORTED }, request);
    invariant(votes.tally.hasMajority, 'a stage would commit without the votes of a majority');
    const id = readTransactionId(key);
    const proposed = buildStagedDecision(version);
    const commit = encodeDecision(key, proposed, /* ballot */ id, /* horizon */ ZERO_VERSION);
    if (verdict === 'unanimous') return commit;
    // No ballot below the transaction id may decide, so a prepare would find nothing, and the round
    // skips it. If the last vote arrives during the round, the vote is unanimous after all, and the
    // round's result is not needed.
    return new Promise((resolve, reject) => {
      votes.onUnanimousAfterVerdict = () => resolve(commit);
      this.decisions.choose(key, { proposed, firstBallot: id }, request).then(resolve, reject);
    });
  }
}

/**
 * Returns the index of the first failed check. Returns -1 if all checks pass, or if the result of
 * an earlier check is unknown.
 */
function findFailedCheck(
  items: Attempt['items'],
  found: readonly { readonly record?: Uint8Array | undefined }[],
  nowMs: number,
): number {
  const results = items.map((item, index) => evaluateCheck(item, found[index]?.record, nowMs));
  const index = results.findIndex((result) => result !== 'passed');
  return results[index] === 'failed' ? index : -1;
}
