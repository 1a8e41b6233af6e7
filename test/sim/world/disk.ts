import {
  StoreError,
  type StoreCursor,
  type StoreEntry,
  type StoreOpener,
  type StoreRange,
} from '../../../src/io/ports/store.js';
import type { Stream } from './seed.js';
import { SimStore } from './sim-store.js';
import { bytesOf, SortedEntries, textOf } from './sorted-entries.js';

/** The process that uses a disk. It gets its answers later, and none after it has died. */
export interface DiskUser {
  readonly alive: boolean;
  post(delayMs: number, action: () => void): void;
}

export interface DiskLatency {
  /** The mean time of a synced commit. */
  readonly syncMs: number;
  readonly readMs: number;
  /** The mean time for a cursor to read its next entries. */
  readonly walkMs: number;
  readonly openMs: number;
}

/** Called for every put at the moment when it reaches the disk. */
export type DiskWitness = (key: Uint8Array, value: Uint8Array | undefined) => void;

/** A put, or a delete if there is no value. The key is a string that sorts like its bytes. */
export type Change = readonly [key: string, value: Uint8Array | undefined];

interface Commit {
  readonly changes: readonly Change[];
  readonly sync: boolean;
  readonly resolve: () => void;
  readonly reject: (error: StoreError) => void;
}

/** No call takes longer. A slower disk would count as failed. */
const LONGEST_MS = 5_000;
const HUNG_POLL_MS = 50;
/** How many batches the write-ahead log holds. Older batches count as moved into table files. */
const LOG_BATCHES = 64;
const NO_VALUE = new Uint8Array(0);

/**
 * The disk of one machine, which outlives its processes. It behaves like LevelDB. Batches are
 * ordered and atomic, and reads see them once committed. A synced commit makes all earlier ones
 * durable too. After a failed commit the store takes no more until it is reopened.
 */
export class SimDisk {
  /** How many times slower than usual it is. */
  slowness = 1;
  /** Which calls wait, without a response, until this field changes. */
  hangs: 'nothing' | 'writes' | 'everything' = 'nothing';
  /** No commit succeeds, and it cannot be opened. */
  full = false;
  /** The store cannot be opened until it is set aside or salvaged. */
  unreadable = false;
  /** The probability that a commit fails. A failed commit may still appear after reopening. */
  failureChance = 0;
  /** Called for every change that reached the disk. */
  witness: DiskWitness = () => {};
  /** How many commits in flight were lost in crashes. */
  torn = 0;

  readonly #stream: Stream;
  readonly #latency: DiskLatency;
  #entries = new SortedEntries();
  /** For each unsynced batch, the changes that undo it. Oldest first. */
  #unsynced: Change[][] = [];
  /** The commits that were submitted and have not completed, oldest first. */
  #pending: Commit[] = [];
  /** Batches whose commit failed. They may or may not be in the log. */
  #failedCommits: Commit[] = [];
  /** The changes of each batch in the log, and how to undo them. Oldest first. */
  #log: { readonly changes: readonly Change[]; readonly undo: readonly Change[] }[] = [];
  #damaged = false;
  #session: SimStore | undefined;
  #flipped = new Set<string>();

  constructor(stream: Stream, latency: DiskLatency) {
    this.#stream = stream;
    this.#latency = latency;
  }

  /** The port through which a node in the process `user` opens this disk. */
  opener(user: DiskUser): StoreOpener {
    return {
      open: () =>
        new Promise((resolve, reject) => {
          user.post(this.#delayMs(this.#latency.openMs), () => {
            if (this.#session !== undefined) reject(new StoreError('locked', 'it is open already'));
            else if (this.full) reject(new StoreError('full', 'no space left to open it'));
            else if (this.unreadable) reject(new StoreError('corrupt', 'CURRENT is missing'));
            else {
              this.#replay();
              this.#log = [];
              this.#session = new SimStore(this, user);
              resolve(this.#session);
            }
          });
        }),
      verify: () => Promise.resolve(this.#damaged ? 'damaged' : 'intact'),
      acceptDamage: () => {
        this.#damaged = false;
        return Promise.resolve();
      },
      setAside: () => {
        this.restore(undefined, 'damaged');
        return Promise.resolve('nowhere');
      },
      salvage: () => {
        this.unreadable = false;
        return Promise.resolve();
      },
      hasSpaceToOpen: () =>
        new Promise((resolve) => {
          user.post(this.#delayMs(this.#latency.readMs), () => resolve(!this.full));
        }),
    };
  }

  /**
   * The process has died. A prefix of its unanswered commits survives. A power failure also loses
   * some or all of the last commits that were not synced.
   */
  crash(powerLoss: boolean): void {
    let lostTail = false;
    if (powerLoss) {
      const kept = this.#stream.below(this.#unsynced.length + 1);
      lostTail = kept < this.#unsynced.length;
      for (const undo of this.#unsynced.splice(kept).reverse()) this.#change(undo);
      this.#unsynced = [];
      if (lostTail) this.#log = [];
    }
    const failedCommits = this.#failedCommits;
    const pending = this.#pending;
    this.#failedCommits = [];
    this.#pending = [];
    this.#session = undefined;
    const written = [...failedCommits, ...pending];
    const kept = lostTail ? 0 : this.#stream.below(written.length + 1);
    for (const commit of written.slice(0, kept)) this.#apply(commit.changes);
    this.torn += written.length - kept;
  }

  /** Flips one bit in the value of an eligible key. Returns the old entry, if there was one. */
  flipBit(eligible: (key: Uint8Array) => boolean): StoreEntry | undefined {
    const candidates = this.#entries
      .between('', '\u{ff}\u{ff}')
      .filter(
        ([key, value]) => value.length > 0 && !this.#flipped.has(key) && eligible(bytesOf(key)),
      );
    if (candidates.length === 0) return undefined;
    const [key, value] = this.#stream.pick(candidates);
    const damaged = Uint8Array.from(value);
    const at = this.#stream.below(damaged.length);
    damaged[at] = (damaged[at] as number) ^ (1 << this.#stream.below(8));
    this.#entries.set(key, damaged);
    this.#flipped.add(key);
    return [bytesOf(key), value];
  }

  /** Keys whose value is not what was written. */
  flippedKeys(): readonly Uint8Array[] {
    return [...this.#flipped].map(bytesOf);
  }

  isFlipped(key: Uint8Array): boolean {
    return this.#flipped.has(textOf(key));
  }

  /** The entries in the range, in order, as a reader would find them now. */
  entries(range: StoreRange): readonly StoreEntry[] {
    return this.#entries
      .between(textOf(range.gte), textOf(range.lt))
      .map(([key, value]) => [bytesOf(key), value]);
  }

  /** A copy of the contents, for {@link restore}. */
  backup(): SortedEntries {
    return this.#entries.copy();
  }

  /** Replaces the contents, like restoring a folder. Default: empty. The store must be closed. */
  restore(from = new SortedEntries(), condition: 'intact' | 'damaged' = 'intact'): void {
    this.#entries = from.copy();
    this.unreadable = false;
    this.#damaged = condition === 'damaged';
    this.#unsynced = [];
    this.#failedCommits = [];
    this.#log = [];
    this.#flipped.clear();
  }

  /**
   * Returns the contents that the disk would have if its log lost synced batches. `middle` loses
   * one batch anywhere. `end` loses the last few, which looks like an ordinary crash. Undefined if
   * the log is too short.
   */
  withoutSynced(where: 'middle' | 'end', stream: Stream): SortedEntries | undefined {
    const log = this.#log;
    const lost = where === 'middle' ? 1 : Math.min(1 + stream.below(3), log.length);
    // Keep the first batch. Without it the node would not recognize its folder, and refuse it.
    const from = where === 'middle' ? 1 + stream.below(log.length) : log.length - lost;
    if (lost === 0 || from >= log.length) return undefined;
    const entries = this.#entries.copy();
    for (const { undo } of log.slice(from).reverse()) changeIn(entries, undo);
    for (const { changes } of log.slice(from + lost)) changeIn(entries, changes);
    return entries;
  }

  /**
   * The last batch reads as zeros, which looks like an ordinary crash. The store must be closed.
   */
  loseLastWrite(): void {
    const last = this.#log.length > 1 ? this.#log.pop() : undefined;
    if (last !== undefined) this.#change(last.undo);
  }

  get(key: Uint8Array, user: DiskUser): Promise<Uint8Array | undefined> {
    return this.getMany([key], user).then(([value]) => value);
  }

  getMany(keys: readonly Uint8Array[], user: DiskUser): Promise<(Uint8Array | undefined)[]> {
    const wanted = keys.map(textOf);
    // A read sees the contents either at its start or at its end.
    const early = this.#stream.chance(0.5) ? this.#look(wanted) : undefined;
    return new Promise((resolve) => {
      this.#after(user, this.#latency.readMs, 'read', () => resolve(early ?? this.#look(wanted)));
    });
  }

  /** A cursor over the range as it is now. A read at its end takes `readMs`, others `walkMs`. */
  snapshot(range: StoreRange, user: DiskUser, entries = this.#entries): StoreCursor {
    const found = entries.between(textOf(range.gte), textOf(range.lt));
    if (range.reverse === true) found.reverse();
    const withValues = range.values !== false;
    let at = 0;
    return {
      next: (count) =>
        new Promise((resolve) => {
          const { walkMs, readMs } = this.#latency;
          this.#after(user, at < found.length ? walkMs : readMs, 'read', () => {
            const page = found.slice(at, at + count);
            at += page.length;
            resolve(
              page.map(([key, value]) => [
                bytesOf(key),
                withValues ? Uint8Array.from(value) : NO_VALUE,
              ]),
            );
          });
        }),
      close: () => Promise.resolve(),
    };
  }

  /** Commits are done one after another, in the order in which they were handed over. */
  commit(changes: readonly Change[], sync: boolean, user: DiskUser): Promise<void> {
    return new Promise((resolve, reject) => {
      if (!user.alive) return;
      this.#pending.push({ changes, sync, resolve, reject });
      if (this.#pending.length === 1) this.#processNextCommit(user);
    });
  }

  /** Waits for all submitted commits, and then unlocks the disk. */
  close(user: DiskUser): Promise<void> {
    return new Promise((resolve) => {
      const look = () => {
        if (this.#pending.length > 0) {
          user.post(1, look);
          return;
        }
        this.#session = undefined;
        resolve();
      };
      look();
    });
  }

  sizeBytes(): number {
    return this.#entries.sizeBytes();
  }

  /** The key's current value, read without delay. */
  holds(key: Uint8Array): Uint8Array | undefined {
    return this.#entries.get(textOf(key));
  }

  #processNextCommit(user: DiskUser): void {
    const first = this.#pending[0];
    if (first === undefined) return;
    const meanMs = first.sync ? this.#latency.syncMs : this.#latency.readMs;
    this.#after(user, meanMs, 'write', () => {
      this.#pending.shift();
      const error = this.#complete(first);
      if (error === undefined) first.resolve();
      else first.reject(error);
      this.#processNextCommit(user);
    });
  }

  #complete(commit: Commit): StoreError | undefined {
    if (this.#failedCommits.length > 0)
      return new StoreError('failed', 'a commit before it failed');
    if (this.full) {
      this.#failedCommits.push(commit);
      return new StoreError('full', 'no space left on the disk');
    }
    if (this.#stream.chance(this.failureChance)) {
      this.#failedCommits.push(commit);
      return new StoreError('failed', 'the sync failed');
    }
    const undo = this.#apply(commit.changes);
    if (commit.sync) this.#unsynced = [];
    else this.#unsynced.push(undo);
    return undefined;
  }

  /** Replays the log on opening: a prefix of the failed commits turns out to be durable. */
  #replay(): void {
    const kept = this.#stream.below(this.#failedCommits.length + 1);
    for (const commit of this.#failedCommits.splice(0, kept)) this.#apply(commit.changes);
    this.#failedCommits = [];
    this.#unsynced = [];
  }

  #apply(changes: readonly Change[]): Change[] {
    const undo: Change[] = [];
    for (const [key, value] of changes) {
      undo.push([key, this.#entries.get(key)]);
      this.witness(bytesOf(key), value);
    }
    this.#change(changes);
    undo.reverse();
    this.#log.push({ changes, undo });
    if (this.#log.length > LOG_BATCHES) this.#log.shift();
    return undo;
  }

  #change(changes: readonly Change[]): void {
    for (const [key] of changes) this.#flipped.delete(key);
    changeIn(this.#entries, changes);
  }

  #look(keys: readonly string[]): (Uint8Array | undefined)[] {
    return keys.map((key) => {
      const value = this.#entries.get(key);
      return value === undefined ? undefined : Uint8Array.from(value);
    });
  }

  #after(user: DiskUser, meanMs: number, kind: 'read' | 'write', action: () => void): void {
    const look = (): void => {
      const isHung = this.hangs === 'everything' || (this.hangs === 'writes' && kind === 'write');
      if (isHung) user.post(HUNG_POLL_MS, look);
      else action();
    };
    user.post(this.#delayMs(meanMs), look);
  }

  #delayMs(meanMs: number): number {
    const delayMs = (meanMs / 2 + this.#stream.exponential(meanMs / 2)) * this.slowness;
    return Math.min(delayMs, LONGEST_MS);
  }
}

function changeIn(entries: SortedEntries, changes: readonly Change[]): void {
  for (const [key, value] of changes) {
    if (value === undefined) entries.delete(key);
    else entries.set(key, value);
  }
}
