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

const LOST: Decision = { kind: 'aborted', isLost: true };

type StagedResult =
  /** `records` has those that were read, or the one that failed its check. */
  | {
      readonly kind: 'committed' | 'lost';
      readonly decision: Decision;
      readonly records: FoundRecords;
    }
  /** The decision is an abort, or the commit of another attempt. */
  | { readonly kind: 'overruled'; readonly decision: Decision };

interface BuiltStage {
  readonly version: Version;
  readonly writes: readonly StagedWrite[];
  readonly record: Uint8Array;
}

/**
 * Commits a transaction as a stage:
 *
 * 1. It builds the new records from those of the local replica.
 * 2. It sends them to all replicas. Each one votes if it has nothing newer, and locks the keys.
 * 3. If all vote, the transaction has committed. Otherwise a Paxos round decides.
 * 4. It sends the decision, which releases the stages. The client does not wait for that.
 */
export class StagedCommits {
  readonly #writerIds: WriterIds;

  constructor(
    private readonly context: CoordinatorContext,
    private readonly calls: KeyOperations,
    private readonly decisions: DecisionRounds,
    private readonly releases: StageReleases,
  ) {
    this.#writerIds = new WriterIds(context.random);
  }

  /** Resolves to undefined if the transaction must use intents. It has then had no effect. */
  async commit(attempt: Attempt): Promise<StagedResult | undefined> {
    const { context, releases } = this;
    const { request, items, decisionKey: key } = attempt;
    const table = context.routes();
    const route = this.chooseRoute(attempt);
    if (route === undefined) return undefined;
    const found = await readLocalRecords(context, route, attempt);
    if (found === undefined) return undefined;
    const stage = this.#build(attempt, found);
    if (stage === undefined) return this.#confirmFailedCheck(attempt, found);
    if (!request.isInFlight || context.routes() !== table) return undefined;

    const { version, writes } = stage;
    request.outcome = 'unknown';
    releases.flush();
    const votes = new StageVotes(context, route, attempt, stage.record);
    const sentAtMs = context.clock.monotonicMs();
    const verdict = await votes.collect();
    if (verdict === 'refused') {
      releases.drop(route.peers, votes, version);
      request.outcome = 'none';
      // The replicas may have refused for another node's round. Intents would preempt it at once.
      await sleep(context.timers, Math.min(context.clock.monotonicMs() - sentAtMs, INTENT_WAIT_MS));
      return undefined;
    }

    const record = await this.#decide(attempt, version, verdict, votes);
    releases.add(route, votes, record);
    const decision =
      verdict === 'unanimous'
        ? buildStagedDecision(version)
        : (decodeDecision(key, record) as Decision);
    if (decision.kind !== 'applied' || compareVersions(decision.version, version) !== 0)
      return { kind: 'overruled', decision };
    votes.forEachNonVoter((peer, holder) => releases.sendRecords(peer, writes, holder));
    const reads = items.map((item, index) => (isRead(item) ? writes[index]?.record : undefined));
    return { kind: 'committed', decision, records: reads };
  }

  /** Returns the replicas of all keys, or undefined if the transaction cannot be staged. */
  chooseRoute({ request, items }: Attempt): Route | undefined {
    const { staging, routes, clock } = this.context;
    // Only a fresh request may use the transaction id as the ballot of its decision.
    if (!request.operation.fresh || staging?.replica.mayStage !== true) return undefined;
    const table = routes();
    const route = routeOf(table, hashKey(request.operation.key, this.context.keyGroups));
    const { peers, quorum } = route;
    // A rebuild waits for its sources' stages, so the sources must be a majority that can decide.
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

  #build({ items, decisionKey }: Attempt, found: readonly LocalRecord[]): BuiltStage | undefined {
    const { clock, maxDriftMs, nodeId: coordinatorId } = this.context;
    const id = readTransactionId(decisionKey);
    let highest = id;
    for (const { record } of found) if (record) highest = higherVersion(highest, versionOf(record));
    const nowMs = clock.wallMs();
    const version = createVersionAbove(highest, nowMs, this.#writerIds.next());
    const writes: StagedWrite[] = [];
    let bytes = 0;
    for (const item of items) {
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
   * A failed check needs no locks, but a majority must confirm it. It also needs a decision, or a
   * retry could commit later. Resolves to undefined unless a check has certainly failed.
   */
  async #confirmFailedCheck(
    { request, items, decisionKey: key }: Attempt,
    local: readonly LocalRecord[],
  ): Promise<StagedResult | undefined> {
    const { clock, horizonOf } = this.context;
    const id = readTransactionId(key);
    const horizon =
      horizonOf?.(partitionOf(hashKey(request.operation.key, this.context.keyGroups))) ?? NO_BYTES;
    // After a clock fault, only intents can decide below the horizon.
    if (compareVersions(id, horizonVersion(horizon)) <= 0) return undefined;
    const last = findFailedCheck(items, local, clock.wallMs());
    if (last === -1) return undefined;
    this.releases.flush();
    const checked = items.slice(0, last + 1).filter(({ expect }) => expect.length > 0);
    const reading = Promise.all(checked.map((item) => this.calls.read(item.key, request)));
    // The reads go before the next stage of these keys.
    request.releaseKeys?.();
    const responses = await reading;
    // A LINEARIZABLE read has already decided what has expired.
    const index = findFailedCheck(checked, responses, 0);
    if (index === -1 || !request.isInFlight) return undefined;

    // This uses up the ballot that needs no prepare, so no retry may count as fresh.
    request.outcome = 'unknown';
    const options = { proposed: LOST, firstBallot: id };
    const decision = await this.decisions.decide(key, options, request);
    if (decision.kind !== 'aborted') return { kind: 'overruled', decision };
    const records = items.map((item) =>
      item === checked[index] ? responses[index]?.record : undefined,
    );
    return { kind: 'lost', decision: LOST, records };
  }

  /** Returns the record of the chosen decision. */
  #decide(
    { request, decisionKey: key }: Attempt,
    version: Version,
    verdict: 'unanimous' | 'majority' | 'undecided',
    votes: StageVotes,
  ): Uint8Array | Promise<Uint8Array> {
    // This round commits nevertheless if it finds the stage on a majority.
    if (verdict === 'undecided') return this.decisions.choose(key, { proposed: ABORTED }, request);
    invariant(votes.tally.hasMajority, 'a stage would commit without the votes of a majority');
    const id = readTransactionId(key);
    const proposed = buildStagedDecision(version);
    const commit = encodeDecision(key, proposed, id, ZERO_VERSION);
    if (verdict === 'unanimous') return commit;
    // The id is the lowest ballot, so it needs no prepare. The last vote may still come first.
    return new Promise((resolve, reject) => {
      votes.onUnanimous = () => resolve(commit);
      this.decisions.choose(key, { proposed, firstBallot: id }, request).then(resolve, reject);
    });
  }
}

/** Returns the index of the first check that fails, or -1 if there is none or it is not known. */
function findFailedCheck(
  items: Attempt['items'],
  found: readonly { readonly record?: Uint8Array | undefined }[],
  nowMs: number,
): number {
  const results = items.map((item, index) => evaluateCheck(item, found[index]?.record, nowMs));
  const index = results.findIndex((result) => result !== 'passed');
  return results[index] === 'failed' ? index : -1;
}
