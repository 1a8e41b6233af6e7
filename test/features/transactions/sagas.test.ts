// Sagas on simulated nodes, in virtual time. A saga stores each run under `saga/NAME/run/ID`, and
// the lease of an unfinished run under `saga/NAME/open/ID`.
//
// `saga.run(id, input)` executes one run. `saga.resume()` keeps taking over runs whose lease has
// expired. A run makes one commit to create its record, and one for each step.

import { describe, expect, test, vi } from 'vitest';
import {
  json,
  SagaAbort,
  type Kv,
  type SagaContext,
  type SagaStatus,
  type SagaStep,
} from '../../../src/index.js';
import { ClusterIdentity } from '../../../src/replica/membership/cluster-identity.js';
import { hotel, type Partner } from '../../../src/client/examples/recipes/hotel.js';
import { contentsOf } from '../backup/quiet-cluster.js';
import { startClient, type Client } from '../apps/sim-client.js';
import { callLike } from '../../sim/defects/wrap.js';
import { withSimCluster, type SimCluster } from '../../sim/world/sim-cluster.js';
import { startTestStore } from '../../../src/testing/test-store.js';
import { kvctl } from '../../support/kvctl.js';
import { Gate, pauseAndLoseResponse } from './interference.js';

/** The point for `clientKilledAt` at which a run is stored, but none of its steps has begun. */
const AFTER_RUN_IS_CREATED = 1;
/** Longer than a saga's default lease of 10 s. */
const LONG_ENOUGH_TO_TAKE_OVER_MS = 16_000;

/** Returns a test body that runs `play` on a new cluster of `nodes` nodes. */
function onCluster(
  play: (kv: Kv<string>, sim: SimCluster) => Promise<void>,
  nodes = 1,
): () => Promise<void> {
  return () => withSimCluster(nodes, {}, async (sim) => play(await sim.connect(), sim));
}

/**
 * A client that is killed at a point: 0 is before its first commit, 1 after it, 2 before its second
 * commit, and so on. By default, it is never killed.
 */
async function clientKilledAt(sim: SimCluster, point = Infinity) {
  let passed = 0;
  const passPoint = (goOn: () => void): void =>
    passed++ === point ? client.process.kill(/* lostInFlight */ false) : goOn();
  const client: Client = await startClient(sim, `m${point}`, (call, link) => {
    if (call.kind !== 'commit') link.send(call);
    else
      passPoint(() =>
        link.send(
          callLike(call, { onResponse: (answer) => passPoint(() => call.onResponse(answer)) }),
        ),
      );
  });
  return client;
}

/** A fake external service that records its bookings, or refuses them all. */
function partner(refuses = false): Partner & { readonly booked: Set<string> } {
  const booked = new Set<string>();
  return {
    booked,
    async book(id) {
      if (refuses) throw new SagaAbort('no seat');
      booked.add(id);
    },
    cancel: async (id) => void booked.delete(id),
  };
}

/** A step that appends `+` to the key `count`, and `-` when it is undone. */
const COUNT: SagaStep<unknown, string> = {
  name: 'count',
  run: ({ tx }) => tx.update('count', (count = '') => `${count}+`),
  undo: ({ tx }) => tx.update('count', (count = '') => `${count}-`),
};

// The saga `hotel` reserves a room for each night under `free/`, pays the bank, books a flight, and
// counts the trip under `trips/`. A full airline refuses, so the run is undone. `commits` is the
// number of commits of a whole run.
describe('a hotel booking whose process is killed before or after any of its commits', () => {
  test.each([
    { end: 'done once', isFull: false, commits: 5 },
    { end: 'undone', isFull: true, commits: 6 },
  ])('is $end by another process', ({ isFull, commits }) =>
    onCluster(async (kv, sim) => {
      await kv.putMany([
        ['free/mon', '20'],
        ['free/tue', '20'],
      ]);
      const [bank, airline] = [partner(), partner(isFull)];
      const trip = { guest: 'ada', nights: ['mon', 'tue'] };
      for (let point = 0; point < 2 * commits; point++) {
        const dying = await clientKilledAt(sim, point);
        void hotel(dying.kv, bank, airline).run(`${point}`, trip);
        await sim.until(() => !dying.process.alive);
      }
      const resuming = hotel(kv, bank, airline).resume();
      await sim.sleep(LONG_ENOUGH_TO_TAKE_OVER_MS);
      await resuming.stop();
      // The first client died before its run existed.
      const trips = isFull ? 0 : 2 * commits - 1;
      expect([await kv.count('saga/trip/open/'), await kv.count('saga/trip/run/')]).toEqual([
        0,
        2 * commits - 1,
      ]);
      expect(await contentsOf(kv.namespace('free/'))).toEqual({
        mon: `${20 - trips}`,
        tue: `${20 - trips}`,
      });
      expect([
        bank.booked.size,
        airline.booked.size,
        Number((await kv.get('trips/ada')) ?? 0),
      ]).toEqual([trips, trips, trips]);
    }, /* nodes */ 3)(),
  );
});

describe('a saga', () => {
  test(
    'lets a step stop, and await, the resume call that is running it',
    onCluster(async (kv, sim) => {
      const dying = await clientKilledAt(sim, AFTER_RUN_IS_CREATED);
      void dying.kv.saga('s', [{ name: 'a', run() {} }], { leaseMs: 500 }).run('1', 0);
      let hasStopped = false;
      const run = async (): Promise<void> => {
        await resuming.stop();
        hasStopped = true;
      };
      const resuming = kv.saga('s', [{ name: 'a', run }], { leaseMs: 500 }).resume();
      await sim.sleep(5_000);
      expect(hasStopped).toBe(true);
    }),
  );

  test(
    'fails a step whose update is asynchronous, and leaves no rejection unhandled',
    onCluster(async (kv) => {
      const update = (() => Promise.reject(new SagaAbort('sold out'))) as never;
      const saga = kv.saga('s', [{ name: 'a', run: ({ tx }) => tx.update('k', update) }], {
        retries: 0,
      });
      expect(await saga.run('1', 0)).toMatchObject({
        error: expect.stringContaining('not a promise') as unknown,
      });
      await expect(kv.atomic('k', update)).rejects.toThrow('not a promise');
      await expect(kv.atomic(['k'], update)).rejects.toThrow('not a promise');
    }),
  );

  test(
    'refunds a payment that was made although its step failed',
    onCluster(async (kv) => {
      await kv.put('free/mon', '1');
      const bank = partner();
      const book = (id: string) =>
        bank.book(id, '').then(() => Promise.reject(new Error('timed out')));
      const end = await hotel(kv, { ...bank, book }, partner()).run('1', {
        guest: 'ada',
        nights: ['mon'],
      });
      expect(end).toEqual({ state: 'undone', step: 'pay', error: 'timed out' });
      expect([bank.booked.size, await kv.get('free/mon')]).toEqual([0, '1']);
    }),
  );

  test(
    "tells each undo the run's id and whether its own step has failed, and shows the progress in its status",
    onCluster(async (kv) => {
      const seen: unknown[] = [];
      const undo = async ({ runId, failed }: SagaContext<unknown, string>): Promise<unknown> =>
        seen.push([runId, failed, await saga.status(runId)]);
      const declined = new SagaAbort('declined', { cause: { status: 402 } });
      const run = () => Promise.reject(declined);
      const saga = kv.saga('s', [
        { name: 'a', run: () => 7, undo },
        { name: 'b', run, undo, undoOnFailure: true },
      ]);
      expect(await saga.status('r/1')).toBeUndefined();
      await saga.run('r/1', 'ada');
      const failed = { step: 'b', error: 'declined; caused by { status: 402 }' };
      const undoing = { state: 'undoing', input: 'ada', done: ['a'], results: { a: 7 }, failed };
      expect(seen).toMatchObject([
        ['r/1', true, undoing],
        ['r/1', false, undoing],
      ]);
      expect(await saga.status('r/1')).toMatchObject({ state: 'undone', done: [] });
    }),
  );

  test.each([100, 200])(
    // Each step takes 700 ms, so it outlasts the lease of 500 ms unless the lease is renewed.
    'commits each step at the first try and keeps its lease, over a network with a delay of %i ms',
    (delayMs) =>
      onCluster(async (_, sim) => {
        let commits = 0;
        const { network, nodes, shape } = sim.world;
        for (const { host } of nodes) {
          network.delay(shape.nodes, host, delayMs);
          network.delay(host, shape.nodes, delayMs);
        }
        // The rival for the lease runs on the machine of a node, so its link stays quick.
        const { kv } = await startClient(sim, 'near', undefined, sim.machine('n1').host);
        const far = await startClient(sim, 'far', (call, link) => {
          if (call.kind === 'commit') commits++;
          link.send(call);
        });
        const run = vi.fn((context: SagaContext<unknown, string>) =>
          sim.sleep(700).then(() => COUNT.run(context)),
        );
        const steps = ['a', 'b', 'c'].map((name) => ({ name, run }));
        const leaseMs = 500;
        const onError = vi.fn();
        kv.saga('s', steps, { leaseMs }).resume();
        await far.kv.saga('s', steps, { leaseMs, onError }).run('1', 0);
        // Four commits: one creates the run, and one follows each step.
        expect([commits, run.mock.calls.length, await kv.get('count'), onError.mock.calls]).toEqual(
          [4, 3, '+++', []],
        );
      }, /* nodes */ 3)(),
  );

  test.each(['{', 'null', '{"done":[null]}'])(
    'with %s in place of one lease and one run record reports both, and resumes all runs whose record is intact',
    (junk) =>
      onCluster(async (kv, sim) => {
        for (const id of ['1', '2', '3']) {
          const dying = await clientKilledAt(sim, AFTER_RUN_IS_CREATED);
          void dying.kv.saga('s', [COUNT], { leaseMs: 200 }).run(id, 0);
          await sim.until(() => !dying.process.alive);
        }
        const intactRecord = (await kv.get('saga/s/run/2')) as string;
        await kv.putMany([
          ['saga/s/open/1', junk],
          ['saga/s/run/2', junk],
        ]);
        const errors: string[] = [];
        const saga = kv.saga('s', [COUNT], {
          leaseMs: 200,
          onError: (error) => void errors.push(String(error)),
        });
        saga.resume();
        await sim.sleep(3_000);
        // The runs 1 and 3 are done. Only run 2, whose own record is junk, cannot continue.
        expect(await kv.get('count')).toBe('++');
        expect(errors).toEqual([
          expect.stringContaining('saga/s/open/1'),
          expect.stringContaining('saga/s/run/2'),
        ]);
        await expect(saga.run('2', 0)).rejects.toThrow('saga/s/run/2');
        await kv.put('saga/s/run/2', intactRecord);
        expect(await saga.run('2', 0)).toMatchObject({ state: 'done' });
      })(),
  );

  test(
    "commits a retried step's job, stream event and key in another namespace only once",
    onCluster(async (kv) => {
      const [mails, events] = [kv.queue<string>('mail'), kv.stream<string>('log')];
      const stock = kv.namespace('stock/').withCodec(json<number>());
      let tries = 0;
      const run = ({ tx }: SagaContext<unknown, string>): void => {
        tx.add(mails, 'hello');
        tx.append(events, ['sold']);
        tx.in(stock).update('7', (left = 5) => left - 1);
        if (tries++ === 0) throw new Error('not yet');
      };
      await kv.saga('s', [{ name: 'a', run }]).run('1', 0);
      expect([(await mails.stats()).waiting, await events.length(), await stock.get('7')]).toEqual([
        1, 1, 4,
      ]);
    }),
  );

  const circular = { request: {} };
  circular.request = { circular };

  test.each([
    ['is too large', 'x'.repeat(40_000), 'it has 40013 bytes'],
    ['is circular', circular, 'circular'],
    ['would lose data', { seats: new Set([7]) }, 'is a Set'],
  ])('completes a step whose result %s, but fails whoever reads it', (_, result, reason) =>
    onCluster(async (kv) => {
      const [run, undo, onError] = [vi.fn(() => result), vi.fn(), vi.fn()];
      const pay = { name: 'pay', run, undo };
      const omission = new RegExp(`"pay" has completed, but its result was omitted: .*${reason}`);
      const saga = kv.saga('s', [pay, { name: 'count', run: () => 7 }], { onError });
      const end = await saga.run('1', 0);
      expect([end.state, run.mock.calls.length]).toEqual(['done', 1]);
      expect(String(onError.mock.calls[0])).toMatch(omission);
      for (const { results } of [end as SagaStatus<0>, (await saga.status('1')) as SagaStatus<0>]) {
        expect(results['count']).toBe(7);
        expect(() => results['pay']).toThrow(omission);
        expect(() => ({ ...results })).toThrow(omission);
      }
      const ship: SagaStep<unknown, string> = {
        name: 'ship',
        run: ({ results }) => results['pay'],
      };
      const failed = await kv.saga('t', [pay, ship], { onError, retries: 0 }).run('1', 0);
      expect(failed).toEqual({
        state: 'undone',
        step: 'ship',
        error: expect.stringMatching(omission),
      });
      expect(undo).toHaveBeenCalledOnce();
    })(),
  );

  test.each(['pay', 'ship'])('does not perform the step %s again under a new name', (renamed) =>
    onCluster(async (kv) => {
      const ids: string[] = [];
      const crash = new AbortController();
      const run = ({ id }: { id: string }): void => {
        if (ids.push(id) === 2) crash.abort();
      };
      const define = (...names: string[]) =>
        kv.saga(
          's',
          names.map((name) => ({ name, run })),
        );
      const interrupted = define('pay', 'ship').run('1', 0, { signal: crash.signal });
      await expect(interrupted).rejects.toMatchObject({ code: 'CANCELLED' });
      const names = ['pay', 'ship'].map((name) => (name === renamed ? 'new' : name));
      await expect(define(...names).run('1', 0)).rejects.toThrow(`reached the step "${renamed}"`);
      // With the old names, and an added step, the run goes on.
      expect(await define('pay', 'ship', 'mail').run('1', 0)).toMatchObject({ state: 'done' });
      expect(ids).toEqual(['s/1/pay', 's/1/ship', 's/1/ship', 's/1/mail']);
    })(),
  );

  test(
    'repeats a step, under the same step id, if its lease is deleted by hand',
    onCluster(async (all) => {
      const kv = all.namespace('tenant/');
      const ids: string[] = [];
      const run = async ({ id }: { id: string }) =>
        ids.push(id) === 1 && kv.delete('saga/s/open/1');
      expect(await kv.saga('s', [{ name: 'a', run }]).run('1', 0)).toMatchObject({ state: 'done' });
      // A step's id is NAMESPACE/SAGA/RUN/STEP.
      expect(ids).toEqual(['tenant/s/1/a', 'tenant/s/1/a']);
    }),
  );

  test(
    'that is run twice under one id does its steps once, however long they take',
    onCluster(async (kv, sim) => {
      const run = vi.fn(() => sim.sleep(3_000).then(() => 7));
      const saga = kv.saga('s', [COUNT, { name: 'slow', run }], { leaseMs: 500 });
      const ends = [
        ...(await Promise.all([saga.run('1', 0), saga.run('1', 0)])),
        await saga.run('1', 0),
      ];
      for (const end of ends) expect(end).toEqual({ state: 'done', results: { slow: 7 } });
      expect([run.mock.calls.length, await kv.get('count')]).toEqual([1, '+']);
    }),
  );

  test(
    'tries a step six times, and then undoes the earlier steps in reverse, retrying each undo until it succeeds',
    onCluster(async (kv) => {
      const calls: string[] = [];
      // Returns a function that fails its first `failures` calls. Capital letters name the undos.
      const step = (name: string, failures: number) => () => {
        calls.push(name);
        if (calls.filter((one) => one === name).length <= failures) throw new Error('closed');
      };
      const steps = [
        { name: 'a', run: step('a', 0), undo: step('A', 0) },
        { name: 'b', run: step('b', 1), undo: step('B', 7) },
        { name: 'c', run: step('c', 99), undo: step('C', 0) },
      ];
      expect(await kv.saga('s', steps).run('1', 0)).toEqual({
        state: 'undone',
        step: 'c',
        error: 'closed',
      });
      expect(calls.join('')).toBe('abbccccccBBBBBBBBA');
    }),
  );

  test(
    'changes nothing from a process that was paused and has lost the run',
    onCluster(async (kv, sim) => {
      const paused = await clientKilledAt(sim);
      const gate = new Gate();
      const steps: SagaStep<unknown, string>[] = [
        { ...COUNT, run: (context) => gate.pass().then(() => COUNT.run(context)) },
      ];
      const first = paused.kv.saga('s', steps, { leaseMs: 500 }).run('1', 0);
      await sim.until(() => gate.isReached);
      paused.process.pause();
      const end = await kv.saga('s', steps).run('1', 0);
      gate.open();
      paused.process.resume();
      expect([await first, await kv.get('count')]).toEqual([end, '+']);
    }),
  );

  test(
    'applies a step once even if the response to its commit is lost',
    onCluster(async (kv, sim) => {
      const onError = vi.fn();
      const run = (context: SagaContext<unknown, string>): unknown => {
        // The next commit takes effect, but the client gets an error that the SDK does not retry.
        const gate = pauseAndLoseResponse('REFUSED');
        void sim.until(() => gate.isReached).then(() => gate.open());
        return COUNT.run(context);
      };
      await kv.saga('s', [{ name: 'first', run }, COUNT], { onError }).run('1', 0);
      expect(onError).toHaveBeenCalledWith(expect.objectContaining({ outcome: 'unknown' }));
      expect(await kv.get('count')).toBe('++');
    }),
  );

  test.each(['starter', 'resumer'])(
    'is resumed although its %s connected before the cluster had an identity',
    (who) =>
      onCluster(async (kv, sim) => {
        // The starter begins the run and dies, and the resumer finishes the run.
        const unknown = vi.spyOn(ClusterIdentity.prototype, 'id', 'get').mockReturnValue('');
        const early = await clientKilledAt(
          sim,
          who === 'starter' ? AFTER_RUN_IS_CREATED : Infinity,
        );
        unknown.mockRestore();
        expect(early.kv.cluster().identity).toBe('');
        const dying = who === 'starter' ? early : await clientKilledAt(sim, AFTER_RUN_IS_CREATED);
        void dying.kv.saga('s', [COUNT], { leaseMs: 200 }).run('1', 0);
        await sim.until(() => !dying.process.alive);
        (who === 'starter' ? kv : early.kv).saga('s', [COUNT], { leaseMs: 200 }).resume();
        await sim.sleep(2_000);
        expect(await kv.get('count')).toBe('+');
      })(),
  );

  test(
    'does not resume a run that was restored from another cluster',
    onCluster(async (kv, sim) => {
      const dying = await clientKilledAt(sim, AFTER_RUN_IS_CREATED);
      void dying.kv.saga('s', [COUNT], { leaseMs: 200 }).run('1', 0);
      await sim.until(() => !dying.process.alive);
      // Change the cluster identity in the lease. `resume` then skips the run, but `run` does not.
      await kv.put(
        'saga/s/open/1',
        (await kv.get('saga/s/open/1'))?.replace('"cluster":"', '$&other') ?? '',
      );
      const saga = kv.saga('s', [COUNT], { leaseMs: 200 });
      saga.resume();
      await sim.sleep(2_000);
      expect(await kv.get('count')).toBeUndefined();
      expect(await saga.run('1', 0)).toMatchObject({ state: 'done' });
    }),
  );
});

test('kvctl saga show names the results that were omitted', async () => {
  await using store = await startTestStore();
  const steps = [
    { name: 'small', run: () => 7 },
    { name: 'large', run: () => 'x'.repeat(40_000) },
  ];
  await store.kv
    .with({ timeoutMs: 40_000 })
    .saga('s', steps, { onError() {} })
    .run('1', 0);
  const { stdout } = await kvctl('saga show s 1 -o json --timeout 40s', {
    endpoints: [store.endpoints],
  });
  expect(JSON.parse(stdout)).toMatchObject({ results: { small: 7 }, omitted: ['large'] });
});
