import { partitionOf } from '../../core/cluster/placement.js';
import type { Layout } from '../../core/members/layout.js';
import { EVERY_PARTITION, idsOf } from '../../core/members/member-list.js';
import type { HeldKey } from '../../replica/commit/held-key.js';
import type { MemberPorts } from './member-ports.js';
import { bareCopy } from '../bootstrap/rebuild.js';

/**
 * While this much is unanswered, nothing more is sent. Each call counts as `CALL_BYTES` more than its
 * record. So these copies take at most a quarter of a channel's bytes and calls, and requests get the rest.
 */
const MAX_BYTES = 16 * 1024 * 1024;
const CALL_BYTES = 4 * 1024;
const TIMEOUT_MS = 5_000;

/** Which of these replicas a joining one copies ahead from: one that leaves, if there is one. */
export function sourceAmong(
  replicas: readonly string[],
  layout: Layout,
  partition: number,
): string | undefined {
  return replicas.find((id) => !idsOf(layout.plannedOf(partition)).includes(id)) ?? replicas[0];
}

/**
 * Finding a write by comparing costs more than the write did. So under heavy writes a joining
 * replica could not catch up, and requests would wait for it after the switch. Therefore its source
 * sends it each record that it stores, as long as the list is a planned one.
 *
 * Nothing relies on these copies, and none is sent again: the comparisons find what is missing.
 */
export class Forwarding {
  /** The nodes to send to, by partition. */
  #joining: (readonly string[])[] = [];
  #bytes = 0;

  constructor(private readonly ports: MemberPorts) {}

  /** Call this for every new list. */
  follow(layout: Layout): void {
    const { nodeId, changes } = this.ports.replica;
    this.#joining = EVERY_PARTITION.map((partition) => {
      const replicas = idsOf(layout.replicasOf(partition));
      const awaited = replicas.filter((id) => layout.awaits(id));
      if (sourceAmong(awaited, layout, partition) !== nodeId) return [];
      return idsOf(layout.plannedOf(partition)).filter((id) => !replicas.includes(id));
    });
    if (this.#joining.some((ids) => ids.length > 0)) changes.listeners.add(this.#send);
    else changes.listeners.delete(this.#send);
  }

  readonly #send = (winners: readonly HeldKey[]): void => {
    const { replica, clock, peerOf } = this.ports;
    const deadlineMs = clock.monotonicMs() + TIMEOUT_MS;
    const placementVersion = replica.list.layout.placement.version;
    const shared = { deadlineMs, placementVersion, onApplied: this.#onApplied };
    for (const { key, keyHash, winner } of winners) {
      for (const id of this.#joining[partitionOf(keyHash)] ?? []) {
        const peer = peerOf(id);
        if (peer?.connected !== true || this.#bytes >= MAX_BYTES) continue;
        const record = winner as Uint8Array;
        const call = bareCopy(key, keyHash, record, shared);
        this.#bytes += record.length + CALL_BYTES;
        peer.apply(call, record.length + CALL_BYTES);
      }
    }
  };

  /** `slot` carries the byte count here, so that this callback can release it. */
  readonly #onApplied = (bytes: number): void => {
    this.#bytes -= bytes;
  };
}
