import { hasPartition } from '../core/cluster/partition-set.js';
import type { Peer } from '../io/messages/peer.js';
import { AntiEntropy } from './anti-entropy/anti-entropy.js';
import { HintCatchUpTracker } from './anti-entropy/hint-catch-up-tracker.js';
import { ExchangeQueue } from './anti-entropy/exchange-queue.js';
import { createBusyCheck } from './busy-check.js';
import { HintDelivery } from './hints/hint-delivery.js';
import type { OmitDeps } from './maintenance-deps.js';
import type { ExpiryPassOptions } from './tombstones/expiry-pass.js';
import { HorizonRounds } from './tombstones/horizon-round.js';
import type { BackgroundComponent } from './loop.js';
import { SpaceReclaimer } from './tombstones/space-reclaimer.js';
import { RecordRepair, type RecordRepairOptions } from './record-repair.js';
import { Scrub } from './scrub.js';
import { SettleRounds, type SettleRoundsOptions } from './settle-rounds.js';
import { verify, type VerifyOptions, type VerifyReport } from './anti-entropy/verify.js';

export interface MaintenanceOptions extends OmitDeps<'busy'>, ExpiryPassOptions {
  readonly keyGroups: boolean;
  /** The other members. It returns a new array whenever the member list changes. */
  readonly others: () => readonly Peer[];
  /**
   * Whether enough replicas have responded to repair a damaged record, while a membership change is
   * moving its partition.
   */
  readonly mayRepair: NonNullable<RecordRepairOptions['mayRepair']>;
  /** Asks the members for the hashes of the keys on which they are committing transactions. */
  readonly findCommittingKeys: SettleRoundsOptions['findCommittingKeys'];
  /**
   * The number of requests that this node is coordinating now, and the number that it has started
   * so far.
   */
  readonly requests: { readonly inFlight: () => number; readonly started: () => number };
}

/**
 * Creates, starts and stops the background tasks that keep a node's replica consistent and its disk
 * healthy. Each node has one instance. The end of the constructor lists the tasks.
 */
export class Maintenance implements BackgroundComponent {
  readonly antiEntropy: AntiEntropy;
  readonly recordRepair: RecordRepair;
  /** Whether the node has client requests to serve. */
  readonly busy: () => boolean;
  /** Tracks which reconnected members are still receiving hints. */
  readonly #catchUp: HintCatchUpTracker;
  /** Queues this node's Merkle tree comparisons with other replicas. */
  readonly #exchangeQueue: ExchangeQueue;
  readonly #hints: HintDelivery;
  readonly #components: readonly BackgroundComponent[];

  constructor(private readonly options: MaintenanceOptions) {
    const { replica, others, sharedWith, placement, requests, timing, clock, timers } = options;
    const placementVersion = (): number => placement().version;
    // Writes that other coordinators send to this replica for their clients also count as requests.
    const started = (): number => requests.started() + replica.foregroundWrites;
    const busy = createBusyCheck(clock, requests.inFlight, started);
    this.busy = busy;
    this.#catchUp = new HintCatchUpTracker(clock, (id) => replica.hints.pendingCount(id));
    const isCatchingUp = (id: string): boolean => this.#catchUp.isCatchingUp(id);
    // Decline to compare hash trees with a node that is still receiving hints.
    replica.treeRpcs.isCatchingUp = isCatchingUp;
    // Decline all nodes while this node runs a comparison of its own.
    const markBusy = () => replica.treeRpcs.beginOwnComparison();
    this.#exchangeQueue = new ExchangeQueue({
      self: replica,
      keyGroups: replica.keyGroups,
      clock,
      timers,
      placementVersion,
      markBusy,
    });
    const shared = { ...options, busy, exchangeQueue: this.#exchangeQueue };
    this.#hints = new HintDelivery({
      ...shared,
      holder: replica,
      placementVersion,
      shares: (id, partition) => hasPartition(sharedWith(id), partition),
    });
    this.antiEntropy = new AntiEntropy({
      ...shared,
      peers: others,
      // The replica must be serving, and hold all the partitions that are assigned to it.
      serving: () => replica.connected && replica.memberList.hasAllPartitions,
      isCatchingUp,
      changes: replica.changes,
    });
    // A client's watch can fail over to another replica only after the two replicas have been
    // compared. So when this node gets its first watch, schedule an early comparison with every
    // member. `onConnected` does exactly that.
    replica.changes.onWatched = () => {
      for (const { nodeId } of others()) this.antiEntropy.onConnected(nodeId);
    };
    this.recordRepair = new RecordRepair({ ...shared, everyMs: timing.antiEntropyMs });
    this.#components = [
      // Hinted handoff.
      this.#hints,
      this.antiEntropy,
      // Tombstone GC: agrees with the other replicas on which tombstones may be dropped.
      new HorizonRounds(shared),
      // Replaces damaged records with copies from other replicas.
      this.recordRepair,
      // Completes abandoned Paxos rounds and transactions.
      new SettleRounds(shared),
      // Reads the stored records to detect corruption.
      new Scrub({ ...shared, everyMs: timing.scrubMs }),
      // Compacts the store to free the space of deleted records. It checks twice per interval of
      // tombstone GC.
      new SpaceReclaimer({ ...shared, everyMs: timing.horizonEveryMs / 2 }),
    ];
  }

  /** Sends a member that has just reconnected the writes that it missed. */
  onConnected(nodeId: string): void {
    this.#catchUp.onConnected(nodeId);
    this.#hints.onConnected(nodeId);
    this.antiEntropy.onConnected(nodeId);
  }

  /** Compares all replicas of all partitions, and changes nothing. */
  verify(verifyOptions: VerifyOptions): Promise<VerifyReport> {
    const { nodeId } = this.options.replica;
    return verify({ ...this.options, nodeId, exchangeQueue: this.#exchangeQueue }, verifyOptions);
  }

  start(): void {
    for (const component of this.#components) component.start();
  }

  async stop(): Promise<void> {
    await Promise.all([
      ...this.#components.toReversed().map((component) => component.stop()),
      this.#exchangeQueue.stop(),
    ]);
  }
}
