// Snapshots and iterators, straight from LevelDB's native binding. The classes of `level` are slow
// to create, and keep closed iterators reachable until a full garbage collection.
//
// The binding aborts the process if a handle is misused, so this file checks every use.

import { Buffer } from 'node:buffer';
import type { Database } from '../level-database.js';
import {
  loadIteratorBinding,
  nativeHandleOf,
  type IteratorOptions,
  type RawEntry,
} from '../level-internals.js';

/** The native side of a database, from when it is first read until it closes. */
interface OpenDatabase {
  readonly handle: object;
  /** The iterators that the binding has not closed yet. */
  readonly iterators: NativeIterator[];
}

export interface NativeSnapshot {
  readonly database: OpenDatabase;
  readonly handle: object;
}

/**
 * The binding reserves memory for all requested entries before it reads, and aborts the process if
 * the allocation fails. The binding's count is unsigned, so a negative count has the same effect.
 */
const MAX_READ_ENTRIES = 65_536;

const openDatabases = new WeakMap<Database, OpenDatabase>();

/**
 * Calls `create` with a snapshot from which to create iterators, and which `create` must not keep.
 * Throws if the database is not open.
 *
 * The snapshot is released before this returns, because an open snapshot can cause stale reads (see
 * snapshot-gate.ts). The iterators do not need it afterwards: each keeps the sequence number, and
 * pins the memtables and tables that it reads.
 */
export function withSnapshot<T>(database: Database, create: (snapshot: NativeSnapshot) => T): T {
  if (database.status !== 'open') throw new Error('Database is not open');
  const open = openDatabases.get(database) ?? trackIterators(database);
  const binding = loadIteratorBinding();
  const handle = binding.snapshot_init(open.handle);
  try {
    return create({ database: open, handle });
  } finally {
    binding.snapshot_close(handle);
  }
}

/** Makes `database.close` close all iterators first, as the binding requires. */
function trackIterators(database: Database): OpenDatabase {
  const open: OpenDatabase = { handle: nativeHandleOf(database), iterators: [] };
  const close = async (): Promise<void> => {
    openDatabases.delete(database);
    await Promise.all(open.iterators.slice().map((iterator) => iterator.close()));
  };
  database.attachResource({ close, [Symbol.asyncDispose]: close });
  openDatabases.set(database, open);
  return open;
}

/** Every method but `close` fails while a read is running, and once `close` has been called. */
export class NativeIterator {
  /**
   * The binding keeps a pointer to this byte, and sets it at the end of the range. The byte comes
   * from Buffer's shared pool, because V8 would have to move a new Uint8Array off the heap, which
   * is slow.
   */
  readonly #state = Buffer.allocUnsafe(1);
  readonly #database: OpenDatabase;
  readonly #handle: object;
  #reading: Promise<unknown> | undefined;
  #isOpen = true;

  constructor({ database, handle }: NativeSnapshot, options: IteratorOptions) {
    this.#state[0] = 0;
    this.#database = database;
    this.#handle = loadIteratorBinding().iterator_init(
      database.handle,
      this.#state,
      options,
      handle,
    );
    database.iterators.push(this);
  }

  /** Whether the iterator is open, and has reached the end of its range without a read error. */
  get hasEnded(): boolean {
    return this.#isOpen && this.#state[0] !== 0;
  }

  /** Reads up to `count` entries. Returns none only at the end of the range. */
  async nextv(count: number): Promise<RawEntry[]> {
    this.#checkIdle();
    const safeCount = Math.min(Math.max(count, 1), MAX_READ_ENTRIES);
    const reading = loadIteratorBinding().iterator_nextv(this.#handle, safeCount);
    this.#reading = reading;
    try {
      return await reading;
    } finally {
      this.#reading = undefined;
    }
  }

  /**
   * Moves to `key`, or to the next key in the iterator's direction. This blocks the main thread.
   */
  seek(key: Uint8Array): void {
    this.#checkIdle();
    this.#state[0] = 0;
    loadIteratorBinding().iterator_seek(this.#handle, key);
  }

  /** Makes the next read reject with the pending read error, or else with `LEVEL_ABORTED`. */
  abort(): void {
    this.#checkIdle();
    loadIteratorBinding().iterator_abort(this.#handle);
  }

  /** Waits for a running read, and frees the iterator. May be called more than once. */
  async close(): Promise<void> {
    this.#isOpen = false;
    if (this.#reading !== undefined) await Promise.allSettled([this.#reading]);
    const { iterators } = this.#database;
    const index = iterators.indexOf(this);
    if (index < 0) return;
    iterators.splice(index, 1);
    loadIteratorBinding().iterator_close(this.#handle);
  }

  #checkIdle(): void {
    if (!this.#isOpen) throw new Error('Iterator is not open');
    if (this.#reading !== undefined) throw new Error('Iterator is busy');
  }
}
