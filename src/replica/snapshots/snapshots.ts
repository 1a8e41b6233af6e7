// Manages the snapshots that a replica holds for backups. A snapshot's time (`snapshotMs` in
// messages) also serves as its id. After a *margin* beyond that time, which allows for clock drift,
// the snapshot is *closed*: it stops collecting writes.

import { hasPartition } from '../../core/cluster/partition-set.js';
import { PARTITIONS } from '../../core/cluster/placement.js';
import { snapshotMarginMs, SNAPSHOT_IDLE_MS } from '../../core/scans/snapshot-time.js';
import type {
  ApplyCall,
  ReplicaFailure,
  ReplicaScan,
  ScanResponse,
} from '../../io/messages/peer.js';
import { DONE, type Done } from '../../io/messages/peer-rpcs.js';
import type { Store } from '../../io/ports/store.js';
import { sleep, type CancelTimer } from '../../io/ports/timers.js';
import { describeStoreError, refused } from '../failure.js';
import type { RpcServer } from '../rpc-dispatcher.js';
import type { CorruptKeys } from '../store/corrupt-keys.js';
import { VIEW_END } from '../store/layout.js';
import { LAST_BACKUP_KEY, LAST_BACKUP_WITHOUT_ROLES_KEY } from '../store/meta.js';
import { ReplicaSnapshot } from './replica-snapshot.js';
import type { Decision } from '../../core/transactions/decision.js';
import {
  deriveOutcome,
  type AttemptOutcome,
  type Intent,
} from '../../core/transactions/intents/intent.js';
import type { OpenRecords } from '../paxos/open-records.js';
import type { StageTable } from '../stages/stage-table.js';
import type { SystemPorts } from '../../io/ports/system-ports.js';

/** Each snapshot retains overwritten records on disk, and late-arriving ones in memory. */
const MAX_SNAPSHOTS = 4;

const NOT_HELD = refused('STALE', 'does not hold the snapshot');
const WRONG_CLOCK = refused('QUARANTINED', 'has a wrong clock');

interface SnapshotsOptions extends Pick<SystemPorts, 'clock' | 'timers' | 'log'> {
  readonly maxDriftMs: number;
  /** Whether this node's clock is known to be wrong. */
  readonly quarantined: () => boolean;
}

export interface SnapshotPorts {
  readonly store: Store;
  /**
   * The memory that all snapshots share for *late records*: writes from before a snapshot's time
   * that arrive after that time.
   */
  readonly lateBytes: number;
  /** The keys whose records are corrupt. Its `repaired` counts the repairs so far. */
  readonly corrupt: CorruptKeys;
  /**
   * Returns the highest wall time of any version seen, unless the clock has been set back since.
   */
  readonly latestMs: () => number;
  readonly serves: (partition: number) => boolean;
  /** Returns the version of the last member list that moved a partition. */
  readonly placementVersion: () => number;
  /** Runs a task between two batches of writes. */
  readonly commit: { runExclusive(task: () => Promise<undefined>): Promise<void> };
}

interface Replica extends RpcServer {
  readonly keyGroups: boolean;
  /** The records of unfinished transactions. */
  readonly openRecords: OpenRecords;
  readonly stages: StageTable;
  /**
   * `ready` is false until the replica has read all its records after a crash. Until then, it may
   * not know all unfinished transactions.
   */
  readonly trees: { readonly ready: boolean };
  /** An id that changes whenever the replica loses data. */
  readonly incarnation: Uint8Array;
  loadMeta(key: Uint8Array): Promise<Uint8Array | undefined>;
  saveMeta(key: Uint8Array, value: Uint8Array): Promise<void>;
}

interface ActiveSnapshot {
  readonly snapshot: ReplicaSnapshot;
  /** The keys that have intents in the snapshot's LevelDB view. Filled when the view is taken. */
  readonly intentKeys: readonly Uint8Array[];
  readonly placementVersion: number;
  readonly incarnation: Uint8Array;
  /** Aborted, with the reason, when the snapshot is released. */
  readonly ended: AbortController;
  cancelExpiry?: CancelTimer;
}

export class Snapshots {
  /**
   * Returns whether the intent's transaction committed. If the transaction is still undecided after
   * a short wait, this aborts it. It needs the coordinator, so create-node.ts replaces this
   * default.
   */
  forceDecision: (intent: Intent) => Promise<Decision> = () =>
    Promise.reject(new Error('it has an intent'));
  /** The snapshot time of the last completed backup whose snapshot this replica held; 0 if none. */
  lastBackupMs = 0;
  /** The snapshot time of the last such backup that omitted roles and revocations; 0 if none. */
  lastBackupWithoutRolesMs = 0;
  readonly #active = new Map<number, ActiveSnapshot>();

  constructor(
    private readonly options: SnapshotsOptions,
    private readonly replica: Replica,
    private readonly ports: SnapshotPorts,
  ) {
    replica.registerHandler('hold-snapshot', async ({ snapshotMs, isNew }) => {
      if (isNew) return this.#checkCanStart(snapshotMs) ?? this.#hold(snapshotMs);
      // The request renews an existing snapshot.
      return this.#getAndRenew(snapshotMs) === undefined ? NOT_HELD : DONE;
    });
    // `isBackedUp` means that a backup was completed from the snapshot, and `lacksRoles` that this
    // backup omits roles and revocations.
    replica.registerHandler('release-snapshot', async ({ snapshotMs, isBackedUp, lacksRoles }) => {
      const wasHeld = this.#active.has(snapshotMs);
      this.#release(snapshotMs, 'it is no longer needed');
      if (isBackedUp && wasHeld) await this.#recordBackup(snapshotMs, lacksRoles);
      return DONE;
    });
  }

  get count(): number {
    return this.#active.size;
  }

  /**
   * Shows the accepted writes of a batch to each snapshot that is not closed yet, just before the
   * batch is written. It never throws, so it cannot fail a write.
   */
  beforeBatch(group: { accepted(): readonly ApplyCall[] }): void {
    if (this.#active.size === 0) return;
    for (const { snapshot } of this.#active.values()) {
      try {
        if (!snapshot.isClosed) snapshot.beforeBatch(group.accepted(), this.options.clock.wallMs());
      } catch (error) {
        this.#release(snapshot.snapshotMs, describeStoreError(error));
      }
    }
  }

  /**
   * Reads one page. Fails if the replica did not serve a requested partition when the snapshot
   * began.
   */
  async page(snapshotMs: number, request: ReplicaScan): Promise<ScanResponse> {
    const snapshot = this.#getAndRenew(snapshotMs);
    if (snapshot === undefined) return NOT_HELD;
    const hasRequestedPartitions = snapshot.served.every(
      (isServed, partition) => isServed || !hasPartition(request.partitions, partition),
    );
    if (!hasRequestedPartitions) return NOT_HELD;
    try {
      return { ...(await snapshot.page({ ...request, reverse: false })), snapshotMs };
    } catch (error) {
      return this.#release(snapshotMs, describeStoreError(error));
    }
  }

  releaseAll(reason: string): void {
    for (const snapshotMs of this.#active.keys()) this.#release(snapshotMs, reason);
  }

  /** Reads {@link lastBackupMs} and {@link lastBackupWithoutRolesMs} from the data folder. */
  async loadLastBackup(): Promise<void> {
    // A missing entry becomes the empty string, and so 0.
    const load = async (key: Uint8Array): Promise<number> =>
      Number(Buffer.from((await this.replica.loadMeta(key)) ?? []).toString());
    this.lastBackupMs = await load(LAST_BACKUP_KEY);
    this.lastBackupWithoutRolesMs = await load(LAST_BACKUP_WITHOUT_ROLES_KEY);
  }

  async #recordBackup(snapshotMs: number, lacksRoles: boolean): Promise<void> {
    this.lastBackupMs = snapshotMs;
    if (lacksRoles) this.lastBackupWithoutRolesMs = snapshotMs;
    // Errors can be ignored: the replica reports a failing disk itself, and the other replicas
    // record the backup too.
    const save = (key: Uint8Array): Promise<unknown> =>
      this.replica.saveMeta(key, Buffer.from(String(snapshotMs))).catch(() => {});
    if (lacksRoles) await save(LAST_BACKUP_WITHOUT_ROLES_KEY);
    await save(LAST_BACKUP_KEY);
  }

  /** Returns a rejection if the replica cannot start a snapshot for this time. */
  #checkCanStart(snapshotMs: number): ReplicaFailure | undefined {
    const { clock, maxDriftMs, quarantined } = this.options;
    const aheadMs = snapshotMs - clock.wallMs();
    if (quarantined()) return WRONG_CLOCK;
    // The coordinator sets the snapshot time one margin ahead of its own clock. This node's clock
    // may be behind the coordinator's, so a second margin is allowed.
    if (aheadMs > 2 * snapshotMarginMs(maxDriftMs)) {
      return refused('CLOCK_DRIFT', `has a clock that is ${aheadMs} ms behind the snapshot time`);
    }
    if (aheadMs < 0 || this.ports.latestMs() > snapshotMs) {
      return refused('STALE', 'is already past the snapshot time');
    }
    if (this.#active.has(snapshotMs))
      return refused('OVERLOADED', 'already holds a snapshot at this time for another backup');
    return this.#active.size < MAX_SNAPSHOTS
      ? undefined
      : refused('OVERLOADED', `holds ${MAX_SNAPSHOTS} snapshots, the limit`);
  }

  /** Starts a snapshot, and resolves when it is closed and readable. */
  async #hold(snapshotMs: number): Promise<Done | ReplicaFailure> {
    const { clock, timers, maxDriftMs, quarantined } = this.options;
    const { snapshot, intentKeys, ended } = this.#begin(snapshotMs);
    const closeAtMs = snapshotMs + snapshotMarginMs(maxDriftMs);
    try {
      // Sleep until 1 ms past `closeAtMs`, in steps no longer than the idle timeout.
      // Check the wall clock again after each sleep, in case it was set back in the meantime.
      while (clock.wallMs() <= closeAtMs) {
        await sleep(
          timers,
          Math.min(closeAtMs + 1 - clock.wallMs(), SNAPSHOT_IDLE_MS),
          ended.signal,
        );
      }
      await this.#awaitStages(snapshotMs);
      await this.ports.commit.runExclusive(async () => {
        ended.signal.throwIfAborted();
        snapshot.stopCollecting();
      });
      await snapshot.complete(intentKeys, (intent) => this.#fetchOutcome(intent, snapshotMs));
      ended.signal.throwIfAborted();
      return quarantined() ? this.#release(snapshotMs, 'its clock is wrong') : DONE;
    } catch (error) {
      return this.#release(snapshotMs, describeStoreError(ended.signal.reason ?? error));
    }
  }

  /**
   * Refuses further stages up to the snapshot time, and waits until the existing ones are released.
   * The records of those that commit thus reach the snapshot before it closes.
   */
  async #awaitStages(snapshotMs: number): Promise<void> {
    let released: Promise<ReplicaFailure | undefined> | undefined;
    await this.ports.commit.runExclusive(async () => {
      released = this.replica.stages.closeUpTo(snapshotMs);
    });
    const failure = await released;
    if (failure !== undefined) throw new Error(failure.message);
  }

  async #fetchOutcome(intent: Intent, snapshotMs: number): Promise<AttemptOutcome> {
    const decision = await this.forceDecision(intent);
    // 'forgotten' means that garbage collection may have dropped the decision. A transaction that
    // committed had then written all its values before `decision.horizon`.
    //
    // - If the horizon is at or before the snapshot time, a majority has those values in the
    //   snapshot, so the intent can be ignored.
    // - If the horizon is after the snapshot time, the commit could be on either side of that
    //   time, so the snapshot fails.
    if (decision.kind === 'forgotten' && decision.horizon.wallMs > snapshotMs) {
      throw new Error('the decision of a transaction is no longer known');
    }
    return deriveOutcome(intent.attempt, decision);
  }

  #begin(snapshotMs: number): ActiveSnapshot {
    const { store, corrupt, serves } = this.ports;
    const repairsAtStart = corrupt.repaired;
    const served = Array.from({ length: PARTITIONS }, (_, partition) => serves(partition));
    const intentKeys: Uint8Array[] = [];
    const takeView = () => {
      // A repair bypasses `beforeBatch`, and may have stored a record from after the snapshot time.
      if (corrupt.repaired !== repairsAtStart) throw new Error('a damaged record was replaced');
      if (!this.replica.trees.ready) throw new Error('it has not read its records since its start');
      for (const { key } of this.replica.openRecords.intents) intentKeys.push(key);
      return store.view(VIEW_END);
    };
    const snapshot = new ReplicaSnapshot(
      snapshotMs,
      served,
      takeView,
      () => this.#freeBytes(),
      this.replica.keyGroups,
    );
    const active = {
      snapshot,
      intentKeys,
      placementVersion: this.ports.placementVersion(),
      incarnation: this.replica.incarnation,
      ended: new AbortController(),
    };
    this.#active.set(snapshotMs, active);
    this.#resetIdleTimer(active);
    return active;
  }

  #freeBytes(): number {
    let bytes = this.ports.lateBytes;
    for (const { snapshot } of this.#active.values()) bytes -= snapshot.bytes;
    return bytes;
  }

  /**
   * Returns the snapshot and restarts its idle timer, or returns undefined if the snapshot is not
   * usable.
   */
  #getAndRenew(snapshotMs: number): ReplicaSnapshot | undefined {
    const active = this.#active.get(snapshotMs);
    if (!active?.snapshot.isReadable) return undefined;
    // A backup needs each partition from a majority of its replicas. This replica no longer counts
    // if it has lost data, or if partitions have moved, since the snapshot began.
    if (active.incarnation !== this.replica.incarnation) return undefined;
    if (active.placementVersion !== this.ports.placementVersion()) return undefined;
    this.#resetIdleTimer(active);
    return active.snapshot;
  }

  #resetIdleTimer(active: ActiveSnapshot): void {
    active.cancelExpiry?.();
    active.cancelExpiry = this.options.timers.after(SNAPSHOT_IDLE_MS, () => {
      this.#release(active.snapshot.snapshotMs, 'it was idle for too long');
    });
  }

  /** Releases the snapshot, and returns the failure to report to its users. */
  #release(snapshotMs: number, reason: string): ReplicaFailure {
    const active = this.#active.get(snapshotMs);
    this.#active.delete(snapshotMs);
    active?.cancelExpiry?.();
    active?.ended.abort(reason);
    active?.snapshot.release().catch((err: unknown) => {
      this.options.log.warn(
        { event: 'snapshot.not-released', err },
        'a snapshot could not be released',
      );
    });
    return refused('STALE', `has released the snapshot: ${reason}`);
  }
}
