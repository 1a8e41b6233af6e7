// Forwards new writes to joining replicas during the first ("planned") phase of a membership
// change, in which they copy existing data while requests still use the old replicas.

import { partitionOf } from '../../core/cluster/placement.js';
import type { Layout } from '../../core/members/layout.js';
import { EVERY_PARTITION, idsOf } from '../../core/members/member-list.js';
import type { GroupKeyState } from '../../replica/commit/group-key-state.js';
import type { MemberPorts } from './member-ports.js';
import { buildCopyCall } from '../bootstrap/rebuild.js';

/**
 * No record is forwarded while this many bytes are in flight. That is a quarter of what a
 * connection allows, so that requests get the rest.
 */
const MAX_IN_FLIGHT_BYTES = 16 * 1024 * 1024;
/** Each call counts as this many extra bytes, so the limit also bounds the number of calls. */
const CALL_BYTES = 4 * 1024;
const TIMEOUT_MS = 5_000;

/**
 * Chooses which of a partition's current `replicas` a joining replica copies from. It prefers a
 * replica that the membership change takes the partition away from.
 */
export function chooseCopySource(
  replicas: readonly string[],
  layout: Layout,
  partition: number,
): string | undefined {
  const isLeaving = (id: string) => !idsOf(layout.plannedReplicasOf(partition)).includes(id);
  return replicas.find(isLeaving) ?? replicas[0];
}

/**
 * Sends each record that this node stores to the joining replicas that copy from it.
 *
 * Finding a write by comparison costs more than the write itself. Without forwarding, a joining
 * replica could not catch up under heavy writes, and requests would wait for it after the switch to
 * the new replicas.
 *
 * Nothing relies on these copies, and none is retried, because later comparisons find whatever is
 * missing.
 */
export class Forwarding {
  /** The nodes to send to, by partition. */
  #joiningByPartition: (readonly string[])[] = [];
  #inFlightBytes = 0;

  constructor(private readonly ports: MemberPorts) {}

  /** Recomputes where to forward each partition. Call it for every new member list. */
  applyLayout(layout: Layout): void {
    const { nodeId, changes } = this.ports.replica;
    this.#joiningByPartition = EVERY_PARTITION.map((partition) => {
      const replicas = idsOf(layout.replicasOf(partition));
      // Only one replica forwards a partition, and never one that the operator has declared dead.
      const candidates = replicas.filter((id) => layout.mustWaitFor(id));
      if (chooseCopySource(candidates, layout, partition) !== nodeId) return [];
      return idsOf(layout.plannedReplicasOf(partition)).filter((id) => !replicas.includes(id));
    });
    // The replica calls these listeners after each batch of writes that it stores.
    if (this.#joiningByPartition.some((ids) => ids.length > 0)) changes.listeners.add(this.#send);
    else changes.listeners.delete(this.#send);
  }

  /** Forwards the records that the replica has just stored. */
  readonly #send = (storedKeys: readonly GroupKeyState[]): void => {
    const { replica, clock, peerOf } = this.ports;
    const deadlineMs = clock.monotonicMs() + TIMEOUT_MS;
    const placementVersion = replica.memberList.layout.placement.version;
    const shared = { deadlineMs, placementVersion, onApplied: this.#onApplied };
    for (const { key, keyHash, winner: storedRecord } of storedKeys) {
      for (const id of this.#joiningByPartition[partitionOf(keyHash)] ?? []) {
        const peer = peerOf(id);
        if (peer?.connected !== true || this.#inFlightBytes >= MAX_IN_FLIGHT_BYTES) continue;
        const record = storedRecord as Uint8Array;
        const call = buildCopyCall(key, keyHash, record, shared);
        this.#inFlightBytes += record.length + CALL_BYTES;
        // The slot comes back with the response, so it can carry the byte count to `#onApplied`.
        peer.apply(call, /* slot */ record.length + CALL_BYTES);
      }
    }
  };

  /** Releases the byte count that `#send` passed to `apply`, once the call has ended. */
  readonly #onApplied = (bytes: number): void => {
    this.#inFlightBytes -= bytes;
  };
}
