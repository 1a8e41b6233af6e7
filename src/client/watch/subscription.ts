import { overlap } from '../../core/cluster/partition-set.js';
import { nameOfKey, type NamedRange } from '../../core/watch/range-table.js';
import { laterPosition, type BufferPosition, type Cursor } from '../../core/watch/resume-token.js';
import type { ScannedRecord } from '../bulk/scan.js';
import { decodeRecord } from '../../core/records/record.js';
import type { Replica, WatchPart, WatchPlan, WatchStep } from './watch-part.js';

/** How far a poll has brought the subscriptions of its group. */
export interface GroupProgress extends Pick<Cursor, 'positions'> {
  readonly sequence: number;
  readonly resolvedMs: number;
  readonly replicas: readonly Replica[];
  /** This progress as the state of a part, by its partitions. Thousands of watches share a few. */
  readonly parts: Map<string, WatchPart>;
}

/** Tells a watch that it can take a page: one that it must take, or one with only progress. */
export type NotifyWatch = (reason: 'changed' | 'progressed') => void;

/** How a part continues after it has left its group. */
export type Exit = Pick<WatchPart, 'mode' | 'feeder' | 'failures'>;

interface Group {
  readonly progress: GroupProgress;
  remove(subscription: Subscription): void;
}

/**
 * The place of one part of a watch in a watch group. It reads the progress of the group only when
 * its consumer takes a page, so a poll costs nothing for the watches that it has no changes for.
 */
export class Subscription implements NamedRange {
  readonly gte: string;
  readonly lt: string;
  /** The sequence number of the poll that added it on the feeder; Infinity until that is sent. */
  addedIn = Infinity;
  /** The records that the consumer has not taken yet. They all come from one poll. */
  records: ScannedRecord[] = [];
  readonly #partitionsName: string;
  #part: WatchPart;
  #hasLeft = false;

  constructor(
    private readonly group: Group,
    readonly id: number,
    readonly plan: WatchPlan,
    part: WatchPart,
    /** The position of the part on the feeder when it subscribed. */
    readonly start: BufferPosition,
    readonly notify: NotifyWatch,
  ) {
    this.gte = nameOfKey(plan.gte);
    this.lt = nameOfKey(plan.lt);
    this.#partitionsName = nameOfKey(part.cursor.partitions);
    this.#part = part;
  }

  get partitions(): Cursor['partitions'] {
    return this.#part.cursor.partitions;
  }

  /** Whether the consumer has taken a resolved timestamp for this part. */
  get hasResolved(): boolean {
    return this.#part.resolvedMs > 0;
  }

  /** The state of the part once `records` are delivered. */
  get part(): WatchPart {
    const { progress } = this.group;
    if (this.#hasLeft || progress.sequence < this.addedIn) return this.#part;
    let shared = progress.parts.get(this.#partitionsName);
    if (shared === undefined) {
      shared = this.#advance(progress, new Map(), 0);
      progress.parts.set(this.#partitionsName, shared);
    }
    const { cursor, resolvedMs } = this.#part;
    const isSuperseded = shared.resolvedMs > 0 && supersedes(shared.cursor, cursor);
    return isSuperseded ? shared : this.#advance(progress, cursor.positions, resolvedMs);
  }

  /** The state of the part, if it has nothing to deliver but progress. */
  get idlePart(): WatchPart | undefined {
    return this.#hasLeft || this.records.length > 0 ? undefined : this.part;
  }

  /** Combines the progress of the group with what the part already knows. */
  #advance(progress: GroupProgress, known: Cursor['positions'], resolvedMs: number): WatchPart {
    const { partitions } = this;
    const positions = new Map<number, BufferPosition>();
    for (const { hash, partitions: held } of progress.replicas) {
      const position = laterPosition(known.get(hash), progress.positions.get(hash));
      if (position !== undefined && overlap(held, partitions)) positions.set(hash, position);
    }
    return {
      mode: 'grouped',
      cursor: { partitions, positions },
      resolvedMs: progress.resolvedMs || resolvedMs,
      feeder: this.#part.feeder,
    };
  }

  take(): WatchStep {
    const records = this.records.map(copyRecord);
    this.records.length = 0;
    this.#part = this.part;
    return { kind: 'page', records, next: this.#part };
  }

  /** Keeps the present progress of the group, and takes no part in later polls. */
  leave(exit: Exit): void {
    if (this.#hasLeft) return;
    this.#part = { ...this.part, ...exit };
    this.abort();
    this.notify('changed');
  }

  abort(): void {
    this.#hasLeft = true;
    this.group.remove(this);
  }
}

function supersedes(next: Cursor, last: Cursor): boolean {
  for (const [node, known] of last.positions) {
    const proven = next.positions.get(node);
    if (laterPosition(known, proven) !== proven) return false;
  }
  return true;
}

/** Overlapping watches receive the same record, and a consumer may modify the bytes that it gets. */
function copyRecord({ key, record, fields }: ScannedRecord): ScannedRecord {
  const copy = Buffer.from(record);
  return { key: Buffer.from(key), record: copy, fields: fields && decodeRecord(copy) };
}
