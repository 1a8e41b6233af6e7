import type { Kv } from '../../../src/client/api/types/kv.js';
import { KvError } from '../../../src/core/errors.js';
import type { Violation } from '../../sim/check/evidence.js';
import { checkTransactions, type Seen, type Step } from './laws.js';

export interface CallbackPlan {
  /** The keys to read, one after another. */
  readonly reads: readonly string[];
  /** The keys to write. Each must also be read. */
  readonly writes: readonly string[];
  /** Whether the callback ends by throwing, so that nothing may be written. */
  readonly throws?: boolean;
  /** Runs after each read. */
  readonly pause?: () => Promise<unknown> | undefined;
}

/**
 * Runs `kv.transaction(callback)`, and records the history for the laws (laws.ts).
 *
 * A callback sees no versions, so each value carries its own version: a number above the numbers of
 * all values that its writer has read. That orders the writes of each key as the versions of the
 * store would.
 */
export class RecordedCallbacks {
  readonly steps: Step[] = [];
  #time = 0;

  async run(kv: Kv<string>, { reads, writes, throws, pause }: CallbackPlan): Promise<void> {
    const token = `c${this.steps.length}`;
    const step: Step = {
      kind: 'commit',
      token,
      writes,
      reads: [],
      call: this.#time++,
      return: Infinity,
      status: 'unknown',
    };
    this.steps.push(step);
    const finish = (seen: Seen[]) => ({ reads: seen, status: 'ok', return: this.#time++ });
    try {
      const seen = await kv.transaction(async (tx) => {
        const found: Seen[] = [];
        for (const key of reads) {
          const version = (await tx.get(key)) ?? '';
          found.push({ key, version, token: version.split(' ')[1] });
          await pause?.();
        }
        step.reads = found;
        for (const key of writes) tx.put(key, versionAfter(found, token));
        if (throws) throw found;
        return found;
      });
      Object.assign(step, finish(seen));
      if (writes.length > 0) step.version = versionAfter(seen, token);
    } catch (error) {
      // The callback has thrown what it read. Those reads must be consistent too.
      if (Array.isArray(error)) {
        step.status = 'refused';
        this.steps.push(Object.assign({ ...step, token: '', writes: [] }, finish(error)));
      } else if (
        !(error instanceof KvError) ||
        ['INTERNAL', 'INVALID_ARGUMENT'].includes(error.code)
      )
        throw error;
      else if (error.outcome === 'none') step.status = 'refused';
    }
  }

  /**
   * A run that did not commit may have read writes that did not commit either. So reads count only
   * if their call has succeeded, or if a read that counts has seen its write.
   */
  judge(): Violation[] {
    const effective = new Set(this.steps.filter(({ status }) => status === 'ok'));
    for (const { reads } of effective)
      for (const step of this.steps)
        if (reads.some(({ token }) => token === step.token)) effective.add(step);
    const steps = this.steps.map((step) => (effective.has(step) ? step : { ...step, reads: [] }));
    return checkTransactions(steps, []);
  }
}

function versionAfter(reads: readonly Seen[], token: string): string {
  const highest = Math.max(...reads.map(({ version }) => Number.parseInt(version, 10) || 0));
  return `${String(highest + 1).padStart(6, '0')} ${token}`;
}
