import { latin1Of } from '../core/bytes.js';
import { backoffMs } from '../core/load/backoff.js';
import { KvError, type ErrorCode, type Outcome } from '../core/errors.js';
import { reachMs } from '../core/clocks/hlc.js';
import { compareHorizons, horizonVersion } from '../core/records/horizon.js';
import type {
  LinearRequest,
  LinearResult,
  Prepared,
  Proposal,
} from '../core/paxos/linear-decision.js';
import type { Receipt } from '../core/quorums/receipt.js';
import { versionOf } from '../core/records/record.js';
import {
  compareVersions,
  encodeVersion,
  higherVersion,
  readVersion,
  type Version,
} from '../core/records/version.js';
import type { NodeAnswer } from '../io/link.js';
import type { CancelTimer } from '../io/timers.js';
import { answerWith, describeMiss, failure, missCode, staleAnswer } from './answers.js';
import { savesPrepare } from './chosen-records.js';
import { UnderWay } from './in-flight.js';
import type { TurnTaker } from './ballot-turns.js';
import { answerOfChosen, FORGOTTEN, isOlder } from './linear-answers.js';
import { Round, type RoundEvents } from './round.js';
import type { RoundPorts } from './round-ports.js';
import { majority } from '../core/quorums/consistency.js';
import { fateOf, withCoveredIntent, type Fates, type Intent } from '../core/transactions/intent.js';
import { decideWithIntents } from '../core/transactions/proposals.js';
import { backoffOf, ballotFrom, receiptOf, verdictOn, type LinearTerms } from './linear-terms.js';
import { PATIENCE_MS } from './context.js';

/** Ask one more replica if no majority has promised after this time and the usual p99. */
const MIN_HEDGE_MS = 15;

/** Maximum number of requests that one ballot decides: half of what a key remembers. */
const MAX_TOGETHER = 64;

/**
 * Carries out one request with CASPaxos rounds, as many as it takes. Each round waits for its turn
 * on the key and uses a new ballot. A preempted round is retried after a pause. The caller is
 * answered only after a majority has accepted the record that the answer is based on.
 *
 * A round costs every replica a sync, however many requests it decides. So one round also decides
 * the requests that wait behind this one, each on the result of the one before. Additions are
 * answered with their sums. A put is answered with the version of the chosen record, so no later
 * request of the same round may change the value.
 */
export class LinearOperation extends UnderWay implements TurnTaker, RoundEvents {
  readonly turnKey: string;
  readonly keyHash: number;
  readonly deadlineMs: number;
  readonly bytes: number;
  readonly #request: LinearRequest;
  /** Its own round, or the round of another request that also decides this one. */
  #round: Round | undefined;
  /** The other requests that the present round decides. */
  #others: readonly LinearOperation[] = [];
  #hasTurn = false;
  #result: LinearResult | undefined;
  /** The floor below which the last proposal was admitted (core/paxos/linear-decision.ts). */
  #wasBelow: Version | undefined;
  /** 'unknown' if a proposed record may be on some replica without having been chosen. */
  #outcome: Outcome;
  /** The next ballot must be above this version. */
  #above: Version;
  /** The highest version for which a replica refused a ballot; empty if none has. */
  #preemptedBy: Uint8Array;
  #fates: Fates | undefined;
  #blockedMs: number | undefined;
  #retries = 0;
  #cancelPause: CancelTimer = () => {};
  #preparedMs = 0;
  #hedgeAtMs = Infinity;

  constructor(
    private readonly ports: RoundPorts<LinearOperation>,
    private readonly terms: LinearTerms,
  ) {
    super();
    const { operation, id, change } = terms;
    this.keyHash = terms.keyHash;
    this.turnKey = latin1Of(operation.key);
    this.deadlineMs = operation.deadlineMs;
    this.bytes = operation.key.length + operation.record.length;
    const { key, options } = operation;
    const mayBeFound = terms.outcome === 'unknown';
    const { isInTurn } = options;
    this.#request = { key, id, change, isInTurn, mayBeFound, isFresh: false, wasBelow: undefined };
    this.#outcome = terms.outcome;
    this.#above = higherVersion(id, horizonVersion(terms.above));
    this.#preemptedBy = terms.above;
    this.#fates = terms.fates;
  }

  start(): void {
    this.ports.context.inFlight.add(this);
    this.ports.turns.take(this);
  }

  onTurn(): void {
    this.#hasTurn = true;
    this.ports.context.stamp().then(
      (stamp) => this.#begin(stamp),
      (error: unknown) => this.#failWith(error),
    );
  }

  onPromised(): void {
    if (this.#isLate) {
      this.expire();
      return;
    }
    const { ballot, prepared } = this.#round as Round;
    const { context, promising } = this.ports;
    promising.observe(context.clock.monotonicMs() - this.#preparedMs);
    this.#hedgeAtMs = Infinity;
    const record = withCoveredIntent(this.#request.key, prepared.record, prepared.records);
    this.#propose(readVersion(ballot, 0), record, horizonVersion(prepared.horizon));
  }

  onChosen(): void {
    if (this.#isLate) {
      this.expire();
      return;
    }
    const round = this.#round as Round;
    if (!this.#isLevelMet(round)) return;
    const { context, chosen } = this.ports;
    if (this.terms.step?.kind !== 'decide') {
      chosen.keep(this.turnKey, round.record, context.incarnations.version, round.placementVersion);
    }
    context.observe(versionOf(round.record));
    for (const other of this.#others) {
      if (other.isUnderWay && other.#round === round) other.#answerFrom(round);
    }
    if (this.isUnderWay) this.#answerFrom(round);
  }

  #answerFrom(round: Round): void {
    if (this.#isLate) {
      this.expire();
      return;
    }
    const { operation, change } = this.terms;
    const { minVersion } = operation.options;
    if (change.kind === 'read' && isOlder(round.record, minVersion)) {
      this.#end(staleAnswer(round.record, minVersion, this.#receipt()));
      return;
    }
    const result = this.#result as LinearResult;
    const answer = answerOfChosen(change.kind, round.record, result, this.#request.id);
    const receipt = operation.options.receipt ? { receipt: this.#receipt() } : {};
    const { lockAgeMs } = round;
    const age = answer.record !== undefined && lockAgeMs > 0 ? { lockAgeMs } : {};
    this.#end({ ...answer, ...receipt, ...age });
  }

  onShort(by: Uint8Array | undefined): void {
    this.#noteOutcome();
    if (by === undefined) {
      const { answers } = this.#round as Round;
      this.#fail(this.#isLate ? 'TIMED_OUT' : missCode(answers), this.#miss());
      return;
    }
    this.#round = undefined;
    this.#goAbove(readVersion(by, 0));
    const backoff = backoffOf(this.#fates !== undefined, this.ports.promising.p99Ms);
    const pauseMs = backoffMs(backoff, this.#retries, this.ports.random.fraction());
    this.#retries += 1;
    this.#cancelPause = this.ports.context.timers.after(pauseMs, () => {
      if (this.isUnderWay) this.onTurn();
    });
  }

  override onTick(nowMs: number): void {
    if (nowMs < this.#hedgeAtMs) return;
    this.#hedgeAtMs = Infinity;
    this.#round?.hedge();
  }

  expire(): void {
    this.#noteOutcome();
    this.#fail('TIMED_OUT', this.#miss());
  }

  cancel(): void {
    this.#noteOutcome();
    this.#fail('CANCELLED', 'the caller cancelled it');
  }

  serves(operation: object): boolean {
    return operation === this.terms.operation;
  }

  /** Replicas rely on this: no answer counts after the deadline (maintenance/record-repair.ts). */
  get #isLate(): boolean {
    return this.ports.context.clock.monotonicMs() >= this.deadlineMs;
  }

  #begin(stamp: Version): void {
    if (!this.isUnderWay) return;
    this.#noteOutcome();
    const { context, chosen, random } = this.ports;
    const first = this.#retries === 0 ? this.terms.firstBallot : undefined;
    const ballot = first ?? ballotFrom(stamp, this.#above, context, random);
    const { keyHash } = this;
    const { operation, route } = this.terms;
    const { key, deadlineMs } = operation;
    const { traceparent } = operation.options;
    const call = { key, keyHash, above: this.#preemptedBy, deadlineMs, traceparent };
    const needed = majority(route.peers.length);
    const last = chosen.take(this.turnKey);
    const round = new Round(context, this, route, call, last?.record, ballot, needed);
    this.#round = round;
    context.counters.rounds++;
    if (first || (last && savesPrepare(last, ballot, context.incarnations.version, route))) {
      this.#propose(ballot, last?.record, horizonVersion(round.prepared.horizon));
      // If an intent was in the way, nothing was sent, and its transaction can still use the lease.
      if (last && this.#round !== round)
        chosen.keep(this.turnKey, last.record, last.incarnationsVersion, last.placementVersion);
      return;
    }
    this.#preparedMs = context.clock.monotonicMs();
    this.#hedgeAtMs = this.#preparedMs + Math.max(MIN_HEDGE_MS, this.ports.promising.p99Ms);
    round.prepare();
  }

  /**
   * Waits for the transaction whose intent is in the way. Meanwhile others get their turn: that
   * transaction may need a round of this key on this node.
   */
  async #waitFor(intent: Intent): Promise<void> {
    const { context, turns, promising } = this.ports;
    const { step } = this.terms;
    const scope = this.#round as Round;
    this.#round = undefined;
    this.#blockedMs ??= context.clock.monotonicMs();
    const own = step?.kind === 'place' ? step.intent : undefined;
    // A write that always gave up its turn could starve, so it does so only for PATIENCE_MS.
    this.#hasTurn = !own && context.clock.monotonicMs() >= this.#blockedMs + PATIENCE_MS;
    if (!this.#hasTurn) turns.release(this);
    const waiter = { sinceMs: this.#blockedMs, own, roundTripMs: promising.p99Ms };
    const fate = fateOf(intent.attempt, await context.intents.waitFor(intent, waiter, scope));
    this.#fates = new Map(this.#fates).set(intent.attempt, fate);
    if (fate !== undefined) this.#goAbove(fate);
    if (!this.isUnderWay) return;
    if (this.#hasTurn) this.onTurn();
    else turns.take(this);
  }

  #goAbove(version: Version): void {
    this.ports.context.observe(version);
    this.#above = higherVersion(this.#above, version);
    const bytes = encodeVersion(version);
    if (compareHorizons(bytes, this.#preemptedBy) > 0) this.#preemptedBy = bytes;
  }

  /**
   * Decides the request and proposes the result. If an invariant fails, no replica has been sent
   * the record, and the request fails.
   */
  #propose(ballot: Version, record: Uint8Array | undefined, horizon: Version): void {
    const { clock, maxDriftMs } = this.ports.context;
    const nowMs = clock.wallMs();
    const round = this.#round as Round;
    const reach = reachMs(nowMs, maxDriftMs);
    const prepared: Prepared = { record, horizon, ballot, nowMs, reachMs: reach };
    try {
      const proposal = this.#decide(round, prepared, true);
      if (proposal === undefined) return;
      const together = this.#decideOthers(round, prepared, proposal);
      // A request that came too late was answered above, and its caller may have cancelled this
      // one.
      if (this.isUnderWay) round.propose(together);
    } catch (error) {
      this.#failWith(error);
    }
  }

  /**
   * Applies the waiting requests to `first`, one after the other. Returns the record to propose.
   */
  #decideOthers(round: Round, prepared: Prepared, first: Proposal): Uint8Array {
    const others: LinearOperation[] = [];
    let { record } = first;
    let mayChange = this.terms.change.kind !== 'write';
    for (const other of this.#isShared ? this.ports.turns.behind(this, MAX_TOGETHER) : []) {
      if (other.terms.route !== this.terms.route) break;
      // A ballot must be above the ids of the requests that it decides.
      if (!other.#isShared || compareVersions(prepared.ballot, other.terms.id) <= 0) break;
      const proposal = other.#decide(round, { ...prepared, record }, mayChange);
      if (proposal === undefined) break;
      others.push(other);
      ({ record } = proposal);
      mayChange &&= other.terms.change.kind !== 'write';
    }
    this.#others = others;
    return record;
  }

  /**
   * Undefined if the request was answered as too late, meets an intent, or may not make its change.
   */
  #decide(round: Round, prepared: Prepared, mayChange: boolean): Proposal | undefined {
    // The request may have been part of another round before.
    this.#noteOutcome();
    const isFresh =
      this.terms.operation.fresh && (this.#result === undefined || this.#wasBelow !== undefined);
    const request = { ...this.#request, isFresh, wasBelow: this.#wasBelow };
    const decision = decideWithIntents(request, prepared, this.terms.step, this.#fates);
    if (decision.kind === 'blocked') {
      if (this.#hasTurn) this.#waitFor(decision.intent).catch((error) => this.#failWith(error));
      return undefined;
    }
    if (decision.kind === 'forgotten') {
      const version = encodeVersion(decision.floor);
      this.#end({ ...failure('REFUSED', this.#outcome, FORGOTTEN), version });
      return undefined;
    }
    if (decision.isChange && !mayChange) return undefined;
    this.#round = round;
    this.#result = decision.result;
    this.#wasBelow = decision.floorAhead;
    return decision;
  }

  /** Whether the request can share a round with others: it needs no more than a majority. */
  get #isShared(): boolean {
    const { operation, step } = this.terms;
    return operation.options.level === 'LINEARIZABLE' && step === undefined;
  }

  /**
   * Whether the replicas that the level asks for have the record. A plain request may need more
   * replicas than a majority, or certain ones. If one of them has promised a higher ballot, the
   * next round goes above that.
   */
  #isLevelMet(round: Round): boolean {
    if (this.terms.operation.options.level === 'LINEARIZABLE') return true;
    const verdict = verdictOn(this.terms.level, round);
    if (verdict === 'missed') {
      round.leave();
      this.onShort(round.accepted.preemptedBy);
    }
    return verdict === 'met';
  }

  #noteOutcome(): void {
    if (this.#result !== undefined && this.#round?.accepted.outcome === 'unknown') {
      this.#outcome = 'unknown';
    }
  }

  #failWith(error: unknown): void {
    if (!(error instanceof KvError)) throw error;
    if (this.isUnderWay) this.#fail(error.code, error.message);
  }

  #fail(code: ErrorCode, message: string): void {
    // A failed read has no effect of its own, even if its round stored the old value again.
    const outcome = this.terms.change.kind === 'read' ? 'none' : this.#outcome;
    this.#end(failure(code, outcome, message, this.#receipt()));
  }

  #end(answer: NodeAnswer): void {
    this.#cancelPause();
    if (this.#hasTurn) this.#round?.leave();
    this.ports.context.inFlight.remove(this);
    answerWith(this.ports.context, this.terms.operation, answer);
    this.ports.turns.release(this);
  }

  #receipt(): Receipt {
    return receiptOf(this.ports.context.nodeId, this.terms, this.#round, this.#result);
  }

  #miss(): string {
    if (this.#round === undefined) return 'it waited for other requests of the key';
    const { operation, route } = this.terms;
    return describeMiss(operation.options, this.#receipt(), this.#round.answers, route.all);
  }
}
