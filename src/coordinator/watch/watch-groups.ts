// The node's state for watch groups. A watch group is a set of watches of one client connection
// that share a single long poll. Each poll carries only the ranges that were added or removed, so
// the node remembers the rest. feeder.ts takes each poll through these steps:
//
// 1. `beginPoll` finds or creates the group, and removes the ranges that the client has dropped.
// 2. `add` registers each new range.
// 3. `WatchGroup.needsChange` selects the changes to send.
// 4. `endPoll` keeps the group for the next poll. After an error, `drop` forgets the group.
//
// A "position" is an index into the node's change buffer, which lists the recently changed keys. It
// is valid within one "epoch", a period in which the buffer has recorded every change.

import { emptyPartitionSet, hasPartition, union } from '../../core/cluster/partition-set.js';
import type { PartitionSet } from '../../core/cluster/partition-set.js';
import { KvError } from '../../core/errors.js';
import type { Epoch } from '../../core/watch/epoch.js';
import { toKeyString, RangeTable, type KeyStringRange } from '../../core/watch/range-table.js';
import type { GroupRange, NodeGroupPoll } from '../../io/messages/link.js';
import type { CancelTimer, Timers } from '../../io/ports/timers.js';

/** The memory for all groups of a node: about 100,000 ranges with short bounds. */
const MAX_BYTES = 64 * 1024 * 1024;
/** The approximate memory of a group, and of a range without its bounds. */
const ENTRY_BYTES = 640;
/** A group that is not polled for this long is dropped, because its client may be gone. */
const IDLE_GROUP_TTL_MS = 10_000;

/** The sequence number of the poll that creates a group. */
const FIRST_SEQUENCE = 1;

/** One watch in a group. `position` is where the watch was when it joined. */
export interface RegisteredRange
  extends KeyStringRange, Pick<GroupRange, 'partitions' | 'position'> {
  readonly group: WatchGroup;
  /** The sequence number of the poll that added the range. */
  readonly addedAtSequence: number;
}

/** The ranges that one connection watches through a single poll. */
export class WatchGroup {
  /** The group's ranges, by the id that the client gave them. */
  readonly byId = new Map<number, RegisteredRange>();
  /** The same ranges, indexed for finding those that contain a key. */
  readonly table = new RangeTable<RegisteredRange>();
  /** Includes the partitions of every range. It does not shrink when ranges are removed. */
  partitions: PartitionSet = emptyPartitionSet();
  /** The sequence number and the position of the latest poll. */
  sequence = 0;
  position = 0;
  /**
   * To add a range while a poll is waiting for changes, the client *interrupts* that poll: it sends
   * a separate request that makes the poll return. That request may overtake the poll, so its
   * sequence number is kept here. Polls up to this number return without waiting.
   */
  interruptedUpTo = 0;
  /** Whether a poll is in flight. */
  isPolled = false;
  cancelExpiry: CancelTimer | undefined;

  constructor(
    readonly id: string,
    readonly epoch: Epoch,
    /** The access role of the client that created the group. Roles are compared by identity. */
    readonly role: object | undefined,
  ) {}

  /** Whether any range needs the change to this key at `position`. */
  needsChange(keyString: string, partition: number, position: number): boolean {
    return this.table.some(keyString, (range) => {
      if (position < range.position) return false;
      // Earlier polls have delivered the changes before the group's position, but not to the ranges
      // that the latest poll added.
      const isNewRange = range.addedAtSequence === this.sequence;
      return (position >= this.position || isNewRange) && hasPartition(range.partitions, partition);
    });
  }
}

/**
 * The watch groups of a node. Losing a group is safe, because the client knows the epoch and the
 * position of each watch, and can continue from there.
 */
export class WatchGroups {
  /** The ranges of all groups, so that one lookup finds the groups that a change wakes. */
  readonly ranges = new RangeTable<RegisteredRange>();
  readonly #groups = new Map<string, WatchGroup>();
  #bytes = 0;

  constructor(private readonly timers: Timers) {}

  get pollingGroups(): WatchGroup[] {
    return [...this.#groups.values()].filter(({ isPolled }) => isPolled);
  }

  /**
   * Returns the request's group, but only if the request has the role that was authorized to read
   * its ranges.
   */
  find({ group: { id }, role }: NodeGroupPoll): WatchGroup | undefined {
    const group = this.#groups.get(id);
    return group?.role === role ? group : undefined;
  }

  /**
   * Begins a poll, which {@link endPoll} or {@link drop} must follow. The poll must be the next in
   * sequence, or repeat the latest one. Throws STALE if the node's ranges may differ from those
   * that the client assumes.
   */
  beginPoll(request: NodeGroupPoll, epoch: Epoch): WatchGroup {
    const { id, sequence, position, removed } = request.group;
    if (sequence === FIRST_SEQUENCE && !this.#groups.has(id)) {
      if (!this.#reserve(ENTRY_BYTES))
        throw new KvError('OVERLOADED', 'the node has no memory for another watch group');
      this.#groups.set(id, new WatchGroup(id, epoch, request.role));
    }
    const group = this.find(request);
    const isRepeatOrNext = group?.sequence === sequence || group?.sequence === sequence - 1;
    if (group?.epoch !== epoch || group.isPolled || !isRepeatOrNext)
      throw new KvError('STALE', 'the node cannot continue this watch group; begin a new one');
    group.cancelExpiry?.();
    group.isPolled = true;
    group.sequence = sequence;
    // A new group starts at the current end of the change buffer. Later polls give their position.
    group.position = sequence === FIRST_SEQUENCE ? epoch.position : position;
    for (const rangeId of removed) this.#remove(group, rangeId);
    return group;
  }

  /** Adds or replaces a range. Returns false if the node has no memory for it. */
  add(group: WatchGroup, { id, gte, lt, partitions, position }: GroupRange): boolean {
    this.#remove(group, id);
    if (!this.#reserve(ENTRY_BYTES + gte.length + lt.length)) return false;
    const range = {
      gte: toKeyString(gte),
      lt: toKeyString(lt),
      // Copied, because a view would keep the whole network message in memory.
      partitions: new Uint8Array(partitions),
      position,
      group,
      addedAtSequence: group.sequence,
    };
    group.partitions = union(group.partitions, partitions);
    group.byId.set(id, range);
    group.table.add(range);
    this.ranges.add(range);
    return true;
  }

  endPoll(group: WatchGroup): void {
    group.isPolled = false;
    // This uses `every`, because a timer from `after` would keep a stopped node's process alive.
    // The timer still fires only once, because `drop` cancels it.
    group.cancelExpiry = this.timers.every(IDLE_GROUP_TTL_MS, () => this.drop(group));
  }

  drop(group: WatchGroup): void {
    group.cancelExpiry?.();
    for (const id of group.byId.keys()) this.#remove(group, id);
    this.#groups.delete(group.id);
    this.#bytes -= ENTRY_BYTES;
  }

  #remove(group: WatchGroup, id: number): void {
    const range = group.byId.get(id);
    if (range === undefined) return;
    group.byId.delete(id);
    group.table.delete(range);
    this.ranges.delete(range);
    this.#bytes -= ENTRY_BYTES + range.gte.length + range.lt.length;
  }

  #reserve(bytes: number): boolean {
    if (this.#bytes + bytes > MAX_BYTES) return false;
    this.#bytes += bytes;
    return true;
  }
}
