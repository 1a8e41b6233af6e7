import { DELETE, type Kv } from '../../../src/index.js';
import { KvError } from '../../../src/core/errors.js';
import { checkNotErased, type TimedWrite } from '../check/erased-writes.js';
import type { Evidence, Violation } from '../check/evidence.js';
import type { Stream } from '../world/seed.js';

type Request = (kv: Kv<string>, key: string, value: string) => Promise<unknown>;

/** All clients use one key for this long. A key gets few writes, so that none hides a loss. */
const KEY_MS = 30;

const PUTS: readonly Request[] = [
  (kv, key, value) => kv.put(key, value, { consistency: 'ONE' }),
  (kv, key, value) => kv.put(key, value, { consistency: 'ONE' }),
  (kv, key, value) => kv.put(key, value, { consistency: 'TWO' }),
  // This one is often abandoned after it has reached a minority.
  (kv, key, value) => kv.put(key, value, { consistency: 'LINEARIZABLE', timeoutMs: 5 }),
];

/** The key often looks absent already to those that read it first. */
const DELETES: readonly Request[] = [
  (kv, key) => kv.delete(key, { consistency: 'ONE' }),
  (kv, key) => kv.atomic(key, () => DELETE),
  (kv, key) => kv.transaction(async (tx) => tx.get(key).then(() => tx.delete(key))),
];

const CHANGE_NOTHING: readonly Request[] = [
  (kv, key, value) => kv.cas(key, { expect: { value: 'never' } }, value),
  (kv, key, value) => kv.transaction().check(key, 'absent').put(`${key}/copy`, value).commit(),
  (kv, key) => kv.get(key, { consistency: 'LINEARIZABLE' }),
  (kv, key) => kv.get(key, { consistency: 'ALL' }),
];

/** Writes at less than a majority, among rounds and stages that store the old value again. */
export class WeakWrites {
  succeeded = 0;
  /** The writes of each key, in the order of their calls. */
  readonly #writes = new Map<string, TimedWrite[]>();
  #count = 0;

  get keys(): Iterable<string> {
    return this.#writes.keys();
  }

  async step(kv: Kv<string>, stream: Stream, time: { readonly nowMs: number }): Promise<void> {
    // The prefix `lin/` tells the checker that Paxos rounds write these keys.
    const key = `lin/weak${Math.floor(time.nowMs / KEY_MS)}`;
    const choice = stream.fraction();
    const requests = choice < 0.06 ? PUTS : choice < 0.08 ? DELETES : CHANGE_NOTHING;
    const token = `w${this.#count++}`;
    const value = requests === PUTS ? token : undefined;
    const write = { value, callMs: time.nowMs, returnMs: Infinity };
    if (requests !== CHANGE_NOTHING)
      this.#writes.set(key, [...(this.#writes.get(key) ?? []), write]);
    try {
      await stream.pick(requests)(kv, key, token);
      write.returnMs = time.nowMs;
      this.succeeded++;
    } catch (error) {
      if (!(error instanceof KvError)) throw error;
    }
  }

  judge(evidence: Evidence): Violation[] {
    if (evidence.forgot) return [];
    return [...this.#writes].flatMap(([key, writes]) => {
      const node = evidence.replicasOf(key)[0]?.node ?? '';
      return checkNotErased(key, writes, evidence.copies.get(node)?.get(key)?.value);
    });
  }
}
