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

/** Until when the functions of a connection may run in this pass of the event loop. */
const functionsUntilMs = new WeakMap<Connection, number>();

/** What keys hold, in their order; undefined where one is absent. */
export type Held = readonly (ValueWithExpiry | undefined)[];

/** A change of keys by what they hold. */
export interface Update {
  readonly names: readonly string[];
  /** Whether all changed keys must get one version. Then no later call may replace only some. */
  readonly needsOneVersion?: boolean;
  /** A write for each key; undefined leaves it alone. May run many times, and must not change `held`. */
  change(held: Held): readonly (PartWrite | undefined)[];
}

export interface Applied {
  /** The lowest version of the keys that it has changed; undefined if there are none. */
  readonly version: Version | undefined;
  /** By key, after the update; undefined if it was absent and still is. */
  readonly versions: (Version | undefined)[];
}

/** What a key held when it was read. */
export type Read = ValueWithExpiry & { readonly version: Version };

/** A change of a key, by the writer at this index. */
interface Step {
  readonly write: PartWrite;
  readonly writer: number;
}

/**
 * The updates of a group, applied one after another to one read, and not yet stored. Once there is a
 * change, later calls have seen what may never be stored. So even if they throw or change nothing,
 * they end only with {@link Draft.stored}.
 */
export class Draft<T extends Update> {
  /** The calls that change something. */
  readonly writers: Call<T, Applied>[] = [];
  /** The names on which the results depend. */
  readonly names = new Set<string>();
  readonly #last = new Map<string, Step>();
  readonly #endings: ((version: Version | undefined) => void)[] = [];
  /** Whether any of the writers needs one version. */
  #needsOneVersion = false;

  /** Runs `make`, which calls the users' functions, in a turn that has time left for them. */
  static async inTime<D>(connection: Connection, make: () => D): Promise<D> {
    while (connection.nowMs() > (functionsUntilMs.get(connection) ?? Infinity))
      await nextTurn(connection.timers);
    if (!functionsUntilMs.has(connection)) {
      functionsUntilMs.set(connection, connection.nowMs() + FUNCTIONS_MS);
      connection.timers.turn(() => functionsUntilMs.delete(connection));
    }
    return make();
  }

  /** Takes calls until their time is used up, or their new values would exceed `maxBytes`. */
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

  /** Ends the calls: the changes were stored under this version. */
  stored(version: Version | undefined): void {
    for (const end of this.#endings.splice(0)) end(version);
  }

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
   * A value that a later call has replaced must not get the stored version: a compare-and-set that
   * expects it would undo the later change. It gets one just below, which the key never holds.
   */
  #versionOf(name: string, step: Step, stored: Version): Version {
    if (step === this.#last.get(name)) return stored;
    return versionBelow(stored, this.writers.length - 1 - step.writer);
  }

  #bytesWith(names: readonly string[], writes: readonly (PartWrite | undefined)[]): number {
    let bytes = writes.reduce((sum, write) => sum + (asPut(write)?.value.length ?? 0), 0);
    for (const [name, { write }] of this.#last)
      if (writes[names.indexOf(name)] === undefined) bytes += asPut(write)?.value.length ?? 0;
    return bytes;
  }
}
