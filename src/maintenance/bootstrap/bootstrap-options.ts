import type { PartitionSet } from '../../core/cluster/partition-set.js';
import type { ReplicaGroup } from '../../core/cluster/replica-groups.js';
import type { Tempo } from '../../core/tempo.js';
import type { Peer } from '../../io/peer.js';
import type { SystemPorts } from '../../io/system-ports.js';
import type { LocalReplica } from '../../replica/local-replica.js';
import type { Rebuild } from './rebuild.js';

/** Another member, as far as it matters for whether this node may serve. */
interface BootstrapPeer extends Peer {
  /** Whether it can be asked who it is, in any state. `connected` means that it serves too. */
  readonly reachable: boolean;
}

export interface BootstrapOptions extends Omit<SystemPorts, 'random'> {
  readonly replica: LocalReplica;
  /** The node's partitions, grouped by the other replicas that they have. */
  readonly groups: () => readonly ReplicaGroup[];
  readonly peerOf: (nodeId: string) => BootstrapPeer | undefined;
  /** `gossipMs`: how often memories are saved, and how long absent members are awaited. */
  readonly tempo: Pick<Tempo, 'gossipMs'>;
  readonly sharedWith: (nodeId: string) => PartitionSet;
  readonly newRebuild: (signal: AbortSignal) => Pick<Rebuild, 'from' | 'finish'>;
  /** Takes the place of a rebuild once members have changed: `Growth.rejoin`. */
  readonly rejoin: (signal: AbortSignal) => Promise<string>;
}
