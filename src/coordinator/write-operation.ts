import { invariant } from '../core/invariant.js';
import type { ErrorCode } from '../core/errors.js';
import { compareHorizons, NO_HORIZON } from '../core/records/horizon.js';
import { reachMs } from '../core/clocks/hlc.js';
import type { Receipt } from '../core/quorums/receipt.js';
import { compareRecords, countsAs, VERSION_AT, versionOf } from '../core/records/record.js';
import { readWallMs, VERSION_BYTES } from '../core/records/version.js';
import { WriteTally } from '../core/quorums/write-tally.js';
import { TICK_MS } from '../core/load/tuning.js';
import { SUCCEEDED } from '../io/messages/link.js';
import type { ApplyAnswer, ApplyCall } from '../io/messages/peer.js';
import {
  failure,
  isDiskFull,
  isPromised,
  mayHaveStored,
  missCode,
  replicaOutcome,
  type SlotAnswer,
} from './answers.js';
import type { Context } from './context.js';
import { keepHints } from './keep-hints.js';
import type { PeerState } from './peer-state.js';
import { PlainOperation } from './plain-operation.js';
import type { Target } from './validation.js';

/**
 * Coordinates one write below LINEARIZABLE. The record is sent to all replicas in parallel, and the
 * caller gets a response as soon as the consistency level is met or can no longer be met. The
 * operation then continues until each replica has responded or timed out, so that hints can be
 * stored for those that failed.
 *
 * If Paxos promises or records block the write, it continues as a Paxos round. A slot is the index
 * of a replica in `peers`.
 */
export class WriteOperation extends PlainOperation implements ApplyCall {
  readonly source = 'write';
  readonly horizon = NO_HORIZON;
  readonly record: Uint8Array;
  readonly #tally: WriteTally;
  /** The header of a newer record that a replica holds, which supersedes (shadows) this write. */
  #shadow: Uint8Array | undefined;
  /**
   * The highest version from a faulty clock that a replica holds. It would override the write, so a
   * round must place the write above it.
   */
  #ahead: Uint8Array | undefined;

  constructor(context: Context, target: Target, startedMs: number) {
    super(context, target, startedMs);
    this.record = target.operation.record;
    this.#tally = new WriteTally(target.needed, target.counted);
  }

  get bytes(): number {
    return this.key.length + this.record.length;
  }

  /** All replicas are called at once, so there is nothing to hedge before the deadline. */
  override get needsTicks(): boolean {
    return false;
  }

  /** Sends the record, unless too few replicas can be reached for the level. */
  start(): void {
    const { peers } = this;
    for (let slot = 0; slot < peers.length; slot++) {
      const obstacle = peers[slot]?.obstacle(this.startedMs);
      this.answers.push(obstacle ?? 'pending');
      if (obstacle === undefined) this.#tally.sent(slot);
    }
    if (this.#tally.verdict === 'missed') {
      this.answers.forEach((answer, slot) => {
        if (answer === 'pending') this.answers[slot] = 'not-asked';
      });
      return this.fail('NO_QUORUM', 'none');
    }
    this.context.inFlight.add(this);
    for (let slot = 0; slot < peers.length; slot++) {
      if (this.answers[slot] !== 'pending') continue;
      const peer = peers[slot];
      peer?.sent(peer.writes, this.startedMs, this.bytes);
      peer?.peer.apply(this, slot);
    }
  }

  onApplied(slot: number, answer: ApplyAnswer): void {
    invariant(this.answers[slot] === 'pending', 'a replica answered a write twice, or unasked');
    const tally = this.#tally;
    this.answers[slot] = answer;
    const peer = this.peers[slot] as PeerState;
    peer.answered(peer.writes, answer, this.bytes, this.startedMs);
    switch (answer.kind) {
      case 'applied':
        tally.stored(slot);
        break;
      // The replica kept its own record, which is at least as new as the write.
      case 'kept':
        if (this.#isAhead(answer.header)) {
          const version = answer.header.subarray(VERSION_AT, VERSION_AT + VERSION_BYTES);
          if (this.#ahead === undefined || compareHorizons(version, this.#ahead) > 0) {
            this.#ahead = version;
          }
        }
        if (this.#needsRound(answer)) {
          tally.refused(slot);
          break;
        }
        tally.stored(slot);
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
    if (this.isInFlight) this.#decide();
    if (this.isInFlight && this.#needsRound(answer)) this.#roundIfStalled();
    if (tally.complete) keepHints(this.context, this.key, this.peers, this.answers);
  }

  cancel(): void {
    this.context.inFlight.remove(this);
    this.operation.onAnswer(
      failure('CANCELLED', this.#tally.outcome, 'the caller cancelled the write'),
    );
  }

  #decide(): void {
    const { answers } = this;
    this.discardLost(this.#tally);
    const verdict = this.#tally.verdict;
    if (verdict === 'pending') return;
    if (this.isLate) this.fail('TIMED_OUT');
    else if (verdict === 'met' && this.#ahead === undefined) this.#succeed();
    else if (verdict === 'met' || answers.some((answer) => this.#needsRound(answer)))
      this.#continueAsRound();
    else if (!this.#mayAllBeFull) this.fail(missCode(answers));
  }

  /**
   * Whether to wait for the remaining replicas before failing. Disks often fill up together, and if
   * all replicas refuse, the client can be told that the write had no effect.
   */
  get #mayAllBeFull(): boolean {
    return !this.#tally.complete && this.#tally.answered === 0 && this.answers.some(isDiskFull);
  }

  /**
   * Handles a write that one replica blocked, but that the pending replicas could still complete.
   * If those are unresponsive, only a Paxos round can finish it. This is rare, so it polls with a
   * timer of its own.
   */
  #roundIfStalled(): void {
    this.context.timers.after(TICK_MS, () => {
      if (!this.isInFlight) return;
      const nowMs = this.context.clock.monotonicMs();
      const isExpected = (peer: PeerState, slot: number): boolean =>
        this.answers[slot] === 'pending' && !peer.isAvoided(nowMs);
      if (this.peers.some(isExpected) || this.isLate) this.#roundIfStalled();
      else this.#continueAsRound();
    });
  }

  #succeed(): void {
    invariant(this.#tally.answered >= this.target.needed, 'too few replicas have a write');
    this.context.inFlight.remove(this);
    const shadow = this.#shadow;
    if (shadow !== undefined) this.context.observe(versionOf(shadow));
    const receipt = this.operation.options.receipt ? this.receipt() : undefined;
    const isBare = shadow === undefined && receipt === undefined;
    this.operation.onAnswer(isBare ? SUCCEEDED : { ...SUCCEEDED, shadow, receipt });
  }

  /**
   * Whether a replica did not store the write, but a Paxos round could. Either the replica has
   * promised a ballot, or its record comes from a round or a faulty clock. Such a record may hold
   * an older value under a higher version.
   */
  #needsRound(answer: SlotAnswer): boolean {
    if (typeof answer === 'string') return false;
    if (answer.kind !== 'kept') return isPromised(answer);
    return this.#isAhead(answer.header) || !countsAs(answer.header, this.record);
  }

  /** Whether a record's version is further ahead of this node's clock than the tolerated skew. */
  #isAhead(header: Uint8Array): boolean {
    const { clock, maxDriftMs } = this.context;
    return readWallMs(header, VERSION_AT) > reachMs(clock.wallMs(), maxDriftMs);
  }

  /**
   * Continues the write as a Paxos round, which proposes the record unless the key has a newer
   * change.
   */
  #continueAsRound(): void {
    this.context.inFlight.remove(this);
    this.context.rounds.write(this.target, this.#tally.outcome, this.#ahead);
  }

  protected override fail(code: ErrorCode, outcome = this.#tally.outcome): void {
    invariant(
      outcome !== 'none' || !this.answers.some(mayHaveStored),
      'a write that may be on disk would be reported as having no effect',
    );
    super.fail(code, outcome);
  }

  protected receipt(): Receipt {
    const { needed, answered } = this.#tally;
    return {
      coordinator: this.context.nodeId,
      needed,
      answered,
      replicas: this.peers.map(({ nodeId }, slot) =>
        replicaOutcome(nodeId, this.answers[slot] ?? 'not-asked', false, this.record),
      ),
      ...(this.#shadow === undefined ? {} : { shadowedBy: versionOf(this.#shadow) }),
    };
  }
}
