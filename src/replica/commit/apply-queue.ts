import type { MemoryPlan } from '../../core/memory-plan.js';
import type { ApplyCall } from '../../io/messages/peer.js';

/** Writes to commit together. Parallel arrays, so that nothing is allocated for a call. */
export interface PendingGroup {
  readonly calls: ApplyCall[];
  readonly slots: number[];
  bytes: number;
}

export interface QueueBounds {
  /** The most calls and bytes of records in a group. A single record may exceed the bytes. */
  readonly groupCalls: number;
  readonly groupBytes: number;
  /** The most calls and bytes that may wait. More are refused at once, while that is cheap. */
  readonly queueCalls: number;
  readonly queueBytes: number;
}

export const DEFAULT_QUEUE_BOUNDS: QueueBounds = {
  groupCalls: 1_024,
  groupBytes: 4 * 1024 * 1024,
  queueCalls: 16_384,
  queueBytes: 64 * 1024 * 1024,
};

/** The queue takes the backlog of its own coordinator, and the budget for writes of other nodes. */
export function queueBoundsOf(memory: MemoryPlan | undefined): QueueBounds {
  if (memory === undefined) return DEFAULT_QUEUE_BOUNDS;
  return { ...DEFAULT_QUEUE_BOUNDS, queueBytes: memory.backlogBytes + memory.callBytes };
}

/** Writes that wait for a group commit, in their order. Each joins a group when it arrives. */
export class ApplyQueue {
  readonly #groups: PendingGroup[] = [];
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
      group = { calls: [], slots: [], bytes: 0 };
      this.#groups.push(group);
    }
    group.calls.push(call);
    group.slots.push(slot);
    group.bytes += bytes;
    this.length += 1;
    this.#bytes += bytes;
    return true;
  }

  /** Takes the next group. No more calls join it. */
  take(): PendingGroup | undefined {
    const group = this.#groups.shift();
    if (group !== undefined) {
      this.length -= group.calls.length;
      this.#bytes -= group.bytes;
    }
    return group;
  }
}
