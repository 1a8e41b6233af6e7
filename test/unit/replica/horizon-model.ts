// A randomized model of tombstone garbage collection for one key. Anything may happen in any order:
// writes arrive late or twice, copies arrive much later, reads repair, two leaders advance the
// horizon at once, replicas crash between any two steps, and messages are lost.
//
// The replicas decide with the real `applyRecord`, `Horizons` and `ReadTally`. The network, the
// disk and the comparison of trees are simulated. horizon-laws.test.ts runs the model.

import {
  compareHorizons,
  isAtOrBelow,
  isHidden,
  NO_HORIZON,
} from '../../../src/core/records/horizon.js';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { partitionOf } from '../../../src/core/cluster/placement.js';
import { ReadTally } from '../../../src/core/quorums/read-tally.js';
import {
  compareRecords,
  encodeRecord,
  headerOf,
  isTombstone,
  VERSION_OFFSET,
} from '../../../src/core/records/record.js';
import { encodeVersion, VERSION_BYTES, type Version } from '../../../src/core/records/version.js';
import { silentLog } from '../../../src/io/ports/log.js';
import type { ApplySource, Peer, ReplicaFailure } from '../../../src/io/messages/peer.js';
import type { StoreBatch } from '../../../src/io/ports/store.js';
import { HorizonVote } from '../../../src/maintenance/tombstones/horizon-vote.js';
import {
  findKeyDifferences,
  type ListedKeys,
} from '../../../src/maintenance/anti-entropy/key-difference.js';
import { buildApplyResponse, applyRecord } from '../../../src/replica/commit/apply.js';
import type { GroupKeyState } from '../../../src/replica/commit/group-key-state.js';
import type { RpcHandlers } from '../../../src/replica/rpc-dispatcher.js';
import { HorizonTable } from '../../../src/replica/store/horizon-table.js';
import { StageTable } from '../../../src/replica/stages/stage-table.js';
import { PromisedBallots } from '../../../src/replica/paxos/promised-ballots.js';
import { Horizons, type HorizonsOptions } from '../../../src/replica/tombstones/horizons.js';
import { seededRandom } from '../../support/seeded-random.js';
import { applyCall } from './fixtures.js';

/** The defects that can be planted in the model, to show that its checks find them. */
export interface Defects {
  /** Tombstones are dropped when a horizon is promised, not when it is committed. */
  readonly dropsPromised?: boolean;
  /** A horizon is committed without a comparison. */
  readonly skipsComparison?: boolean;
  /** Copies that arrived since the comparison are ignored. */
  readonly ignoresChangeCounts?: boolean;
  /** A horizon is committed though not all replicas have sealed it. */
  readonly sealsAlone?: boolean;
  /** Horizons are kept in memory only. */
  readonly forgetsHorizons?: boolean;
  /** Copies are accepted whatever horizon their sender has committed. */
  readonly takesAnyCopy?: boolean;
  /** Writes below the promised horizon are accepted. */
  readonly takesLateWrites?: boolean;
  /** In reads, a record that a horizon hides wins over absence. */
  readonly readsTombstonesBack?: boolean;
}

const KEY = Buffer.from('k');
const KEY_HASH = hashKey(KEY, false);
const PARTITION = partitionOf(KEY_HASH);
/** With more writes, a deleted value that comes back is soon hidden by a newer one. */
const MAX_WRITES = 4;
const LOST: ReplicaFailure = { kind: 'failed', code: 'UNAVAILABLE', message: 'lost' };

/** A message or a task in progress. It happens when it is chosen, or is lost. */
interface PendingEvent {
  readonly happen: () => void;
  readonly lose: () => void;
}

class ModelReplica {
  stored: Uint8Array | undefined;
  table = new HorizonTable();
  horizons: Horizons;
  incarnation = 0;
  readonly #entries = new Map<string, Uint8Array>();

  constructor(
    readonly nodeId: string,
    private readonly model: HorizonModel,
  ) {
    this.horizons = this.#open();
  }

  get committed(): Uint8Array {
    return this.table.of(PARTITION).committed;
  }

  /** What a read sees. */
  get visible(): Uint8Array | undefined {
    return this.stored === undefined || isHidden(this.stored, this.committed)
      ? undefined
      : this.stored;
  }

  crash(): void {
    this.incarnation += 1;
    this.horizons = this.#open();
  }

  apply(source: ApplySource, record: Uint8Array, horizon: Uint8Array): 'took' | 'refused' {
    const { defects } = this.model;
    const call = applyCall(KEY, record, { source, horizon });
    const keyState: GroupKeyState = {
      key: KEY,
      keyHash: KEY_HASH,
      next: undefined,
      stored: this.stored,
      failure: undefined,
      winner: undefined,
    };
    const ignoresHorizons = source === 'copy' ? defects.takesAnyCopy : defects.takesLateWrites;
    const decided = applyRecord(
      keyState,
      call,
      ignoresHorizons === true ? new HorizonTable() : this.table,
      new PromisedBallots(false),
    );
    if (typeof decided === 'object') return 'refused';
    if (ignoresHorizons === true && decided === 'taken') this.table.onWriteAccepted(call);
    buildApplyResponse(keyState, record);
    this.stored = keyState.winner ?? keyState.stored;
    return 'took';
  }

  /** Removes hidden records, as the background work does after a commit. */
  drop(): void {
    const { promised, committed } = this.table.of(PARTITION);
    const horizon = this.model.defects.dropsPromised === true ? promised : committed;
    if (this.stored !== undefined && isHidden(this.stored, horizon)) this.stored = undefined;
  }

  listed(): ListedKeys {
    const { visible, committed } = this;
    const keys = visible === undefined ? [] : [KEY];
    const headers = visible === undefined ? [] : [headerOf(visible)];
    return { keys, headers, corrupt: [], committed };
  }

  #open(): Horizons {
    const { incarnation, model } = this;
    const stored = [...this.#entries.values()][0];
    this.table = new HorizonTable([], 1_000 * incarnation);
    if (stored !== undefined && model.defects.forgetsHorizons !== true) {
      this.table.set(PARTITION, model.stateIn(stored));
    }
    const commit = {
      addToNextBatch: (fill: (batch: StoreBatch) => void) =>
        new Promise<void>((resolve) => {
          model.later(() => {
            if (incarnation !== this.incarnation) return;
            const put = (key: Uint8Array, value: Uint8Array): void => {
              this.#entries.set(Buffer.from(key).toString('hex'), value);
            };
            fill({ put } as unknown as StoreBatch);
            resolve();
          });
        }),
    };
    const known = { trees: { ready: true, dropTimes: () => ({ earliestMs: Infinity }) } };
    const corrupt = { list: () => [], repaired: 0 };
    return new Horizons({
      table: this.table,
      promises: new PromisedBallots(false),
      commit,
      known: { ...known, corrupt, stages: new StageTable(), indexLoader: { isLoading: false } },
      clock: { wallMs: () => 1e9, monotonicMs: () => 0 },
      log: silentLog,
      horizonLagMs: 0,
    } as unknown as HorizonsOptions);
  }
}

export class HorizonModel {
  readonly replicas: readonly ModelReplica[];
  /** The violations that users could have noticed. */
  readonly violations: string[] = [];
  /** Counts what has happened, to show that a run was not empty. */
  readonly done = { commits: 0, reads: 0, absentByHorizon: 0 };
  readonly #random;
  /**
   * The weight of each kind of event. The weights differ between runs, so that extreme mixes occur
   * too.
   */
  readonly mix;
  readonly #majority: number;
  #pending: PendingEvent[] = [];
  /** Messages that arrive much later than the others. */
  #delayed: PendingEvent[] = [];
  #nowMs = 10;
  /** Every version at which the key was deleted. */
  readonly #deletes: Uint8Array[] = [];
  /** The newest version that a majority has acknowledged, or that was read from one. */
  #acknowledged: Uint8Array = NO_HORIZON;
  #votes = 0;
  #writes = 0;

  constructor(
    seed: number,
    replicas: number,
    readonly defects: Defects = {},
  ) {
    this.#random = seededRandom(seed);
    const weight = (): number => this.#pick([0.1, 0.5, 1.5]);
    this.mix = {
      late: weight(),
      write: weight(),
      read: weight(),
      copy: weight(),
      crash: this.#pick([0, 0.1, 0.3]),
      slow: this.#pick([0.02, 0.2, 0.5]),
    };
    this.#majority = Math.floor(replicas / 2) + 1;
    this.replicas = Array.from({ length: replicas }, (_, i) => new ModelReplica(`n${i + 1}`, this));
  }

  /** Runs this many random steps, or until a violation is found. */
  async run(steps: number): Promise<void> {
    for (let i = 0; i < steps && this.violations.length === 0; i++) {
      this.#nowMs += 1;
      this.#step();
      await runPromises();
    }
  }

  /**
   * Delivers all messages, copies the record to all replicas, and moves the horizon once more.
   * All replicas must then be equal.
   */
  async heal(): Promise<void> {
    for (let round = 0; round < 6; round++) {
      for (const from of this.replicas) for (const to of this.replicas) this.#copy(from, to);
      await this.#drain();
    }
    this.#nowMs += 10;
    this.#votes = 0;
    this.#vote(this.replicas[0] as ModelReplica);
    await this.#drain();
    for (const replica of this.replicas) replica.drop();
    const [first, ...others] = this.replicas.map(({ stored }) => stored);
    for (const [i, other] of others.entries()) {
      const isSame =
        first === undefined || other === undefined
          ? first === other
          : compareRecords(first, other) === 0;
      if (!isSame) this.violations.push(`n1 and n${i + 2} differ for ever`);
    }
    if (first !== undefined && compareHorizons(versionIn(first), this.#acknowledged) < 0) {
      this.violations.push('what is left is older than what was acknowledged');
    }
    if (first === undefined && !this.#isDeleted(this.#acknowledged)) {
      this.violations.push('what was acknowledged is gone');
    }
  }

  later(happen: () => void, lose: () => void = () => {}): void {
    this.#pending.push({ happen, lose });
  }

  /** Sends a record to a replica. It may arrive very late. */
  #send(happen: () => void): void {
    const slow = this.#random.fraction() < this.mix.slow;
    (slow ? this.#delayed : this.#pending).push({ happen, lose: () => {} });
  }

  /**
   * Decodes an entry of `encodeHorizonEntry`: a checksum of 4 bytes, then the promised, the
   * sealed and the committed horizon.
   */
  stateIn(entry: Uint8Array): ReturnType<HorizonTable['of']> {
    const at = (from: number): Uint8Array => {
      const horizon = entry.slice(4 + from, 4 + from + VERSION_BYTES);
      return horizon.every((byte) => byte === 0) ? NO_HORIZON : horizon;
    };
    return { promised: at(0), sealed: at(16), committed: at(32) };
  }

  /** Usually runs or loses a pending event. Otherwise starts a new event, chosen by `mix`. */
  #step(): void {
    const { length } = this.#pending;
    if (length > 0 && this.#randomBelow(length < 10 ? 8 : 16) !== 0) {
      const [task] = this.#pending.splice(this.#randomBelow(length), 1) as [PendingEvent];
      if (this.#randomBelow(60) === 0) task.lose();
      else task.happen();
      return;
    }
    const replica = this.#pick(this.replicas);
    const { mix } = this;
    let choice =
      this.#random.fraction() * (mix.late + mix.write + mix.read + mix.copy + mix.crash + 2);
    if ((choice -= mix.late) < 0) {
      this.#pending.push(...this.#delayed.splice(this.#randomBelow(this.#delayed.length), 1));
    } else if ((choice -= mix.write) < 0) {
      if (this.#writes < MAX_WRITES) this.#write(this.#randomBelow(2) === 0);
    } else if ((choice -= mix.read) < 0) void this.#read();
    else if ((choice -= mix.copy) < 0) this.#copy(replica, this.#pick(this.replicas));
    else if ((choice -= mix.crash) < 0) replica.crash();
    else if (choice < 1) replica.drop();
    else if (this.#votes === 0 || (this.#votes === 1 && this.#randomBelow(5) === 0))
      this.#vote(replica);
  }

  /** Delivers all messages, late ones included. */
  async #drain(): Promise<void> {
    do {
      this.#pending.push(...this.#delayed.splice(0));
      this.#pending.shift()?.happen();
      await runPromises();
      if (this.#pending.length === 0) await new Promise(setImmediate);
    } while (this.#pending.length + this.#delayed.length > 0);
  }

  /** Sends a write to all replicas. Each message may arrive twice, and very late. */
  #write(tombstone: boolean): void {
    this.#writes += 1;
    const record = recordAt(this.#nowMs, tombstone);
    if (tombstone) this.#deletes.push(versionIn(record));
    const took = new Set<ModelReplica>();
    for (const replica of this.replicas) {
      for (let i = this.#randomBelow(4) === 0 ? 2 : 1; i > 0; i--) {
        this.#send(() => {
          if (replica.apply('write', record, NO_HORIZON) === 'took') took.add(replica);
          if (took.size >= this.#majority) this.#raiseAcknowledged(versionIn(record));
        });
      }
    }
  }

  #copy(from: ModelReplica, to: ModelReplica): void {
    const { visible, committed } = from;
    if (visible === undefined || from === to) return;
    this.#send(() => void to.apply('copy', visible, committed));
  }

  async #read(): Promise<void> {
    const acknowledged = this.#acknowledged;
    const order = shuffled(this.replicas.length, () => this.#random.fraction() < 0.5);
    const tally = new ReadTally(this.#majority, order, NO_HORIZON);
    let isDone = false;
    const ask = (slot: number, part: 'record' | 'header'): void => {
      const answer = (): void => {
        const { visible, committed } = this.replicas[slot] as ModelReplica;
        const shown = this.defects.readsTombstonesBack === true ? NO_HORIZON : committed;
        const horizon = shown.length === 0 ? undefined : shown;
        if (visible === undefined) tally.onAbsent(slot, horizon);
        else
          tally.onFound(slot, headerOf(visible), part === 'record' ? visible : undefined, horizon);
        proceed();
      };
      this.later(answer, () => {
        tally.onFailed(slot);
        proceed();
      });
    };
    const repair = (slot: number): void => {
      const record = tally.record as Uint8Array;
      const horizon = tally.recordHorizon;
      this.later(
        () => {
          const decided = (this.replicas[slot] as ModelReplica).apply('copy', record, horizon);
          if (decided === 'took') tally.onRepairStored(slot);
          else tally.onRepairRefused(slot);
          proceed();
        },
        () => {
          tally.onRepairRefused(slot);
          proceed();
        },
      );
    };
    const proceed = (): void => {
      while (!isDone) {
        const step = tally.next();
        if (step.kind === 'wait') return;
        if (step.kind === 'ask') ask(step.slot, step.part);
        else if (step.kind === 'repair') repair(step.slot);
        else {
          isDone = true;
          if (step.kind === 'respond') this.#answered(tally.record, acknowledged);
        }
      }
    };
    tally.start();
    for (const [i, slot] of order.slice(0, this.#majority).entries()) {
      ask(slot, i === 0 ? 'record' : 'header');
    }
  }

  /** Checks that no read returns less than what was acknowledged or read before it began. */
  #answered(record: Uint8Array | undefined, acknowledged: Uint8Array): void {
    this.done.reads += 1;
    if (record === undefined) {
      if (acknowledged.length > 0) this.done.absentByHorizon += 1;
      if (!this.#isDeleted(acknowledged)) {
        this.violations.push(`absent was read, though ${nameOf(acknowledged)} was there`);
      }
      return;
    }
    if (compareHorizons(versionIn(record), acknowledged) < 0) {
      if (isTombstone(record) && this.#isDeleted(acknowledged)) return;
      this.violations.push(`${nameOf(versionIn(record))} was read after ${nameOf(acknowledged)}`);
    }
    this.#raiseAcknowledged(versionIn(record));
  }

  /** Whether the key has been deleted at or above this version. */
  #isDeleted(version: Uint8Array): boolean {
    return (
      version.length === 0 ||
      this.#deletes.some((deleted) => compareHorizons(deleted, version) >= 0)
    );
  }

  #raiseAcknowledged(version: Uint8Array): void {
    if (compareHorizons(version, this.#acknowledged) > 0) this.#acknowledged = version;
  }

  /** Starts an attempt of `leader` to advance the horizon to a recent time. */
  #vote(leader: ModelReplica): void {
    this.#votes += 1;
    const { incarnation } = leader;
    const wallMs = this.#nowMs - 1 - this.#randomBelow(8);
    const horizon = encodeVersion(versionAt(wallMs, 100 + this.#randomBelow(1_000_000)));
    const peers = this.replicas.map((replica) => this.#peerTo(replica));
    const vote = new HorizonVote(PARTITION, horizon, peers, {
      wallMs: () => 0,
      monotonicMs: () => 0,
    });
    const isAlive = (): boolean => leader.incarnation === incarnation;
    this.#lead(vote, leader, horizon, isAlive)
      .catch(() => {})
      .finally(() => {
        this.#votes -= 1;
      });
  }

  async #lead(
    vote: HorizonVote,
    leader: ModelReplica,
    horizon: Uint8Array,
    isAlive: () => boolean,
  ): Promise<void> {
    for (let i = 0; i < 3 && isAlive(); i++) {
      await vote.promise();
      let isClean = true;
      for (const other of this.replicas) {
        if (other === leader || this.defects.skipsComparison === true || !isAlive()) continue;
        isClean = (await this.#compare(leader, other, horizon)) && isClean;
      }
      if (!isClean) continue;
      if (!isAlive()) return;
      await vote.seal().catch(async (error: unknown) => {
        if (this.defects.sealsAlone !== true || !isAlive()) throw error;
        // An invariant of the vote prevents this defect, so the commit is sent directly.
        const request = { partition: PARTITION, horizon, promised: horizon, placementVersion: 1 };
        await Promise.all(
          vote.replicas.map((peer) => peer.callRpc('commit-horizon', request, Infinity)),
        );
        throw error;
      });
      if (!isAlive()) return;
      await vote.commit();
      this.done.commits += 1;
      return;
    }
  }

  /** Compares one key as an exchange does. The two replicas are read at different times. */
  async #compare(own: ModelReplica, other: ModelReplica, horizon: Uint8Array): Promise<boolean> {
    const theirs = await this.#schedule(() => other.listed());
    const mine = await this.#schedule(() => own.listed());
    for (const { winner, header, olderHeader } of findKeyDifferences(mine, theirs, false).keys) {
      const [from, to] = winner === 'own' ? [own, other] : [other, own];
      const took = await this.#schedule(() => {
        const { visible, committed } = from;
        return (
          visible === undefined ||
          this.#schedule(() => to.apply('copy', visible, committed) === 'took')
        );
      });
      if (!took || isAtOrBelow(olderHeader ?? header, horizon)) return false;
    }
    return true;
  }

  #peerTo(replica: ModelReplica): Peer {
    const { defects } = this;
    const ask = (kind: keyof RpcHandlers, request: { changeCount?: number }): Promise<object> =>
      this.#schedule(async () => {
        const { incarnation, horizons } = replica;
        const asked = { ...request };
        if (defects.ignoresChangeCounts === true && kind === 'seal-horizon')
          asked.changeCount = replica.table.changeCount(PARTITION);
        if (defects.sealsAlone === true && kind === 'release-horizon') return { kind: 'reply' };
        const handlers: Partial<Record<keyof RpcHandlers, (asked: never) => Promise<object>>> = {
          'promise-horizon': (it) => horizons.promise(it),
          'seal-horizon': (it) => horizons.seal(it),
          'commit-horizon': (it) => horizons.commit(it),
          'release-horizon': (it) => horizons.release(it),
        };
        const answer = (await handlers[kind]?.(asked as never)) as object;
        return replica.incarnation === incarnation
          ? this.#schedule(() => answer).catch(() => LOST)
          : LOST;
      }).catch(() => LOST);
    return { nodeId: replica.nodeId, connected: true, callRpc: ask } as unknown as Peer;
  }

  /** Runs `happen` at a random later step. Rejects if the event is lost instead. */
  #schedule<T>(happen: () => T | Promise<T>): Promise<T> {
    return new Promise((resolve, reject) => {
      this.later(
        () => resolve(happen()),
        () => reject(new Error('lost')),
      );
    });
  }

  #pick<T>(items: readonly T[]): T {
    return items[this.#randomBelow(items.length)] as T;
  }

  #randomBelow(bound: number): number {
    return Math.floor(this.#random.fraction() * bound);
  }
}

function versionAt(wallMs: number, writer: number): Version {
  return { wallMs, logical: 0, writerHi: 0, writerLo: writer };
}

function recordAt(atMs: number, tombstone: boolean): Uint8Array {
  return encodeRecord(KEY, { version: versionAt(atMs, 1), tombstone, value: Buffer.from('v') });
}

function versionIn(record: Uint8Array): Uint8Array {
  return record.subarray(VERSION_OFFSET, VERSION_OFFSET + VERSION_BYTES);
}

function nameOf(version: Uint8Array): string {
  return version.length === 0 ? 'nothing' : `@${Buffer.from(version).readUIntBE(0, 6)}`;
}

/** Lets all pending promises continue until they wait for another step. */
async function runPromises(): Promise<void> {
  for (let i = 0; i < 25; i++) await Promise.resolve();
}

/**
 * Shuffles the numbers below `count`, which is at least 2, using coin tosses. It begins with a
 * rising or falling run, and inserts the rest by bisection. A sort with a random comparator would
 * be simpler, but each release of V8 calls the comparator differently, and the tests rely on fixed
 * seeds.
 */
function shuffled(count: number, toss: () => boolean): number[] {
  const isFalling = toss();
  const order = [0, 1];
  while (order.length < count && toss() === isFalling) order.push(order.length);
  if (isFalling) order.reverse();
  while (order.length < count) {
    let [low, high] = [0, order.length];
    while (low < high) {
      const middle = (low + high) >> 1;
      if (toss()) high = middle;
      else low = middle + 1;
    }
    order.splice(low, 0, order.length);
  }
  return order;
}
