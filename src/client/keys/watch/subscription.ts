// A subscription is the membership of one watch part in a watch group (shared-poll.ts).
//
// The group sends one long poll after another to its feeder. A *position* says how far the changes
// in one replica's change buffer have been delivered. A part's *cursor* holds its partitions and
// one position per replica.

import { intersects } from '../../../core/cluster/partition-set.js';
import { toKeyString, type KeyStringRange } from '../../../core/watch/range-table.js';
import {
  laterPosition,
  type BufferPosition,
  type WatchCursor,
} from '../../../core/watch/resume-token.js';
import type { ScannedRecord } from '../bulk/scan.js';
import { decodeRecord } from '../../../core/records/record.js';
import type { WatchReplica, WatchPart, WatchPlan, WatchStep } from './watch-part.js';

/** The progress that a group has made as of one poll. */
export interface GroupProgress extends Pick<WatchCursor, 'positions'> {
  /** The poll's sequence number. */
  readonly sequence: number;
  /** The time before which all acknowledged writes have been delivered, or 0 if unknown. */
  readonly resolvedMs: number;
  readonly replicas: readonly WatchReplica[];
  /**
   * Caches this progress as a part's state, keyed by the part's partitions. Thousands of watches
   * share a few entries.
   */
  readonly parts: Map<string, WatchPart>;
}

/**
 * Tells a watch that a page is ready: one that it must take ('changed'), or one that only advances
 * its position ('progressed').
 */
export type NotifyWatch = (reason: 'changed' | 'progressed') => void;

/**
 * How a part continues after it has left its group: its new mode, the node to try first, and the
 * nodes that have failed it.
 */
export type GroupExit = Pick<WatchPart, 'mode' | 'feeder' | 'failures'>;

interface Group {
  readonly progress: GroupProgress;
  remove(subscription: Subscription): void;
}

/**
 * Buffers a part's records until the watch takes them. The group's progress is read only at that
 * time, so a poll costs nothing for a watch that has no changes.
 */
export class Subscription implements KeyStringRange {
  readonly gte: string;
  readonly lt: string;
  /**
   * The sequence number of the poll that added this subscription on the feeder, or Infinity until
   * that poll is sent.
   */
  addedInPoll = Infinity;
  /** The records that the consumer has not taken yet. They all come from one poll. */
  records: ScannedRecord[] = [];
  /** The part's partitions, as a key of `GroupProgress.parts`. */
  readonly #partitionsName: string;
  /** The part's state as of subscribing, the last `take`, or `leave`. */
  #part: WatchPart;
  #hasLeft = false;

  constructor(
    private readonly group: Group,
    readonly id: number,
    readonly plan: WatchPlan,
    part: WatchPart,
    /** The part's position on the feeder when it subscribed. Earlier changes are not delivered. */
    readonly start: BufferPosition,
    readonly notify: NotifyWatch,
  ) {
    this.gte = toKeyString(plan.gte);
    this.lt = toKeyString(plan.lt);
    this.#partitionsName = toKeyString(part.cursor.partitions);
    this.#part = part;
  }

  get partitions(): WatchCursor['partitions'] {
    return this.#part.cursor.partitions;
  }

  /** Whether the watch has received a `resolvedMs` for this part yet. */
  get hasResolved(): boolean {
    return this.#part.resolvedMs > 0;
  }

  /** The state of the part once `records` are delivered. */
  get part(): WatchPart {
    const { progress } = this.group;
    if (this.#hasLeft || progress.sequence < this.addedInPoll) return this.#part;
    // To save memory, parts with the same partitions share one object, built from the group's
    // progress alone. A part needs its own object only if the shared object lacks a resolved time,
    // or is behind the part on some replica.
    let shared = progress.parts.get(this.#partitionsName);
    if (shared === undefined) {
      shared = this.#mergeProgress(progress, /* partPositions */ new Map(), /* resolvedMs */ 0);
      progress.parts.set(this.#partitionsName, shared);
    }
    const { cursor, resolvedMs } = this.#part;
    const isSuperseded = shared.resolvedMs > 0 && supersedes(shared.cursor, cursor);
    return isSuperseded ? shared : this.#mergeProgress(progress, cursor.positions, resolvedMs);
  }

  /** The state of the part, if it has nothing to deliver but progress. */
  get idlePart(): WatchPart | undefined {
    return this.#hasLeft || this.records.length > 0 ? undefined : this.part;
  }

  /**
   * Combines the group's progress with the part's own. For each replica that stores some of the
   * part's partitions, it keeps the later position.
   */
  #mergeProgress(
    progress: GroupProgress,
    partPositions: WatchCursor['positions'],
    resolvedMs: number,
  ): WatchPart {
    const { partitions } = this;
    const positions = new Map<number, BufferPosition>();
    for (const { hash, partitions: held } of progress.replicas) {
      const position = laterPosition(partPositions.get(hash), progress.positions.get(hash));
      if (position !== undefined && intersects(held, partitions)) positions.set(hash, position);
    }
    return {
      mode: 'grouped',
      cursor: { partitions, positions },
      resolvedMs: progress.resolvedMs || resolvedMs,
      feeder: this.#part.feeder,
    };
  }

  /** Hands the buffered records to the watch as a page, and advances the part past them. */
  take(): WatchStep {
    const records = this.records.map(copyRecord);
    this.records.length = 0;
    this.#part = this.part;
    return { kind: 'page', records, next: this.#part };
  }

  /**
   * Leaves the group, keeping its current progress, and wakes the watch so that it continues as
   * `exit` says.
   */
  leave(exit: GroupExit): void {
    if (this.#hasLeft) return;
    this.#part = { ...this.part, ...exit };
    this.abort();
    this.notify('changed');
  }

  /** Leaves the group without waking the watch. */
  abort(): void {
    this.#hasLeft = true;
    this.group.remove(this);
  }
}

/** Returns whether `next` has reached `last` on every node for which `last` has a position. */
function supersedes(next: WatchCursor, last: WatchCursor): boolean {
  for (const [node, lastPosition] of last.positions) {
    const nextPosition = next.positions.get(node);
    if (laterPosition(lastPosition, nextPosition) !== nextPosition) return false;
  }
  return true;
}

/**
 * Overlapping watches receive the same record, and a consumer may modify the bytes that it gets.
 * The key needs no copy here, because each event gets its own.
 */
function copyRecord({ key, record, fields }: ScannedRecord): ScannedRecord {
  const copy = Buffer.from(record);
  return { key, record: copy, fields: fields && decodeRecord(copy) };
}
