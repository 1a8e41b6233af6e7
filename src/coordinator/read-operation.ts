import { invariant } from '../core/invariant.js';
import { NO_BYTES } from '../core/bytes.js';
import { KvError, type ErrorCode } from '../core/errors.js';
import { expiredAnswer, isExpired } from '../core/records/expiry.js';
import { ReadTally, type ReadStep } from '../core/quorums/read-tally.js';
import type { Receipt } from '../core/quorums/receipt.js';
import { hash32 } from '../core/records/hash.js';
import { countsAs, isIntact, isTombstone, versionOf } from '../core/records/record.js';
import { hasSlot, slotBit, type Slots } from '../core/quorums/slots.js';
import { coversIntent } from '../core/transactions/intent.js';
import { MAX_REREADS } from '../core/load/tuning.js';
import { PLAIN, type CallOptions, type NodeAnswer } from '../io/messages/link.js';
import type { ApplyAnswer, ApplyCall, ReadAnswer, ReadCall } from '../io/messages/peer.js';
import {
  CORRUPT,
  failure,
  isPromised,
  isStored,
  missCode,
  refusal,
  replicaOutcome,
  staleAnswer,
  type SlotAnswer,
} from './answers.js';
import { answerWith, type Context } from './context.js';
import { NO_ROOM } from './in-flight.js';
import type { PeerState } from './peer-state.js';
import { PlainOperation } from './plain-operation.js';
import type { Operation } from './request.js';
import type { TrailingAccept } from './trailing-accepts.js';
import { targetOf, type Target } from './validation.js';

/**
 * Coordinates the read of one key. It requests the full record from one replica, and only the
 * header from as many others as the consistency level needs. If they differ, it repairs the stale
 * replicas before it responds. If a read repair is not possible or not sufficient, the read
 * continues as a Paxos round.
 *
 * {@link ReadTally} decides each next step, and this class carries it out. A slot is the index of a
 * replica in `peers`.
 */
export class ReadOperation extends PlainOperation implements ReadCall, ApplyCall {
  /** Tells replicas that a record from this operation is a repair, and not a new write. */
  readonly source = 'copy';
  /** True while hedged calls are being sent, so that traces can mark them. */
  isHedging = false;
  readonly #tally: ReadTally;
  /** The slots that were sent a read after the initial ones. */
  #askedLater: Slots = 0;
  /** When a follow-up read or a repair was last sent. Its latency is measured from then. */
  #askedAgainMs: number;
  /** When the last call was sent, by the clock of {@link Context.hedging}. */
  #waitsSinceMs: number;
  /** Whether a replica refused a read or a repair because of a promised Paxos ballot. */
  #metPromise = false;

  constructor(
    context: Context,
    target: Target,
    startedMs: number,
    /** How many times this read has been restarted. */
    private readonly rereads = 0,
  ) {
    super(context, target, startedMs);
    for (let slot = 0; slot < this.peers.length; slot++) this.answers.push('not-asked');
    const { level, minVersion } = target.operation.options;
    const needsAgreement = level === 'LINEARIZABLE';
    this.#tally = new ReadTally(target.needed, this.#reachable(), minVersion, needsAgreement);
    this.#waitsSinceMs = context.hedging.runningMs(startedMs);
    this.#askedAgainMs = startedMs;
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
    if (order.length < this.target.needed) return this.fail('NO_QUORUM');
    this.context.inFlight.add(this);
    this.context.hedging.budget.deposit();
    this.#tally.start();
    for (let i = 0; i < this.target.needed; i++) {
      this.#ask(order[i] as number, i === 0 ? 'record' : 'header', this.startedMs);
    }
  }

  onRead(slot: number, received: ReadAnswer): void {
    const peer = this.peers[slot] as PeerState;
    const sentAtMs = hasSlot(this.#askedLater, slot) ? this.#askedAgainMs : this.startedMs;
    peer.answered(peer.reads, received, this.key.length, sentAtMs);
    const answer = peer.local || this.#isUndamaged(received) ? received : CORRUPT;
    if (!this.isInFlight) return;
    if (answer.kind === 'found' && !this.context.inFlight.keep(this, answer.record?.length ?? 0)) {
      this.context.inFlight.remove(this);
      return this.operation.onAnswer(failure('OVERLOADED', 'none', NO_ROOM));
    }
    this.answers[slot] = answer;
    this.#metPromise ||= isPromised(answer);
    if (answer.kind === 'found')
      this.#tally.found(slot, answer.header, answer.record, answer.horizon);
    else if (answer.kind === 'absent') this.#tally.absent(slot, answer.horizon);
    else this.#tally.lost(slot);
    this.#proceed();
  }

  onApplied(slot: number, answer: ApplyAnswer): void {
    const peer = this.peers[slot] as PeerState;
    peer.answered(peer.writes, answer, this.#repairBytes, this.#askedAgainMs);
    const wasStored = isStored(answer);
    if (wasStored) this.context.counters.repairs++;
    if (!this.isInFlight) return;
    if (answer.kind === 'kept' && !countsAs(answer.header, this.record)) return this.#restart();
    this.answers[slot] = answer;
    if (wasStored) this.#tally.stored(slot);
    else this.#tally.refused(slot);
    this.#metPromise ||= isPromised(answer);
    this.#proceed();
  }

  /** Marks slow replicas as overdue, and hedges their calls. */
  override onTick(nowMs: number): void {
    const tally = this.#tally;
    const { expected } = tally;
    const kind = tally.isRepairing ? 'writes' : 'reads';
    for (let slot = 0; slot < this.peers.length; slot++) {
      if (!hasSlot(expected, slot)) continue;
      const peer = this.peers[slot] as PeerState;
      if (this.context.hedging.isOverdue(peer, peer[kind], this.#waitsSinceMs, nowMs))
        tally.overdue(slot);
    }
    if (tally.expected !== expected) this.#proceed(true);
  }

  cancel(): void {
    this.context.inFlight.remove(this);
    this.operation.onAnswer(failure('CANCELLED', 'none', 'the caller cancelled the read'));
  }

  /**
   * Verifies a record that arrived over the network. Replicas only verify what they read from disk.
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

  /**
   * Returns the slots that count for the consistency level and can be called, in order of
   * preference.
   */
  #reachable(): readonly number[] {
    const order = this.target.route.readOrder(this.startedMs);
    for (const slot of order) {
      // The list is copied only if some replica cannot be called.
      if (!this.#canAsk(slot)) return order.filter((one) => this.#canAsk(one));
    }
    return order;
  }

  #canAsk(slot: number): boolean {
    return (
      hasSlot(this.target.counted, slot) && this.peers[slot]?.obstacle(this.startedMs) === undefined
    );
  }

  /**
   * Sends the reads and repairs that the tally requests, and ends the operation if it has a result.
   */
  #proceed(isHedging = false): void {
    const tally = this.#tally;
    this.discardLost(tally, wasAsked);
    this.isHedging = isHedging;
    let step = tally.next();
    for (; step.kind === 'ask' || step.kind === 'repair'; step = tally.next()) this.#take(step);
    this.isHedging = false;
    if (step.kind === 'answer') this.#answer();
    else if (step.kind === 'missed') this.#missed();
    else if (step.kind === 'stale') this.#stale();
    else if (step.kind === 'differ') this.#continueAsRound();
    else if (tally.expected === 0) this.#onlyOverdueLeft();
  }

  /** Handles a read whose pending replicas are all overdue, and may never respond. */
  #onlyOverdueLeft(): void {
    if (this.#metPromise) return this.#continueAsRound();
    if (this.operation.prefersStale !== true || !this.#tally.lacksMinVersion) return;
    // A watch must not skip a version that the local replica holds, so wait for that replica.
    const own = this.answers[this.peers.findIndex(({ local }) => local)];
    if (own !== 'pending') this.#stale();
  }

  #take(step: ReadStep & { readonly slot: number }): void {
    const nowMs = this.context.clock.monotonicMs();
    const peer = this.peers[step.slot] as PeerState;
    this.#askedAgainMs = nowMs;
    this.#waitsSinceMs = this.context.hedging.runningMs(nowMs);
    if (this.isHedging) this.context.counters.hedges++;
    if (peer.isAvoided(nowMs)) this.#tally.overdue(step.slot);
    if (step.kind === 'ask') {
      this.#askedLater |= slotBit(step.slot);
      this.#ask(step.slot, step.part, nowMs);
      return;
    }
    invariant(!this.#tally.needsAgreement, 'a LINEARIZABLE read would repair without a round');
    this.answers[step.slot] = 'pending';
    peer.sent(peer.writes, nowMs, this.#repairBytes);
    peer.peer.apply(this, step.slot);
  }

  #ask(slot: number, part: 'record' | 'header', nowMs: number): void {
    this.answers[slot] = 'pending';
    const peer = this.peers[slot] as PeerState;
    peer.sent(peer.reads, nowMs, this.key.length);
    // If a Paxos accept for the key is still in flight to this replica, read after it, to avoid a
    // needless repair.
    const accept = peer.trailingAccepts.find(this.keyHash);
    if (accept === undefined) peer.peer.read(this, slot, part);
    else this.#askAfter(accept, slot, part);
  }

  #askAfter(accept: TrailingAccept, slot: number, part: 'record' | 'header'): void {
    (accept.waiters ??= []).push(() => this.peers[slot]?.peer.read(this, slot, part));
  }

  #continueAsRound(): void {
    this.context.inFlight.remove(this);
    this.context.rounds.read(this.target);
  }

  /**
   * Restarts the read, because a Paxos round has replaced the record that it found, which may never
   * have taken effect.
   */
  #restart(): void {
    if (this.rereads === MAX_REREADS) return this.#continueAsRound();
    const { context, target, rereads } = this;
    context.inFlight.remove(this);
    new ReadOperation(context, target, context.clock.monotonicMs(), rereads + 1).start();
  }

  #answer(): void {
    if (this.isLate) return this.fail('TIMED_OUT');
    // If fewer replicas had the record, the next read could miss it and return an older value.
    if (this.#tally.answered < this.target.needed) return this.fail('INTERNAL');
    let { record } = this.#tally;
    const hasExpired = record !== undefined && isExpired(record, this.context.clock.wallMs());
    if (record !== undefined && needsRound(record, hasExpired, this.operation.options))
      return this.#continueAsRound();
    this.context.inFlight.remove(this);
    if (record !== undefined) {
      this.context.observe(versionOf(record));
      if (hasExpired) record = expiredAnswer(this.key, record);
    }
    answerWith(this.context, this.operation, {
      code: undefined,
      outcome: 'none',
      message: '',
      record,
      shadow: undefined,
      receipt: this.operation.options.receipt ? this.receipt() : undefined,
    });
  }

  #missed(): void {
    if (this.isLate) this.fail('TIMED_OUT');
    else if (this.#metPromise) this.#continueAsRound();
    else this.fail(missCode(this.answers));
  }

  #stale(): void {
    this.context.inFlight.remove(this);
    const { minVersion } = this.operation.options;
    this.operation.onAnswer(staleAnswer(this.#tally.newest, minVersion, this.receipt()));
  }

  /** Adds to the error why each unavailable replica was not called. */
  protected override fail(code: ErrorCode): void {
    for (const [slot, peer] of this.peers.entries()) {
      if (this.answers[slot] === 'not-asked')
        this.answers[slot] = peer.obstacle(this.startedMs) ?? 'not-asked';
    }
    super.fail(code);
  }

  protected receipt(): Receipt {
    const { repaired, answered, record } = this.#tally;
    return {
      coordinator: this.context.nodeId,
      needed: this.target.needed,
      answered,
      replicas: this.peers.map(({ nodeId }, slot) =>
        replicaOutcome(nodeId, this.answers[slot] ?? 'not-asked', hasSlot(repaired, slot), record),
      ),
    };
  }
}

/**
 * A replica whose latest call is pending or has failed may still be counted for an earlier
 * response.
 */
function wasAsked(answer: SlotAnswer): boolean {
  return answer !== 'not-asked';
}

/** Whether returning this record requires a Paxos round, even though enough replicas have it. */
function needsRound(record: Uint8Array, hasExpired: boolean, options: CallOptions): boolean {
  // The record is a plain write on top of a transaction's intent, so it may never take effect.
  if (coversIntent(record)) return true;
  // Clocks differ, so a round must decide that a record has expired. The age of a lock needs a
  // round too, because replicas report it when they store the record.
  return (
    options.level === 'LINEARIZABLE' && (hasExpired || (options.lockAge && !isTombstone(record)))
  );
}

/**
 * Starts a read. Returns an error instead if the key's replicas cannot satisfy the consistency
 * level.
 */
export function startRead(
  context: Context,
  operation: Operation,
  nowMs: number,
): KvError | undefined {
  const target = targetOf(operation, hash32(operation.key), context.routes());
  if (target instanceof KvError) return target;
  new ReadOperation(context, target, nowMs).start();
  return undefined;
}

/**
 * Reads a key for the node itself, or for a scan or watch that is already admitted. It bypasses
 * admission control.
 */
export function readKey(
  context: Context,
  { level, zone, traceparent }: Pick<CallOptions, 'level' | 'zone' | 'traceparent'>,
  deadlineMs: number,
  key: Uint8Array,
  minVersion: Uint8Array,
): Promise<NodeAnswer> {
  return new Promise((onAnswer) => {
    const options = { ...PLAIN, level, zone, traceparent, minVersion };
    const get: Operation = {
      kind: 'get',
      key,
      record: NO_BYTES,
      options,
      fresh: false,
      prefersStale: true,
      deadlineMs,
      onAnswer,
    };
    const refused = startRead(context, get, context.clock.monotonicMs());
    if (refused !== undefined) onAnswer(refusal(refused));
  });
}
