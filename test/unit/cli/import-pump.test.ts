// `ImportPump` sends the puts of `kvctl import`, here two at a time. `offer` returns undefined if
// it has started the put. Otherwise it returns a promise, after which the record must be offered
// again. `drain` waits for all puts, and `giveUpMs: 0` disables retries.

import { describe, expect, test, vi } from 'vitest';
import { ImportPump, type PumpOptions } from '../../../cli/commands/import/import-pump.js';
import { KvError } from '../../../src/core/errors.js';
import type { Written } from '../../../src/index.js';

interface Put {
  readonly text: string;
  readonly succeed: () => void;
  readonly fail: (error: KvError) => void;
}

/** A fake client whose puts end only when the test ends them. */
class FakeKv {
  readonly puts: Put[] = [];

  put(key: Uint8Array, value: Uint8Array): Promise<Written> {
    return new Promise((resolve, reject) => {
      this.puts.push({
        text: `${Buffer.from(key).toString()}=${Buffer.from(value).toString()}`,
        succeed: () => resolve({} as Written),
        fail: reject,
      });
    });
  }

  /** Removes and returns the oldest put. */
  take(): Put {
    return this.puts.shift() as Put;
  }
}

function start(options: Partial<PumpOptions> = {}) {
  const kv = new FakeKv();
  const events: string[] = [];
  const pump = new ImportPump(kv, {
    concurrency: 2,
    giveUpMs: 60_000,
    onDone: (index) => events.push(`done ${index}`),
    onRejected: (index, error) => events.push(`rejected ${index}: ${error.message}`),
    onExpired: (index) => events.push(`expired ${index}`),
    onRetryingChange: (error) =>
      events.push(error === undefined ? 'recovered' : `retrying ${error.code}`),
    onFailure: (error) => events.push(`failed: ${(error as Error).message}`),
    ...options,
  });
  const offer = (index: number, key: string, value = 'v') =>
    pump.offer(index, Buffer.from(key), Buffer.from(value));
  return { kv, events, pump, offer };
}

describe('the puts of an import', () => {
  test.each([
    // The second put succeeds, fails but may have taken effect, or fails without effect.
    ['stored', true],
    ['unknown', true],
    ['none', false],
  ] as const)(
    'whose outcome is %s after another put has failed set mayHaveWritten to %s',
    async (outcome, expected) => {
      const { kv, pump, offer } = start({ giveUpMs: 0 });
      await offer(0, 'a');
      await offer(1, 'b');
      kv.take().fail(new KvError('NO_QUORUM', 'first'));
      if (outcome === 'stored') kv.take().succeed();
      else kv.take().fail(new KvError('NO_QUORUM', 'second', { outcome }));
      await expect(pump.drain()).rejects.toThrow('first');
      expect(pump.mayHaveWritten).toBe(expected);
    },
  );

  test('run at the same time, up to the given limit', async () => {
    const { kv, pump, offer } = start();
    expect(offer(0, 'a')).toBeUndefined();
    expect(offer(1, 'b')).toBeUndefined();
    const room = offer(2, 'c');
    expect(room).toBeInstanceOf(Promise);
    expect(kv.puts).toHaveLength(2);
    kv.take().succeed();
    await room;
    expect(offer(2, 'c')).toBeUndefined();
    for (const { succeed } of kv.puts) succeed();
    await pump.drain();
  });

  test('of the same key run one after the other, so that the later one wins', async () => {
    const { kv, events, pump, offer } = start();
    expect(offer(0, 'a', '1')).toBeUndefined();
    const room = offer(1, 'a', '2');
    expect(kv.puts.map(({ text }) => text)).toEqual(['a=1']);
    kv.take().succeed();
    await room;
    expect(offer(1, 'a', '2')).toBeUndefined();
    expect(kv.puts.map(({ text }) => text)).toEqual(['a=2']);
    kv.take().succeed();
    await pump.drain();
    expect(events).toEqual(['done 0', 'done 1']);
  });

  test('are retried during an outage, which is reported once', async () => {
    const { kv, events, pump, offer } = start();
    void offer(0, 'a');
    kv.take().fail(new KvError('NO_QUORUM', 'two are down', { outcome: 'unknown' }));
    await expect.poll(() => kv.puts.length).toBe(1);
    kv.take().fail(new KvError('UNAVAILABLE', 'all are down'));
    await expect.poll(() => kv.puts.length).toBe(1);
    kv.take().succeed();
    await pump.drain();
    expect(events).toEqual(['retrying NO_QUORUM', 'recovered', 'done 0']);
  });

  test('cause no warning of Node.js when many wait to be retried', async () => {
    using warn = vi.spyOn(process, 'emitWarning');
    // Node.js warns if a signal has more than ten listeners.
    const { kv, pump, offer } = start({ concurrency: 20 });
    for (let index = 0; index < 20; index++) void offer(index, `k${index}`);
    for (const put of kv.puts.splice(0)) put.fail(new KvError('UNAVAILABLE', 'all are down'));
    await expect.poll(() => kv.puts.length).toBe(20);
    for (const put of kv.puts) put.succeed();
    await pump.drain();
    expect(warn).not.toHaveBeenCalled();
  });

  test('with an invalid key or value are rejected, and the others continue', async () => {
    const { kv, events, pump, offer } = start();
    void offer(0, 'a');
    kv.take().fail(new KvError('INVALID_ARGUMENT', 'value: 9 bytes, the limit is 8'));
    await pump.drain();
    expect(offer(1, 'b')).toBeUndefined();
    kv.take().succeed();
    await pump.drain();
    expect(events).toEqual(['rejected 0: value: 9 bytes, the limit is 8', 'done 1']);
  });

  test('with an expiry in the past count as expired, and with one too far away as rejected', async () => {
    const { kv, events, pump } = start();
    const [pastMs, farFutureMs] = [1_000, 2 ** 47];
    for (const [index, expiresAtMs] of [pastMs, farFutureMs].entries()) {
      expect(
        pump.offer(index, Buffer.from('a'), Buffer.from('v'), { expiresAtMs }),
      ).toBeUndefined();
      kv.take().fail(new KvError('INVALID_ARGUMENT', 'expiresAtMs: no'));
      await pump.drain();
    }
    expect(events).toEqual(['expired 0', 'rejected 1: expiresAtMs: no']);
  });

  test.each([
    new KvError('INVALID_ARGUMENT', 'consistency: THREE of 2 replicas'),
    new KvError('WRONG_CLUSTER', 'another cluster'),
  ])('that can never succeed stop the import: $message', async (error) => {
    const { kv, events, pump, offer } = start();
    void offer(0, 'a');
    kv.take().fail(error);
    await expect(pump.drain()).rejects.toBe(error);
    expect(events).toEqual([`failed: ${error.message}`]);
    expect(() => offer(1, 'b')).toThrow(error);
  });

  test('that keep failing stop the import', async () => {
    const { kv, pump, offer } = start({ giveUpMs: 0 });
    const error = new KvError('NO_QUORUM', 'two are down');
    void offer(0, 'a');
    kv.take().fail(error);
    await expect(pump.drain()).rejects.toBe(error);
  });

  test('that are in flight at a stop still complete, and no new put starts', async () => {
    const { kv, events, pump, offer } = start();
    void offer(0, 'a');
    pump.stop();
    expect(() => offer(1, 'b')).toThrow('stopped');
    kv.take().succeed();
    await pump.drain();
    expect(events).toEqual(['done 0']);
  });
});
