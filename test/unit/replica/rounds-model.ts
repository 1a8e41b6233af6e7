// A model of Paxos rounds on one key, which rounds.test.ts drives with random steps. The acceptors
// and tallies are the real ones, and the network is simulated.

import { RESULT_CODES } from '../../../src/core/paxos/dedup-table.js';
import { firstSlots, MAX_SLOTS } from '../../../src/core/quorums/slots.js';
import { horizonVersion, NO_HORIZON } from '../../../src/core/records/horizon.js';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { leasedUntilMs } from '../../../src/core/paxos/ballot-lease.js';
import { decide } from '../../../src/core/paxos/linear-decision.js';
import { compareRecords, decodeRecord, isLeased } from '../../../src/core/records/record.js';
import { AcceptTally, PrepareTally } from '../../../src/core/paxos/round-tally.js';
import { encodeVersion, readVersion, type Version } from '../../../src/core/records/version.js';
import type { ApplyResponse, PrepareResponse } from '../../../src/io/messages/peer.js';
import { applyRecord, buildApplyResponse } from '../../../src/replica/commit/apply.js';
import type { GroupKeyState } from '../../../src/replica/commit/group-key-state.js';
import { HorizonTable } from '../../../src/replica/store/horizon-table.js';
import { PromisedBallots } from '../../../src/replica/paxos/promised-ballots.js';
import { applyCall, bytes } from './fixtures.js';

const KEY = bytes('k');
const KEY_HASH = hashKey(KEY, false);

/** The defects that can be planted in the model. */
export type Defect =
  'none' | 'a crash loses promises' | 'accepts ignore promises' | 'promises count twice';

/** A replica of one key. It decides with the code of src/replica. */
class Acceptor {
  record: Uint8Array | undefined;
  promises = new PromisedBallots(false);

  constructor(readonly defect: Defect) {}

  prepare(ballot: Uint8Array): PrepareResponse {
    const call = {
      key: KEY,
      keyHash: KEY_HASH,
      ballot,
      above: NO_HORIZON,
      known: NO_HORIZON,
      deadlineMs: 0,
      placementVersion: 1,
      traceparent: NO_HORIZON,
      onPrepared: () => {},
    };
    const refusal = this.promises.prepare(call, this.record, NO_HORIZON);
    if (refusal !== undefined) return refusal;
    return this.record === undefined
      ? { kind: 'promised' }
      : { kind: 'promised', record: this.record };
  }

  apply(record: Uint8Array): ApplyResponse {
    const held: GroupKeyState = {
      key: KEY,
      keyHash: KEY_HASH,
      next: undefined,
      stored: this.record,
      failure: undefined,
      winner: undefined,
    };
    const promises =
      this.defect === 'accepts ignore promises' ? new PromisedBallots(false) : this.promises;
    const decided = applyRecord(
      held,
      applyCall(KEY, record, { source: 'accept' }),
      new HorizonTable(),
      promises,
    );
    if (typeof decided === 'object') return decided;
    const answer = buildApplyResponse(held, record);
    if (held.winner !== undefined) {
      this.record = held.winner;
      this.promises.endIfReached(held, held.winner);
    }
    return answer;
  }

  /** The promise is on disk, so it is there after the crash. */
  crash(): void {
    const ballot = this.promises.of(KEY, KEY_HASH);
    this.promises = new PromisedBallots(false);
    if (ballot === undefined || this.defect === 'a crash loses promises') return;
    this.promises.raise(KEY, KEY_HASH, ballot);
  }
}

/** One appended item, as its proposer knows of it. */
export interface Append {
  readonly item: string;
  readonly begunAt: number;
  endedAt: number | undefined;
  /** The list that it wrote, with its item at the end. */
  list: string | undefined;
}

interface Message {
  readonly to: number;
  readonly kind: 'prepare' | 'accept';
  readonly body: Uint8Array;
  readonly answer: (answer: PrepareResponse | ApplyResponse) => void;
}

interface Attempt {
  readonly append: Append;
  readonly id: Version;
  readonly ballot: Version;
  readonly prepared: PrepareTally;
  readonly accepted: AcceptTally;
  record: Uint8Array | undefined;
}

/**
 * Coordinators append items to a list under one key, over a network that loses, delays,
 * duplicates and reorders messages.
 */
export class RoundsModel {
  readonly appends: Append[] = [];
  readonly #acceptors: Acceptor[];
  readonly #needed: number;
  #messages: Message[] = [];
  #step = 0;
  #wallMs = 1_000;
  readonly #attempts = new Map<number, Attempt>();
  readonly #leases = new Map<number, Uint8Array>();
  #lastMs = 1_000;

  constructor(
    acceptors: number,
    readonly defect: Defect = 'none',
  ) {
    this.#acceptors = Array.from({ length: acceptors }, () => new Acceptor(defect));
    this.#needed = Math.floor(acceptors / 2) + 1;
  }

  get messages(): number {
    return this.#messages.length;
  }

  /**
   * The coordinator gives up its present append, and begins another one from the list that it
   * finds.
   */
  begin(coordinator: number, aheadMs: number): void {
    this.#step += 1;
    this.#wallMs += aheadMs;
    const wasInFlight = this.#attempts.has(coordinator);
    // Clocks differ, but no coordinator uses a ballot twice.
    this.#lastMs = Math.max(this.#lastMs + 1, this.#wallMs);
    const append: Append = {
      item: `${this.appends.length}`,
      begunAt: this.#step,
      endedAt: undefined,
      list: undefined,
    };
    this.appends.push(append);
    const ballot = { wallMs: this.#lastMs, logical: 1, writerHi: 0, writerLo: coordinator };
    const attempt: Attempt = {
      append,
      id: { ...ballot, logical: 0 },
      ballot,
      prepared: new PrepareTally(this.#needed),
      accepted: new AcceptTally(this.#needed, firstSlots(MAX_SLOTS)),
      record: undefined,
    };
    this.#attempts.set(coordinator, attempt);
    const leased = this.#leases.get(coordinator);
    this.#leases.delete(coordinator);
    if (leased !== undefined && !wasInFlight && ballot.wallMs < leasedUntilMs(leased)) {
      this.#propose(coordinator, attempt, leased);
      return;
    }
    for (const to of this.#acceptors.keys()) {
      attempt.prepared.recordSent(to);
      const body = encodeVersion(ballot);
      this.#messages.push({
        to,
        kind: 'prepare',
        body,
        answer: (answer) => this.#onPrepared(coordinator, attempt, to, answer as PrepareResponse),
      });
    }
  }

  /** Delivers a message `times` times, and its first answer unless that is lost. */
  deliver(which: number, times: number, isAnswerLost: boolean): void {
    if (this.#messages.length === 0) return;
    this.#step += 1;
    const [message] = this.#messages.splice(which % this.#messages.length, 1) as [Message];
    const acceptor = this.#acceptors[message.to] as Acceptor;
    for (let i = 0; i < times; i++) {
      const answer =
        message.kind === 'prepare' ? acceptor.prepare(message.body) : acceptor.apply(message.body);
      if (!isAnswerLost && i === 0) message.answer(answer);
    }
  }

  lose(which: number): void {
    if (this.#messages.length > 0) this.#messages.splice(which % this.#messages.length, 1);
  }

  /** One replica copies its record to another. */
  copy(from: number, to: number): void {
    const record = this.#acceptors[from % this.#acceptors.length]?.record;
    if (record !== undefined) this.#acceptors[to % this.#acceptors.length]?.apply(record);
  }

  crash(which: number): void {
    this.#acceptors[which % this.#acceptors.length]?.crash();
  }

  /** Delivers all messages. Then one more append must see everything that was ever chosen. */
  finish(): void {
    while (this.#messages.length > 0) this.deliver(0, 1, false);
    for (let tries = 0; tries < 50; tries++) {
      this.begin(9, 1_000);
      while (this.#messages.length > 0) this.deliver(0, 1, false);
      if (this.appends.at(-1)?.endedAt !== undefined) return;
    }
    throw new Error('nothing is chosen though nothing fails');
  }

  /**
   * Describes a violation that users could notice, if there is one. Of any two chosen lists, one
   * must be a prefix of the other. An append that began after another had ended must extend it.
   */
  findViolation(): string | undefined {
    const known = this.appends.filter(({ endedAt }) => endedAt !== undefined);
    for (const a of known) {
      for (const b of known) {
        if (a === b) continue;
        const [listA, listB] = [a.list as string, b.list as string];
        if (!listA.startsWith(listB) && !listB.startsWith(listA)) {
          return `two lists were chosen, [${listA}] and [${listB}]`;
        }
        if ((a.endedAt as number) < b.begunAt && !listB.startsWith(listA)) {
          return `[${listA}] was answered before [${listB}] was begun, and is not in it`;
        }
      }
    }
    return undefined;
  }

  #onPrepared(coordinator: number, attempt: Attempt, slot: number, answer: PrepareResponse): void {
    if (this.#attempts.get(coordinator) !== attempt || attempt.record !== undefined) return;
    const { prepared } = attempt;
    if (answer.kind === 'promised') {
      prepared.recordPromise(slot, answer.record);
      if (this.defect === 'promises count twice') prepared.recordPromise(slot + 10, answer.record);
    } else if (answer.promised === undefined) prepared.recordFailed(slot);
    else prepared.recordPreempted(slot, answer.promised);
    if (prepared.verdict === 'promised') this.#propose(coordinator, attempt, prepared.record);
    if (prepared.preemptedBy !== undefined) {
      // The next ballot must be above it.
      this.#lastMs = Math.max(this.#lastMs, readVersion(prepared.preemptedBy, 0).wallMs);
    }
  }

  #propose(coordinator: number, attempt: Attempt, found: Uint8Array | undefined): void {
    const held = found === undefined ? undefined : decodeRecord(found);
    const before = held === undefined ? '' : `${Buffer.from(held.value).toString()} `;
    const list = before + attempt.append.item;
    const decision = decide(
      { key: KEY, id: attempt.id, change: { kind: 'write', next: { value: bytes(list) } } },
      {
        record: found,
        horizon: horizonVersion(NO_HORIZON),
        ballot: attempt.ballot,
        nowMs: attempt.ballot.wallMs,
        maxAcceptedWallMs: Infinity,
      },
    );
    if (decision.kind !== 'propose' || decision.result.code !== RESULT_CODES.applied) return;
    attempt.append.list = list;
    const { record } = decision;
    attempt.record = record;
    for (const to of this.#acceptors.keys()) {
      attempt.accepted.recordSent(to);
      this.#messages.push({
        to,
        kind: 'accept',
        body: record,
        answer: (answer) => this.#onAccepted(coordinator, attempt, to, answer as ApplyResponse),
      });
    }
  }

  #onAccepted(coordinator: number, attempt: Attempt, slot: number, answer: ApplyResponse): void {
    const { accepted, append, record } = attempt;
    const isTaken =
      answer.kind === 'applied' ||
      (answer.kind === 'kept' && compareRecords(answer.header, record as Uint8Array) === 0);
    if (isTaken) accepted.recordStored(slot);
    else accepted.recordRefused(slot);
    if (accepted.verdict !== 'met' || append.endedAt !== undefined) return;
    // The append has succeeded, even if its coordinator no longer waits for it.
    append.endedAt = this.#step;
    if (this.#attempts.get(coordinator) !== attempt) return;
    this.#attempts.delete(coordinator);
    if (isLeased(record as Uint8Array)) this.#leases.set(coordinator, record as Uint8Array);
  }
}
