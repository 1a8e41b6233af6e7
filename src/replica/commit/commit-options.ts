import type { ApplyCall, PrepareCall, ReplicaFailure } from '../../io/peer.js';
import type { SystemPorts } from '../../io/system-ports.js';
import type { QueueBounds } from './apply-queue.js';
import type { HorizonTable } from '../tombstones/horizon-table.js';
import type { KnownRecords } from './known-records.js';
import type { Promises } from '../paxos/promises.js';
import type { ReopeningStore } from '../store/reopening-store.js';

export interface GroupCommitOptions extends Omit<SystemPorts, 'random'> {
  readonly store: ReopeningStore;
  readonly bounds: QueueBounds;
  readonly known: KnownRecords;
  readonly horizons: HorizonTable;
  readonly promises: Promises;
  /** Why a call that has waited is refused now. */
  readonly rejudge: (call: ApplyCall | PrepareCall) => ReplicaFailure | undefined;
  /** The counter on disk. */
  readonly commitCounter: number;
}
