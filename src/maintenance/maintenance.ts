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
  /** The other members. It returns a new array whenever the member list changes. */
  readonly others: () => readonly Peer[];
  /**
   * Whether enough replicas responded to repair a record in a partition that is changing replicas.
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
 * healthy: hinted handoff, anti-entropy, tombstone GC, repair of damaged records, completion of
 * abandoned Paxos rounds, the scrub and compaction. Each node has one instance.
 */
export class Maintenance implements BackgroundComponent {
  readonly antiEntropy: AntiEntropy;
  readonly recordRepair: RecordRepair;
  /** Whether the node has client requests to serve. */
  readonly busy: () => boolean;
  readonly #catchUp: HintCatchUpTracker;
  readonly #exchangeQueue: ExchangeQueue;
  readonly #hints: HintDelivery;
  readonly #components: readonly BackgroundComponent[];

  constructor(private readonly options: MaintenanceOptions) {
    const { replica, others, sharedWith, placement, requests, timing, clock, timers } = options;
    const placementVersion = (): number => placement().version;
    // Writes that other coordinators send to this replica for their clients also count as requests.
    const started = (): number => requests.started() + replica.foregroundWrites;
    const busy = (this.busy = createBusyCheck(clock, requests.inFlight, started));
    this.#catchUp = new HintCatchUpTracker(clock, (id) => replica.hints.pendingCount(id));
    const isCatchingUp = (id: string): boolean => this.#catchUp.isCatchingUp(id);
    // `treeRpcs` responds to other nodes' comparisons. It declines those of a node that is still
    // receiving hints, and all of them from `beginOwnComparison` until the function that it returns is
    // called.
    replica.treeRpcs.isCatchingUp = isCatchingUp;
    const markBusy = () => replica.treeRpcs.beginOwnComparison();
    this.#exchangeQueue = new ExchangeQueue({
      self: replica,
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
    // `onWatched` is called when the node gets its first watch. A watch can fail over to another
    // replica only after that replica has been compared with this one, so schedule early
    // comparisons, as for peers that have just connected.
    replica.changes.onWatched = () => {
      for (const { nodeId } of others()) this.antiEntropy.onConnected(nodeId);
    };
    this.recordRepair = new RecordRepair({ ...shared, everyMs: timing.antiEntropyMs });
    this.#components = [
      this.#hints,
      this.antiEntropy,
      new HorizonRounds(shared),
      this.recordRepair,
      new SettleRounds(shared),
      new Scrub({ ...shared, everyMs: timing.scrubMs }),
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
