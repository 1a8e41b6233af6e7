import { describe, expect, test, vi } from 'vitest';
import { connectThrough } from '../../src/client/connect-through.js';
import { SagaAbort, type Kv, type SagaContext, type SagaStep } from '../../src/index.js';
import { ClusterIdentity } from '../../src/replica/membership/cluster-identity.js';
import { hotel, type Partner } from '../apps/recipes/hotel.js';
import { contentsOf } from '../backup/quiet-cluster.js';
import { createSimLinker } from '../sim/link-port.js';
import { SimProcess } from '../sim/process.js';
import { createStream } from '../sim/seed.js';
import { callLike, wrapLinker } from '../sim/wrap.js';
import { onStage, type Stage } from '../watch/stage.js';
import { Gate, losingAnswer } from './interference.js';

function scene(
  play: (kv: Kv<string>, stage: Stage) => Promise<void>,
  nodes = 1,
): () => Promise<void> {
  return () => onStage(nodes, {}, async (stage) => play(await stage.connect(), stage));
}

/** A client that is killed at a point: 0 is before its first commit, 1 after it, and so on. */
async function mortal({ world }: Stage, point = Infinity) {
  const host = world.shape.nodes;
  const process = new SimProcess(
    world.kernel,
    `m${point}`,
    host,
    world.clockOf(host),
    createStream(1, `m${point}`),
  );
  let passed = 0;
  const unlessDead = (goOn: () => void): void =>
    passed++ === point ? process.kill(false) : goOn();
  const sound = createSimLinker(world.network, process, (at) => world.hostOf(at), {
    sent() {},
    answered() {},
  });
  const linker = wrapLinker(sound, (call, link) => {
    if (call.kind !== 'commit') link.send(call);
    else
      unlessDead(() =>
        link.send(
          callLike(call, { onAnswer: (answer) => unlessDead(() => call.onAnswer(answer)) }),
        ),
      );
  });
  const { clock, timers, random } = process;
  const endpoints = world.shape.members.map(({ address }) => address);
  const kv: Kv<string> = await connectThrough({ endpoints }, { clock, timers, random, linker });
  return { kv, process };
}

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

const COUNT: SagaStep<unknown, string> = {
  name: 'count',
  run: ({ tx }) => tx.update('count', (count = '') => `${count}+`),
  undo: ({ tx }) => tx.update('count', (count = '') => `${count}-`),
};

describe('a hotel booking whose process is killed before or after any of its commits', () => {
  test.each([
    { end: 'done once', isFull: false, commits: 5 },
    { end: 'undone', isFull: true, commits: 6 },
  ])('is $end by another process', ({ isFull, commits }) =>
    scene(async (kv, stage) => {
      await kv.putMany([
        ['free/mon', '20'],
        ['free/tue', '20'],
      ]);
      const [bank, airline] = [partner(), partner(isFull)];
      const trip = { guest: 'ada', nights: ['mon', 'tue'] };
      for (let point = 0; point < 2 * commits; point++) {
        const dying = await mortal(stage, point);
        void hotel(dying.kv, bank, airline).run(`${point}`, trip);
        await stage.until(() => !dying.process.alive);
      }
      const resuming = hotel(kv, bank, airline).resume();
      await stage.sleep(16_000);
      await resuming.stop();
      // The first one died before its run existed.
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
    }, 3)(),
  );
});

describe('a saga', () => {
  test(
    'counts a step as done whose result is not JSON',
    scene(async (kv) => {
      const response = { request: {} };
      response.request = { response };
      const [run, onError] = [vi.fn(() => response), vi.fn()];
      const end = await kv.saga('s', [{ name: 'pay', run }], { onError }).run('1', 0);
      expect([end, run.mock.calls.length]).toEqual([{ state: 'done', results: {} }, 1]);
      expect(String(onError.mock.calls[0])).toContain('the result of step "pay" is left out');
    }),
  );

  test(
    'goes on if its hold is deleted by hand, under an id that has its namespace',
    scene(async (all) => {
      const kv = all.namespace('tenant/');
      const ids: string[] = [];
      const run = async ({ id }: { id: string }) =>
        ids.push(id) === 1 && kv.delete('saga/s/open/1');
      expect(await kv.saga('s', [{ name: 'a', run }]).run('1', 0)).toMatchObject({ state: 'done' });
      expect(ids).toEqual(['tenant/s/1/a', 'tenant/s/1/a']);
    }),
  );

  test(
    'that is run twice under one id does its steps once, however long they take',
    scene(async (kv, stage) => {
      const run = vi.fn(() => stage.sleep(3_000).then(() => 7));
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
    'tries a step six times, and then undoes the others in reverse, for as long as it takes',
    scene(async (kv) => {
      const calls: string[] = [];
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
    scene(async (kv, stage) => {
      const paused = await mortal(stage);
      const gate = new Gate();
      const steps: SagaStep<unknown, string>[] = [
        { ...COUNT, run: (context) => gate.pass().then(() => COUNT.run(context)) },
      ];
      const first = paused.kv.saga('s', steps, { leaseMs: 500 }).run('1', 0);
      await stage.until(() => gate.isReached);
      paused.process.pause();
      const end = await kv.saga('s', steps).run('1', 0);
      gate.open();
      paused.process.resume();
      expect([await first, await kv.get('count')]).toEqual([end, '+']);
    }),
  );

  test(
    'counts a step once whose commit was never answered',
    scene(async (kv, stage) => {
      const onError = vi.fn();
      const run = (context: SagaContext<unknown, string>): unknown => {
        // The SDK does not retry after this code.
        const gate = losingAnswer('REFUSED');
        void stage.until(() => gate.isReached).then(() => gate.open());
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
      scene(async (kv, stage) => {
        const unknown = vi.spyOn(ClusterIdentity.prototype, 'known', 'get').mockReturnValue('');
        const early = await mortal(stage, who === 'starter' ? 1 : Infinity);
        unknown.mockRestore();
        expect(early.kv.cluster().identity).toBe('');
        const dying = who === 'starter' ? early : await mortal(stage, 1);
        void dying.kv.saga('s', [COUNT], { leaseMs: 200 }).run('1', 0);
        await stage.until(() => !dying.process.alive);
        (who === 'starter' ? kv : early.kv).saga('s', [COUNT], { leaseMs: 200 }).resume();
        await stage.sleep(2_000);
        expect(await kv.get('count')).toBe('+');
      })(),
  );

  test(
    'does not resume a run that was restored from another cluster',
    scene(async (kv, stage) => {
      const dying = await mortal(stage, 1);
      void dying.kv.saga('s', [COUNT], { leaseMs: 200 }).run('1', 0);
      await stage.until(() => !dying.process.alive);
      await kv.put(
        'saga/s/open/1',
        (await kv.get('saga/s/open/1'))?.replace('"cluster":"', '$&other') ?? '',
      );
      const saga = kv.saga('s', [COUNT], { leaseMs: 200 });
      saga.resume();
      await stage.sleep(2_000);
      expect(await kv.get('count')).toBeUndefined();
      expect(await saga.run('1', 0)).toMatchObject({ state: 'done' });
    }),
  );
});
