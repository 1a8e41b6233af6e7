import type { Kv } from '../../../src/client/api/types/kv.js';
import { KvError } from '../../../src/core/errors.js';
import { formatVersion } from '../../../src/core/records/version.js';
import { checkCallOrder, type OwnCall } from '../check/call-order.js';
import type { Violation } from '../check/evidence.js';
import type { Stream } from '../world/seed.js';

const LEVELS = ['ONE', 'QUORUM', 'QUORUM', 'ALL', 'LINEARIZABLE', 'LINEARIZABLE'] as const;

/** The workload `pipelines`: records each connection's overlapping calls on a key of its own. */
export class Pipelines {
  succeeded = 0;
  readonly #ofConnection = new Map<Kv<string>, { key: string; calls: OwnCall[] }>();

  /** Starts a random call synchronously, so calls are made in the order of invocation. */
  async call(kv: Kv<string>, stream: Stream, timeoutMs: number): Promise<void> {
    // The prefix `lin/` tells the checker that Paxos rounds write this key.
    const own = this.#ofConnection.get(kv) ?? {
      key: `lin/own${this.#ofConnection.size}`,
      calls: [],
    };
    this.#ofConnection.set(kv, own);
    const { key, calls } = own;
    const op = stream.pick(['get', 'get', 'get', 'put', 'put', 'put', 'delete'] as const);
    const value = `${calls.length}`;
    const call: OwnCall = { op, level: stream.pick(LEVELS), status: 'unknown' };
    calls.push(call);
    const options = { consistency: call.level, timeoutMs };
    try {
      if (op === 'get') {
        call.value = await kv.get(key, options);
      } else {
        if (op === 'put') call.value = value;
        const writing = op === 'put' ? kv.put(key, value, options) : kv.delete(key, options);
        call.version = formatVersion((await writing).version);
      }
      call.status = 'ok';
      this.succeeded++;
    } catch (error) {
      if (!(error instanceof KvError)) throw error;
      if (error.outcome === 'none') call.status = 'fail';
    }
  }

  judge(hadFaults: boolean): Violation[] {
    return [...this.#ofConnection.values()].flatMap(({ key, calls }) =>
      checkCallOrder(key, calls, hadFaults),
    );
  }
}
