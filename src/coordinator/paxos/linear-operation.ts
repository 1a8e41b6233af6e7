import { invariant } from '../../core/invariant.js';
import { latin1Of, NO_BYTES } from '../../core/bytes.js';
import { backoffMs } from '../../core/load/backoff.js';
import { KvError, type ErrorCode, type Outcome } from '../../core/errors.js';
import { reachMs } from '../../core/clocks/hlc.js';
import type { AnswerTimes } from '../../core/load/answer-times.js';
import { ANSWERED, MAX_REMEMBERED } from '../../core/paxos/dedup-table.js';
import { WriteTally } from '../../core/quorums/write-tally.js';
import { compareHorizons, horizonVersion } from '../../core/records/horizon.js';
import type {
  LinearChange,
  LinearRequest,
  Prepared,
  Proposal,
} from '../../core/paxos/linear-decision.js';
import type { Receipt } from '../../core/quorums/receipt.js';
import { versionOf } from '../../core/records/record.js';
import {
  compareVersions,
  encodeVersion,
  higherVersion,
  readVersion,
  ZERO_VERSION,
  type Version,
} from '../../core/records/version.js';
import type { NodeAnswer } from '../../io/messages/link.js';
import type { CancelTimer } from '../../io/ports/timers.js';
import {
  describeMiss,
  failure,
  isStored,
  missCode,
  replicaOutcome,
  staleAnswer,
} from '../answers.js';
import type { Operation } from '../request.js';
import type { Target } from '../validation.js';
import { canSkipPrepare, type ChosenRecords } from './chosen-records.js';
import { InFlightRequest, NO_ROOM } from '../in-flight.js';
import type { KeyLatches, LatchWaiter } from './key-latches.js';
import { answerOfChosen, FORGOTTEN } from './linear-answers.js';
import { Round, type RoundEvents } from './round.js';
import { majority } from '../../core/quorums/consistency.js';
import {
  commitVersionOf,
  intentIn,
  withCoveredIntent,
  type ResolvedAttempts,
  type Intent,
} from '../../core/transactions/intent.js';
import { decideWithIntents, onlyReads, type Step } from '../../core/transactions/proposals.js';
import { INTENT_WAIT_MS } from '../../core/load/tuning.js';
import { BatchVersions } from './batch-versions.js';
import { backoffOf, ballotFrom } from './ballots.js';
import { answerWith, type Context, type Scope } from '../context.js';

/** Maximum number of requests that one ballot decides: half of what a key remembers. */
const MAX_BATCH = Math.ceil(MAX_REMEMBERED / 2);

/** A request that needs CASPaxos rounds. */
export interface LinearTask {
  /** A plain request must meet its own level as well as a majority. */
  readonly target: Target;
  readonly id: Version;
  readonly change: LinearChange;
  /** Whether an earlier attempt at the request may have taken effect. Default: `none`. */
  readonly outcome?: Outcome;
  /** Replicas refuse ballots at or below this version, 16 bytes. */
  readonly above?: Uint8Array | undefined;
  readonly transaction?: StepOptions | undefined;
  /** The request of which this is a step. */
  readonly scope?: Scope | undefined;
}

/** Makes a read one step of a transaction. */
export interface StepOptions {
  readonly step: Step;
  /** Ballots must be above this. */
  readonly above: Version;
  readonly resolved?: ResolvedAttempts | undefined;
  /**
   * The first round uses this ballot and skips its prepare. That is safe only if no lower ballot
   * can have chosen a different value.
   */
  readonly firstBallot?: Version | undefined;
  /** The chosen record on which `firstBallot` builds. Default: none. */
  readonly base?: Uint8Array | undefined;
}

/** What all rounds of a coordinator share. */
export interface RoundState {
  readonly context: Context;
  readonly latches: KeyLatches<LinearOperation>;
  readonly chosen: ChosenRecords;
  /** The time until a majority has promised. */
  readonly prepares: AnswerTimes;
  /** The calls for stamps. Now and then they wait for this node's disk. */
  readonly stamps: AnswerTimes;
}

/**
 * Where a request is. In any state it ends if its deadline passes or its caller cancels it.
 *
 *   state     latch  event                                     next
 *   queued    no     it gets the latch                         stamping
 *                    the holder's round chooses it too         answered
 *                    overload, or the key has forgotten it     failed
 *   stamping  yes    the stamp comes, or the disk is silent    voting
 *                    as above, but an intent is known          blocked, or blocking
 *                    the stamp is refused                      failed
 *   voting    yes    a majority accepts, and the level is met  answered
 *                    a higher ballot preempts the round        pausing
 *                    the prepare finds an intent               blocked, or blocking
 *                    too few replicas answer                   failed
 *                    overload, or the key has forgotten it     failed
 *   pausing   yes    the backoff is over                       stamping
 *   blocked   no     the intent's transaction is decided       queued
 *   blocking  yes    the intent's transaction is decided       stamping
 *
 * A request that is `blocked` or `blocking` fails if that decision cannot be learnt.
 */
type State = 'queued' | 'stamping' | 'voting' | 'pausing' | 'blocked' | 'blocking';

/**
 * Carries out one request with CASPaxos rounds, as many as it takes. Each round holds the latch
 * of the key and uses a new ballot. A preempted round is retried after a pause. The caller is
 * answered only after a majority has accepted the record that the answer is based on.
 *
 * A round costs every replica a sync, however many requests it decides. So one round also decides
 * the requests that wait behind this one, each on the result of the one before. Each is answered
 * from the record as it left it, and each write gets a version of its own (batch-versions.ts).
 */
export class LinearOperation extends InFlightRequest implements LatchWaiter, RoundEvents {
  override readonly operation: Operation;
  readonly keyName: string;
  readonly keyHash: number;
  readonly arrivedMs: number;
  readonly deadlineMs: number;
  readonly bytes: number;
  readonly #request: LinearRequest;
  readonly #step: Step | undefined;
  #state: State = 'queued';
  /** The round that decides this request: its own, or that of the latch's holder. */
  #round: Round | undefined;
  /** The other requests that the present round decides. */
  #batched: readonly LinearOperation[] = [];
  /** The last proposal for this request. Later requests of the round may have built on it. */
  #proposal: Proposal | undefined;
  /** Stamps for the writes that the next round decides. */
  #stamps: readonly Version[] = [];
  /** 'unknown' if a proposed record may be on some replica without having been chosen. */
  #outcome: Outcome;
  /** The next ballot must be above this version. */
  #above: Version;
  /** The highest version for which a replica refused a ballot; empty if none has. */
  #preemptedBy: Uint8Array;
  #resolved: ResolvedAttempts | undefined;
  /** When an intent was first in the way. */
  #blockedMs: number | undefined;
  #retries = 0;
  #cancelPause: CancelTimer = () => {};
  /** When the present round sent its prepare. */
  #preparedMs = 0;

  constructor(
    private readonly shared: RoundState,
    private readonly task: LinearTask,
  ) {
    super();
    const { target, id, change, outcome = 'none', above = NO_BYTES, transaction } = task;
    const { key, record, options, deadlineMs } = target.operation;
    this.operation = target.operation;
    this.keyHash = target.keyHash;
    this.keyName = latin1Of(key);
    this.arrivedMs = shared.context.clock.monotonicMs();
    this.deadlineMs = deadlineMs;
    this.bytes = key.length + record.length;
    const { inTurn: isSerial, openMs } = options;
    const mayBeStored = outcome === 'unknown';
    this.#request = {
      key,
      id,
      change,
      isSerial,
      openMs,
      mayBeStored,
      isFresh: false,
      previousFloor: undefined,
    };
    this.#outcome = outcome;
    this.#above = higherVersion(id, horizonVersion(above));
    this.#preemptedBy = above;
    this.#step = transaction?.step;
    this.#resolved = transaction?.resolved;
  }

  start(): void {
    this.shared.context.inFlight.add(this);
    this.shared.latches.acquire(this);
  }

  onAcquired(): void {
    this.#state = 'stamping';
    const { context, stamps } = this.shared;
    const askedMs = context.clock.monotonicMs();
    // A ballot with a random writer id needs no stamp, so a hung disk does not stop rounds.
    if (stamps.isSilent(askedMs) && !context.quarantined()) {
      queueMicrotask(() => this.#begin(ZERO_VERSION));
      return;
    }
    stamps.sent(askedMs);
    this.#takeStamps().then(
      (stamp) => {
        stamps.answered(askedMs, context.clock.monotonicMs());
        return this.#begin(stamp);
      },
      (error: unknown) => {
        stamps.ended();
        if (this.#state === 'stamping') this.#failWith(error);
      },
    );
  }

  /** Takes a stamp for each write that waits behind this request, and resolves with one more. */
  #takeStamps(): Promise<Version> {
    const { context, latches } = this.shared;
    const behind = this.#canBatch ? latches.behind(this, MAX_BATCH) : [];
    const writes = behind.filter(({ task }) => task.change.kind === 'write');
    if (writes.length === 0) return context.stamp();
    return Promise.all([this, ...writes].map(() => context.stamp())).then((stamps) => {
      this.#stamps = stamps;
      return stamps.at(-1) as Version;
    });
  }

  /** Only the largest record counts, because each further round brings the same one again. */
  onRecord(bytes: number): void {
    // The records of one transaction alone may exceed the bound, so it could never commit.
    if (this.#step !== undefined) return;
    const moreBytes = Math.max(bytes - this.keptBytes, 0);
    if (!this.shared.context.inFlight.keep(this, moreBytes)) this.#fail('OVERLOADED', NO_ROOM);
  }

  onPromised(): void {
    if (this.#isLate) return this.expire();
    const { ballot, prepared, wasHedged } = this.#round as Round;
    invariant(prepared.verdict === 'promised', 'a round would propose without a majority');
    const { context, prepares } = this.shared;
    const nowMs = context.clock.monotonicMs();
    if (!wasHedged) prepares.measured(nowMs - this.#preparedMs, nowMs);
    const record = withCoveredIntent(this.#request.key, prepared.record, prepared.records);
    this.#propose(readVersion(ballot, 0), record, horizonVersion(prepared.horizon));
  }

  onChosen(): void {
    if (this.#isLate) return this.expire();
    const round = this.#round as Round;
    invariant(round.accepted.verdict === 'met', 'a record counted as chosen without a majority');
    if (!this.#isLevelMet(round)) return;
    const { context, chosen } = this.shared;
    if (this.#step?.kind !== 'decide') {
      chosen.keep(this.keyName, round.record, context.incarnations.version, round.placementVersion);
    }
    context.observe(versionOf(round.record));
    for (const other of this.#batched) {
      if (other.isInFlight && other.#round === round) other.#answerFrom(round);
    }
    if (this.isInFlight) this.#answerFrom(round);
  }

  #answerFrom(round: Round): void {
    if (this.#isLate) return this.expire();
    const { operation } = this;
    const { change } = this.task;
    const { minVersion } = operation.options;
    if (change.kind === 'read' && isOlder(round.record, minVersion)) {
      return this.#end(staleAnswer(round.record, minVersion, this.#receipt()));
    }
    const { record, result } = this.#proposal as Proposal;
    const answer = answerOfChosen(change.kind, record, result, this.#request.id);
    const receipt = operation.options.receipt ? { receipt: this.#receipt() } : {};
    const { lockAgeMs } = round;
    const age = answer.record !== undefined && lockAgeMs > 0 ? { lockAgeMs } : {};
    this.#end({ ...answer, ...receipt, ...age });
  }

  onQuorumMissed(by: Uint8Array | undefined): void {
    this.#noteOutcome();
    if (by === undefined) {
      const { answers } = this.#round as Round;
      this.#fail(this.#isLate ? 'TIMED_OUT' : missCode(answers), this.#describeMiss());
      return;
    }
    this.#state = 'pausing';
    this.#round = undefined;
    this.#goAbove(readVersion(by, 0));
    const backoff = backoffOf(this.#resolved !== undefined, this.shared.prepares.typicalMs);
    const pauseMs = backoffMs(backoff, this.#retries, this.shared.context.random.fraction());
    this.#retries += 1;
    this.#cancelPause = this.shared.context.timers.after(pauseMs, () => {
      if (this.isInFlight) this.onAcquired();
    });
  }

  override onTick(nowMs: number): void {
    if (nowMs >= (this.task.scope?.abandonAtMs ?? Infinity)) return this.cancel();
    const { context, stamps } = this.shared;
    if (this.#state === 'voting') this.#round?.onTick(nowMs);
    else if (this.#state === 'stamping' && stamps.isSilent(nowMs) && !context.quarantined())
      this.#begin(ZERO_VERSION);
  }

  expire(): void {
    this.#fail('TIMED_OUT', this.#describeMiss());
  }

  refuse(): void {
    this.shared.context.counters.shed++;
    this.#fail('OVERLOADED', 'it waited too long for other requests of the key');
  }

  cancel(): void {
    this.#fail('CANCELLED', 'the caller cancelled it');
  }

  /** No answer may count after the deadline: maintenance/record-repair.ts relies on that. */
  get #isLate(): boolean {
    return this.shared.context.clock.monotonicMs() >= this.deadlineMs;
  }

  get #hasLatch(): boolean {
    return this.#state !== 'queued' && this.#state !== 'blocked';
  }

  #begin(stamp: Version): void {
    if (!this.isInFlight || this.#state !== 'stamping') return;
    invariant(this.shared.latches.isHeldBy(this), 'two rounds of a key would run at once');
    this.#state = 'voting';
    this.#noteOutcome();
    const { context, chosen } = this.shared;
    const { target, transaction } = this.task;
    const intent = this.#intentInTheWay();
    if (intent) return void this.#waitFor(intent).catch((error) => this.#failWith(error));
    const first = this.#retries === 0 ? transaction?.firstBallot : undefined;
    const ballot = first ?? ballotFrom(stamp, this.#above, context);
    invariant(ballot === first || compareVersions(ballot, this.#above) > 0, 'a ballot is too low');
    const last = chosen.take(this.keyName);
    const round = new Round(context, this, target, ballot, this.#preemptedBy, last?.record);
    this.#round = round;
    context.counters.rounds++;
    if (
      first ||
      (last && canSkipPrepare(last, ballot, context.incarnations.version, target.route))
    ) {
      const base = first ? transaction?.base : last?.record;
      return this.#propose(ballot, base, horizonVersion(round.prepared.horizon));
    }
    this.#preparedMs = context.clock.monotonicMs();
    round.prepare();
  }

  /**
   * The intent that this node's last round of the key has just left. A prepare would find it too,
   * but could preempt the round that resolves it. An older one may be gone with its decision.
   */
  #intentInTheWay(): Intent | undefined {
    if (onlyReads(this.#request, this.#step)) return undefined;
    const intent = intentIn(this.shared.chosen.peek(this.keyName));
    if (intent === undefined || this.#resolved?.has(intent.attempt)) return undefined;
    const ageMs = this.shared.context.clock.wallMs() - intent.placedAt.wallMs;
    return Math.abs(ageMs) < INTENT_WAIT_MS ? intent : undefined;
  }

  /**
   * Waits for the transaction whose intent is in the way. Meanwhile others get the latch: that
   * transaction may need a round of this key on this node.
   */
  async #waitFor(intent: Intent): Promise<void> {
    const { context, latches, prepares } = this.shared;
    const step = this.#step;
    const scope = { deadlineMs: this.deadlineMs, traceparent: this.operation.options.traceparent };
    this.#round = undefined;
    this.#blockedMs ??= context.clock.monotonicMs();
    const own = step?.kind === 'place' ? step.intent : undefined;
    // A write that always gave up the latch could starve, so it does so only for INTENT_WAIT_MS.
    const keepsLatch = !own && context.clock.monotonicMs() >= this.#blockedMs + INTENT_WAIT_MS;
    this.#state = keepsLatch ? 'blocking' : 'blocked';
    if (!keepsLatch) latches.release(this);
    // Two round trips lie between the prepare of a transaction and its decision.
    const waiter = { sinceMs: this.#blockedMs, own, commitMs: 2 * prepares.silenceMs() };
    const committedAt = commitVersionOf(
      intent.attempt,
      await context.intents.waitFor(intent, waiter, scope),
    );
    this.#resolved = new Map(this.#resolved).set(intent.attempt, committedAt);
    if (committedAt !== undefined) this.#goAbove(committedAt);
    if (!this.isInFlight) return;
    if (keepsLatch) return this.onAcquired();
    this.#state = 'queued';
    latches.acquire(this);
  }

  #goAbove(version: Version): void {
    this.shared.context.observe(version);
    this.#above = higherVersion(this.#above, version);
    const bytes = encodeVersion(version);
    if (compareHorizons(bytes, this.#preemptedBy) > 0) this.#preemptedBy = bytes;
  }

  /**
   * Decides the request and proposes the result. If an invariant fails, no replica has been sent
   * the record, and the request fails.
   */
  #propose(ballot: Version, record: Uint8Array | undefined, horizon: Version): void {
    const { clock, maxDriftMs } = this.shared.context;
    const nowMs = clock.wallMs();
    const round = this.#round as Round;
    const reach = reachMs(nowMs, maxDriftMs);
    const prepared: Prepared = { record, horizon, ballot, nowMs, reachMs: reach };
    try {
      const combined = this.#decideBatch(round, prepared);
      if (combined === undefined) return;
      // Answering a batched request above may have made its caller cancel this one.
      if (this.isInFlight) round.propose(combined);
    } catch (error) {
      this.#failWith(error);
    }
  }

  /**
   * Decides this request and those that wait, one after the other. Returns the last record;
   * undefined if this request proposes nothing.
   */
  #decideBatch(round: Round, prepared: Prepared): Uint8Array | undefined {
    const { latches } = this.shared;
    const { ballot, record: found } = prepared;
    const stamps = this.#stamps.filter((stamp) => compareVersions(stamp, this.#above) > 0);
    this.#stamps = [];
    const versions = new BatchVersions(stamps, ballot);
    const decided: LinearOperation[] = [];
    let record: Uint8Array | undefined;
    for (const one of [this, ...(this.#canBatch ? latches.behind(this, MAX_BATCH) : [])]) {
      if (one !== this && !one.#canShare(this, ballot)) break;
      const isWrite = one.task.change.kind === 'write';
      const writeAt = isWrite ? versions.next(one.#above) : undefined;
      const proposal = one.#decide(
        round,
        { ...prepared, record: record ?? found, writeAt },
        versions.mayChange,
      );
      if (proposal === undefined) break;
      if (one !== this) decided.push(one);
      ({ record } = proposal);
      if (proposal.isChange) versions.use(writeAt);
      if (isWrite || !proposal.isChange) versions.reveal();
    }
    this.#batched = decided;
    return record;
  }

  /** A ballot must be above the ids of the requests that it decides. */
  #canShare(first: LinearOperation, ballot: Version): boolean {
    const { target, id } = this.task;
    return (
      this.#canBatch && target.route === first.task.target.route && compareVersions(ballot, id) > 0
    );
  }

  /** Undefined if the request was refused as forgotten, is blocked, or may not make its change. */
  #decide(round: Round, prepared: Prepared, mayChange: boolean): Proposal | undefined {
    // The request may have been part of another round before.
    this.#noteOutcome();
    const previousFloor = this.#proposal?.floorAhead;
    const isFresh =
      this.operation.fresh && (this.#proposal === undefined || previousFloor !== undefined);
    const request = { ...this.#request, isFresh, previousFloor };
    const decision = decideWithIntents(request, prepared, this.#step, this.#resolved);
    if (decision.kind === 'blocked') {
      if (this.#hasLatch) this.#waitFor(decision.intent).catch((error) => this.#failWith(error));
      return undefined;
    }
    if (decision.kind === 'forgotten') {
      const version = encodeVersion(decision.floor);
      this.#end({ ...failure('REFUSED', this.#outcome, FORGOTTEN), version });
      return undefined;
    }
    if (decision.isChange && !mayChange) return undefined;
    this.#round = round;
    this.#proposal = decision;
    return decision;
  }

  /** Whether the request can share a round with others: it needs no more than a majority. */
  get #canBatch(): boolean {
    return this.operation.options.level === 'LINEARIZABLE' && this.#step === undefined;
  }

  /**
   * Whether the replicas that the level asks for have the record. A plain request may need more
   * replicas than a majority, or certain ones. If one of them has promised a higher ballot, the
   * next round goes above that.
   */
  #isLevelMet(round: Round): boolean {
    if (this.operation.options.level === 'LINEARIZABLE') return true;
    const tally = new WriteTally(this.task.target.needed, this.task.target.counted);
    for (const [slot, answer] of round.answers.entries()) {
      if (answer === 'pending') tally.sent(slot);
      else if (isStored(answer)) tally.stored(slot);
    }
    const { verdict } = tally;
    if (verdict === 'missed') {
      round.leave();
      this.onQuorumMissed(round.accepted.preemptedBy);
    }
    return verdict === 'met';
  }

  #noteOutcome(): void {
    if (this.#proposal !== undefined && this.#round?.accepted.outcome === 'unknown') {
      this.#outcome = 'unknown';
    }
  }

  #failWith(error: unknown): void {
    if (!(error instanceof KvError)) throw error;
    if (this.isInFlight) this.#fail(error.code, error.message);
  }

  #fail(code: ErrorCode, message: string): void {
    this.#noteOutcome();
    // A failed read has no effect of its own, even if its round stored the old value again.
    const outcome = this.task.change.kind === 'read' ? 'none' : this.#outcome;
    this.#end(failure(code, outcome, message, this.#receipt()));
  }

  #end(answer: NodeAnswer): void {
    this.#cancelPause();
    if (this.#hasLatch) this.#round?.leave();
    this.shared.context.inFlight.remove(this);
    answerWith(this.shared.context, this.operation, answer);
    this.shared.latches.release(this);
  }

  #receipt(): Receipt {
    const { target, change } = this.task;
    const { peers } = target.route;
    const [round, result] = [this.#round, this.#proposal?.result];
    const isShadowed = change.kind === 'plain' && result?.code !== ANSWERED.applied;
    return {
      coordinator: this.shared.context.nodeId,
      needed: majority(peers.length),
      answered: round === undefined ? 0 : round.accepted.answered || round.prepared.answered,
      replicas: peers.map(({ nodeId }, slot) =>
        replicaOutcome(nodeId, round?.answers[slot] ?? 'not-asked', false, round?.record),
      ),
      ...(isShadowed && result?.version !== undefined ? { shadowedBy: result.version } : {}),
    };
  }

  #describeMiss(): string {
    if (this.#round === undefined) return 'it waited for other requests of the key';
    const { operation, route } = this.task.target;
    return describeMiss(operation.options, this.#receipt(), this.#round.answers, route.all);
  }
}

/** Whether the record is below `minVersion`, if one was asked for. */
function isOlder(record: Uint8Array, minVersion: Uint8Array): boolean {
  return (
    minVersion.length > 0 && compareVersions(versionOf(record), readVersion(minVersion, 0)) < 0
  );
}
