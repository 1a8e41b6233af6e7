import type { Placement } from '../core/cluster/placement.js';
import type { Limits } from '../core/limits.js';
import type { Version } from '../core/records/version.js';
import type { Clock } from '../io/clock.js';
import type { Log } from '../io/log.js';
import type { Peer } from '../io/peer.js';
import type { Random } from '../io/random.js';
import type { Timers } from '../io/timers.js';
import type { IncarnationChanges } from './context.js';
import type { InFlightBounds } from './in-flight.js';
import type { FeederOptions } from './watch/feeder.js';
import type { NodeFeatures } from '../replica/membership/node-features.js';

export interface CoordinatorOptions extends Pick<FeederOptions, 'changes'> {
  readonly nodeId: string;
  /** Scan tokens are valid only in this cluster. */
  readonly clusterId: string;
  /** The placement in force. It is a new object whenever the member list changes. */
  readonly placement: () => Placement;
  /** Returns the peer of a member, or the node's own replica. Called anew for each placement. */
  readonly peerOf: (nodeId: string) => Peer;
  readonly clock: Clock;
  readonly timers: Timers;
  readonly random: Random;
  readonly limits: Limits;
  readonly maxDriftMs: number;
  /** Returns a stamp above all that the node's clock has issued or seen. */
  readonly stamp: () => Promise<Version>;
  /**
   * Moves the node's clock up to a version that is being answered, so that later stamps are above
   * it.
   */
  readonly observe: (version: Version) => void;
  /** Whether the node's clock is so wrong that the node may not coordinate writes. */
  readonly quarantined: () => boolean;
  /**
   * The replica `nodeId` missed a write that `holder` has on disk. So `holder` should keep a hint,
   * and deliver the write later. It is this node if possible.
   */
  readonly keepHint?: (nodeId: string, key: Uint8Array, holder: string) => void;
  /** A node that was suspected or believed dead has answered a request. */
  readonly onAlive?: (nodeId: string) => void;
  /** Default: no replica ever loses data. */
  readonly incarnations?: IncarnationChanges;
  /** What is finalized. Until transactions are, an earlier release could write over an intent. */
  readonly features?: Pick<NodeFeatures, 'own' | 'isNew'>;
  /** The tombstone GC horizon that this node has committed for a partition. Default: none. */
  readonly horizonOf?: (partition: number) => Uint8Array;
  readonly inFlight?: InFlightBounds;
  readonly log?: Log;
}
