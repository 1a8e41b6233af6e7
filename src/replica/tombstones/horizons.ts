// The replica's side of tombstone garbage collection. A horizon is safe only if all replicas have
// the same records up to it. One node advances it by sending three RPCs to all replicas:
//
// 1. `promise`: the replica rejects new writes at or below the horizon. It still accepts *copies*,
//    the records that repair brings from other replicas. It counts them, and returns the count so
//    far, called the *change count*.
// 2. `seal`: the node has compared the replicas and found them equal. If the count is unchanged, no
//    copy has arrived during the comparison. The replica now rejects such copies too.
// 3. `commit`: all replicas have sealed the horizon. Tombstones below it are now *hidden* (they
//    count as absent), and are deleted.
//
// Instead of step 3, the node can send `release` to undo the seal.

import {
  commitHorizon,
  compareHorizons,
  HORIZON_BYTES,
  HORIZON_STATE_BYTES,
  mergeHorizons,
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
  listPartitions,
} from '../../core/cluster/partition-set.js';
import { partitionOf, PARTITIONS } from '../../core/cluster/placement.js';
import { readWallMs } from '../../core/records/version.js';
import {
  DONE,
  type RpcResponse,
  type RpcBody,
  type HorizonPromise,
  type Done,
} from '../../io/messages/peer-rpcs.js';
import type { ReplicaFailure } from '../../io/messages/peer.js';
import type { StoreBatch } from '../../io/ports/store.js';
import type { RpcServer } from '../rpc-dispatcher.js';
import { refused, outOfBounds, toReplicaFailure } from '../failure.js';
import { encodeHorizonEntry, type HorizonTable } from '../store/horizon-table.js';
import { HiddenRecords, type HiddenRecordsOptions } from './hidden-records.js';
import { ExpiredValues } from './expired-values.js';
import { horizonKey } from '../store/layout.js';
import type { PromisedBallots } from '../paxos/promised-ballots.js';
import { CautiousClock } from './cautious-clock.js';
import type { SystemPorts } from '../../io/ports/system-ports.js';

export interface HorizonsOptions extends HiddenRecordsOptions, Pick<SystemPorts, 'clock'> {
  /** The Paxos promises, which are unrelated to the `promise` step of a horizon. */
  readonly promises: PromisedBallots;
  /** How far horizons stay behind the clock. */
  readonly horizonLagMs: number;
}

const OTHER_PROMISE = refused('REFUSED', 'another tombstone GC horizon has been promised since');
const STAGED = refused(
  'UNAVAILABLE',
  'a transaction below the tombstone GC horizon is still staged',
);
const NOT_SEALED = refused('REFUSED', 'this tombstone GC horizon is not sealed here');
const COUNT_CHANGED = refused(
  'REFUSED',
  'a copy below the tombstone GC horizon has arrived since it was promised: compare the replicas again',
);

/**
 * Handles the horizon RPCs. Each step is enforced at once, and is on disk before its response is
 * sent. The records that a committed horizon hides are then removed from the disk.
 */
export class Horizons {
  /** The horizons that are being enforced, and the change counts. */
  readonly #table: HorizonTable;
  readonly #cautiousClock: CautiousClock;
  /** Deletes the hidden records from the disk. */
  readonly hidden: HiddenRecords;
  /** Frees the space of expired values while the horizon cannot advance. */
  readonly expired: ExpiredValues;
  /** By partition, the horizons that {@link suspend} took out of the table. They stay on disk. */
  readonly #suspended: (HorizonState | undefined)[] = [];
  /** By partition, the state that was last written. A state that is `===` to it needs no write. */
  readonly #onDisk: HorizonState[];

  constructor(private readonly options: HorizonsOptions) {
    this.#table = options.table;
    this.#cautiousClock = new CautiousClock(options.clock);
    this.hidden = new HiddenRecords(options);
    this.expired = new ExpiredValues(options);
    this.#onDisk = Array.from({ length: PARTITIONS }, (_, index) => options.table.of(index));
  }

  registerHandlers(replica: RpcServer): void {
    replica.registerHandler('horizons', (request) => this.list(request));
    replica.registerHandler('promise-horizon', (request) => this.promise(request));
    replica.registerHandler('seal-horizon', (request) => this.seal(request));
    replica.registerHandler('commit-horizon', (request) => this.commit(request));
    replica.registerHandler('release-horizon', (request) => this.release(request));
  }

  /**
   * Returns the partition's promised, sealed and committed horizons.
   *
   * To send a record to another replica, call this first, and then read the record. In the other
   * order, the key could be deleted and its tombstone dropped in between. The receiver would then
   * bring the deleted value back.
   */
  of(partition: number): HorizonState {
    return this.#table.of(partition);
  }

  /** The wall time that horizons are based on, which ignores recent forward jumps of the clock. */
  get wallMs(): number {
    return this.#cautiousClock.wallMs();
  }

  /** Responds with the encoded horizons of each requested partition. */
  async list({
    partitions,
  }: RpcBody<'horizons'>): Promise<RpcResponse<'horizons'> | ReplicaFailure> {
    if (partitions.length !== PARTITION_SET_BYTES) return outOfBounds('partitions');
    const horizons = new Uint8Array(countPartitions(partitions) * HORIZON_STATE_BYTES);
    for (const [i, partition] of listPartitions(partitions).entries())
      writeHorizons(this.#table.of(partition), horizons, i * HORIZON_STATE_BYTES);
    return { kind: 'reply', horizons };
  }

  async promise(request: RpcBody<'promise-horizon'>): Promise<HorizonPromise | ReplicaFailure> {
    const problem = checkRequest(request) ?? this.#checkClock(request.horizon);
    if (problem !== undefined) return problem;
    const { partition, horizon } = request;
    this.#table.set(partition, promiseHorizon(this.#table.of(partition), horizon));
    // Take the count before the write, so that copies that arrive meanwhile count as changes.
    const changeCount = this.#changeCount(partition);
    // Write even if nothing has changed, as a barrier. Once this write is synced, so are all copies
    // that the count includes. They are then in the Merkle trees that will be compared.
    const failure = await this.#write(partition);
    if (failure !== undefined) return failure;
    // Refuse while there are stages up to the horizon. The comparison would miss their records, and
    // the horizon could drop the decisions that they still need.
    if (this.options.known.stages.hasAnyUpTo(partition, this.of(partition).promised)) return STAGED;
    return { kind: 'reply', ...this.#table.of(partition), changeCount };
  }

  async seal(request: RpcBody<'seal-horizon'>): Promise<Done | ReplicaFailure> {
    const problem = checkRequest(request) ?? this.#checkReadable(request.partition);
    if (problem !== undefined) return problem;
    const { partition, horizon, changeCount } = request;
    const state = this.#table.of(partition);
    const sealed = sealHorizon(state, horizon);
    if (sealed === undefined) return OTHER_PROMISE;
    // `sealHorizon` returns the same object for a repeated request. The count then no longer
    // matters.
    if (sealed !== state && changeCount !== this.#changeCount(partition)) return COUNT_CHANGED;
    return this.#setAndPersist(partition, sealed);
  }

  async commit(request: RpcBody<'commit-horizon'>): Promise<Done | ReplicaFailure> {
    const problem = checkRequest(request);
    if (problem !== undefined) return problem;
    const { partition, horizon, promised } = request;
    // `promised` is the horizon that the caller had the replicas promise. If this replica has
    // promised another since, a later vote has taken over, and the commit is refused.
    const committed = commitHorizon(this.#table.of(partition), horizon, promised);
    if (committed === undefined) return NOT_SEALED;
    const response = await this.#setAndPersist(partition, committed);
    if (response.kind === 'reply') {
      this.hidden.scheduleDrop(partition);
      // The horizon now rejects all Paxos ballots up to it, so their promises are not needed.
      this.options.promises.endUpToHorizon(partition, horizon);
    }
    return response;
  }

  async release(request: RpcBody<'release-horizon'>): Promise<Done | ReplicaFailure> {
    const problem = checkRequest(request);
    if (problem !== undefined) return problem;
    const { partition, horizon, promised } = request;
    // As in `commit`, `promised` reveals whether a later vote has taken over.
    const released = releaseHorizon(this.#table.of(partition), horizon, promised);
    if (released === undefined) return OTHER_PROMISE;
    return this.#setAndPersist(partition, released);
  }

  /**
   * Stops enforcing horizons after a data loss. The replica no longer has the same records below
   * them as the others, so it must accept every copy until {@link adopt} is called. The horizons on
   * disk are unchanged.
   */
  suspend(partitions = allPartitions()): void {
    for (const partition of listPartitions(partitions)) {
      const state = this.#table.of(partition);
      if (state === NO_HORIZONS) continue;
      this.#suspended[partition] = mergeHorizons(this.#suspended[partition] ?? NO_HORIZONS, state);
      this.#table.set(partition, NO_HORIZONS);
    }
  }

  /**
   * Ends {@link suspend} after a rebuild. `state` has the highest horizons of the replicas that
   * were copied from. This replica enforces the higher of those and its own, and persists them. It
   * must already hold the same records as the others up to the committed horizon. Rejects with a
   * KvError.
   */
  async adopt(partition: number, state: HorizonState): Promise<void> {
    const own = mergeHorizons(this.#suspended[partition] ?? NO_HORIZONS, this.#table.of(partition));
    const merged = mergeHorizons(own, state);
    // An empty promised horizon means that no replica has any horizon yet.
    if (merged.promised.length === 0) return;
    this.#table.set(partition, merged);
    this.#suspended[partition] = undefined;
    // The rebuild has changed records, so earlier comparisons no longer hold.
    this.#table.countChange(partition);
    const failure = await this.#write(partition);
    if (failure !== undefined) throw new KvError(failure.code, failure.message);
    this.hidden.scheduleDrop(partition);
  }

  /**
   * Returns the count to report. Repairing a corrupt record also invalidates a comparison, so those
   * repairs count along with the copies.
   */
  #changeCount(partition: number): number {
    return this.#table.changeCount(partition) + this.options.known.corrupt.repaired;
  }

  /** Enforces the state at once, and persists it unless it is already on disk. */
  async #setAndPersist(partition: number, state: HorizonState): Promise<Done | ReplicaFailure> {
    this.#table.set(partition, state);
    if (this.#onDisk[partition] === state) return DONE;
    return (await this.#write(partition)) ?? DONE;
  }

  /**
   * Persists the partition's horizons with the next batch of writes. The batch calls `fill` later,
   * so it stores the state as of then.
   */
  async #write(partition: number): Promise<ReplicaFailure | undefined> {
    let written: HorizonState | undefined;
    const fill = (batch: StoreBatch): void => {
      written = this.#table.of(partition);
      const combined = mergeHorizons(this.#suspended[partition] ?? NO_HORIZONS, written);
      batch.put(horizonKey(partition), encodeHorizonEntry(partition, combined));
    };
    try {
      await this.options.commit.addToNextBatch(fill);
    } catch (error) {
      return toReplicaFailure(error);
    }
    if (written !== undefined) this.#onDisk[partition] = written;
    return undefined;
  }

  /**
   * Rejects a horizon that is less than half of `horizonLagMs` behind the clock, because it would
   * block valid writes. A node that requests such a horizon has a wrong clock.
   */
  #checkClock(horizon: Uint8Array): ReplicaFailure | undefined {
    const { horizonLagMs } = this.options;
    const behindMs = this.wallMs - readWallMs(horizon, 0);
    if (behindMs >= horizonLagMs / 2) return undefined;
    const message = `the tombstone GC horizon is ${behindMs} ms behind the clock of this replica; the minimum is ${horizonLagMs / 2}`;
    return refused('CLOCK_DRIFT', message);
  }

  /** A horizon may be sealed only if all records of the partition could be compared. */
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
