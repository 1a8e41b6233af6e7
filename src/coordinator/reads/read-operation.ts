import { reportFailedAssertion, invariant } from '../../core/invariant.js';
import { NO_BYTES } from '../../core/bytes.js';
import { KvError, type ErrorCode } from '../../core/errors.js';
import { buildExpiredResponse, isExpired } from '../../core/records/expiry.js';
import { ReadTally, type ReadStep } from '../../core/quorums/read-tally.js';
import type { Receipt } from '../../core/quorums/receipt.js';
import { hashKey } from '../../core/cluster/key-groups.js';
import {
  countsAsStored,
  hasExpiry,
  isIntact,
  isTombstone,
  versionOf,
} from '../../core/records/record.js';
import { hasSlot, slotBit, type Slots } from '../../core/quorums/slots.js';
import { carriesMissedIntent } from '../../core/transactions/intents/intent.js';
import { MAX_REREADS } from '../../core/load/tuning.js';
import {
  DEFAULT_CALL_OPTIONS,
  type CallOptions,
  type NodeResponse,
} from '../../io/messages/link.js';
import type { ApplyResponse, ApplyCall, ReadResponse, ReadCall } from '../../io/messages/peer.js';
import {
  CORRUPT_RESPONSE,
  buildFailureResponse,
  isRefusedByPromise,
  isStored,
  chooseUnmetLevelCode,
  buildRefusalResponse,
  buildReplicaOutcome,
  buildStaleResponse,
  type SlotResponse,
} from '../responses.js';
import { respondToOperation, type CoordinatorContext } from '../context.js';
import { MEMORY_LIMIT_MESSAGE } from '../in-flight.js';
import type { PeerState } from '../peers/peer-state.js';
import { PlainOperation } from '../plain-operation.js';
import type { Operation } from '../request.js';
import type { TrailingAccept } from '../../replica/paxos/trailing-accepts.js';
import { resolveTarget, type RequestTarget } from '../validation.js';

/**
 * Why a read has no more calls to make:
 *
 * - `respond`: enough replicas have the newest record.
 * - `missed`: the consistency level cannot be met, because too few replicas responded, or too few
 *   stored the repair.
 * - `stale`: no replica has the `minVersion` that the caller requires.
 * - `differ`: the replicas differ, and a LINEARIZABLE read may repair them only in a Paxos round.
 * - `overdue`: all pending calls are overdue, and may never get a response.
 * - `superseded`: a replica ignored the repair, because a Paxos round has stored a newer version
 *   there. That round may have rewritten an older value, so the record that this read found may
 *   never take effect.
 */
type ReadOutcome = 'respond' | 'missed' | 'stale' | 'differ' | 'overdue' | 'superseded';

/**
 * Coordinates the read of one key. {@link ReadTally} counts the responses and decides each next
 * step, and this class carries the step out.
 */
export class ReadOperation extends PlainOperation implements ReadCall, ApplyCall {
  /** Tells replicas that a record from this operation is a repair, and not a new write. */
  readonly source = 'copy';
  /** True while hedged calls are being sent, so that traces can mark them. */
  isHedging = false;
  /** Below a majority, replicas may return the record of a committed stage that is not released. */
  readonly mayGoBack = true;
  readonly #tally: ReadTally;
  /** The slots that were sent a read after the initial ones. */
  #followUpSlots: Slots = 0;
  /**
   * The slots that were sent a repair. The receipt shows the result of the repair for these slots,
   * unless a later read confirms that the replica has the record.
   */
  #repairSlots: Slots = 0;
  /** When a follow-up read or a repair was last sent. Its latency is measured from then. */
  #followUpSentMs: number;
  /**
   * When the last call was sent, by `HedgePolicy.activeTimeMs`. Calls become overdue relative to
   * this time.
   */
  #lastCallMs: number;
  /** Whether a replica refused a read or a repair because of a promised Paxos ballot. */
  #isBlockedByPromise = false;

  constructor(
    context: CoordinatorContext,
    target: RequestTarget,
    startedMs: number,
    /** How many times this read has been restarted. */
    private readonly restarts = 0,
    /**
     * Whether the read needs less than a majority, also of its zone. Replicas then wait only briefly
     * for a stage that has locked the key.
     */
    readonly isBelowMajority = target.needed < target.route.quorum &&
      target.operation.options.level !== 'LOCAL_QUORUM',
  ) {
    super(context, target, startedMs);
    for (let slot = 0; slot < this.peers.length; slot++) this.responses.push('not-asked');
    const { level, minVersion } = target.operation.options;
    const needsAgreement = level === 'LINEARIZABLE';
    this.#tally = new ReadTally(
      target.needed,
      this.#listCallableSlots(),
      minVersion,
      needsAgreement,
    );
    this.#lastCallMs = context.hedging.activeTimeMs(startedMs);
    this.#followUpSentMs = startedMs;
  }

  get bytes(): number {
    return this.key.length;
  }

  /** The record that a repair writes. */
  get record(): Uint8Array {
    return this.#tally.record as Uint8Array;
  }

  /**
   * Sent with a repair: the horizon of the replica that the record came from. With it, the receiver
   * can refuse a record that may have been deleted since.
   */
  get horizon(): Uint8Array {
    return this.#tally.recordHorizon;
  }

  start(): void {
    const { order } = this.#tally;
    if (order.length < this.target.needed) return this.fail('NO_QUORUM');
    this.context.inFlight.add(this);
    // Each read adds to the budget that hedges are paid from.
    this.context.hedging.budget.deposit();
    this.#tally.start();
    for (let i = 0; i < this.target.needed; i++) {
      // Only the preferred replica sends the full record. Headers suffice to compare the others.
      this.#sendRead(order[i] as number, i === 0 ? 'record' : 'header', this.startedMs);
    }
  }

  onRead(slot: number, received: ReadResponse): void {
    const peer = this.peers[slot] as PeerState;
    const sentAtMs = hasSlot(this.#followUpSlots, slot) ? this.#followUpSentMs : this.startedMs;
    peer.recordResponse(peer.reads, received, this.key.length, sentAtMs);
    const response = peer.local || this.#isIntact(received) ? received : CORRUPT_RESPONSE;
    if (!this.isInFlight) return;
    // Count the record against the node's memory limit. `chargeBytes` returns false if it does not
    // fit.
    if (
      response.kind === 'found' &&
      !this.context.inFlight.chargeBytes(this, response.record?.length ?? 0)
    ) {
      this.context.inFlight.remove(this);
      return this.operation.onResponse(
        buildFailureResponse('OVERLOADED', 'none', MEMORY_LIMIT_MESSAGE),
      );
    }
    const countBefore = this.#tally.responseCount;
    this.#isBlockedByPromise ||= isRefusedByPromise(response);
    if (response.kind === 'found')
      this.#tally.onFound(slot, response.header, response.record, response.horizon);
    else if (response.kind === 'absent') this.#tally.onAbsent(slot, response.horizon);
    else this.#tally.onFailed(slot);
    // After a repair, keep the repair's result, unless this read has made the replica count.
    if (!hasSlot(this.#repairSlots, slot) || this.#tally.responseCount > countBefore)
      this.responses[slot] = response;
    this.#proceed();
  }

  /** Handles a replica's response to a repair. */
  onApplied(slot: number, response: ApplyResponse): void {
    const peer = this.peers[slot] as PeerState;
    peer.recordResponse(peer.writes, response, this.#repairBytes, this.#followUpSentMs);
    const wasStored = isStored(response);
    if (wasStored) this.context.counters.repairs++;
    if (!this.isInFlight) return;
    // The replica kept its own record, which has a higher version but may hold an older value.
    if (response.kind === 'kept' && !countsAsStored(response.header, this.record))
      return this.#conclude('superseded');
    this.responses[slot] = response;
    if (wasStored) this.#tally.onRepairStored(slot);
    else
      this.#tally.onRepairRefused(
        slot,
        /* mayStillRead */ response.kind === 'refused' && !isRefusedByPromise(response),
      );
    this.#isBlockedByPromise ||= isRefusedByPromise(response);
    this.#proceed();
  }

  /** Marks the calls that have become overdue, and hedges them. */
  override onTick(nowMs: number): void {
    const tally = this.#tally;
    // `expected` has the slots with a call in flight that is not overdue yet.
    const { expected } = tally;
    for (let slot = 0; slot < this.peers.length; slot++) {
      if (hasSlot(expected, slot) && this.#tryHedge(this.peers[slot] as PeerState, nowMs))
        tally.onOverdue(slot);
    }
    // If a call has just become overdue, the calls that replace it are hedges.
    if (tally.expected !== expected) this.#proceed(/* isHedging */ true);
  }

  #tryHedge(peer: PeerState, nowMs: number): boolean {
    const { hedging } = this.context;
    const sinceMs = this.#lastCallMs;
    if (!this.#tally.isRepairing) return hedging.tryHedge(peer, peer.reads, sinceMs, nowMs);
    if (hedging.tryHedge(peer, peer.writes, sinceMs, nowMs)) return true;
    // Replicas are ordered by how fast they read, so this replica may always be slow to write, and
    // its own write times would delay the hedge. A repair is therefore hedged as early as a read,
    // unless the replica that would take the repair over writes slowly too.
    const { nextRepairSlot } = this.#tally;
    if (nextRepairSlot === -1) return false;
    const { writes } = this.peers[nextRepairSlot] as PeerState;
    if (hedging.activeTimeMs(nowMs) - sinceMs < writes.silenceThresholdMs()) return false;
    return hedging.tryHedge(peer, peer.reads, sinceMs, nowMs);
  }

  cancel(): void {
    this.context.inFlight.remove(this);
    this.operation.onResponse(
      buildFailureResponse('CANCELLED', 'none', 'the caller canceled the read'),
    );
  }

  /**
   * Verifies a record that arrived over the network. Replicas only verify what they read from disk.
   */
  #isIntact(response: ReadResponse): boolean {
    return (
      response.kind !== 'found' ||
      response.record === undefined ||
      isIntact(this.keyHash, response.record)
    );
  }

  get #repairBytes(): number {
    return this.key.length + this.record.length;
  }

  /**
   * Returns the slots that count for the consistency level and can be called, in order of
   * preference.
   */
  #listCallableSlots(): readonly number[] {
    const order = this.target.route.readOrder(this.startedMs);
    for (const slot of order) {
      // The list is copied only if some replica cannot be called.
      if (!this.#canCall(slot)) return order.filter((candidate) => this.#canCall(candidate));
    }
    return order;
  }

  #canCall(slot: number): boolean {
    return (
      hasSlot(this.target.counted, slot) &&
      this.peers[slot]?.unavailableReason(this.startedMs) === undefined
    );
  }

  /**
   * Sends the reads and repairs that the tally requests, and ends the operation if it has a result.
   */
  #proceed(isHedging = false): void {
    const tally = this.#tally;
    // A replica that has lost its data since it responded no longer counts.
    this.discardInvalidatedResponses(tally, wasCalled);
    this.isHedging = isHedging;
    let step = tally.next();
    for (; step.kind === 'ask' || step.kind === 'repair'; step = tally.next())
      this.#executeStep(step);
    this.isHedging = false;
    if (step.kind !== 'wait') this.#conclude(step.kind);
    else if (tally.expected === 0) this.#conclude('overdue');
  }

  /**
   * Responds, fails, restarts the read or hands it to a Paxos round. After `overdue`, it may also
   * do nothing, so that the read keeps waiting.
   */
  #conclude(outcome: ReadOutcome): void {
    if ((outcome === 'respond' || outcome === 'missed') && this.isPastDeadline)
      return this.fail('TIMED_OUT');
    // If fewer replicas had the record, the next read could miss it and return an older value.
    if (outcome === 'respond' && this.#tally.responseCount < this.target.needed) {
      reportFailedAssertion('a read would return a record that too few replicas have');
      return this.fail('INTERNAL');
    }
    const record = outcome === 'respond' ? this.#tally.record : undefined;
    // Most records never expire, and need no reading of the clock.
    const hasExpired =
      record !== undefined && hasExpiry(record) && isExpired(record, this.context.clock.wallMs());
    if (this.#needsRound(outcome, record, hasExpired)) this.#continueAsRound();
    else if (outcome === 'respond') this.#respond(hasExpired);
    else if (outcome === 'missed') this.fail(chooseUnmetLevelCode(this.responses));
    else if (outcome === 'superseded') this.#restart(this.restarts + 1, this.isBelowMajority);
    else if (this.#mayHaveOverlookedStage(outcome))
      this.#restart(this.restarts, /* isBelowMajority */ false);
    else if (outcome === 'stale') this.#respondStale();
    else if (outcome === 'overdue' && this.#givesUpOnMinVersion()) this.#respondStale();
  }

  /** Whether a Paxos round must take over. `record` is the one that the read would return, if any. */
  #needsRound(outcome: ReadOutcome, record: Uint8Array | undefined, hasExpired: boolean): boolean {
    if (outcome === 'differ') return true;
    if (outcome === 'missed' || outcome === 'overdue') return this.#isBlockedByPromise;
    if (outcome === 'superseded') return this.restarts === MAX_REREADS;
    if (record === undefined) return false;
    const { options } = this.operation;
    // The record is a plain write that a replica accepted only because it had missed a
    // transaction's intent on the key. Only a round can tell whether the write takes effect.
    if (carriesMissedIntent(record)) return true;
    if (options.level !== 'LINEARIZABLE') return false;
    // Clocks differ, so a round must decide that a record has expired.
    if (hasExpired) return true;
    // The client has asked for the age of the lock that this key holds. Replicas report that age
    // only when they store the record in a round.
    return options.lockAge && !isTombstone(record);
  }

  /**
   * Whether the read must be repeated to find its `minVersion`. In a read of less than a majority,
   * replicas wait only briefly for an undecided stage, and that stage may hold the version.
   */
  #mayHaveOverlookedStage(outcome: ReadOutcome): boolean {
    if (!this.isBelowMajority) return false;
    // The read is for `kvctl export --salvage`, which must not wait for any transaction.
    if (this.operation.keepsIntent === true) return false;
    return outcome === 'stale' || this.#tally.lacksMinVersion;
  }

  /** Whether a read whose calls are all overdue fails with STALE. By default, it keeps waiting. */
  #givesUpOnMinVersion(): boolean {
    // An internal read (`prefersStale`) fails with STALE if it is waiting only for `minVersion`.
    if (this.operation.prefersStale !== true || !this.#tally.lacksMinVersion) return false;
    // A watch must not skip a version that the local replica holds, so wait for that replica.
    return this.responses[this.peers.findIndex(({ local }) => local)] !== 'pending';
  }

  #executeStep(step: ReadStep & { readonly slot: number }): void {
    const nowMs = this.context.clock.monotonicMs();
    const peer = this.peers[step.slot] as PeerState;
    this.#followUpSentMs = nowMs;
    this.#lastCallMs = this.context.hedging.activeTimeMs(nowMs);
    if (this.isHedging) this.context.counters.hedges++;
    // A call to a silent or suspected replica counts as overdue from the start.
    if (peer.isSilentOrSuspected(nowMs)) this.#tally.onOverdue(step.slot);
    if (step.kind === 'ask') {
      this.#followUpSlots |= slotBit(step.slot);
      this.#sendRead(step.slot, step.part, nowMs);
      return;
    }
    invariant(!this.#tally.needsAgreement, 'a LINEARIZABLE read would repair without a round');
    this.responses[step.slot] = 'pending';
    this.#repairSlots |= slotBit(step.slot);
    peer.recordCallSent(peer.writes, nowMs, this.#repairBytes);
    peer.peer.apply(this, step.slot);
  }

  #sendRead(slot: number, part: 'record' | 'header', nowMs: number): void {
    if (!hasSlot(this.#repairSlots, slot)) this.responses[slot] = 'pending';
    const peer = this.peers[slot] as PeerState;
    peer.recordCallSent(peer.reads, nowMs, this.key.length);
    // If a Paxos accept for the key is still in flight to this replica, read after the accept, to
    // avoid a needless repair. The local replica delays such reads by itself.
    const accept = peer.local ? undefined : peer.trailingAccepts.find(this.keyHash);
    if (accept === undefined) peer.peer.read(this, slot, part);
    else this.#sendReadAfter(accept, slot, part);
  }

  /**
   * Sends the read when the accept has ended. An overdue accept is not awaited any longer, because
   * the read may have no other replica left.
   */
  #sendReadAfter(accept: TrailingAccept, slot: number, part: 'record' | 'header'): void {
    const { peer, writes } = this.peers[slot] as PeerState;
    let isSent = false;
    const send = (): void => {
      if (isSent) return;
      isSent = true;
      cancelTimer();
      peer.read(this, slot, part);
    };
    const cancelTimer = this.context.timers.after(writes.silenceThresholdMs(), send);
    (accept.waiters ??= []).push(send);
  }

  #continueAsRound(): void {
    this.context.inFlight.remove(this);
    this.context.rounds.read(this.target);
  }

  #restart(restarts: number, isBelowMajority: boolean): void {
    const { context, target } = this;
    context.inFlight.remove(this);
    new ReadOperation(
      context,
      target,
      context.clock.monotonicMs(),
      restarts,
      isBelowMajority,
    ).start();
  }

  #respond(hasExpired: boolean): void {
    let { record } = this.#tally;
    this.context.inFlight.remove(this);
    if (record !== undefined) {
      this.context.observe(versionOf(record));
      if (hasExpired) record = buildExpiredResponse(this.key, record);
    }
    respondToOperation(this.context, this.operation, {
      code: undefined,
      outcome: 'none',
      message: '',
      record,
      shadowingHeader: undefined,
      receipt: this.operation.options.receipt ? this.buildReceipt() : undefined,
    });
  }

  #respondStale(): void {
    this.context.inFlight.remove(this);
    const { minVersion } = this.operation.options;
    const { newest } = this.#tally;
    this.operation.onResponse(
      buildStaleResponse(newest && versionOf(newest), minVersion, this.buildReceipt()),
    );
  }

  /** Fails with an error that also says why each unavailable replica was not called. */
  protected override fail(code: ErrorCode): void {
    for (const [slot, peer] of this.peers.entries()) {
      if (this.responses[slot] === 'not-asked')
        this.responses[slot] = peer.unavailableReason(this.startedMs) ?? 'not-asked';
    }
    super.fail(code);
  }

  protected buildReceipt(): Receipt {
    const { repaired, responseCount, record } = this.#tally;
    return {
      coordinator: this.context.nodeId,
      needed: this.target.needed,
      answered: responseCount,
      replicas: this.peers.map(({ nodeId }, slot) =>
        buildReplicaOutcome(
          nodeId,
          this.responses[slot] ?? 'not-asked',
          hasSlot(repaired, slot),
          record,
        ),
      ),
    };
  }
}

/**
 * Whether a replica may have been counted by the tally. Even a replica whose latest call is pending
 * or has failed may have been counted for an earlier response.
 */
function wasCalled(response: SlotResponse): boolean {
  return response !== 'not-asked';
}

/**
 * Starts a read. Returns an error instead if the key's replicas cannot satisfy the consistency
 * level.
 */
export function startRead(
  context: CoordinatorContext,
  operation: Operation,
  nowMs: number,
): KvError | undefined {
  const target = resolveTarget(
    operation,
    hashKey(operation.key, context.keyGroups),
    context.routes(),
  );
  if (target instanceof KvError) return target;
  new ReadOperation(context, target, nowMs).start();
  return undefined;
}

/**
 * Reads a key for the node itself, or for a scan or watch that is already admitted. It bypasses
 * admission control.
 */
export function readKey(
  context: CoordinatorContext,
  {
    level,
    zone,
    traceparent,
    keepsIntent = false,
    prefersStale = true,
  }: Pick<CallOptions, 'level' | 'zone' | 'traceparent'> &
    Pick<Operation, 'keepsIntent' | 'prefersStale'>,
  deadlineMs: number,
  key: Uint8Array,
  minVersion: Uint8Array,
): Promise<NodeResponse> {
  return new Promise((onResponse) => {
    const options = { ...DEFAULT_CALL_OPTIONS, level, zone, traceparent, minVersion };
    const get: Operation = {
      kind: 'get',
      key,
      record: NO_BYTES,
      options,
      fresh: false,
      prefersStale,
      keepsIntent,
      deadlineMs,
      onResponse,
    };
    const rejection = startRead(context, get, context.clock.monotonicMs());
    if (rejection !== undefined) onResponse(buildRefusalResponse(rejection));
  });
}
