import type { KeyHash } from '../../core/cluster/key-groups.js';
import { invariant } from '../../core/invariant.js';
import { ResponseTimes } from '../../core/load/response-times.js';
import { KvError } from '../../core/errors.js';
import {
  isStageStep,
  type ApplyCall,
  type HashedKey,
  type KeyCall,
  type PrepareCall,
  type ReplicaFailure,
} from '../../io/messages/peer.js';
import type { Store, StoreBatch } from '../../io/ports/store.js';
import type { SystemPorts } from '../../io/ports/system-ports.js';
import { nextTurn, sleep } from '../../io/ports/timers.js';
import { Guards } from '../paxos/guards.js';
import type { Stage } from '../stages/stage.js';
import { loadStages } from '../stages/stage-table.js';
import { StageGroup } from '../stages/stage-group.js';
import { PrepareGroup } from './prepare-group.js';
import { writeApplied } from './apply.js';
import type { GroupKeyState } from './group-key-state.js';
import { ApplyQueue, type PendingGroup, type QueueBounds } from './apply-queue.js';
import { RecordGroup, type CommitDeps } from './record-group.js';
import { describeStoreError, DEADLINE_PASSED, refused, STOPPING } from '../failure.js';
import type { KnownRecords } from './known-records.js';
import { recordKey, segmentEntryKey } from '../store/layout.js';
import { lookUpGroupKeys } from './group-lookup.js';
import { COMMIT_COUNTER_KEY, requireCommits, sealNumber } from '../store/meta.js';
import type { ReopeningStore } from '../store/reopening-store.js';

/** The pause between attempts to reopen the store after a failed commit. */
const REOPEN_PAUSE_MS = 1_000;

const NO_WINNERS: readonly GroupKeyState[] = [];

const OVERLOADED = refused(
  'OVERLOADED',
  'too many writes are waiting for the disk of this replica',
);

/** The checks that depend on the member list and on the cluster's features. */
type MembershipChecks = Pick<CommitDeps, 'recheck' | 'checkPlacement' | 'mayStage'>;

export interface GroupCommitOptions
  extends Omit<CommitDeps, keyof MembershipChecks>, Omit<SystemPorts, 'random'> {
  readonly store: ReopeningStore;
  readonly bounds: QueueBounds;
  /** The sequence number of the last batch on disk. */
  readonly commitCounter: number;
}

/**
 * The only writer of a replica's LevelDB store. A write is acknowledged only after a disk sync,
 * which takes milliseconds, so concurrent writes share one sync. Its loop takes the waiting writes
 * as one *group*, and stores those that are newer than the current records: the *winners*.
 *
 * The loop also handles Paxos prepares ({@link prepare}), metadata updates ({@link addToNextBatch})
 * and tasks that must run between batches ({@link runExclusive}).
 *
 * A key is not read from disk if the in-memory key index has its version or knows that the key is
 * new. The index matches the disk, because there is no other writer and only one batch is written
 * at a time.
 */
export class GroupCommit {
  /** The sequence number of the last batch committed to this data folder. It survives restarts. */
  commitCounter: number;
  /** How many records have become the newest of their key on disk. */
  applied = 0;
  /** How many calls found an equal or a newer record on disk. */
  kept = 0;
  /** How often a stored record failed its checksum when it was looked up. */
  corrupt = 0;
  /** Checks guarded accepts. */
  guards!: Guards;

  #deps!: GroupCommitOptions & MembershipChecks;
  readonly #store: ReopeningStore;
  /** The in-memory view of the records on disk: key index, caches and Merkle trees. */
  readonly #knownRecords: KnownRecords;
  readonly #queue: ApplyQueue;
  // The work that is waiting for the loop, besides the record writes in `#queue`.
  #prepares: PrepareGroup | undefined;
  #metadataChanges: PendingChange[] = [];
  #exclusiveTasks: PendingTask[] = [];

  /**
   * The running loop, if there is work. It starts one event loop turn after the first call, so that
   * other calls can join the group.
   */
  #loop: Promise<void> | undefined;
  #stopping = false;
  /** The rejection that all calls get after a failed commit, until the store has been reopened. */
  #failure: ReplicaFailure | undefined;
  /** Tracks how long a commit usually takes, and whether the current one is taking much longer. */
  readonly times = new ResponseTimes();

  constructor(private readonly options: GroupCommitOptions) {
    this.#store = options.store;
    this.#knownRecords = options.known;
    this.#queue = new ApplyQueue(options.bounds);
    this.commitCounter = options.commitCounter;
  }

  /** Starts loading the key index. Call this before any write. */
  start(checks: MembershipChecks): void {
    const { known, commitCounter } = this.options;
    this.#deps = { ...this.options, ...checks };
    const hasStage = (call: HashedKey): boolean => known.stages.find(call) !== undefined;
    this.guards = new Guards({ ...this.#deps, hasStage }, commitCounter);
    this.#knownRecords.reloadIndex();
  }

  /** The number of writes that are waiting for a commit. */
  get waiting(): number {
    return this.#queue.length;
  }

  /** Why writes are refused; undefined while they are accepted. */
  get problem(): string | undefined {
    return this.#failure?.message;
  }

  /**
   * Queues a write whose record has been validated, and returns undefined. `call.onApplied` is then
   * called exactly once, and never synchronously. It receives `slot`, a number by which the caller
   * matches the response.
   *
   * Returns a failure if the write cannot be queued. The write then has no effect, and `onApplied`
   * is not called.
   */
  apply(call: ApplyCall, slot: number): ReplicaFailure | undefined {
    const refusal = this.#currentRefusal();
    if (refusal !== undefined) return refusal;
    if (!this.#queue.add(call, slot)) return OVERLOADED;
    this.#wake();
    return undefined;
  }

  /**
   * Like {@link apply}, for a Paxos prepare. The promise is on disk before the call gets its
   * response.
   */
  prepare(call: PrepareCall, slot: number): ReplicaFailure | undefined {
    const refusal = this.#currentRefusal();
    if (refusal !== undefined) return refusal;
    this.#prepares ??= new PrepareGroup(this.#deferPrepare);
    if (this.#prepares.length >= this.options.bounds.queueCalls) return OVERLOADED;
    this.#prepares.add(call, slot);
    this.#wake();
    return undefined;
  }

  /** Like {@link addToNextBatch}, for a single metadata entry. */
  putMeta(key: Uint8Array, value: Uint8Array): Promise<void> {
    return this.addToNextBatch((batch) => void batch.put(key, value));
  }

  /**
   * Lets `fill` add entries to the next batch. No other component may write keys of the same kind
   * (see the key prefixes in ../store/layout.ts). Resolves when the batch is synced. Rejects with a
   * KvError, whose outcome is unknown if the sync failed.
   */
  addToNextBatch(fill: (batch: StoreBatch) => void): Promise<void> {
    return this.#enqueue((caller) => this.#metadataChanges.push({ fill, ...caller }));
  }

  /**
   * Calls `run` while no batch is being written, so that what it reads cannot change. Then syncs
   * the entries that it added to its batch, and calls the function that it returned, which updates
   * in-memory state. All writes wait in the meantime, so `run` must finish within a few
   * milliseconds.
   *
   * If `run` throws, nothing is written and this rejects with the same error. Any other failure
   * rejects with a KvError, except that an assertion that fails after `run` ends the process.
   */
  runExclusive(run: (batch: StoreBatch) => Promise<(() => void) | void>): Promise<void> {
    return this.#enqueue((caller) => this.#exclusiveTasks.push({ run, ...caller }));
  }

  /**
   * Deletes the record of `key`, which has this header, and its entry in the segment index (the
   * list of keys in each Merkle tree leaf). This is for use in {@link runExclusive} tasks. Call the
   * returned function once the batch is synced.
   */
  remove(batch: StoreBatch, key: Uint8Array, keyHash: KeyHash, header: Uint8Array): () => void {
    batch.del(recordKey(key)).del(segmentEntryKey(keyHash, key));
    // Tells readers that records may vanish before memory is updated. `#runTask` clears the flag.
    this.#knownRecords.isRemoving = true;
    return () => this.#knownRecords.onRemoved(key, keyHash, header);
  }

  /**
   * Stops accepting calls, and resolves when all accepted calls have their responses. Resolves to
   * false if the store has failed and could not be reopened.
   */
  async stop(): Promise<boolean> {
    this.#stopping = true;
    await this.#loop;
    for (const stage of this.#knownRecords.stages.list()) stage.endWaits(STOPPING);
    await this.#knownRecords.indexLoader.stop();
    return this.#failure === undefined;
  }

  /** Queues the write again once the stage that locks its key has been released. */
  readonly #deferWrite = (stage: Stage, call: ApplyCall, slot: number): void =>
    void this.#defer(stage, call, (failure) => {
      const refusal = failure ?? this.apply(call, slot);
      if (refusal !== undefined) call.onApplied(slot, refusal);
    });

  readonly #deferPrepare = (stage: Stage, call: PrepareCall, slot: number): void =>
    void this.#defer(stage, call, (failure) => {
      const refusal = failure ?? this.prepare(call, slot);
      if (refusal !== undefined) call.onPrepared(slot, refusal);
    });

  /**
   * Holds back a call whose key is locked by a stage, and calls `resume` after the release. A
   * stream of transactions could starve the call. So the call is counted as a waiting writer until
   * the next batch has run, which keeps new stages off its key.
   */
  async #defer(
    stage: Stage,
    call: KeyCall,
    resume: (failure: ReplicaFailure | undefined) => void,
  ): Promise<void> {
    const { stages } = this.#knownRecords;
    stages.countWaitingWriter(call, 1);
    const failure = await stage.whenReleased();
    resume(failure);
    // Wait for the next batch. If the batch fails, the resumed call reports the failure.
    if (failure === undefined) await this.addToNextBatch(() => {}).catch(() => {});
    stages.countWaitingWriter(call, -1);
  }

  #enqueue(add: (caller: Caller) => void): Promise<void> {
    const refusal = this.#currentRefusal();
    if (refusal !== undefined) return Promise.reject(new KvError(refusal.code, refusal.message));
    return new Promise((resolve, reject) => {
      add({ resolve, reject });
      this.#wake();
    });
  }

  #currentRefusal(): ReplicaFailure | undefined {
    return this.#stopping ? STOPPING : this.#failure;
  }

  /** Starts the commit loop unless it is running. */
  #wake(): void {
    this.#store.meter?.onWorkQueued();
    if (this.#loop !== undefined) return;
    this.#loop = new Promise((resolve, reject) => {
      this.options.timers.turn(() => {
        this.#run().then(resolve, reject);
      });
    });
  }

  /**
   * The commit loop. Each iteration runs at most one exclusive task, and then commits one group.
   */
  async #run(): Promise<void> {
    while (this.#hasWork()) {
      const startedAtMs = this.options.clock.monotonicMs();
      this.times.recordSent(startedAtMs);
      const task = this.#exclusiveTasks.shift();
      if (task !== undefined) await this.#runTask(task);
      const changes = this.#metadataChanges;
      this.#metadataChanges = [];
      if (this.#failure === undefined) {
        await this.#commit(this.#queue.take(), this.#takePrepares(), changes);
      } else rejectAll(changes, this.#failure);
      this.times.recordResponse(startedAtMs, this.options.clock.monotonicMs());
      if (this.#failure !== undefined) await this.#recover(this.#failure);
      // Yield so that the responses are sent first. Calls that arrive in the meantime join the next
      // group, which saves syncs.
      if (this.#hasWork()) await nextTurn(this.options.timers);
    }
    this.#loop = undefined;
  }

  #takePrepares(): PrepareGroup | undefined {
    const prepares = this.#prepares;
    this.#prepares = undefined;
    return prepares;
  }

  #hasWork(): boolean {
    return (
      this.#queue.length > 0 ||
      this.#prepares !== undefined ||
      this.#metadataChanges.length > 0 ||
      this.#exclusiveTasks.length > 0
    );
  }

  async #runTask(task: PendingTask): Promise<void> {
    let batch: StoreBatch | undefined;
    let failure: ReplicaFailure | undefined;
    let hasRun = false;
    try {
      batch = this.#store.batch();
      const afterSync = await task.run(batch);
      hasRun = true;
      if (batch.length === 0) await batch.discard();
      else failure = await this.#sync(batch);
      if (failure === undefined) afterSync?.();
    } catch (error) {
      // After an assertion has failed this late, memory may no longer match the disk.
      if (hasRun && error instanceof KvError && error.code === 'INTERNAL') throw error;
      await batch?.discard();
      task.reject(error);
      return;
    } finally {
      this.#knownRecords.isRemoving = false;
    }
    if (failure === undefined) task.resolve();
    else task.reject(new KvError(failure.code, failure.message, { outcome: 'unknown' }));
  }

  /**
   * Commits one group: looks up its keys, decides, writes and syncs, responds, and updates the
   * caches.
   */
  async #commit(
    group: PendingGroup | undefined,
    prepares: PrepareGroup | undefined,
    changes: readonly PendingChange[],
  ): Promise<void> {
    const { meter } = this.#store;
    const { promises, clock } = this.options;
    meter?.onCommitStarted(group?.calls.length ?? 0);
    // `writes` holds the calls that store records, and `staging` those that store, release or
    // discard stages. For both, and for `prepares`, `decide` accepts or rejects each call in
    // memory.
    const writes = this.#createGroup(group?.calls.length ?? 0);
    const staging = group?.hasStageSteps
      ? new StageGroup(this.#deps, this.guards, writes)
      : undefined;
    if (group !== undefined) this.#collectWrites(writes, staging, group);
    const keysReadFromDisk = this.#knownRecords.loadStoredFromIndex(writes.keys);
    if (keysReadFromDisk.length > 0)
      this.corrupt += await lookUpGroupKeys(this.#store, keysReadFromDisk, this.#knownRecords);
    if (prepares !== undefined) await prepares.lookUp(this.#store, this.#knownRecords);
    meter?.onLookupDone();
    let winners: readonly GroupKeyState[] = NO_WINNERS;
    let failure: ReplicaFailure | undefined;
    try {
      staging?.decide();
      winners = writes.decide();
      // Backup snapshots must see the writes before they change the disk.
      this.#knownRecords.snapshots?.beforeBatch(writes);
      prepares?.decide(clock.monotonicMs(), writes, this.#deps);
    } catch (error) {
      if (!(error instanceof KvError)) throw error;
      // An assertion has failed. Later calls build on earlier ones, so none of them is written.
      // Promises that the group has made stay in force, which can only cause rejections.
      failure = refused(error.code, error.message);
    }
    // New Paxos promises must be synced before the response, even if no record has changed.
    if (
      failure !== undefined ||
      winners.length > 0 ||
      changes.length > 0 ||
      staging?.hasChanges === true ||
      promises.entries.hasUnwritten
    ) {
      this.#knownRecords.beforeCommit(writes, winners);
      failure ??= await this.#write(winners, staging, changes);
      meter?.onCommitEnded(failure === undefined);
      if (failure !== undefined) {
        this.#knownRecords.onCommitFailed(winners);
        staging?.respondWithFailure(failure);
        writes.respondWithFailure(failure);
        prepares?.respondWithFailure(failure);
        rejectAll(changes, failure);
        return;
      }
      promises.entries.onSynced();
    } else meter?.onCommitEnded(/* hasSynced */ false);
    // Every guarded accept that has passed its check is now on disk.
    this.guards.isAnyUnsynced = false;
    this.#knownRecords.onSynced(winners);
    // A Paxos promise ends once the key's record on disk has reached the promised ballot.
    for (const keyState of winners) promises.endIfReached(keyState, keyState.winner as Uint8Array);
    staging?.respond();
    const counts = writes.respond();
    this.applied += counts.applied;
    this.kept += counts.kept;
    prepares?.respond();
    for (const pending of changes) pending.resolve();
    this.#knownRecords.finishCommit(keysReadFromDisk, winners);
  }

  #createGroup(calls: number): RecordGroup {
    const { horizons, promises, known } = this.options;
    // Some guarded accepts require that this replica has a transaction's decision. A decision in
    // this group counts, because it reaches the disk in the same batch as the guarded record.
    const findDecision = (key: Uint8Array, keyHash: KeyHash): Uint8Array | undefined =>
      writes.find(key, keyHash)?.winner ?? known.open.findDecision(key);
    const writes: RecordGroup = new RecordGroup(calls, {
      horizons,
      promises,
      space: this.#store.space,
      checkGuard: (call, guard, current) => this.guards.check(call, guard, current, findDecision),
      stages: known.stages,
      defer: this.#deferWrite,
    });
    return writes;
  }

  /** Adds the calls that are still valid, and all keys that they need, to `writes`. */
  #collectWrites(writes: RecordGroup, staging: StageGroup | undefined, group: PendingGroup): void {
    const nowMs = this.options.clock.monotonicMs();
    for (let i = 0; i < group.calls.length; i++) {
      const call = group.calls[i] as ApplyCall;
      const slot = group.slots[i] as number;
      const refusal = call.deadlineMs <= nowMs ? DEADLINE_PASSED : this.#deps.recheck(call);
      if (refusal !== undefined) {
        call.onApplied(slot, refusal);
        continue;
      }
      if (staging !== undefined && isStageStep(call.source)) {
        writes.addKey(call);
        for (const write of staging.add(call, slot)) writes.addKey(write);
      } else writes.add(call, slot);
    }
  }

  /**
   * Writes and syncs one batch. Returns undefined on success. A failure of kind 'failed' means that
   * the batch may be on disk. Any other failure means that nothing was written.
   */
  #write(
    winners: readonly GroupKeyState[],
    staging: StageGroup | undefined,
    changes: readonly PendingChange[],
  ): Promise<ReplicaFailure | undefined> {
    let batch: StoreBatch | undefined;
    try {
      batch = this.#store.batch();
      for (const keyState of winners) writeApplied(batch, keyState, keyState.winner as Uint8Array);
      staging?.write(batch);
      this.options.promises.entries.write(batch);
      for (const pending of changes) pending.fill(batch);
    } catch (error) {
      return abandon(batch, error);
    }
    return this.#sync(batch);
  }

  /** Commits the batch together with the next commit counter. */
  async #sync(batch: StoreBatch): Promise<ReplicaFailure | undefined> {
    invariant(this.#failure === undefined, 'the store was not reopened after a failed sync');
    const commitCounter = this.commitCounter + 1;
    try {
      batch.put(COMMIT_COUNTER_KEY, sealNumber(COMMIT_COUNTER_KEY, commitCounter));
      await batch.commit({ sync: true });
    } catch (error) {
      const problem = describeStoreError(error);
      this.options.log.error(
        { event: 'disk.failed', err: error },
        `a write to the disk failed; the store will be reopened (${problem})`,
      );
      this.#failure = refused(
        'STORE_FAILED',
        `${problem}; writes are refused until the disk works again (no restart is needed)`,
      );
      const message = `it may or may not be on disk: ${problem}`;
      return { kind: 'failed', code: 'STORE_FAILED', message };
    }
    invariant(commitCounter === this.commitCounter + 1, 'two batches were written at once');
    this.commitCounter = commitCounter;
    return undefined;
  }

  /**
   * Recovers from a failed commit, after which the disk's contents are unknown. Drops the caches,
   * rejects the waiting calls, and keeps trying to reopen the store. Reads continue if the disk
   * allows it.
   */
  async #recover(failure: ReplicaFailure): Promise<void> {
    this.#knownRecords.clear();
    this.#refuseWaiting(failure);
    let lastLoggedReason = '';
    // Log each reason once rather than at every attempt, because the log may be on the same full
    // disk.
    const logOnce = (reason: string): void => {
      if (reason !== lastLoggedReason) this.options.log.warn({ event: 'disk.full' }, reason);
      lastLoggedReason = reason;
    };
    while (!this.#stopping) {
      try {
        if (await this.#store.reopen((store) => this.#reload(store))) {
          this.#failure = undefined;
          this.options.log.info(
            { event: 'disk.recovered' },
            'the store has been reopened and accepts writes',
          );
          this.#knownRecords.reloadIndex();
          return;
        }
        logOnce('the disk is full or cannot be written: writes are refused until that is fixed');
      } catch (error) {
        logOnce(`the store cannot be reopened yet: ${describeStoreError(error)}`);
      }
      await sleep(this.options.timers, REOPEN_PAUSE_MS);
    }
  }

  /**
   * Throws if the reopened store has lost synced batches. Otherwise loads its commit counter and
   * its stages.
   */
  async #reload(store: Store): Promise<void> {
    this.commitCounter = await requireCommits(store, this.commitCounter);
    this.#knownRecords.stages.reset(await loadStages(store, this.#knownRecords.keyGroups));
  }

  #refuseWaiting(failure: ReplicaFailure): void {
    for (let group = this.#queue.take(); group !== undefined; group = this.#queue.take()) {
      for (let i = 0; i < group.calls.length; i++) {
        (group.calls[i] as ApplyCall).onApplied(group.slots[i] as number, failure);
      }
    }
    this.#takePrepares()?.respondWithFailure(failure);
    rejectAll([...this.#metadataChanges, ...this.#exclusiveTasks], failure);
    this.#metadataChanges = [];
    this.#exclusiveTasks = [];
  }
}

/** Settles the promise that a caller is waiting for. */
interface Caller {
  readonly resolve: () => void;
  readonly reject: (error: unknown) => void;
}

/** A change that waits for the next batch: see `GroupCommit.addToNextBatch`. */
interface PendingChange extends Caller {
  readonly fill: (batch: StoreBatch) => void;
}

/** A task that waits to run between batches: see `GroupCommit.runExclusive`. */
interface PendingTask extends Caller {
  readonly run: (batch: StoreBatch) => Promise<(() => void) | void>;
}

/** Discards a batch that could not be filled, and returns the rejection for its calls. */
async function abandon(batch: StoreBatch | undefined, error: unknown): Promise<ReplicaFailure> {
  await batch?.discard();
  if (error instanceof KvError) return refused(error.code, error.message);
  return refused('STORE_FAILED', describeStoreError(error));
}

function rejectAll(waiting: readonly Caller[], { kind, code, message }: ReplicaFailure): void {
  const outcome = kind === 'failed' ? 'unknown' : 'none';
  for (const { reject } of waiting) reject(new KvError(code, message, { outcome }));
}
