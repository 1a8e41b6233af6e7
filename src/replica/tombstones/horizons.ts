import {
  commitHorizon,
  compareHorizons,
  HORIZON_BYTES,
  HORIZON_STATE_BYTES,
  joinHorizons,
  NO_HORIZON,
  NO_HORIZONS,
  promiseHorizon,
  releaseHorizon,
  sealHorizon,
  writeHorizons,
  type HorizonState,
} from '../../core/records/horizon.js';
import { KvError } from '../../core/errors.js';
import {
  allPartitions,
  countPartitions,
  PARTITION_SET_BYTES,
  partitionsIn,
} from '../../core/cluster/partition-set.js';
import { partitionOf, PARTITIONS } from '../../core/cluster/placement.js';
import { readWallMs } from '../../core/records/version.js';
import {
  DONE,
  type RpcReply,
  type RpcBody,
  type HorizonPromise,
  type Done,
} from '../../io/messages/peer-rpcs.js';
import type { ReplicaFailure } from '../../io/messages/peer.js';
import type { StoreBatch } from '../../io/ports/store.js';
import type { RpcServer } from '../membership/rpc-dispatcher.js';
import { refused, outOfBounds, replicaFailureOf } from '../failure.js';
import { encodeHorizonEntry, type HorizonTable } from './horizon-table.js';
import { HiddenRecords, type HiddenRecordsOptions } from './hidden-records.js';
import { ExpiredValues } from './expired-values.js';
import { horizonKey } from '../store/layout.js';
import type { PromisedBallots } from '../paxos/promised-ballots.js';
import { CautiousClock } from './cautious-clock.js';
import type { SystemPorts } from '../../io/ports/system-ports.js';

export interface HorizonsOptions extends HiddenRecordsOptions, Pick<SystemPorts, 'clock'> {
  readonly promises: PromisedBallots;
  /** How far horizons stay behind the clock. */
  readonly horizonLagMs: number;
}

const OTHER_PROMISE = refused('REFUSED', 'another tombstone GC horizon has been promised since');
const NOT_SEALED = refused('REFUSED', 'this tombstone GC horizon is not sealed here');
const DISTURBED = refused(
  'REFUSED',
  'a copy below the tombstone GC horizon has arrived since it was promised: compare the replicas again',
);

/**
 * The tombstone GC horizons of this replica. It carries out the steps of core/records/horizon.ts.
 * Each step is enforced at once, and on disk before it is answered. What a committed horizon hides
 * is then removed from the disk.
 */
export class Horizons {
  readonly #table: HorizonTable;
  readonly #wall: CautiousClock;
  readonly hidden: HiddenRecords;
  readonly expired: ExpiredValues;
  /** Horizons that are not enforced while the replica is being rebuilt. */
  readonly #aside: (HorizonState | undefined)[] = [];
  /** What is on disk. The same object as in the table if nothing has to be written. */
  readonly #stored: HorizonState[];

  constructor(private readonly options: HorizonsOptions) {
    this.#table = options.table;
    this.#wall = new CautiousClock(options.clock);
    this.hidden = new HiddenRecords(options);
    this.expired = new ExpiredValues(options);
    this.#stored = Array.from({ length: PARTITIONS }, (_, at) => options.table.of(at));
  }

  answerOn(replica: RpcServer): void {
    replica.answer('horizons', (request) => this.list(request));
    replica.answer('promise-horizon', (request) => this.promise(request));
    replica.answer('seal-horizon', (request) => this.seal(request));
    replica.answer('commit-horizon', (request) => this.commit(request));
    replica.answer('release-horizon', (request) => this.release(request));
  }

  /**
   * To send a copy, take the committed horizon first and then read the record. A record that was read
   * later may be hidden by a later horizon, but not by this one.
   */
  of(partition: number): HorizonState {
    return this.#table.of(partition);
  }

  /** The wall clock that horizons go by. */
  get wallMs(): number {
    return this.#wall.wallMs();
  }

  async list({ partitions }: RpcBody<'horizons'>): Promise<RpcReply<'horizons'> | ReplicaFailure> {
    if (partitions.length !== PARTITION_SET_BYTES) return outOfBounds('partitions');
    const horizons = new Uint8Array(countPartitions(partitions) * HORIZON_STATE_BYTES);
    for (const [i, partition] of partitionsIn(partitions).entries())
      writeHorizons(this.#table.of(partition), horizons, i * HORIZON_STATE_BYTES);
    return { kind: 'reply', horizons };
  }

  async promise(request: RpcBody<'promise-horizon'>): Promise<HorizonPromise | ReplicaFailure> {
    const problem = checkRequest(request) ?? this.#checkClock(request.horizon);
    if (problem !== undefined) return problem;
    const { partition, horizon } = request;
    this.#table.set(partition, promiseHorizon(this.#table.of(partition), horizon));
    // The mark is taken before the write, so that copies that arrive during it count as changes.
    const mark = this.#mark(partition);
    // Write even if nothing has changed: then all copies that the mark counts are on disk, and in
    // the trees that will be compared.
    const failure = await this.#write(partition);
    if (failure !== undefined) return failure;
    return { kind: 'reply', ...this.#table.of(partition), mark };
  }

  async seal(request: RpcBody<'seal-horizon'>): Promise<Done | ReplicaFailure> {
    const problem = checkRequest(request) ?? this.#checkReadable(request.partition);
    if (problem !== undefined) return problem;
    const { partition, horizon, mark } = request;
    const state = this.#table.of(partition);
    const sealed = sealHorizon(state, horizon);
    if (sealed === undefined) return OTHER_PROMISE;
    if (sealed !== state && mark !== this.#mark(partition)) return DISTURBED;
    return this.#store(partition, sealed);
  }

  async commit(request: RpcBody<'commit-horizon'>): Promise<Done | ReplicaFailure> {
    const problem = checkRequest(request);
    if (problem !== undefined) return problem;
    const { partition, horizon, promised } = request;
    const committed = commitHorizon(this.#table.of(partition), horizon, promised);
    if (committed === undefined) return NOT_SEALED;
    const answer = await this.#store(partition, committed);
    if (answer.kind === 'reply') {
      this.hidden.drop(partition);
      this.options.promises.drop(partition, horizon);
    }
    return answer;
  }

  async release(request: RpcBody<'release-horizon'>): Promise<Done | ReplicaFailure> {
    const problem = checkRequest(request);
    if (problem !== undefined) return problem;
    const { partition, horizon, promised } = request;
    const released = releaseHorizon(this.#table.of(partition), horizon, promised);
    if (released === undefined) return OTHER_PROMISE;
    return this.#store(partition, released);
  }

  /**
   * The replica has lost data. Below its horizons it no longer holds what others hold, so it
   * accepts every copy until it {@link adopt}s horizons again. On disk its horizons stay as they
   * are.
   */
  setAside(partitions = allPartitions()): void {
    for (const partition of partitionsIn(partitions)) {
      const state = this.#table.of(partition);
      if (state === NO_HORIZONS) continue;
      this.#aside[partition] = joinHorizons(this.#aside[partition] ?? NO_HORIZONS, state);
      this.#table.set(partition, NO_HORIZONS);
    }
  }

  /**
   * Adopts the highest horizons of the replicas that rebuild this one, unless its own are higher.
   * They are on disk when this resolves. By then it must hold the same records as they do at or
   * below the committed horizon. Rejects with a KvError.
   */
  async adopt(partition: number, state: HorizonState): Promise<void> {
    const own = joinHorizons(this.#aside[partition] ?? NO_HORIZONS, this.#table.of(partition));
    const joined = joinHorizons(own, state);
    if (joined.promised.length === 0) return;
    this.#table.set(partition, joined);
    this.#aside[partition] = undefined;
    this.#table.disturb(partition);
    const failure = await this.#write(partition);
    if (failure !== undefined) throw new KvError(failure.code, failure.message);
    this.hidden.drop(partition);
  }

  /** Counts changes by copies and by repairs: both replace a record. */
  #mark(partition: number): number {
    return this.#table.mark(partition) + this.options.known.corrupt.repaired;
  }

  async #store(partition: number, state: HorizonState): Promise<Done | ReplicaFailure> {
    this.#table.set(partition, state);
    if (this.#stored[partition] === state) return DONE;
    return (await this.#write(partition)) ?? DONE;
  }

  /** Writes the horizons of the partition to disk as they are in memory then. */
  async #write(partition: number): Promise<ReplicaFailure | undefined> {
    let written: HorizonState | undefined;
    const fill = (batch: StoreBatch): void => {
      written = this.#table.of(partition);
      const whole = joinHorizons(this.#aside[partition] ?? NO_HORIZONS, written);
      batch.put(horizonKey(partition), encodeHorizonEntry(partition, whole));
    };
    try {
      await this.options.commit.change(fill);
    } catch (error) {
      return replicaFailureOf(error);
    }
    if (written !== undefined) this.#stored[partition] = written;
    return undefined;
  }

  /**
   * A horizon near the clock, or ahead of it, would refuse correct writes. A node that asks for
   * one has a wrong clock.
   */
  #checkClock(horizon: Uint8Array): ReplicaFailure | undefined {
    const { horizonLagMs } = this.options;
    const behindMs = this.wallMs - readWallMs(horizon, 0);
    if (behindMs >= horizonLagMs / 2) return undefined;
    const message = `the tombstone GC horizon is ${behindMs} ms behind the clock of this replica; the least is ${horizonLagMs / 2}`;
    return refused('CLOCK_DRIFT', message);
  }

  /** A horizon is sealed only if all records of the partition could be compared. */
  #checkReadable(partition: number): ReplicaFailure | undefined {
    const { trees, corrupt } = this.options.known;
    if (!trees.ready) return refused('UNAVAILABLE', 'the hash trees are being rebuilt');
    const isCorrupt =
      corrupt.isFull || corrupt.list().some(({ keyHash }) => partitionOf(keyHash) === partition);
    return isCorrupt
      ? refused('RECORD_CORRUPT', 'a record of the partition is damaged and not repaired yet')
      : undefined;
  }
}

function checkRequest(request: RpcBody<'promise-horizon'>): ReplicaFailure | undefined {
  const { partition, horizon } = request;
  if (!(Number.isInteger(partition) && partition >= 0 && partition < PARTITIONS))
    return outOfBounds('partition');
  return horizon.length === HORIZON_BYTES && compareHorizons(horizon, NO_HORIZON) > 0
    ? undefined
    : outOfBounds('horizon');
}
