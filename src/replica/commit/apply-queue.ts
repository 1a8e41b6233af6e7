// The bounded queue in which a replica's writes wait for the next group commit (group-commit.ts).
// It splits them into groups, each of which is written as one batch with one sync.

import type { MemoryPlan } from '../../core/memory-plan.js';
import { isStageStep, type ApplyCall } from '../../io/messages/peer.js';

/** Writes to commit together. The arrays are parallel, so that nothing is allocated per call. */
export interface PendingGroup {
  readonly calls: ApplyCall[];
  /** For each call, the number that its caller uses to match the response. */
  readonly slots: number[];
  /** The total size of the calls' keys and records. */
  bytes: number;
  /** Whether any call stores, releases or discards a transaction's stage. */
  hasStageSteps: boolean;
}

export interface QueueBounds {
  /** The maximum calls and record bytes in one group. A single record may exceed `groupBytes`. */
  readonly groupCalls: number;
  readonly groupBytes: number;
  /**
   * The maximum calls and bytes in the queue. Further calls are rejected on arrival, before any
   * work has been spent on them.
   */
  readonly queueCalls: number;
  readonly queueBytes: number;
}

export const DEFAULT_QUEUE_BOUNDS: QueueBounds = {
  groupCalls: 1_024,
  groupBytes: 4 * 1024 * 1024,
  queueCalls: 16_384,
  queueBytes: 64 * 1024 * 1024,
};

/**
 * Sizes the queue from the node's memory plan. It must hold the writes that this node's own
 * coordinator may queue for one replica (`backlogBytes`), plus those that the node admits from
 * other nodes (`callBytes`).
 */
export function computeQueueBounds(memory: MemoryPlan | undefined): QueueBounds {
  if (memory === undefined) return DEFAULT_QUEUE_BOUNDS;
  return { ...DEFAULT_QUEUE_BOUNDS, queueBytes: memory.backlogBytes + memory.callBytes };
}

/** A FIFO queue of writes. Each write is assigned to a group when it arrives. */
export class ApplyQueue {
  readonly #groups: PendingGroup[] = [];
  /** The number of queued calls across all groups. */
  length = 0;
  #bytes = 0;

  constructor(private readonly bounds: QueueBounds) {}

  /** Returns false, and does not accept the call, if the queue is full. */
  add(call: ApplyCall, slot: number): boolean {
    const bytes = call.key.length + call.record.length;
    if (this.length >= this.bounds.queueCalls || this.#bytes + bytes > this.bounds.queueBytes) {
      return false;
    }
    let group = this.#groups.at(-1);
    if (
      group === undefined ||
      group.calls.length >= this.bounds.groupCalls ||
      group.bytes + bytes > this.bounds.groupBytes
    ) {
      group = { calls: [], slots: [], bytes: 0, hasStageSteps: false };
      this.#groups.push(group);
    }
    group.calls.push(call);
    group.slots.push(slot);
    group.bytes += bytes;
    group.hasStageSteps ||= isStageStep(call.source);
    this.length += 1;
    this.#bytes += bytes;
    return true;
  }

  /** Removes and returns the oldest group. No further calls can join it. */
  take(): PendingGroup | undefined {
    const group = this.#groups.shift();
    if (group !== undefined) {
      this.length -= group.calls.length;
      this.#bytes -= group.bytes;
    }
    return group;
  }
}
