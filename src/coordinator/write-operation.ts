import type { ErrorCode } from '../core/errors.js';
import { compareHorizons, NO_HORIZON } from '../core/records/horizon.js';
import { reachMs } from '../core/clocks/hlc.js';
import type { Receipt } from '../core/quorums/receipt.js';
import { compareRecords, countsAs, VERSION_AT, versionOf } from '../core/records/record.js';
import { readWallMs, VERSION_BYTES } from '../core/records/version.js';
import { WriteTally } from '../core/quorums/write-tally.js';
import { SUCCEEDED } from '../io/link.js';
import { isReplicaFailure, type ApplyAnswer, type ApplyCall } from '../io/peer.js';
import {
  describeMiss,
  EARLIER_INCARNATION,
  failure,
  isPromised,
  missCode,
  replicaOutcome,
  type SlotAnswer,
} from './answers.js';
import type { Context } from './context.js';
import { keepHints } from './keep-hints.js';
import type { Level } from './validation.js';
import { UnderWay } from './in-flight.js';
import type { Operation } from './request.js';
import type { Route } from './routes.js';

/**
 * One write. The record goes to all replicas of the key at once. The caller is answered as soon as
 * the level is met or can't be met any more. The object is the call that all replicas get. It
 * continues after answering the caller, until each replica has answered or timed out, so that hints
 * can be kept for those that failed.
 */
export class WriteOperation extends UnderWay implements ApplyCall {
  readonly source = 'write';
  readonly horizon = NO_HORIZON;
  readonly key: Uint8Array;
  readonly record: Uint8Array;
  readonly deadlineMs: number;
  readonly traceparent: Uint8Array;
  readonly placementVersion: number;
  readonly #tally: WriteTally;
  /** The answers by slot. */
  readonly #answers: SlotAnswer[] = [];
  /** The header of a newer record that a replica holds, which hides this write. */
  #shadow: Uint8Array | undefined;
  /**
   * The highest version from a wrong clock that a replica holds. It would replace the write on all
   * replicas.
   */
  #ahead: Uint8Array | undefined;
  readonly #incarnationsVersion: number;

  constructor(
    private readonly context: Context,
    private readonly operation: Operation,
    readonly keyHash: number,
    private readonly route: Route,
    private readonly level: Level,
    private readonly startedMs: number,
  ) {
    super();
    this.key = operation.key;
    this.record = operation.record;
    this.deadlineMs = operation.deadlineMs;
    this.traceparent = operation.options.traceparent;
    this.placementVersion = route.placementVersion;
    this.#tally = new WriteTally(level.needed, level.counted);
    this.#incarnationsVersion = context.incarnations.version;
  }

  get bytes(): number {
    return this.key.length + this.record.length;
  }

  /** All replicas are asked at once, so there is nothing to do before the deadline. */
  override get needsTicks(): boolean {
    return false;
  }

  /**
   * Sends the record. If too few replicas can be reached for the level, it refuses without sending
   * anything.
   */
  start(): void {
    const { peers } = this.route;
    for (let slot = 0; slot < peers.length; slot++) {
      const obstacle = peers[slot]?.obstacle(this.startedMs);
      this.#answers.push(obstacle ?? 'pending');
      if (obstacle === undefined) this.#tally.sent(slot);
    }
    if (this.#tally.verdict === 'missed') {
      this.#answers.forEach((answer, slot) => {
        if (answer === 'pending') this.#answers[slot] = 'not-asked';
      });
      const receipt = this.#receipt();
      this.operation.onAnswer(failure('NO_QUORUM', 'none', this.#miss(receipt), receipt));
      return;
    }
    this.context.inFlight.add(this);
    for (let slot = 0; slot < peers.length; slot++) {
      if (this.#answers[slot] !== 'pending') continue;
      const peer = peers[slot];
      peer?.sent(this.startedMs, this.bytes);
      peer?.peer.apply(this, slot);
    }
  }

  onApplied(slot: number, answer: ApplyAnswer): void {
    const tally = this.#tally;
    this.#answers[slot] = answer;
    this.route.peers[slot]?.answered(answer, this.bytes, this.startedMs);
    switch (answer.kind) {
      case 'applied':
        tally.took(slot);
        break;
      case 'kept':
        if (this.#isAhead(answer.header)) {
          const version = answer.header.subarray(VERSION_AT, VERSION_AT + VERSION_BYTES);
          if (this.#ahead === undefined || compareHorizons(version, this.#ahead) > 0) {
            this.#ahead = version;
          }
        }
        if (this.#metRound(answer)) {
          tally.refused(slot);
          break;
        }
        tally.took(slot);
        if (compareRecords(answer.header, this.#shadow ?? this.record) > 0) {
          this.#shadow = answer.header;
        }
        break;
      case 'failed':
        tally.failed(slot);
        break;
      case 'refused':
      case 'unreachable':
        tally.refused(slot);
        break;
    }
    if (this.isUnderWay) this.#decide();
    if (tally.complete) keepHints(this.context, this.key, this.route.peers, this.#answers);
  }

  expire(): void {
    this.#fail('TIMED_OUT');
  }

  cancel(): void {
    this.context.inFlight.remove(this);
    this.operation.onAnswer(
      failure('CANCELLED', this.#tally.outcome, 'the caller cancelled the write'),
    );
  }

  serves(operation: object): boolean {
    return operation === this.operation;
  }

  #decide(): void {
    if (this.context.incarnations.version !== this.#incarnationsVersion)
      this.#discardEarlierIncarnations();
    const verdict = this.#tally.verdict;
    if (verdict === 'pending') return;
    const isPastDeadline = this.context.clock.monotonicMs() >= this.deadlineMs;
    if (verdict === 'missed') {
      if (!isPastDeadline && this.#answers.some((answer) => this.#metRound(answer)))
        this.#continueAsRound();
      else this.#fail(isPastDeadline ? 'TIMED_OUT' : missCode(this.#answers));
      return;
    }
    // A replica that repairs a damaged record waits out this deadline. After that it assumes that
    // no coordinator counts its earlier answers (maintenance/record-repair.ts).
    if (isPastDeadline) {
      this.#fail('TIMED_OUT');
      return;
    }
    if (this.#ahead !== undefined) {
      this.#continueAsRound();
      return;
    }
    this.context.inFlight.remove(this);
    const shadow = this.#shadow;
    if (shadow !== undefined) this.context.observe(versionOf(shadow));
    if (shadow === undefined && !this.operation.options.receipt) {
      this.operation.onAnswer(SUCCEEDED);
      return;
    }
    const receipt = this.operation.options.receipt ? this.#receipt() : undefined;
    this.operation.onAnswer({ ...SUCCEEDED, shadow, receipt });
  }

  /**
   * Whether a replica did not take the write, but a round could still succeed. That is so if the
   * replica has made a promise, or holds a record that a round stored or that has a version from a
   * wrong clock. Such a record may hold an older value under a higher version.
   */
  #metRound(answer: SlotAnswer): boolean {
    if (typeof answer === 'string') return false;
    if (answer.kind !== 'kept') return isPromised(answer);
    return this.#isAhead(answer.header) || !countsAs(answer.header, this.record);
  }

  #isAhead(header: Uint8Array): boolean {
    const { clock, maxDriftMs } = this.context;
    return readWallMs(header, VERSION_AT) > reachMs(clock.wallMs(), maxDriftMs);
  }

  /** Continues the write as a round, which proposes the record if no newer change is there. */
  #continueAsRound(): void {
    const { inFlight, rounds } = this.context;
    inFlight.remove(this);
    const { operation, keyHash, route, level } = this;
    rounds.write(operation, keyHash, route, level, this.#tally.outcome, this.#ahead);
  }

  /**
   * Drops the answers of replicas that have lost data since this write began: they may have
   * answered before the loss.
   */
  #discardEarlierIncarnations(): void {
    for (const [slot, { nodeId }] of this.route.peers.entries()) {
      if (this.context.incarnations.changedAt(nodeId) <= this.#incarnationsVersion) continue;
      const answer = this.#answers[slot] as SlotAnswer;
      if (answer === 'pending' || answer === 'not-asked') continue;
      this.#tally.discard(slot);
      if (!isReplicaFailure(answer)) this.#answers[slot] = EARLIER_INCARNATION;
    }
  }

  #fail(code: ErrorCode): void {
    this.context.inFlight.remove(this);
    const receipt = this.#receipt();
    this.operation.onAnswer(failure(code, this.#tally.outcome, this.#miss(receipt), receipt));
  }

  #receipt(): Receipt {
    const { needed, answered } = this.#tally;
    return {
      coordinator: this.context.nodeId,
      needed,
      answered,
      replicas: this.route.peers.map(({ nodeId }, slot) =>
        replicaOutcome(nodeId, this.#answers[slot] ?? 'not-asked', false, this.record),
      ),
      ...(this.#shadow === undefined ? {} : { shadowedBy: versionOf(this.#shadow) }),
    };
  }

  #miss(receipt: Receipt): string {
    return describeMiss(this.operation.options, receipt, this.#answers, this.#tally.counted);
  }
}
