import type { ErrorCode } from '../core/errors.js';
import { expiredAnswer, isExpired } from '../core/records/expiry.js';
import { ReadTally, type ReadStep } from '../core/quorums/read-tally.js';
import type { Receipt } from '../core/quorums/receipt.js';
import { countsAs, isIntact, versionOf } from '../core/records/record.js';
import { hasSlot, slotBit, type Slots } from '../core/quorums/slots.js';
import type { ApplyAnswer, ApplyCall, ReadAnswer, ReadCall } from '../io/peer.js';
import {
  answerWith,
  CORRUPT,
  describeMiss,
  EARLIER_INCARNATION,
  failure,
  isPromised,
  isStored,
  missCode,
  replicaOutcome,
  staleAnswer,
  type SlotAnswer,
} from './answers.js';
import type { Context } from './context.js';
import type { Level } from './validation.js';
import { UnderWay } from './in-flight.js';
import type { Operation } from './request.js';
import type { Route } from './routes.js';
import { needsRound } from './linear-answers.js';

/** No read is hedged sooner than this, however fast its replicas usually are. */
const MIN_HEDGE_MS = 5;

/**
 * How often a read starts again because rounds replaced the record it had found. After that it
 * runs a round.
 */
const MAX_REREADS = 3;

/**
 * One read. {@link ReadTally} decides the next step, and this class carries it out. The object
 * itself is the call that replicas get: to read, and to store the newest record if they lack it.
 */
export class ReadOperation extends UnderWay implements ReadCall, ApplyCall {
  readonly source = 'copy';
  readonly key: Uint8Array;
  readonly deadlineMs: number;
  readonly traceparent: Uint8Array;
  isHedging = false;
  readonly placementVersion: number;
  readonly #counted: Slots;
  readonly #needed: number;
  readonly #tally: ReadTally;
  /** The last answer of each slot. */
  readonly #answers: SlotAnswer[] = [];
  /** Slots that were asked after the start. Their answers are not used to estimate latency. */
  #askedLater: Slots = 0;
  /**
   * When a further read or a repair was last sent. Its latency is counted from then.
   */
  #askedAgainMs: number;
  #hedgeAtMs: number;
  /** Whether a replica refused a repair, or did not answer, because of a promised ballot. */
  #metPromise = false;
  readonly #incarnationsVersion: number;

  constructor(
    private readonly context: Context,
    private readonly operation: Operation,
    readonly keyHash: number,
    private readonly route: Route,
    private readonly level: Level,
    private readonly startedMs: number,
    private readonly rereads = 0,
  ) {
    super();
    this.key = operation.key;
    this.deadlineMs = operation.deadlineMs;
    this.traceparent = operation.options.traceparent;
    this.placementVersion = route.placementVersion;
    this.#needed = level.needed;
    this.#counted = level.counted;
    for (let slot = 0; slot < route.peers.length; slot++) this.#answers.push('not-asked');
    this.#tally = new ReadTally(
      level.needed,
      this.#reachable(),
      operation.options.minVersion,
      operation.options.level === 'LINEARIZABLE',
    );
    this.#hedgeAtMs = startedMs + MIN_HEDGE_MS;
    this.#askedAgainMs = startedMs;
    this.#incarnationsVersion = context.incarnations.version;
  }

  get bytes(): number {
    return this.key.length;
  }

  /** The record that a repair writes. */
  get record(): Uint8Array {
    return this.#tally.record as Uint8Array;
  }

  /** The tombstone GC horizon of a replica that holds the record. */
  get horizon(): Uint8Array {
    return this.#tally.recordHorizon;
  }

  start(): void {
    const { order } = this.#tally;
    if (order.length < this.#needed) {
      for (let slot = 0; slot < this.route.peers.length; slot++) {
        this.#answers[slot] = this.route.peers[slot]?.obstacle(this.startedMs) ?? 'not-asked';
      }
      const receipt = this.#receipt();
      this.operation.onAnswer(failure('NO_QUORUM', 'none', this.#miss(receipt), receipt));
      return;
    }
    this.context.inFlight.add(this);
    this.context.hedges.earn();
    this.#tally.start();
    for (let i = 0; i < this.#needed; i++) {
      const slot = order[i] as number;
      const p99Ms = this.route.peers[slot]?.latency.p99Ms ?? 0;
      this.#hedgeAtMs = Math.max(this.#hedgeAtMs, this.startedMs + p99Ms);
      this.#ask(slot, i === 0 ? 'record' : 'header', this.startedMs);
    }
  }

  onRead(slot: number, received: ReadAnswer): void {
    const peer = this.route.peers[slot];
    const wasAskedLater = hasSlot(this.#askedLater, slot);
    peer?.answered(received, this.key.length, wasAskedLater ? this.#askedAgainMs : this.startedMs);
    const answer = peer?.local === true || this.#isUndamaged(received) ? received : CORRUPT;
    if (answer.kind === 'found' || answer.kind === 'absent') {
      if (!wasAskedLater) {
        peer?.latency.observe(this.context.clock.monotonicMs() - this.startedMs);
      }
    }
    if (!this.isUnderWay) return;
    this.#answers[slot] = answer;
    this.#metPromise ||= isPromised(answer);
    switch (answer.kind) {
      case 'found':
        this.#tally.found(slot, answer.header, answer.record, answer.horizon);
        break;
      case 'absent':
        this.#tally.absent(slot, answer.horizon);
        break;
      case 'refused':
      case 'unreachable':
      case 'failed':
        this.#tally.lost(slot);
        break;
    }
    this.#proceed();
  }

  onApplied(slot: number, answer: ApplyAnswer): void {
    this.route.peers[slot]?.answered(answer, this.#repairBytes, this.#askedAgainMs);
    const took = isStored(answer);
    if (took) this.context.counters.repairs++;
    if (!this.isUnderWay) return;
    if (answer.kind === 'kept' && !countsAs(answer.header, this.record)) {
      this.#restart();
      return;
    }
    this.#answers[slot] = answer;
    if (took) this.#tally.took(slot);
    else this.#tally.refused(slot);
    this.#metPromise ||= isPromised(answer);
    this.#proceed();
  }

  override onTick(nowMs: number): void {
    if (nowMs < this.#hedgeAtMs) return;
    this.#hedgeAtMs = Infinity;
    this.#noteSilence(nowMs);
    if (!this.context.hedges.spend()) return;
    const step = this.#tally.hedge();
    if (step.kind === 'differ') this.#continueAsRound();
    if (step.kind !== 'ask') return;
    this.context.counters.hedges++;
    this.isHedging = true;
    this.#take(step);
    this.isHedging = false;
  }

  expire(): void {
    this.#fail('TIMED_OUT');
  }

  cancel(): void {
    this.context.inFlight.remove(this);
    this.operation.onAnswer(failure('CANCELLED', 'none', 'the caller cancelled the read'));
  }

  serves(operation: object): boolean {
    return operation === this.operation;
  }

  /**
   * Counts the silence so far as the latency of a peer that has not answered. Later reads then
   * prefer other peers.
   */
  #noteSilence(nowMs: number): void {
    for (const [slot, answer] of this.#answers.entries()) {
      if (answer === 'pending' && !hasSlot(this.#askedLater, slot)) {
        this.route.peers[slot]?.latency.observe(nowMs - this.startedMs);
      }
    }
  }

  /**
   * Replicas verify what they read from disk. What came over the network is verified here, before
   * it is answered or copied.
   */
  #isUndamaged(answer: ReadAnswer): boolean {
    return (
      answer.kind !== 'found' ||
      answer.record === undefined ||
      isIntact(this.keyHash, answer.record)
    );
  }

  get #repairBytes(): number {
    return this.key.length + this.record.length;
  }

  get #isPastDeadline(): boolean {
    return this.context.clock.monotonicMs() >= this.deadlineMs;
  }

  #reachable(): readonly number[] {
    const order = this.route.readOrder(this.startedMs);
    for (const slot of order) {
      // The list is copied only if some replica can't be asked.
      if (!this.#canAsk(slot)) return order.filter((one) => this.#canAsk(one));
    }
    return order;
  }

  #canAsk(slot: number): boolean {
    return (
      hasSlot(this.#counted, slot) && this.route.peers[slot]?.obstacle(this.startedMs) === undefined
    );
  }

  #proceed(): void {
    if (this.context.incarnations.version !== this.#incarnationsVersion)
      this.#discardEarlierIncarnations();
    for (;;) {
      const step = this.#tally.next();
      switch (step.kind) {
        case 'wait':
          return;
        case 'answer':
          this.#answer();
          return;
        case 'missed':
          this.#missed();
          return;
        case 'stale':
          this.#stale();
          return;
        case 'differ':
          this.#continueAsRound();
          return;
        case 'ask':
        case 'repair':
          this.#take(step);
          break;
      }
    }
  }

  /**
   * Drops the answers of replicas that have lost data since this read began: they may have
   * answered before the loss.
   */
  #discardEarlierIncarnations(): void {
    for (const [slot, { nodeId }] of this.route.peers.entries()) {
      if (this.context.incarnations.changedAt(nodeId) <= this.#incarnationsVersion) continue;
      if (this.#answers[slot] === 'not-asked') continue;
      this.#tally.discard(slot);
      this.#answers[slot] = EARLIER_INCARNATION;
    }
  }

  #take(step: ReadStep & { readonly slot: number }): void {
    const nowMs = this.context.clock.monotonicMs();
    this.#askedAgainMs = nowMs;
    if (step.kind === 'ask') {
      this.#askedLater |= slotBit(step.slot);
      this.#ask(step.slot, step.part, nowMs);
      return;
    }
    this.#answers[step.slot] = 'pending';
    const peer = this.route.peers[step.slot];
    peer?.sent(nowMs, this.#repairBytes);
    peer?.peer.apply(this, step.slot);
  }

  #ask(slot: number, part: 'record' | 'header', nowMs: number): void {
    if (this.#answers[slot] === 'not-asked') this.#answers[slot] = 'pending';
    const peer = this.route.peers[slot];
    peer?.sent(nowMs, this.key.length);
    peer?.peer.read(this, slot, part);
  }

  /** Continues the read as a round. */
  #continueAsRound(): void {
    this.context.inFlight.remove(this);
    this.context.rounds.read(this.operation, this.keyHash, this.route, this.level);
  }

  /**
   * Starts again. A round has replaced the record found here, which may never have taken effect.
   */
  #restart(): void {
    if (this.rereads === MAX_REREADS) {
      this.#continueAsRound();
      return;
    }
    const { context, operation, keyHash, route, level } = this;
    context.inFlight.remove(this);
    const nowMs = context.clock.monotonicMs();
    new ReadOperation(context, operation, keyHash, route, level, nowMs, this.rereads + 1).start();
  }

  #answer(): void {
    // Replicas rely on this: no answer counts after the deadline (maintenance/record-repair.ts).
    if (this.#isPastDeadline) {
      this.#fail('TIMED_OUT');
      return;
    }
    // If fewer replicas had the record, the next read could miss it and return an older value.
    if (this.#tally.answered < this.#needed) {
      this.#fail('INTERNAL');
      return;
    }
    let { record } = this.#tally;
    const isPast = record !== undefined && isExpired(record, this.context.clock.wallMs());
    if (record !== undefined && needsRound(record, isPast, this.operation.options)) {
      this.#continueAsRound();
      return;
    }
    this.context.inFlight.remove(this);
    if (record !== undefined) {
      this.context.observe(versionOf(record));
      if (isPast) record = expiredAnswer(this.key, record);
    }
    answerWith(this.context, this.operation, {
      code: undefined,
      outcome: 'none',
      message: '',
      record,
      shadow: undefined,
      receipt: this.operation.options.receipt ? this.#receipt() : undefined,
    });
  }

  #missed(): void {
    const isPastDeadline = this.#isPastDeadline;
    if (this.#metPromise && !isPastDeadline) {
      this.#continueAsRound();
      return;
    }
    this.#fail(isPastDeadline ? 'TIMED_OUT' : missCode(this.#answers));
  }

  #stale(): void {
    this.context.inFlight.remove(this);
    const { minVersion } = this.operation.options;
    this.operation.onAnswer(staleAnswer(this.#tally.newest, minVersion, this.#receipt()));
  }

  #fail(code: ErrorCode): void {
    this.context.inFlight.remove(this);
    const receipt = this.#receipt();
    this.operation.onAnswer(failure(code, 'none', this.#miss(receipt), receipt));
  }

  #receipt(): Receipt {
    const { repaired, answered, record } = this.#tally;
    return {
      coordinator: this.context.nodeId,
      needed: this.#needed,
      answered,
      replicas: this.route.peers.map(({ nodeId }, slot) =>
        replicaOutcome(nodeId, this.#answers[slot] ?? 'not-asked', hasSlot(repaired, slot), record),
      ),
    };
  }

  #miss(receipt: Receipt): string {
    return describeMiss(this.operation.options, receipt, this.#answers, this.#counted);
  }
}
