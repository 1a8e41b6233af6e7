import type { Kv } from '../../../src/client/api/types/kv.js';
import type { Entry } from '../../../src/client/api/types/options.js';
import { KvError } from '../../../src/core/errors.js';
import { formatVersion } from '../../../src/core/records/version.js';
import type { Taken } from '../../sim/check/backups.js';
import type { Violation } from '../../sim/check/evidence.js';
import { broken, checkTransactions, type Seen, type Step } from './laws.js';
import { RecordedCallbacks } from './recorded-callbacks.js';

/**
 * An absent key does not show who deleted it, so the laws cannot order deletes. Deletes are checked
 * separately: each transaction that writes `PAIRED` also puts or deletes `PARTNER`, as `partnerOf`
 * says, and each snapshot of `PAIRED` verifies that the two keys match.
 */
export const PAIRED = 'lin/{t}0';
const PARTNER = 'lin/{t}0+';

export type Checks = ReadonlyMap<string, Entry<string> | undefined>;
type Level = 'LINEARIZABLE' | 'QUORUM' | 'ONE';

/**
 * Makes requests through the SDK, and records them as a history. `judge` checks that history
 * against the laws (laws.ts).
 */
export class RecordedTransactions {
  readonly steps: Step[] = [];
  readonly callbacks = new RecordedCallbacks();
  readonly #pairViolations: Violation[] = [];
  #time = 0;

  constructor(private readonly nowMs = () => 0) {}

  judge(backups: readonly Taken[] = []): Violation[] {
    return [
      ...this.#pairViolations,
      ...checkTransactions(this.steps, backups),
      ...this.callbacks.judge(),
    ];
  }

  async snapshot(kv: Kv<string>, keys: readonly string[]): Promise<Checks | undefined> {
    return this.#record('linear', [], async (step) => {
      const entries = await kv.snapshot(keys.includes(PAIRED) ? [...keys, PARTNER] : keys);
      const found = new Map(keys.map((key, at) => [key, entries[at]]));
      step.reads = seenIn(found);
      const [token, partner] = [found.get(PAIRED)?.value, entries[keys.length]?.value];
      if (partner !== partnerOf(token))
        this.#pairViolations.push(
          broken('serializable', `a snapshot has ${token} with ${partner}`),
        );
      return found;
    });
  }

  async get(kv: Kv<string>, key: string, consistency: Level = 'LINEARIZABLE'): Promise<void> {
    await this.#record(
      consistency === 'LINEARIZABLE' ? 'linear' : consistency,
      [],
      async (step) => {
        step.reads = seenIn([[key, await kv.getEntry(key, { consistency })]]);
      },
    );
  }

  async put(kv: Kv<string>, key: string, consistency: Level): Promise<void> {
    await this.#record(
      consistency === 'LINEARIZABLE' ? 'linear' : 'plain put',
      [key],
      async (step) => {
        const { version, shadowedBy } = await kv.put(key, step.token, { consistency });
        if (consistency !== 'ONE' && !shadowedBy) step.version = formatVersion(version);
      },
    );
  }

  /**
   * Commits a transaction. With `queriesOutcome`, an unknown outcome is looked up with
   * `kv.outcome`.
   */
  async commit(
    kv: Kv<string>,
    checks: Checks,
    writes: readonly string[],
    queriesOutcome = false,
  ): Promise<void> {
    await this.#record('commit', writes, async (step) => {
      step.reads = seenIn(checks);
      const transaction = kv.transaction();
      for (const [key, entry] of checks) transaction.check(key, entry);
      for (const key of writes) transaction.put(key, step.token);
      if (writes.includes(PAIRED)) transaction.delete(PARTNER);
      if (writes.includes(PAIRED) && partnerOf(step.token)) transaction.put(PARTNER, step.token);
      try {
        const result = await transaction.commit();
        if (result.committed) step.version = formatVersion(result.version);
        else {
          step.status = 'refused';
          // A failed check is a LINEARIZABLE read of the key that failed it.
          const reads = seenIn([[result.keyText, result.found]]);
          this.steps.push({
            ...step,
            kind: 'linear',
            writes: [],
            reads,
            status: 'ok',
            return: this.#time++,
          });
        }
      } catch (error) {
        const { requestId } = error as KvError;
        if (!queriesOutcome || requestId === undefined) throw error;
        const outcome = await kv.outcome(requestId, { timeoutMs: 1_000 }).catch(() => undefined);
        if (outcome === undefined || outcome.result === 'forgotten') throw error;
        if (outcome.result === 'applied') step.version = formatVersion(outcome.version);
        else step.status = 'refused';
      }
    });
  }

  /** Adds a step to the history, and runs `work`, which fills in what the step read or wrote. */
  async #record<T>(
    kind: Step['kind'],
    writes: readonly string[],
    work: (step: Step) => Promise<T>,
  ): Promise<T | undefined> {
    const token = `t${this.steps.length}`;
    const step: Step = {
      kind,
      token,
      writes,
      reads: [],
      call: this.#time++,
      return: Infinity,
      status: 'unknown',
    };
    this.steps.push(step);
    try {
      const result = await work(step);
      if (step.status === 'unknown' && (writes.length === 0 || step.version !== undefined)) {
        step.status = 'ok';
        step.return = this.#time++;
        step.returnMs = this.nowMs();
      }
      return result;
    } catch (error) {
      if (!(error instanceof KvError) || ['INTERNAL', 'INVALID_ARGUMENT'].includes(error.code))
        throw error;
      step.error = error.message;
      if (error.outcome === 'none') step.status = 'refused';
      return undefined;
    }
  }
}

/** The value of `PARTNER` that goes with a value of `PAIRED`. Tokens with odd numbers delete it. */
function partnerOf(token: string | undefined): string | undefined {
  return Number(token?.slice(1)) % 2 === 0 ? token : undefined;
}

function seenIn(entries: Iterable<readonly [string, Entry<string> | undefined]>): Seen[] {
  return Array.from(entries, ([key, entry]) => ({
    key,
    version: entry ? formatVersion(entry.version) : '',
    token: entry?.value,
  }));
}
