// The entry point for calls to the local replica: writes, reads, Paxos prepares, scans and
// background RPCs. Each call is checked, and then passed to the component that executes it. Every
// check returns a *refusal* (the failure to respond with), or undefined if the call may proceed, so
// `a ?? b` is the first refusal.
//
// Writes, reads and prepares get their response through a callback on the call. It carries `slot`,
// a number by which the caller matches responses to calls.

import { partitionOf } from '../core/cluster/placement.js';
import { hashKey } from '../core/cluster/key-groups.js';
import { compareRecords } from '../core/records/record.js';
import {
  RPC_RULES,
  type RpcKind,
  type RpcResponse,
  type RpcRequest,
} from '../io/messages/peer-rpcs.js';
import type {
  ApplyCall,
  Peer,
  PingResponse,
  PingRequest,
  PrepareCall,
  ReadCall,
  ReadResponse,
  ReplicaFailure,
  ReplicaPage,
  ReplicaScan,
  ScanResponse,
} from '../io/messages/peer.js';
import type { GroupCommit } from './commit/group-commit.js';
import type { KnownRecords } from './commit/known-records.js';
import { refused, STOPPING } from './failure.js';
import type { MemberListStore } from './membership/member-list-store.js';
import type { RpcDispatcher } from './rpc-dispatcher.js';
import type { PlacementGate, PartitionUse } from './membership/placement-gate.js';
import type { PromisedBallots } from './paxos/promised-ballots.js';
import type { RangeScans } from './reads/range-scan.js';
import type { ReadBatching } from './reads/read-batching.js';
import type { ReadGate } from './reads/read-gate.js';
import { hasPassed, withStagedWrites } from './stages/staged-page.js';
import { StagedKey } from './stages/stage.js';
import type { ReplicaValidator } from './replica-validation.js';
import type { ServingState } from './membership/serving-state.js';
import type { Timers } from '../io/ports/timers.js';

const LOST_DATA = refused('UNAVAILABLE', 'the replica has lost its data during this request');
const NO_WRITES: readonly StagedKey[] = [];

interface ReplicaCallDeps {
  readonly replica: Pick<Peer, 'nodeId' | 'ping'> & {
    /** Whether the replica may serve. It may not while it starts up, or after it has lost data. */
    readonly servingState: ServingState;
    /** The Paxos ballots that this replica has promised. */
    readonly promises: PromisedBallots;
    /**
     * Refuses a call that was routed with another member list than this replica's, or whose
     * partition this replica does not serve.
     */
    readonly placementGate: PlacementGate;
    /** The member list, and this node's state for each partition. */
    readonly memberList: MemberListStore;
  };
  readonly validator: ReplicaValidator;
  /** Writes queued calls to disk in batches. */
  readonly commit: GroupCommit;
  /** What is known in memory about the stored records, such as counts and corrupt keys. */
  readonly known: KnownRecords;
  /** Delays a read or scan for writes that may be acknowledged, but are not yet stored here. */
  readonly gate: ReadGate;
  /** Reads single records from the caches or the store. */
  readonly reads: ReadBatching;
  readonly scans: RangeScans;
  readonly rpcs: RpcDispatcher;
  readonly nextTurn: NextTurn;
  readonly isStopping: () => boolean;
}

/** `LocalReplica` has two instances: one for ordinary calls, and one for its own rebuild. */
export class ReplicaCalls implements Peer {
  readonly nodeId: string;
  readonly connected = true;
  /**
   * The kind of access for which the placement gate checks reads and writes. A rebuild uses 'fill'
   * (copying data in), which is allowed even if this replica does not serve the partition yet.
   */
  readonly #readUse: PartitionUse;
  readonly #writeUse: PartitionUse;

  /**
   * `isForRebuild` means that the calls come from this node itself, to copy in data that it does
   * not serve yet. They are accepted even while the replica is not serving.
   */
  constructor(
    private readonly deps: ReplicaCallDeps,
    private readonly isForRebuild: boolean,
  ) {
    this.nodeId = deps.replica.nodeId;
    this.#readUse = isForRebuild ? 'fill' : 'read';
    this.#writeUse = isForRebuild ? 'fill' : 'write';
  }

  /** Stores a record. Its `source` is 'copy' if it comes from another replica, not a client. */
  apply(call: ApplyCall, slot: number): void {
    const { validator, commit, nextTurn, isStopping } = this.deps;
    const use = call.source === 'copy' && this.#isCopyingAhead(call) ? 'fill' : this.#writeUse;
    let refusal = isStopping()
      ? STOPPING
      : (this.#servingRefusal ?? validator.checkWrite(call, use));
    // A release carries a transaction's decision. Tell the transaction's stage at once, so that
    // reads need not wait for the release to be synced.
    if (refusal === undefined && call.source === 'release')
      this.deps.known.stages.find(call)?.learn(call.record);
    // If all checks passed, queue the write. `commit` responds later, unless it refuses it now.
    refusal ??= commit.apply(call, slot);
    if (refusal !== undefined) nextTurn.run(() => call.onApplied(slot, refusal));
  }

  /**
   * Whether this node accepts forwarded writes for the key's partition. A membership change will
   * make the node a replica, so it is copying the partition in advance (state 'ahead'). The current
   * replicas forward new writes to it meanwhile. Accepting them is safe, because the node is not
   * yet in any quorum for the key.
   *
   * The copy must have stored some records already. Only an empty partition is copied in bulk, so a
   * forwarded write that came first would force a copy key by key.
   */
  #isCopyingAhead({ keyHash }: ApplyCall): boolean {
    const { replica, known } = this.deps;
    const partition = partitionOf(keyHash);
    return (
      replica.memberList.states[partition] === 'ahead' && known.trees.counts(partition).records > 0
    );
  }

  /**
   * Reads a key's record, or only its header. A key in doubt cannot be read until a Paxos round has
   * run.
   */
  read(call: ReadCall, slot: number, part: 'record' | 'header'): void {
    const refusal = this.#checkRead(call);
    // `wait` is set if an earlier write to the key may not be stored yet. It resolves to that write
    // if a committed stage has it, to a refusal, or to undefined if the store can now be read.
    const wait =
      refusal === undefined && !this.isForRebuild ? this.deps.gate.beforeRead(call) : undefined;
    if (wait === undefined) return this.#read(call, slot, part, refusal);
    void wait.then((result) =>
      result instanceof StagedKey
        ? this.#readCommitted(call, slot, part, result)
        : this.#read(call, slot, part, result ?? this.#checkRead(call)),
    );
  }

  /** Responds with the record of a committed stage, unless the store has a newer one. */
  #readCommitted(call: ReadCall, slot: number, part: 'record' | 'header', staged: StagedKey): void {
    const refusal = this.#checkRead(call);
    const committed = this.deps.reads.buildResponse(call, staged.record, part);
    // Only if `isSuperseded` is set may the store have a newer record than the stage.
    if (refusal !== undefined || !staged.isSuperseded)
      return call.onRead(slot, refusal ?? committed);
    const onRead = (_: number, stored: ReadResponse): void => {
      const isOlder =
        stored.kind === 'absent' ||
        (stored.kind === 'found' && compareRecords(stored.header, staged.record) < 0);
      call.onRead(slot, isOlder ? committed : stored);
    };
    const { key, keyHash, deadlineMs, placementVersion, traceparent } = call;
    const storeRead = { key, keyHash, deadlineMs, placementVersion, traceparent, onRead };
    this.#read(storeRead, slot, part, undefined);
  }

  #checkRead(call: ReadCall): ReplicaFailure | undefined {
    const { validator, replica } = this.deps;
    return (
      this.#servingRefusal ??
      validator.checkCall(call, this.#readUse) ??
      replica.promises.checkNotInDoubt(call)
    );
  }

  #read(
    call: ReadCall,
    slot: number,
    part: 'record' | 'header',
    refusal: ReplicaFailure | undefined,
  ): void {
    const { replica, reads, nextTurn } = this.deps;
    // The partition may be deleted while the read waits, so the wrapper checks the placement again
    // when the read responds. `reads.read` starts the read, or returns a refusal.
    refusal ??= reads.read(replica.placementGate.wrapWithRecheck(call, this.#readUse), slot, part);
    if (refusal !== undefined) nextTurn.run(() => call.onRead(slot, refusal));
  }

  /** Handles the first phase of a Paxos round. */
  prepare(call: PrepareCall, slot: number): void {
    const { validator, commit, nextTurn, isStopping } = this.deps;
    let refusal = isStopping()
      ? STOPPING
      : (this.#servingRefusal ?? validator.checkCall(call, this.#writeUse));
    // If all checks passed, queue the prepare, as `apply` does with a write.
    refusal ??= commit.prepare(call, slot);
    if (refusal !== undefined) nextTurn.run(() => call.onPrepared(slot, refusal));
  }

  scan(request: ReplicaScan, deadlineMs: number): Promise<ScanResponse> {
    const isLive = request.snapshotMs === undefined && !this.isForRebuild;
    const earlier = isLive ? this.deps.gate.beforeScan(request) : undefined;
    const reading = this.#scan(request, deadlineMs);
    if (earlier === undefined) return reading;
    // `earlier` lists writes in the range that may be acknowledged, but are not stored yet. Where a
    // page ends is known only once it has been read, and most pages of a long range contain none of
    // their keys. So read the page first. If it reaches such a key, wait for the writes, and read
    // the page again.
    return reading.then(async (page) => {
      if (page.kind !== 'page') return page;
      if (!earlier.keys.some((key) => hasPassed(request, page.scannedTo, key))) return page;
      const writesOrRefusal = await earlier.wait();
      if (!Array.isArray(writesOrRefusal)) return writesOrRefusal;
      return this.#scan(request, deadlineMs, writesOrRefusal);
    });
  }

  /** Reads one page, and merges in `committed`: the writes of committed, unreleased stages. */
  async #scan(
    request: ReplicaScan,
    deadlineMs: number,
    committed: readonly StagedKey[] = NO_WRITES,
  ): Promise<ScanResponse> {
    const { validator, known, scans, replica } = this.deps;
    const refusal =
      this.#servingRefusal ?? validator.checkRange(request, deadlineMs, this.#readUse);
    if (refusal !== undefined) return refusal;
    // A page can be requested as a single hash (`asDigest`). A hash cannot say which keys are
    // corrupt or in doubt, and cannot be amended, so send the entries instead in those cases.
    const mayUseDigest =
      known.corrupt.size === 0 && !replica.promises.hasKeysInDoubt && committed.length === 0;
    const scan = mayUseDigest ? request : { ...request, asDigest: false };
    const response = await scans.page(scan, deadlineMs);
    // `snapshotMs` selects a backup's frozen snapshot, for which the checks below do not apply.
    // Deleting a partition does not affect a snapshot, and a key that is corrupt there may be
    // intact by now.
    const isFromSnapshot = request.snapshotMs !== undefined;
    if (response.kind !== 'page' || isFromSnapshot) return response;
    for (const key of response.corrupt) known.markCorrupt(key, hashKey(key, known.keyGroups));
    const page = committed.length === 0 ? response : withStagedWrites(response, request, committed);
    // Check again, because the partition may have been given up and deleted while the scan waited.
    // `flagCorruptEntries` moves the keys already known to be corrupt to the page's `corrupt` list.
    return (
      validator.checkRange(request, deadlineMs, this.#readUse) ??
      this.#flagKeysInDoubt(known.corrupt.flagCorruptEntries(page))
    );
  }

  /**
   * Adds the keys that are in doubt to `corrupt`, the page's list of keys not to be trusted. Their
   * entries stay in the page: a client's scan must not count them, but a rebuild must copy them.
   */
  #flagKeysInDoubt(page: ReplicaPage): ReplicaPage {
    const { promises } = this.deps.replica;
    if (!promises.hasKeysInDoubt) return page;
    const keysInDoubt = page.entries
      .map(({ key }) => key)
      .filter(
        (key) =>
          promises.checkNotInDoubt({ key, keyHash: hashKey(key, promises.keyGroups) }) !==
          undefined,
      );
    return { ...page, corrupt: [...page.corrupt, ...keysInDoubt] };
  }

  ping(request: PingRequest, deadlineMs: number): Promise<PingResponse | ReplicaFailure> {
    return this.deps.replica.ping(request, deadlineMs);
  }

  async callRpc<K extends RpcKind>(
    kind: K,
    request: RpcRequest<K>,
    deadlineMs: number,
  ): Promise<RpcResponse<K> | ReplicaFailure> {
    const { rpcs, replica, isStopping } = this.deps;
    if (this.isForRebuild) return rpcs.dispatch(kind, request, deadlineMs);
    const { servingState, placementGate } = replica;
    const { incarnation } = servingState;
    const refusal = isStopping()
      ? STOPPING
      : (this.#servingRefusal ?? placementGate.checkRpc(kind, request));
    const response = await rpcs.dispatch(kind, request, deadlineMs, refusal);
    // If the replica lost its data while the handler ran, its incarnation id has changed, and the
    // response is invalid. RPCs that work without data, such as the handshake, are exempt.
    if (servingState.incarnation !== incarnation && !RPC_RULES[kind].whileNotServing)
      return LOST_DATA;
    // The replica may also have given up the partition in that time.
    return placementGate.checkRpc(kind, request) ?? response;
  }

  get #servingRefusal(): ReplicaFailure | undefined {
    return this.isForRebuild ? undefined : this.deps.replica.servingState.refusal;
  }
}

/**
 * Runs callbacks in the next event loop iteration. Refusals are sent this way, because no call may
 * get its response synchronously.
 */
export class NextTurn {
  #waiting: (() => void)[] = [];

  constructor(private readonly timers: Timers) {}

  run(respond: () => void): void {
    this.#waiting.push(respond);
    // Only the first callback has to schedule the run.
    if (this.#waiting.length > 1) return;
    this.timers.turn(() => {
      const callbacks = this.#waiting;
      this.#waiting = [];
      for (const callback of callbacks) callback();
    });
  }
}
