// The replica's side of tombstone garbage collection. A partition's *horizon* is the version up to
// which all its replicas drop tombstones. One node advances it by sending three RPCs to all
// replicas:
//
// 1. `promise`: reject new writes at or below the horizon. Return a *mark*: a counter of the
//    changes to records at or below it, which repairs can still make.
// 2. `seal`: sent once the replicas were compared and found equal. If the mark is unchanged, the
//    comparison still holds, so reject records copied by repair too.
// 3. `commit`: all replicas have sealed it. Tombstones below it are now *hidden* (they count as
//    absent), and are deleted. `release` abandons the seal instead.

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
import type { RpcServer } from '../membership/rpc-dispatcher.js';
import { refused, outOfBounds, toReplicaFailure } from '../failure.js';
import { encodeHorizonEntry, type HorizonTable } from './horizon-table.js';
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
const NOT_SEALED = refused('REFUSED', 'this tombstone GC horizon is not sealed here');
const MARK_CHANGED = refused(
  'REFUSED',
  'a copy below the tombstone GC horizon has arrived since it was promised: compare the replicas again',
);

/**
 * Handles the horizon RPCs. Each step is enforced at once, and is on disk before its response is
 * sent. The records that a committed horizon hides are then removed from the disk.
 */
export class Horizons {
  readonly #table: HorizonTable;
  readonly #cautiousClock: CautiousClock;
  /** Deletes the hidden records from the disk. */
  readonly hidden: HiddenRecords;
  /** Frees the space of expired values while the horizon cannot advance. */
  readonly expired: ExpiredValues;
  /** By partition, the horizons that are not enforced while the replica is being rebuilt. */
  readonly #suspended: (HorizonState | undefined)[] = [];
  /** The horizons on disk. Each is the same object as in the table if nothing has to be written. */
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
   * Returns the partition's horizons. To send a record to another replica, get the committed
   * horizon first, and then read the record. In the other order, the record could be deleted and
   * its tombstone dropped in between, and the receiver would bring the deleted value back.
   */
  of(partition: number): HorizonState {
    return this.#table.of(partition);
  }

  /** The wall time that horizons are based on, which ignores recent forward jumps of the clock. */
  get wallMs(): number {
    return this.#cautiousClock.wallMs();
  }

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
    // Take the mark before the write, so that copies that arrive during the write count as changes.
    const mark = this.#mark(partition);
    // Write even if nothing has changed. Once this write is synced, so are all copies that the mark
    // has counted, and they are in the Merkle trees that will be compared.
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
    // If the state is unchanged, this is a repeated request, and the mark no longer matters.
    if (sealed !== state && mark !== this.#mark(partition)) return MARK_CHANGED;
    return this.#setAndPersist(partition, sealed);
  }

  async commit(request: RpcBody<'commit-horizon'>): Promise<Done | ReplicaFailure> {
    const problem = checkRequest(request);
    if (problem !== undefined) return problem;
    const { partition, horizon, promised } = request;
    const committed = commitHorizon(this.#table.of(partition), horizon, promised);
    if (committed === undefined) return NOT_SEALED;
    const response = await this.#setAndPersist(partition, committed);
    if (response.kind === 'reply') {
      this.hidden.drop(partition);
      // The horizon now rejects all Paxos ballots up to it, so their promises are not needed.
      this.options.promises.endUpToHorizon(partition, horizon);
    }
    return response;
  }

  async release(request: RpcBody<'release-horizon'>): Promise<Done | ReplicaFailure> {
    const problem = checkRequest(request);
    if (problem !== undefined) return problem;
    const { partition, horizon, promised } = request;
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
   * Adopts the highest horizons of the replicas that rebuild this one, unless its own are higher.
   * They are on disk when this resolves. By then, this replica must hold the same records as the
   * others at or below the committed horizon. Rejects with a KvError.
   */
  async adopt(partition: number, state: HorizonState): Promise<void> {
    const own = mergeHorizons(this.#suspended[partition] ?? NO_HORIZONS, this.#table.of(partition));
    const merged = mergeHorizons(own, state);
    // An empty promised horizon means that no replica has any horizon yet.
    if (merged.promised.length === 0) return;
    this.#table.set(partition, merged);
    this.#suspended[partition] = undefined;
    this.#table.incrementMark(partition);
    const failure = await this.#write(partition);
    if (failure !== undefined) throw new KvError(failure.code, failure.message);
    this.hidden.drop(partition);
  }

  /**
   * Returns the mark to report: the table's count, plus the number of corrupt records that were
   * repaired, which also changes records.
   */
  #mark(partition: number): number {
    return this.#table.mark(partition) + this.options.known.corrupt.repaired;
  }

  /** Enforces the state at once, and persists it unless it is already on disk. */
  async #setAndPersist(partition: number, state: HorizonState): Promise<Done | ReplicaFailure> {
    this.#table.set(partition, state);
    if (this.#onDisk[partition] === state) return DONE;
    return (await this.#write(partition)) ?? DONE;
  }

  /** Persists the partition's horizons as they are in memory when the batch is filled. */
  async #write(partition: number): Promise<ReplicaFailure | undefined> {
    let written: HorizonState | undefined;
    const fill = (batch: StoreBatch): void => {
      written = this.#table.of(partition);
      const combined = mergeHorizons(this.#suspended[partition] ?? NO_HORIZONS, written);
      batch.put(horizonKey(partition), encodeHorizonEntry(partition, combined));
    };
    try {
      await this.options.commit.change(fill);
    } catch (error) {
      return toReplicaFailure(error);
    }
    if (written !== undefined) this.#onDisk[partition] = written;
    return undefined;
  }

  /**
   * Rejects a horizon that is near or ahead of the clock, because it would block valid writes. A
   * node that requests such a horizon has a wrong clock.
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
