import assert from 'node:assert/strict';
import { json, SagaAbort } from 'quorate';
import type * as Q from 'quorate';
import { HOUR_MS, lifetime, signal, type Kv } from './shared.js';

export async function sagas(kv: Kv): Promise<void> {
  const steps: Q.SagaStep<number, string>[] = [
    {
      name: 'reserve',
      run({ id, input, tx }: Q.SagaContext<number, string>) {
        (tx satisfies Q.SagaChanges<string>).put(`seat/${input}`, id, lifetime);
        tx.update('seats', (now = '') => `${now}x`);
        return 'held';
      },
      undo: ({ input, tx }) => tx.delete(`seat/${input}`),
    },
    {
      name: 'pay',
      run({ input, results, signal: lost }) {
        assert.ok(typeof results['reserve'] === 'string' && !lost.aborted);
        if (input < 0) throw new SagaAbort('declined');
        return 'paid';
      },
    },
  ];
  const options: Q.SagaOptions = { retries: 1, leaseMs: 30_000, keepMs: HOUR_MS, onError() {} };
  const saga: Q.Saga<number> = kv.saga('order', steps, options);
  const done: Q.SagaResult = await saga.run('one', 1, { signal });
  assert.deepEqual(done, { state: 'done', results: { reserve: 'held', pay: 'paid' } });
  const undone = await saga.run('two', -1);
  assert.ok(undone.state === 'undone' && undone.step === 'pay' && /declined/.test(undone.error));
  const [kept, freed] = await kv.getMany(['seat/1', 'seat/-1']);
  assert.ok(kept?.includes('one') && freed === undefined);
  await using resuming = saga.resume();
  await resuming.stop();
}

export async function sagaStatuses(kv: Kv): Promise<void> {
  const numbers = kv.namespace('seats/').withCodec(json<number>());
  const queue = kv.queue<string>('tickets');
  const stream = kv.stream<string>('bookings');
  const undone: boolean[] = [];
  const steps: Q.SagaStep<number, string>[] = [
    {
      name: 'reserve',
      run({ runId, input, tx }) {
        tx.in(numbers).put(runId, input);
        tx.add(queue, runId, { id: runId });
        tx.append(stream, [runId]);
        return 'held';
      },
    },
    {
      name: 'pay',
      undoOnFailure: true,
      run({ input }) {
        if (input < 0) throw new SagaAbort('declined');
      },
      undo: ({ failed }) => void undone.push(failed),
    },
  ];
  const saga = kv.saga('booking', steps, { concurrency: 2, onError() {} });
  await saga.run('one', 1);
  const status: Q.SagaStatus<number> | undefined = await saga.status('one');
  assert.ok(status?.state === 'done' && status.input === 1 && status.startedAtMs > 0);
  assert.deepEqual([status.done, status.results['reserve']], [['reserve', 'pay'], 'held']);
  assert.deepEqual([status.failed, status.failures, status.error], [undefined, 0, undefined]);
  assert.deepEqual([await numbers.get('one'), await stream.length()], [1, 1]);
  await saga.run('two', -1);
  assert.deepEqual([(await saga.status('two'))?.failed?.step, undone[0]], ['pay', true]);
  assert.equal(await saga.status('none'), undefined);
}
