// The entry point for calls to the local replica: writes, reads, Paxos prepares, scans and
// background RPCs. Each call is validated, and passed to the component that executes it. Writes,
// reads and prepares get their response through a callback, tagged with the caller's `slot` number.

import { partitionOf } from '../core/cluster/placement.js';
import { hash32 } from '../core/records/hash.js';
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
  ReplicaFailure,
  ReplicaPage,
  ReplicaScan,
  ScanResponse,
} from '../io/messages/peer.js';
import type { GroupCommit } from './commit/group-commit.js';
import type { KnownRecords } from './commit/known-records.js';
import { refused, STOPPING } from './failure.js';
import type { MemberListStore } from './membership/member-list-store.js';
import type { RpcDispatcher } from './membership/rpc-dispatcher.js';
import type { PlacementGate, PartitionUse } from './membership/placement-gate.js';
import type { PromisedBallots } from './paxos/promised-ballots.js';
import type { RangeScans } from './reads/range-scan.js';
import type { ReadBatching } from './reads/read-batching.js';
import type { ReplicaValidator } from './replica-validation.js';
import type { ServingState } from './serving-state.js';
import type { Timers } from '../io/ports/timers.js';

const LOST_DATA = refused('UNAVAILABLE', 'the replica has lost its data during this request');

interface ReplicaCallDeps {
  readonly replica: Pick<Peer, 'nodeId' | 'ping'> & {
    readonly servingState: ServingState;
    readonly promises: PromisedBallots;
    readonly gate: PlacementGate;
    readonly list: MemberListStore;
  };
  readonly validator: ReplicaValidator;
  readonly commit: GroupCommit;
  readonly known: KnownRecords;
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
  readonly #readUse: PartitionUse;
  readonly #writeUse: PartitionUse;

  /**
   * `isFilling` means that the calls come from this node, to copy in data that it does not serve
   * yet. They bypass the serving state.
   */
  constructor(
    private readonly deps: ReplicaCallDeps,
    private readonly isFilling: boolean,
  ) {
    this.nodeId = deps.replica.nodeId;
    this.#readUse = isFilling ? 'fill' : 'read';
    this.#writeUse = isFilling ? 'fill' : 'write';
  }

  apply(call: ApplyCall, slot: number): void {
    const { validator, commit, nextTurn, isStopping } = this.deps;
    const use = call.source === 'copy' && this.#acceptsForwarded(call) ? 'fill' : this.#writeUse;
    const refusal = isStopping()
      ? STOPPING
      : (this.#servingRefusal ?? validator.checkWrite(call, use) ?? commit.apply(call, slot));
    if (refusal !== undefined) nextTurn.run(() => call.onApplied(slot, refusal));
  }

  /**
   * Returns whether to accept a write that was forwarded to a partition which this node is about to
   * join (state 'ahead'; see maintenance/members/forwarding.ts). No quorum counts the response,
   * because every member list that the gate accepts has other replicas for the key. An empty
   * partition must stay empty until its bulk copy starts, because one with records would be copied
   * key by key.
   */
  #acceptsForwarded({ keyHash }: ApplyCall): boolean {
    const { replica, known } = this.deps;
    const partition = partitionOf(keyHash);
    return replica.list.states[partition] === 'ahead' && known.trees.counts(partition).records > 0;
  }

  read(call: ReadCall, slot: number, part: 'record' | 'header'): void {
    const { validator, replica, reads, nextTurn } = this.deps;
    const refusal =
      this.#servingRefusal ??
      validator.checkCall(call, this.#readUse) ??
      replica.promises.checkNotInDoubt(call) ??
      reads.read(replica.gate.wrapWithRecheck(call, this.#readUse), slot, part);
    if (refusal !== undefined) nextTurn.run(() => call.onRead(slot, refusal));
  }

  prepare(call: PrepareCall, slot: number): void {
    const { validator, commit, nextTurn, isStopping } = this.deps;
    const refusal = isStopping()
      ? STOPPING
      : (this.#servingRefusal ??
        validator.checkCall(call, this.#writeUse) ??
        commit.prepare(call, slot));
    if (refusal !== undefined) nextTurn.run(() => call.onPrepared(slot, refusal));
  }

  async scan(request: ReplicaScan, deadlineMs: number): Promise<ScanResponse> {
    const { validator, known, scans, replica } = this.deps;
    const refusal =
      this.#servingRefusal ?? validator.checkRange(request, deadlineMs, this.#readUse);
    if (refusal !== undefined) return refusal;
    // A digest cannot say which keys are corrupt or in doubt, so return entries if there are any
    // such keys.
    const servesAllKeys = known.corrupt.size === 0 && !replica.promises.hasKeysInDoubt;
    const scan = servesAllKeys ? request : { ...request, asDigest: false };
    const response = await scans.page(scan, deadlineMs);
    if (response.kind !== 'page' || request.momentMs !== undefined) return response;
    for (const key of response.corrupt) known.markCorrupt(key, hash32(key));
    // Check again, because the partition may have been given up and deleted while the scan waited.
    return (
      validator.checkRange(request, deadlineMs, this.#readUse) ??
      this.#flagKeysInDoubt(known.corrupt.checkPage(response))
    );
  }

  /**
   * Also lists as `corrupt` the keys that are in doubt, meaning that they await a Paxos round after
   * a repair. Their entries stay in the page: a scan must not count them, but a rebuild must copy
   * them.
   */
  #flagKeysInDoubt(page: ReplicaPage): ReplicaPage {
    const { promises } = this.deps.replica;
    if (!promises.hasKeysInDoubt) return page;
    const doubted = page.entries
      .map(({ key }) => key)
      .filter((key) => promises.checkNotInDoubt({ key, keyHash: hash32(key) }) !== undefined);
    return { ...page, corrupt: [...page.corrupt, ...doubted] };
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
    if (this.isFilling) return rpcs.dispatch(kind, request, deadlineMs);
    const { servingState, gate } = replica;
    const { incarnation } = servingState;
    const refusal = isStopping()
      ? STOPPING
      : (this.#servingRefusal ?? gate.checkRpc(kind, request));
    const response = await rpcs.dispatch(kind, request, deadlineMs, refusal);
    // If the replica has lost its data or the partition in the meantime, the response is no longer
    // valid.
    if (servingState.incarnation !== incarnation && !RPC_RULES[kind].whileNotServing)
      return LOST_DATA;
    return gate.checkRpc(kind, request) ?? response;
  }

  get #servingRefusal(): ReplicaFailure | undefined {
    return this.isFilling ? undefined : this.deps.replica.servingState.refusal;
  }
}

/**
 * Defers responses to the next event loop turn, because no call may get its response synchronously.
 */
export class NextTurn {
  #waiting: (() => void)[] = [];

  constructor(private readonly timers: Timers) {}

  run(respond: () => void): void {
    this.#waiting.push(respond);
    if (this.#waiting.length > 1) return;
    this.timers.turn(() => {
      const callbacks = this.#waiting;
      this.#waiting = [];
      for (const callback of callbacks) callback();
    });
  }
}
