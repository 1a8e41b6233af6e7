import { hasPartition } from '../core/cluster/partition-set.js';
import type { Peer } from '../io/messages/peer.js';
import { AntiEntropy } from './anti-entropy/anti-entropy.js';
import { CatchUp } from './anti-entropy/catch-up.js';
import { ExchangeTurns } from './anti-entropy/exchange-turns.js';
import { watchForeground } from './foreground.js';
import { HintDelivery } from './hints/hint-delivery.js';
import type { AllParts } from './node-parts.js';
import type { ExpiryPassOptions } from './tombstones/expiry-pass.js';
import { HorizonRounds } from './tombstones/horizon-round.js';
import type { BackgroundPart } from './loop.js';
import { Reclaim } from './tombstones/reclaim.js';
import { RecordRepair, type RecordRepairOptions } from './record-repair.js';
import { Scrub } from './scrub.js';
import { SettleRounds, type SettleRoundsOptions } from './settle-rounds.js';
import { verify, type VerifyOptions, type VerifyReport } from './anti-entropy/verify.js';

export interface MaintenanceOptions extends AllParts<'busy'>, ExpiryPassOptions {
  /** The other members. It returns a new array whenever the member list changes. */
  readonly others: () => readonly Peer[];
  readonly mayRepair: NonNullable<RecordRepairOptions['mayRepair']>;
  readonly findCommittingKeys: SettleRoundsOptions['findCommittingKeys'];
  /**
   * The number of requests that this node is coordinating now, and the number that it has started
   * so far.
   */
  readonly requests: { readonly underWay: () => number; readonly begun: () => number };
}

/**
 * Creates, starts and stops the background tasks that keep a node's replica consistent and its disk
 * healthy: hinted handoff, anti-entropy, tombstone GC, repair of damaged records, completion of
 * abandoned Paxos rounds, the scrub and compaction. Each node has one instance.
 */
export class Maintenance implements BackgroundPart {
  readonly antiEntropy: AntiEntropy;
  readonly recordRepair: RecordRepair;
  /** Whether the node has client requests to serve. */
  readonly busy: () => boolean;
  readonly #catchUp: CatchUp;
  readonly #turns: ExchangeTurns;
  readonly #hints: HintDelivery;
  readonly #parts: readonly BackgroundPart[];

  constructor(private readonly options: MaintenanceOptions) {
    const { replica, others, sharedWith, placement, requests, tempo, clock, timers } = options;
    const placementVersion = (): number => placement().version;
    const begun = (): number => requests.begun() + replica.writesTaken;
    const busy = (this.busy = watchForeground(clock, requests.underWay, begun));
    this.#catchUp = new CatchUp(clock, (id) => replica.hints.hintedTo(id));
    const isCatchingUp = (id: string): boolean => this.#catchUp.isUnderWay(id);
    replica.compared.isCatchingUp = isCatchingUp;
    const begin = () => replica.compared.beginExchange();
    this.#turns = new ExchangeTurns({ self: replica, clock, timers, placementVersion, begin });
    const shared = { ...options, busy, turns: this.#turns };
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
      serving: () => replica.connected && replica.list.isWhole,
      isCatchingUp,
      changes: replica.changes,
    });
    // A watch can fail over to another replica only after that replica has been compared with this
    // one, so schedule comparisons as soon as a watch starts.
    replica.changes.onWatched = () => {
      for (const { nodeId } of others()) this.antiEntropy.connected(nodeId);
    };
    this.recordRepair = new RecordRepair({ ...shared, everyMs: tempo.antiEntropyMs });
    this.#parts = [
      this.#hints,
      this.antiEntropy,
      new HorizonRounds(shared),
      this.recordRepair,
      new SettleRounds(shared),
      new Scrub({ ...shared, everyMs: tempo.scrubMs }),
      new Reclaim({ ...shared, everyMs: tempo.horizonEveryMs / 2 }),
    ];
  }

  /** Sends a member that has just reconnected the writes that it missed. */
  connected(nodeId: string): void {
    this.#catchUp.connected(nodeId);
    this.#hints.onConnected(nodeId);
    this.antiEntropy.connected(nodeId);
  }

  /** Compares all replicas of all partitions, and changes nothing. */
  verify(asked: VerifyOptions): Promise<VerifyReport> {
    const { nodeId } = this.options.replica;
    return verify({ ...this.options, nodeId, turns: this.#turns }, asked);
  }

  start(): void {
    for (const part of this.#parts) part.start();
  }

  async stop(): Promise<void> {
    await Promise.all([...this.#parts.toReversed().map((part) => part.stop()), this.#turns.stop()]);
  }
}
