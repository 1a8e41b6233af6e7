import { NO_BYTES } from '../core/bytes.js';
import type { CallSignal } from '../core/cancellation.js';
import { KvError } from '../core/errors.js';
import { hashKey } from '../core/cluster/key-groups.js';
import { hasKeyGroups } from '../core/cluster/cluster-id.js';
import { checkKey } from '../core/limits.js';
import type { MemberStatus } from '../core/cluster/membership.js';
import { isTombstone } from '../core/records/record.js';
import { MAX_WALL_MS, readVersion, type Version } from '../core/records/version.js';
import type { NodeResponse, NodeScan, PageResponse, PageRequest } from '../io/messages/link.js';
import type { ReplicaCopy } from '../io/messages/peer.js';
import { buildRefusalResponse } from './responses.js';
import type { CoordinatorContext, CoordinatorOptions } from './context.js';
import { confirmMinVersion } from './reads/confirm-min-version.js';
import { readKey, startRead } from './reads/read-operation.js';
import { getScanPlans } from './scans/scan-plan.js';
import { handleSnapshotCall } from './snapshots/snapshot-calls.js';
import {
  checkGet,
  checkLag,
  checkOutcome,
  checkPut,
  checkPageRequest,
  checkStamp,
  resolveTarget,
} from './validation.js';
import { ExplainOperation } from './reads/explain-operation.js';
import { checkDiskSpace } from './writes/full-disks.js';
import { refuseOutdatedStamp } from './writes/outdated-stamp.js';
import { DEFAULT_IN_FLIGHT, InFlight } from './in-flight.js';
import type { Coordinator, CoordinatorCounters, Operation } from './request.js';
import { HedgePolicy } from './peers/hedge-policy.js';
import { LinearRounds } from './paxos/linear-rounds.js';
import { routeOf, Router } from './peers/routes.js';
import { toPageFailure, ScanOperation } from './scans/scan-operation.js';
import { WriteOperation } from './writes/write-operation.js';
import { Feeder } from './watch/feeder.js';
import { KeyOperations } from './transactions/key-operations.js';
import {
  stripIntentsFromPage,
  TransactionCoordinator,
} from './transactions/transaction-coordinator.js';

const QUORUM_OPTIONS = { level: 'QUORUM', zone: '', traceparent: NO_BYTES } as const;

/**
 * The entry point for all client requests that this node coordinates. It applies admission control,
 * validates each request, and starts the operation that executes it on the replicas. It holds no
 * resource except a timer while requests are in flight.
 */
export class NodeCoordinator implements Coordinator {
  readonly counters: Readonly<CoordinatorCounters>;
  private readonly context: CoordinatorContext;
  readonly #router: Router;
  /** Serves watches and lock queues. */
  readonly feeder: Feeder;
  /** Commits transactions, and handles requests for keys that a transaction has locked. */
  readonly transactions: TransactionCoordinator;
  /** Runs LINEARIZABLE requests as CASPaxos rounds. */
  readonly #rounds: LinearRounds;
  /** The error with which new requests are rejected. It is set once the node is stopping. */
  #stopError: KvError | undefined;

  constructor(options: CoordinatorOptions) {
    this.#router = new Router(options);
    const inFlight = new InFlight(
      options.clock,
      options.timers,
      options.inFlight ?? DEFAULT_IN_FLIGHT,
    );
    // The context is built in two steps. `#rounds` and `transactions` are created from the
    // incomplete context, and are then added to it. With `Object.assign`, V8 would turn the context
    // into a slower hash table.
    const context = {
      ...options,
      keyGroups: hasKeyGroups(options.clusterId),
      inFlight,
      hedging: new HedgePolicy(),
      counters: createCounters(inFlight),
      routes: () => this.#router.routes(),
      confirmMinVersion: (operation, record) => confirmMinVersion(this.context, operation, record),
      // A quarantined node issues no version, because a single version from the future would keep
      // all its later versions too high.
      stamp: () =>
        options.isQuarantined() ? Promise.reject(this.#createQuarantineError()) : options.stamp(),
    } as { -readonly [Field in keyof CoordinatorContext]: CoordinatorContext[Field] };
    this.#rounds = new LinearRounds(context);
    this.transactions = new TransactionCoordinator(
      context,
      new KeyOperations(context, this.#rounds),
    );
    context.rounds = this.#rounds;
    context.intents = this.transactions;
    this.context = context;
    this.feeder = new Feeder(context);
    this.counters = context.counters;
  }

  execute(operation: Operation): void {
    const nowMs = this.context.clock.monotonicMs();
    const bytes = operation.key.length + operation.record.length;
    // The releases of earlier stages wait briefly to share a message. Send them now, or this
    // request could find its key still locked. A commit sends them together with its own stage.
    if (operation.kind !== 'commit') this.transactions.releases.flush();
    // `#start` runs only if admission control lets the request in, and may still reject it.
    const rejection =
      this.#admit(bytes, operation.deadlineMs, nowMs) ?? this.#start(operation, nowMs);
    if (rejection !== undefined) operation.onResponse(buildRefusalResponse(rejection));
  }

  page(request: PageRequest, deadlineMs: number, signal?: CallSignal): Promise<PageResponse> {
    const { context } = this;
    this.transactions.releases.flush();
    // A page request carries no value, so it is admitted with a size of 0 bytes.
    const rejection =
      this.#admit(0, deadlineMs, context.clock.monotonicMs()) ??
      checkPageRequest(request, context.limits);
    if (rejection !== undefined) return Promise.resolve(toPageFailure(rejection));
    if (request.kind === 'scan') return this.#scan(request, deadlineMs, signal);
    const page =
      request.kind === 'snapshot'
        ? handleSnapshotCall(context, request, deadlineMs, signal).catch(toPageFailure)
        : this.feeder.page(request, deadlineMs, signal);
    // Clients must not see intents, which are the provisional writes of undecided transactions.
    return page.then(stripIntentsFromPage);
  }

  #scan(request: NodeScan, deadlineMs: number, signal?: CallSignal): Promise<PageResponse> {
    const { context } = this;
    const plans = getScanPlans(context.routes(), context.keyGroups);
    const scan = new ScanOperation(context, plans, request, deadlineMs);
    context.counters.scans++;
    scan.start();
    const page = scan.response.then(stripIntentsFromPage);
    if (signal === undefined) return page;
    const onAbort = (): void => scan.cancel();
    if (signal.aborted) onAbort();
    signal.addEventListener('abort', onAbort);
    return page.finally(() => signal.removeEventListener('abort', onAbort));
  }

  async explain(key: Uint8Array, deadlineMs: number): Promise<readonly ReplicaCopy[]> {
    const { clock, limits, routes, inFlight } = this.context;
    const nowMs = clock.monotonicMs();
    const rejection = checkKey(key, limits) ?? this.#admit(key.length, deadlineMs, nowMs);
    if (rejection !== undefined) throw rejection;
    const keyHash = hashKey(key, this.context.keyGroups);
    const route = routeOf(routes(), keyHash);
    const explanation = new ExplainOperation(inFlight, key, keyHash, route, deadlineMs, nowMs);
    explanation.start();
    return explanation.copies;
  }

  cancel(operation: Operation): void {
    this.context.inFlight.find(operation)?.cancel();
  }

  stamp(): Promise<Version> {
    return this.context.stamp();
  }

  /**
   * Reads a key at QUORUM for the node's internal use. The read is not counted as a request, and
   * bypasses admission control.
   */
  readInternal(key: Uint8Array, deadlineMs: number): Promise<NodeResponse> {
    return readKey(this.context, QUORUM_OPTIONS, deadlineMs, key, NO_BYTES);
  }

  /**
   * Records the round-trip time of a gossip ping. `roundTripMs` is undefined if the ping got no
   * response.
   */
  recordPing(nodeId: string, roundTripMs: number | undefined): void {
    this.#router.peer(nodeId)?.recordPing(roundTripMs);
  }

  /**
   * Records a node's status according to gossip. A dead node is sent no calls until it responds
   * again, and a suspected node is called last.
   */
  setGossipStatus(nodeId: string, status: MemberStatus): void {
    const state = this.#router.peer(nodeId);
    if (state !== undefined && !state.local) state.gossipStatus = status;
  }

  /**
   * Whether the peer's circuit breaker is open: calls fail immediately, because the peer has been
   * silent for a long time.
   */
  isCircuitOpen(nodeId: string): boolean {
    return this.#router.peer(nodeId)?.isCircuitOpen === true;
  }

  /** Whether calls can reach the peer: its channel is open, and the handshake is complete. */
  canReach(nodeId: string): boolean {
    return this.#router.peer(nodeId)?.peer.connected === true;
  }

  /**
   * Completes an abandoned Paxos round or transaction on a key, by running a round that changes
   * nothing. Afterwards the key's replicas hold the same record, and no promise is left open.
   *
   * `localPromise` is the encoded ballot that the local replica has promised. The new ballot must
   * be higher. With a lower ballot, the other replicas could complete the round by themselves, and
   * the local promise would stay open. `missedWrite` is a plain write that the replicas may lack.
   */
  async settle(
    key: Uint8Array,
    localPromise: Uint8Array,
    deadlineMs: number,
    missedWrite?: Uint8Array,
  ): Promise<NodeResponse> {
    if (this.#stopError !== undefined) return buildRefusalResponse(this.#stopError);
    const scope = { deadlineMs, traceparent: NO_BYTES };
    return this.transactions.settle(key, readVersion(localPromise, 0), scope, missedWrite);
  }

  /**
   * Rejects new requests from now on. Resolves when no request is in flight, or after `graceMs`.
   */
  async drain(graceMs: number): Promise<void> {
    const { nodeId, timers, inFlight } = this.context;
    this.#stopError = new KvError('UNAVAILABLE', `${nodeId} is stopping`);
    this.feeder.stop(this.#stopError);
    await new Promise<void>((resolve) => {
      const cancelGrace = timers.after(graceMs, resolve);
      inFlight.whenEmpty(() => {
        cancelGrace();
        resolve();
      });
    });
    this.transactions.stop();
  }

  /**
   * Applies admission control. Returns the error with which to reject the request, or undefined if
   * it may start.
   */
  #admit(bytes: number, deadlineMs: number, nowMs: number): KvError | undefined {
    if (this.#stopError !== undefined) return this.#stopError;
    const { nodeId, inFlight, counters } = this.context;
    if (!inFlight.hasCapacity(bytes)) {
      counters.shed++;
      const message = `${nodeId} has ${inFlight.count} requests in progress, which is the limit`;
      return new KvError('OVERLOADED', message);
    }
    if (nowMs < deadlineMs) return undefined;
    return new KvError('TIMED_OUT', 'the deadline had passed when the request arrived');
  }

  /** Starts the operation, or returns the error with which to reject it. */
  #start(operation: Operation, nowMs: number): KvError | undefined {
    const { context } = this;
    switch (operation.kind) {
      case 'get':
        return checkGet(operation, context.limits) ?? this.#get(operation, nowMs);
      case 'put':
        return this.#put(operation, nowMs);
      case 'outcome':
        return checkOutcome(operation, context.limits) ?? this.#queryOutcome(operation);
      case 'commit':
      case 'commit-outcome':
        return context.isQuarantined()
          ? this.#createQuarantineError()
          : (this.#checkFeaturesKnown() ?? this.transactions.begin(operation));
    }
  }

  #get(operation: Operation, nowMs: number): KvError | undefined {
    // A probe is a get with which the SDK tests the node, and not a user's read.
    if (!operation.options.probe) this.context.counters.reads++;
    const isLinearizable = operation.options.level === 'LINEARIZABLE';
    if (isLinearizable && this.transactions.readAfterRunningCommit(operation)) return undefined;
    return startRead(this.context, operation, nowMs);
  }

  #put(operation: Operation, nowMs: number): KvError | undefined {
    const { context } = this;
    const keyHash = hashKey(operation.key, this.context.keyGroups);
    const version = checkPut(operation, keyHash, context.limits);
    if (version instanceof KvError) return version;
    if (context.isQuarantined()) return this.#createQuarantineError();
    const wallMs = context.clock.wallMs();
    // The client assigned the version, so its timestamp must be close to this node's clock.
    const driftError = checkStamp(version, wallMs, context.maxDriftMs);
    if (driftError !== undefined) {
      context.counters.driftRefusals++;
      return driftError;
    }
    // A time to live counts from the version's timestamp. Reject the write if that timestamp is so
    // old that the value would lose much of its time to live.
    const lagError = checkLag(operation, wallMs - version.wallMs, context.maxDriftMs);
    if (lagError !== undefined) return lagError;
    const target = resolveTarget(operation, keyHash, context.routes());
    if (target instanceof KvError) return target;
    // Deletes are allowed even if the disks are full.
    const diskFullError = isTombstone(operation.record)
      ? undefined
      : checkDiskSpace(context, target);
    if (diskFullError !== undefined) return diskFullError;
    const outdated = refuseOutdatedStamp(context, target, wallMs);
    if (outdated !== undefined) {
      operation.onResponse(outdated);
      return undefined;
    }
    context.counters.writes++;
    // Advance this node's clock, so that the versions it issues later are above this one.
    context.observe(version);
    if (operation.options.level === 'LINEARIZABLE') this.#rounds.put(target, version);
    else new WriteOperation(context, target, nowMs).start();
    return undefined;
  }

  /** Starts a query for whether an earlier LINEARIZABLE write took effect. */
  #queryOutcome(operation: Operation): KvError | undefined {
    const target = resolveTarget(
      operation,
      hashKey(operation.key, this.context.keyGroups),
      this.context.routes(),
    );
    if (target instanceof KvError) return target;
    const id = readVersion(operation.options.requestId, 0);
    // The round needs a ballot above the id. Replicas refuse one that is too far ahead, but at the
    // highest possible time, computing that ballot could overflow.
    if (id.wallMs === MAX_WALL_MS)
      return new KvError(
        'CLOCK_DRIFT',
        'the request id is too far ahead of the clock of this node',
      );
    this.context.observe(id);
    this.#rounds.outcome(target, id);
    return undefined;
  }

  /**
   * A client does not retry after NOT_SUPPORTED. So a node that may not know yet whether the cluster
   * has finalized transactions responds with UNAVAILABLE instead.
   */
  #checkFeaturesKnown(): KvError | undefined {
    const { features, nodeId } = this.context;
    if (!features.mayBeBehind || features.isNew) return undefined;
    if (features.report.final.includes('transactions')) return undefined;
    const message = `${nodeId} has not caught up with the cluster, and cannot run transactions yet`;
    return new KvError('UNAVAILABLE', message);
  }

  #createQuarantineError(): KvError {
    const message = `the clock of ${this.context.nodeId} is too far from its peers`;
    return new KvError('QUARANTINED', message);
  }
}

function createCounters(inFlight: InFlight): CoordinatorCounters {
  return {
    get inFlight() {
      return inFlight.count;
    },
    writes: 0,
    reads: 0,
    scans: 0,
    rounds: 0,
    repairs: 0,
    hedges: 0,
    shed: 0,
    driftRefusals: 0,
  };
}
