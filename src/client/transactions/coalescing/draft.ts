// The in-memory step of write coalescing. Concurrent `atomic` calls on the same keys run as a
// group: the keys are read once, a `Draft` applies each call's callback to the result of the
// previous one, and the final values are stored with one conditional write.
//
// For example, a key holds 5, and three calls increment it. The write stores 8 under version v:
//
//   call  sees  writes  reports the version
//   A     5     6       two below v
//   B     6     7       one below v
//   C     7     8       v
//
// If A reported v, its caller's next compare-and-set would succeed and undo the writes of B and C.
// So an overwritten write gets a lower version, which the key never has. The versions depend on v
// and on the later calls, so each call's result is computed only after the write.
//
// Keys are identified by *names*, which are their bytes as Latin-1 strings.

import { compareVersions, versionBelow, type Version } from '../../../core/records/version.js';
import {
  asPut,
  type ItemWrite,
  type ValueWithExpiry,
} from '../../../core/transactions/transaction.js';
import { nextTurn } from '../../../io/ports/timers.js';
import type { Connection } from '../../connection/connection.js';
import type { RecoverableTask } from '../lost-response.js';
import type { QueuedCall } from './call-group.js';
import { CALLBACK_SLICE_MS } from './tuning.js';

/**
 * Application callbacks get a limited *time slice* in each event loop turn, so that they cannot
 * block I/O. This holds the end of each connection's current slice.
 */
const sliceEndMs = new WeakMap<Connection, number>();

/** The values of an update's keys, in the order of its `names`. Undefined for an absent key. */
export type KeyValues = readonly (ValueWithExpiry | undefined)[];

/** One call's read-modify-write of one or more keys. */
export interface QueuedUpdate extends RecoverableTask<AppliedVersions> {
  readonly names: readonly string[];
  /**
   * Whether the call must report the same version for all keys that it changes. To ensure that,
   * this call and each later one must change exactly the keys that the draft has changed so far, or
   * no key. A call that changes a different set of keys waits for the next draft.
   */
  readonly needsOneVersion?: boolean;
  /**
   * Computes a write for each key, or undefined to leave the key unchanged. It may run many times,
   * and must not modify `values`.
   */
  change(values: KeyValues): readonly (ItemWrite | undefined)[];
}

/** The versions that an update reports to its caller. */
export interface AppliedVersions {
  /** The lowest new version among the changed keys, or undefined if none changed. */
  readonly writtenVersion: Version | undefined;
  /** Each key's version after the update, or undefined if the key was absent and still is. */
  readonly versionsAfter: (Version | undefined)[];
}

/** The value and version that a read found. */
export type VersionedValue = ValueWithExpiry & { readonly version: Version };

/** A write to one key that the draft has applied, and the index of its call in `Draft.writers`. */
interface DraftWrite {
  readonly write: ItemWrite;
  readonly writerIndex: number;
}

/**
 * The combined effect of a group's updates, which has not been stored yet.
 *
 * Calls that come before the first change complete immediately. Every later call has seen values
 * that may never be stored, so it completes only in {@link Draft.completeCalls}, even if it threw
 * or changed nothing.
 */
export class Draft<T extends QueuedUpdate> {
  /** The calls that change something. */
  readonly writers: QueuedCall<T, AppliedVersions>[] = [];
  /** The keys that the calls' results depend on, whose versions the write must check. */
  readonly namesToCheck = new Set<string>();
  /** The latest write to each changed key. After the last call, these are the writes to store. */
  readonly #latestWrites = new Map<string, DraftWrite>();
  /** For each applied call, a function that takes the stored version, and completes the call. */
  readonly #completions: ((version: Version | undefined) => void)[] = [];
  /** Whether any of the writers has `needsOneVersion`. */
  #needsOneVersion = false;

  /**
   * Runs `build`, which invokes application callbacks. If callbacks have used up this event loop
   * turn's time slice, it first waits for a later turn.
   */
  static async runInTimeSlice<D>(connection: Connection, build: () => D): Promise<D> {
    while (connection.nowMs() > (sliceEndMs.get(connection) ?? Infinity))
      await nextTurn(connection.timers);
    if (!sliceEndMs.has(connection)) {
      sliceEndMs.set(connection, connection.nowMs() + CALLBACK_SLICE_MS);
      connection.timers.turn(() => sliceEndMs.delete(connection));
    }
    return build();
  }

  /**
   * Applies `calls` in order to `readValues`. Stops when the time slice ends, or at a call that
   * does not fit, for example because the new values would exceed `maxBytes`. The remaining calls
   * stay queued for the next draft.
   */
  constructor(
    connection: Connection,
    calls: readonly QueuedCall<T, AppliedVersions>[],
    private readonly readValues: ReadonlyMap<string, VersionedValue | undefined>,
    maxBytes = Infinity,
  ) {
    // A call's `maxCallbackMs` is a second limit on the callbacks' time. It is infinite until a
    // write has lost a conflict, after which a short attempt leaves other clients less time to
    // change the keys again. The fallback of 0 applies only if there are no calls to run.
    const untilMs = Math.min(
      sliceEndMs.get(connection) ?? Infinity,
      connection.nowMs() + (calls[0]?.maxCallbackMs ?? 0),
    );
    for (const call of calls) {
      if (call.hasEnded) continue;
      if (!this.#tryApply(call, maxBytes)) break;
      // While nothing has changed, a call's result depends only on the read, so it is final.
      if (this.writers.length === 0) this.completeCalls(/* version */ undefined);
      else for (const name of call.task.names) this.namesToCheck.add(name);
      if (connection.nowMs() > untilMs) break;
    }
  }

  writeOf(name: string): ItemWrite | undefined {
    return this.#latestWrites.get(name)?.write;
  }

  /** Completes the applied calls, once their changes have been stored under `version`. */
  completeCalls(version: Version | undefined): void {
    for (const complete of this.#completions.splice(0)) complete(version);
  }

  /** Runs one call's update. Returns false if the call must wait for a later draft. */
  #tryApply(call: QueuedCall<T, AppliedVersions>, maxBytes: number): boolean {
    const { task, scope } = call;
    const { names } = task;
    const values = names.map((name) => {
      const write = this.writeOf(name);
      return write === undefined ? this.readValues.get(name) : asPut(write);
    });
    let ownWrites: readonly (ItemWrite | undefined)[];
    // `resultIfApplied` computes the call's result if the response to the write is lost. An earlier
    // draft that was not stored may have left one, which no longer applies.
    task.resultIfApplied = undefined;
    try {
      // `scope` restores the caller's async context.
      ownWrites = scope.runInAsyncScope(() => task.change(values));
    } catch (error) {
      this.#completions.push(() => call.fail(error));
      return true;
    }
    const writerIndex = this.writers.length;
    const changedNames = names.filter((_, index) => ownWrites[index] !== undefined);
    // The first writer always fits. A later writer waits for the next draft if it would break
    // `needsOneVersion` or exceed `maxBytes`.
    if (writerIndex > 0 && changedNames.length > 0) {
      // Say that one call writes a and b, and a later call overwrites only a. The first call would
      // then report different versions for a and b, which `needsOneVersion` forbids.
      const needsOneVersion = this.#needsOneVersion || task.needsOneVersion === true;
      const changesSameKeys =
        changedNames.length === this.#latestWrites.size &&
        changedNames.every((name) => this.#latestWrites.has(name));
      if (needsOneVersion && !changesSameKeys) return false;
      if (this.#bytesWith(names, ownWrites) > maxBytes) return false;
    }
    if (changedNames.length > 0) {
      this.writers.push(call);
      this.#needsOneVersion ||= task.needsOneVersion === true;
    }
    // Apply the call's writes. Later calls will change `#latestWrites`, so keep the state in which
    // this call leaves each of its keys: its own write, or else that of an earlier call.
    const latestAsOfCall = names.map((name, index) => {
      const write = ownWrites[index];
      if (write !== undefined) this.#latestWrites.set(name, { write, writerIndex });
      return this.#latestWrites.get(name);
    });
    // Runs after the draft has been stored.
    const resultAt = (storedVersion: Version | undefined): AppliedVersions => {
      const versions = names.map((name, index) => {
        const draftWrite = latestAsOfCall[index];
        // No call up to this one wrote the key, so it still had the version that was read.
        if (draftWrite === undefined) return this.readValues.get(name)?.version;
        // An earlier call deleted the key and this one left it absent, so it has no version.
        if (draftWrite.write.kind === 'delete' && ownWrites[index] === undefined) return undefined;
        return this.#reportedVersion(name, draftWrite, storedVersion as Version);
      });
      const changed = versions.filter((_, index) => ownWrites[index] !== undefined) as Version[];
      return { writtenVersion: changed.sort(compareVersions)[0], versionsAfter: versions };
    };
    this.#completions.push((storedVersion) => call.done(resultAt(storedVersion)));
    // If the response to the write is lost, lost-response.ts asks the cluster whether the write was
    // applied, and under which version. It then gets the call's result from `resultIfApplied`.
    task.resultIfApplied = ({ version }) => resultAt(version);
    return true;
  }

  /** Returns the version to report for a write, as in the example at the top of the file. */
  #reportedVersion(name: string, draftWrite: DraftWrite, storedVersion: Version): Version {
    if (draftWrite === this.#latestWrites.get(name)) return storedVersion;
    // One step down for each later writer, so that the reported versions are in call order.
    return versionBelow(storedVersion, this.writers.length - 1 - draftWrite.writerIndex);
  }

  /** Returns the total size of the draft's new values if `writes` were added. */
  #bytesWith(names: readonly string[], writes: readonly (ItemWrite | undefined)[]): number {
    let bytes = writes.reduce((sum, write) => sum + (asPut(write)?.value.length ?? 0), 0);
    for (const [name, { write }] of this.#latestWrites)
      if (writes[names.indexOf(name)] === undefined) bytes += asPut(write)?.value.length ?? 0;
    return bytes;
  }
}
