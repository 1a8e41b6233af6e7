// The in-memory step of write coalescing. Concurrent `atomic` calls on the same keys run as a
// group: the keys are read once, a `Draft` applies each call's callback to the result of the
// previous one, and the final values are stored with one conditional write.
//
// Keys are identified by *names*, which are their bytes as Latin-1 strings.

import { compareVersions, versionBelow, type Version } from '../../core/records/version.js';
import {
  asPut,
  type PartWrite,
  type ValueWithExpiry,
} from '../../core/transactions/transaction.js';
import { nextTurn } from '../../io/ports/timers.js';
import type { Connection } from '../connection.js';
import { FUNCTIONS_MS } from '../tuning.js';
import type { Call, Group } from './group.js';

/** For each connection, the end of the time slice for callbacks in this event loop turn. */
const functionsUntilMs = new WeakMap<Connection, number>();

/** The values of an update's keys, in the order of its `names`. Undefined for an absent key. */
export type Held = readonly (ValueWithExpiry | undefined)[];

/** One call's read-modify-write of one or more keys. */
export interface Update {
  readonly names: readonly string[];
  /**
   * Whether all changed keys must get the same version. If so, a later call in the same draft must
   * overwrite either all of them or none.
   */
  readonly needsOneVersion?: boolean;
  /**
   * Computes a write for each key, or undefined to leave the key unchanged. It may run many times,
   * and must not modify `values`.
   */
  change(held: Held): readonly (PartWrite | undefined)[];
}

/** The versions that an update reports to its caller. */
export interface Applied {
  /** The lowest new version among the changed keys, or undefined if none changed. */
  readonly version: Version | undefined;
  /** Each key's version after the update, or undefined if the key was absent and still is. */
  readonly versions: (Version | undefined)[];
}

/** The value and version that a read found. */
export type Read = ValueWithExpiry & { readonly version: Version };

/** A write to one key. `writer` is the index in `Draft.writers` of the call that made it. */
interface Step {
  readonly write: PartWrite;
  readonly writer: number;
}

/**
 * The combined effect of a group's updates, which has not been stored yet.
 *
 * Calls that come before the first change complete immediately. Every later call has seen values
 * that may never be stored, so it completes only in {@link Draft.completeCalls}, even if it threw
 * or changed nothing.
 */
export class Draft<T extends Update> {
  /** The calls that change something. */
  readonly writers: Call<T, Applied>[] = [];
  /** The keys that the calls' results depend on, whose versions the write must check. */
  readonly names = new Set<string>();
  /** The latest write to each changed key. */
  readonly #last = new Map<string, Step>();
  /** One function per applied call, which resolves or rejects it given the stored version. */
  readonly #endings: ((version: Version | undefined) => void)[] = [];
  /** Whether any of the writers has `needsOneVersion`. */
  #needsOneVersion = false;

  /**
   * Runs `build`, which invokes application callbacks. If callbacks have used up this event loop
   * turn's time slice, it first waits for a later turn.
   */
  static async inTime<D>(connection: Connection, make: () => D): Promise<D> {
    while (connection.nowMs() > (functionsUntilMs.get(connection) ?? Infinity))
      await nextTurn(connection.timers);
    if (!functionsUntilMs.has(connection)) {
      functionsUntilMs.set(connection, connection.nowMs() + FUNCTIONS_MS);
      connection.timers.turn(() => functionsUntilMs.delete(connection));
    }
    return make();
  }

  /**
   * Applies `calls` in order to the values in `read`. Stops when the time slice ends, or at a call
   * that does not fit, for example because the new values would exceed `maxBytes`.
   */
  constructor(
    { retry: { connection } }: Group<T, Applied>,
    calls: readonly Call<T, Applied>[],
    private readonly read: ReadonlyMap<string, Read | undefined>,
    maxBytes = Infinity,
  ) {
    const untilMs = Math.min(
      functionsUntilMs.get(connection) ?? Infinity,
      connection.nowMs() + (calls[0]?.functionsMs ?? 0),
    );
    for (const call of calls) {
      if (call.isOver) continue;
      if (!this.#apply(call, maxBytes)) break;
      if (this.writers.length === 0) this.stored(undefined);
      else for (const name of call.task.names) this.names.add(name);
      if (connection.nowMs() > untilMs) break;
    }
  }

  writeOf(name: string): PartWrite | undefined {
    return this.#last.get(name)?.write;
  }

  /** Completes the applied calls, once their changes have been stored under `version`. */
  stored(version: Version | undefined): void {
    for (const end of this.#endings.splice(0)) end(version);
  }

  /** Runs one call's update. Returns false if the call must wait for a later draft. */
  #apply(call: Call<T, Applied>, maxBytes: number): boolean {
    const { task, scope } = call;
    const { names } = task;
    const held = names.map((name) => {
      const write = this.writeOf(name);
      return write === undefined ? this.read.get(name) : asPut(write);
    });
    let writes: readonly (PartWrite | undefined)[];
    try {
      writes = scope.runInAsyncScope(() => task.change(held));
    } catch (error) {
      this.#endings.push(() => call.fail(error));
      return true;
    }
    const writer = this.writers.length;
    const written = names.filter((_, at) => writes[at] !== undefined);
    if (writer > 0 && written.length > 0) {
      const replacesAll =
        written.length === this.#last.size && written.every((name) => this.#last.has(name));
      if ((this.#needsOneVersion || task.needsOneVersion === true) && !replacesAll) return false;
      if (this.#bytesWith(names, writes) > maxBytes) return false;
    }
    if (written.length > 0) {
      this.writers.push(call);
      this.#needsOneVersion ||= task.needsOneVersion === true;
    }
    const steps = names.map((name, at) => {
      const write = writes[at];
      if (write !== undefined) this.#last.set(name, { write, writer });
      return this.#last.get(name);
    });
    this.#endings.push((stored) => {
      const versions = names.map((name, at) => {
        const step = steps[at];
        if (step === undefined) return this.read.get(name)?.version;
        if (step.write.kind === 'delete' && writes[at] === undefined) return undefined;
        return this.#versionOf(name, step, stored as Version);
      });
      const changed = versions.filter((_, at) => writes[at] !== undefined) as Version[];
      call.done({ version: changed.sort(compareVersions)[0], versions });
    });
    return true;
  }

  /**
   * Returns the version to report for a write. If a later call has overwritten it, it must not get
   * the stored version, because a compare-and-set that expects that version would undo the later
   * change. It gets a version just below, which the key never actually has.
   */
  #versionOf(name: string, step: Step, stored: Version): Version {
    if (step === this.#last.get(name)) return stored;
    return versionBelow(stored, this.writers.length - 1 - step.writer);
  }

  /** Returns the total size of the draft's new values if `writes` were added. */
  #bytesWith(names: readonly string[], writes: readonly (PartWrite | undefined)[]): number {
    let bytes = writes.reduce((sum, write) => sum + (asPut(write)?.value.length ?? 0), 0);
    for (const [name, { write }] of this.#last)
      if (writes[names.indexOf(name)] === undefined) bytes += asPut(write)?.value.length ?? 0;
    return bytes;
  }
}
