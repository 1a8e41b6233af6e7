import type { Kv } from '../../../src/client/api/types/kv.js';
import type { Entry } from '../../../src/client/api/types/options.js';
import { KvError } from '../../../src/core/errors.js';
import { formatVersion } from '../../../src/core/records/version.js';
import type { Taken } from '../../sim/check/backups.js';
import type { Violation } from '../../sim/check/evidence.js';
import { broken, checkTransactions, type Seen, type Step } from './laws.js';
import { RecordedCallbacks } from './recorded-callbacks.js';

/**
 * Absence names no writer, so the laws cannot order deletes. Instead, each transaction that writes
 * the first of these keys also puts or deletes the second, and snapshots compare the two.
 */
export const PAIRED = 'lin/{t}0';
const PARTNER = 'lin/{t}0+';

export type Checks = ReadonlyMap<string, Entry<string> | undefined>;
type Level = 'LINEARIZABLE' | 'QUORUM' | 'ONE';

/** Makes requests on the keys of transactions, and keeps what the laws need. */
export class RecordedTransactions {
  readonly steps: Step[] = [];
  readonly callbacks = new RecordedCallbacks();
  readonly #torn: Violation[] = [];
  #time = 0;

  constructor(private readonly nowMs = () => 0) {}

  judge(backups: readonly Taken[] = []): Violation[] {
    return [...this.#torn, ...checkTransactions(this.steps, backups), ...this.callbacks.judge()];
  }

  async snapshot(kv: Kv<string>, keys: readonly string[]): Promise<Checks | undefined> {
    return this.#record('linear', [], async (step) => {
      const entries = await kv.snapshot(keys.includes(PAIRED) ? [...keys, PARTNER] : keys);
      const found = new Map(keys.map((key, at) => [key, entries[at]]));
      step.reads = seenIn(found);
      const [token, partner] = [found.get(PAIRED)?.value, entries[keys.length]?.value];
      if (partner !== partnerOf(token))
        this.#torn.push(broken('serializable', `a snapshot has ${token} with ${partner}`));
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

  /** With `asks`, an unknown outcome is asked about. */
  async commit(
    kv: Kv<string>,
    checks: Checks,
    writes: readonly string[],
    asks = false,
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
        if (!asks || requestId === undefined) throw error;
        const outcome = await kv.outcome(requestId, { timeoutMs: 1_000 }).catch(() => undefined);
        if (outcome === undefined || outcome.result === 'forgotten') throw error;
        if (outcome.result === 'applied') step.version = formatVersion(outcome.version);
        else step.status = 'refused';
      }
    });
  }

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
