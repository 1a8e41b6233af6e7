// The SDK calls application code in the background, where nobody can catch its errors. These tests
// check that each such error reaches `onError` or becomes a process warning, without flooding the
// log.

import { expect, test, vi } from 'vitest';
import { KvError, SagaAbort, type Kv, type StandardSchema } from '../../../src/index.js';
import { withSimCluster, type SimCluster } from '../../sim/world/sim-cluster.js';
import { upTo } from '../../support/shared-store.js';

/** Starts background work that calls `handler` as the kind of callback that its name describes. */
type Start = (
  kv: Kv<string>,
  handler: (signal: AbortSignal) => unknown,
  options?: { onError: () => void },
) => Promise<unknown>;

const OVER_A_MINUTE_MS = 65_000;
const NO_SIGNAL = new AbortController().signal;
/** A schema whose validation calls `check`. */
const schemaOf = (check: () => unknown): StandardSchema<unknown> => ({
  '~standard': { version: 1, validate: () => ({ value: check() }) },
});

const HANDLERS_WITH_SIGNAL: Record<string, Start> = {
  async 'a job handler'(kv, handler, options) {
    await kv.queue('q').add(1);
    kv.queue('q').work((_, job) => handler(job.signal), { backoffMs: 0, ...options });
  },
  async 'a saga step'(kv, handler, options) {
    const saga = kv.saga('s', [{ name: 'a', run: ({ signal }) => handler(signal) }], options);
    saga.run('1', 0).catch(() => {});
  },
  async 'the undo of a saga step'(kv, handler, options) {
    const abort = { name: 'b', run: () => Promise.reject(new SagaAbort('sold out')) };
    const saga = kv.saga(
      's',
      [{ name: 'a', run: () => {}, undo: ({ signal }) => handler(signal) }, abort],
      options,
    );
    saga.run('1', 0).catch(() => {});
  },
  async 'the handle of a consumer'(kv, handler, options) {
    await kv.stream('s').append([1]);
    kv.stream('s').consume('c', { handle: (_, { signal }) => handler(signal), ...options });
  },
};
const HANDLERS_WITH_ON_ERROR: Record<string, Start> = {
  ...HANDLERS_WITH_SIGNAL,
  async 'the apply of a consumer'(kv, handler, options) {
    await kv.stream('s').append([1]);
    kv.stream('s').consume('c', { apply: () => handler(NO_SIGNAL), ...options });
  },
  async 'the schema of a consumer'(kv, handler, options) {
    await kv.stream('s').append([1]);
    const schema = schemaOf(() => handler(NO_SIGNAL));
    kv.stream('s', { schema }).consume('c', { handle: () => {}, ...options });
  },
  async 'the schema of a worker'(kv, handler, options) {
    await kv.queue('q').add(1);
    kv.queue('q', { schema: schemaOf(() => handler(NO_SIGNAL)) }).work(() => {}, options);
  },
};
const HANDLERS_WITHOUT_ON_ERROR: Record<string, Start> = {
  async 'an onChange callback'(kv, handler) {
    await kv.cached({ onChange: () => handler(NO_SIGNAL) });
    await kv.putMany(upTo(5).map((key) => [`${key}`, 'v']));
  },
  async 'the codec of a cached copy'(kv, handler) {
    const codec = { name: 'own', encode: () => Buffer.of(), decode: () => handler(NO_SIGNAL) };
    await kv.withCodec(codec).cached({ onChange: () => {} });
    await kv.putMany(upTo(5).map((key) => [`${key}`, 'v']));
  },
  async 'an onError callback'(kv, handler) {
    await kv.queue('q').add(1);
    kv.queue('q').work(() => Promise.reject(new Error('x')), { onError: () => handler(NO_SIGNAL) });
  },
};

/** Returns the text of each warning that `body` causes. */
async function warningsOf(body: (kv: Kv<string>, sim: SimCluster) => Promise<void>) {
  using warn = vi.spyOn(process, 'emitWarning').mockImplementation(() => {});
  await withSimCluster(1, {}, async (sim) => body(await sim.connect(), sim));
  return warn.mock.calls.map(([text, options]) => `${String(text)}\n${options?.detail}`);
}

function buggyFunction(): never {
  throw new TypeError('the bug');
}

test.each(Object.entries({ ...HANDLERS_WITH_ON_ERROR, ...HANDLERS_WITHOUT_ON_ERROR }))(
  'repeated failures of %s cause one warning, with the stack',
  async (_, start) => {
    const handler = vi.fn(buggyFunction);
    const warnings = await warningsOf(async (kv, sim) => {
      await start(kv, handler);
      await sim.until(() => handler.mock.calls.length >= 3);
    });
    expect(warnings).toEqual([expect.stringMatching(/the bug[^]*buggyFunction/)]);
  },
);

test.each(Object.entries(HANDLERS_WITH_ON_ERROR))(
  'a retryable error of %s causes a warning',
  async (_, start) => {
    const handler = vi.fn(() => {
      throw new KvError('TIMED_OUT', 'too slow');
    });
    const warnings = await warningsOf(async (kv, sim) => {
      await start(kv, handler);
      await sim.until(() => handler.mock.calls.length >= 2);
    });
    expect(warnings).toEqual([expect.stringContaining('too slow')]);
  },
);

test.each(Object.entries(HANDLERS_WITH_ON_ERROR))(
  'an onError replaces the warnings for %s',
  async (_, start) => {
    const onError = vi.fn();
    const warnings = await warningsOf(async (kv, sim) => {
      await start(kv, buggyFunction, { onError });
      await sim.until(() => onError.mock.calls.length >= 3);
    });
    expect(warnings).toEqual([]);
  },
);

test.each(Object.entries(HANDLERS_WITH_SIGNAL))(
  'after an abort, %s causes a warning only if it fails for another reason',
  async (_, start) => {
    // The warnings if the handler calls `end` after `kv.close()` has aborted its signal.
    const afterClose = (end: (signal: AbortSignal, kv: Kv<string>) => unknown) =>
      warningsOf(async (kv, sim) => {
        let isRunning = false;
        await start(kv, async (signal) => {
          isRunning = true;
          await new Promise((resolve) => signal.addEventListener('abort', resolve));
          await end(signal, kv);
        });
        await sim.until(() => isRunning);
        await kv.close();
        await sim.sleep(1_000);
      });
    expect(await afterClose((signal) => signal.throwIfAborted())).toEqual([]);
    // This get fails only because the connection is closed.
    expect(await afterClose((_signal, kv) => kv.get('k'))).toEqual([]);
    expect(await afterClose(buggyFunction)).toEqual([expect.stringContaining('the bug')]);
  },
);

test('a job that exceeds its time limit and then fails causes a warning for each', async () => {
  const warnings = await warningsOf(async (kv, sim) => {
    await kv.queue('q').add(1);
    kv.queue('q').work(() => sim.sleep(200).then(buggyFunction), { timeoutMs: 100, retries: 0 });
    await sim.sleep(1_000);
  });
  expect(warnings).toEqual(['time limit', 'the bug'].map((text) => expect.stringContaining(text)));
});

test('a repeated error is shown again after a minute with its count, and hides no other error', async () => {
  const warnings = await warningsOf(async (kv, sim) => {
    const queue = kv.queue<number>('q');
    queue.work(
      (n) => {
        // Errors that differ only in a number count as the same error.
        if (n === 50) throw new Error('a rare error');
        throw new Error(`no user ${n}`);
      },
      { retries: 0, concurrency: 10 },
    );
    await Promise.all(upTo(51).map((n) => queue.add(n)));
    await sim.sleep(OVER_A_MINUTE_MS);
    await queue.add(99);
    await sim.sleep(1_000);
  });
  expect(warnings).toEqual([
    expect.stringMatching(/queue\/q\/.* attempt 1 .*no user/),
    expect.stringContaining('a rare error'),
    expect.stringMatching(/no user 99[^]*Omitted since the last warning: 49\./),
  ]);
});

test('a connection shows 20 different errors a minute, and says that it omits the others', async () => {
  const warnings = await warningsOf(async (kv, sim) => {
    const handler = vi.fn(buggyFunction);
    for (const n of upTo(30)) {
      await kv.queue(`q${n}`).add(1);
      kv.queue(`q${n}`).work(handler, { retries: 0 });
    }
    await sim.until(() => handler.mock.calls.length === 30);
    await sim.sleep(OVER_A_MINUTE_MS);
    await Promise.all(upTo(30).map((n) => kv.queue(`q${n}`).add(1)));
    await sim.until(() => handler.mock.calls.length === 60);
  });
  // In each of the two minutes: 20 warnings, and one more that announces the omissions.
  expect(warnings).toHaveLength(42);
  expect(warnings[20]).toMatch(/the bug[^]*further errors are omitted for a minute\.$/);
  // Of the first minute's 30 errors, 21 were shown and 9 omitted.
  expect(warnings[41]).toMatch(/further errors .* Omitted since the last warning: 9\.$/);
});

test('an apply that fails in a batch of events causes a warning, even if its retry succeeds', async () => {
  const warnings = await warningsOf(async (kv, sim) => {
    await kv.stream('s').append([0, 1, 2]);
    const apply = vi.fn().mockReturnValueOnce(undefined).mockImplementationOnce(buggyFunction);
    kv.stream('s').consume('c', { apply });
    // The batch fails at its second event, and all three events are then applied again.
    await sim.until(() => apply.mock.calls.length === 5);
    await sim.sleep(1_000);
  });
  expect(warnings).toEqual([expect.stringMatching(/position 1 .*the bug/)]);
});

test('events that do not fit into one transaction cause no warning', async () => {
  const warnings = await warningsOf(async (kv, sim) => {
    await kv.stream('s').append(upTo(4));
    kv.stream<number>('s').consume('c', {
      apply({ event }, tx) {
        try {
          // Four events need 80 puts, more than a transaction may have. The consumer must use
          // smaller batches.
          for (const n of upTo(20)) tx.put(`model/${event}/${n}`, 'v');
        } catch {
          throw new Error('cannot update the model');
        }
      },
    });
    await sim.sleep(5_000);
    expect(await kv.count('model/')).toBe(80);
  });
  expect(warnings).toEqual([]);
});
