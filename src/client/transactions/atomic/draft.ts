// The in-memory step of `kv.atomic` on one key. A `Draft` applies each call's callback to the
// result of the previous one, and the final value is stored with one compare-and-set.
//
// For example, a key holds 5, and three calls increment it. The write stores 8 under version v:
//
//   call  sees  writes  reports the version
//   A     5     6       two below v
//   B     6     7       one below v
//   C     7     8       v
//
// If A reported v, its caller's next compare-and-set would succeed and undo the writes of B and C.
// So an overwritten write gets a lower version, which the key never has.

import { versionBelow, type Version } from '../../../core/records/version.js';
import {
  asPut,
  type ItemWrite,
  type ValueWithExpiry,
} from '../../../core/transactions/transaction.js';
import type { QueuedCall } from '../coalescing/call-group.js';
import type { RecoverableTask } from '../lost-response.js';
import type { VersionedValue } from '../reads.js';
import { changesKey } from '../updates/apply-update.js';

/** One call's read-modify-write. */
export interface QueuedUpdate extends RecoverableTask<UpdateOutcome> {
  /** Computes the write, or undefined to leave the key unchanged. It may run many times. */
  change(current: ValueWithExpiry | undefined): ItemWrite | undefined;
}

export interface UpdateOutcome {
  /** The key's version after the update, or undefined if the key was absent and still is. */
  readonly version: Version | undefined;
  readonly changed: boolean;
}

type UpdateCall<T> = QueuedCall<T, UpdateOutcome>;

/**
 * The combined effect of a group's updates, which has not been stored yet.
 *
 * Calls that come before the first change complete immediately. Every later call has seen a value
 * that may never be stored, so it completes only in {@link Draft.completeCalls}, even if it threw
 * or changed nothing.
 */
export class Draft<T extends QueuedUpdate> {
  /** The calls that write the key. */
  readonly writers: UpdateCall<T>[] = [];
  /** The write of the last writer. */
  write: ItemWrite | undefined;
  readonly #completions: ((stored: Version) => void)[] = [];

  /** Applies `calls` in order to `found`. Those that do not start by `untilMs` stay queued. */
  constructor(
    calls: readonly UpdateCall<T>[],
    readonly found: VersionedValue | undefined,
    untilMs: number,
  ) {
    for (const call of calls) {
      if (!call.hasEnded) this.#apply(call);
      if (call.retry.connection.nowMs() > untilMs) break;
    }
  }

  /** Completes the applied calls, once `write` has been stored under the version `stored`. */
  completeCalls(stored: Version): void {
    for (const complete of this.#completions) complete(stored);
  }

  #apply(call: UpdateCall<T>): void {
    const { task, scope } = call;
    const current = this.write ? asPut(this.write) : this.found;
    // An earlier draft that was not stored may have left one.
    task.resultIfApplied = undefined;
    let write: ItemWrite | undefined;
    try {
      write = scope.runInAsyncScope(() => task.change(current));
    } catch (error) {
      if (this.write) this.#completions.push(() => call.fail(error));
      else call.fail(error);
      return;
    }
    const changed = changesKey(write, current);
    if (write !== undefined) {
      this.write = write;
      this.writers.push(call);
    }
    if (!this.write) return call.done({ version: this.found?.version, changed });
    const writerCount = this.writers.length;
    const hasVersion = changed || current !== undefined;
    const resultAt = (stored: Version): UpdateOutcome => ({
      version: hasVersion ? versionBelow(stored, this.writers.length - writerCount) : undefined,
      changed,
    });
    this.#completions.push((stored) => call.done(resultAt(stored)));
    task.resultIfApplied = ({ version }) => resultAt(version);
  }
}
