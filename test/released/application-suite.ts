// Today's code must continue the work that record-application.ts left unfinished. It was recorded at
// the start of 2025, so a delay of an hour is over, and one of ten years is not.

import { execFileSync } from 'node:child_process';
import { join } from 'node:path';
import { connect, type Kv, type Saga } from 'quorate';
import { expect, test } from 'vitest';
import { eventually } from '../support/eventually.js';
import { InProcessCluster } from '../support/in-process-cluster.js';
import { kvctlOk } from '../support/kvctl.js';
import { PATIENT } from '../support/patient.js';
import { tempFolder } from '../support/temp-folder.js';
import { pathOfReleased, RELEASES, type Release } from './releases.js';

/** Defines the tests of one release's `application.tar.gz`. */
export function testApplicationOf(release: Release): void {
  const unpack = (folder: string): void =>
    void execFileSync('tar', ['-C', folder, '-xzf', pathOfReleased(release, 'application.tar.gz')]);
  const continueWork = (kv: Kv<string>, resume: Resume) =>
    Promise.all([continueQueue(kv), continueSagas(kv, resume), continueConsumer(kv, release)]);

  test('continues on its data folder, with its identity files', async () => {
    await using cluster = await InProcessCluster.create(1, { zones: ['default'] });
    unpack(cluster.folder);
    const fileOf = (name: string): string => join(cluster.folder, 'test', `${name}.pem`);
    await cluster.node().start({ identity: fileOf('n1') });
    await cluster.ready();
    const { endpoints } = cluster;
    // Today's kvctl can also issue a certificate from the recorded CA.
    await kvctlOk('cert add shop --role writer --in test', { cwd: cluster.folder });
    await kvctlOk(['put', 'k', 'v', '--identity', fileOf('shop'), '--timeout', '20s'], {
      endpoints,
    });
    await using kv = await connect({ endpoints, identity: fileOf('admin'), ...PATIENT });
    await continueWork(kv, async (saga) => {
      await using resumer = saga.resume();
      await eventually('it is done', async () => (await saga.status('half'))?.state === 'done');
      await resumer.stop();
    });
  });

  test('continues in a new cluster, from its backup', async () => {
    const cwd = tempFolder();
    unpack(cwd);
    await using cluster = await InProcessCluster.start(1);
    const { endpoints } = cluster;
    await kvctlOk('restore backup --timeout 20s', { cwd, endpoints });
    await using kv = await connect({ endpoints, ...PATIENT });
    // `resume` skips the runs of another cluster.
    await continueWork(kv, (saga) => saga.run('half', 'Grace'));
  });
}

async function continueQueue(kv: Kv<string>): Promise<void> {
  const queue = kv.queue<string>('mail');
  const letters = [];
  for await (const letter of queue.deadLetters()) letters.push(letter);
  expect(letters).toMatchObject([
    { data: 'dead', attempts: 1, error: expect.stringContaining('rejected') },
  ]);
  for (const { id } of letters) await queue.retry(id);
  const attempts: string[] = [];
  await using worker = queue.work((data, { attempt }) => void attempts.push(`${data} ${attempt}`));
  await eventually('only the delayed job remains', async () => {
    const { waiting, running, delayed, dead } = await queue.stats();
    return attempts.length >= 5 && waiting + running + dead === 0 && delayed === 1;
  });
  await worker.stop();
  expect(attempts.sort()).toEqual(['dead 1', 'due 1', 'retried 2', 'running 2', 'waiting 1']);
}

type Resume = (saga: Saga<string>) => Promise<unknown>;

async function continueSagas(kv: Kv<string>, resume: Resume): Promise<void> {
  const calls: string[] = [];
  const saga = kv.saga<string>(
    'order',
    ['reserve', 'pay'].map((name) => ({
      name,
      run({ input, results }) {
        calls.push(`${name} for ${input}: ${String(results['reserve'])}`);
        return 'paid today';
      },
    })),
  );
  await resume(saga);
  expect(await saga.run('finished', 'Ada')).toEqual({
    state: 'done',
    results: { reserve: 'seat of Ada', pay: 'paid' },
  });
  expect(await saga.status('half')).toMatchObject({
    state: 'done',
    results: { reserve: 'seat of Grace', pay: 'paid today' },
  });
  expect(calls).toEqual(['pay for Grace: seat of Grace']);
  expect(await kv.getMany(['seat/Ada', 'seat/Grace'])).toEqual(['reserved', 'reserved']);
}

async function continueConsumer(kv: Kv<string>, release: Release): Promise<void> {
  const hadConsumers = RELEASES.indexOf(release) >= RELEASES.indexOf('0.8.0');
  expect(await kv.get('contents')).toBe(hadConsumers ? 'ab' : undefined);
  const stream = kv.stream<string>('cart');
  await stream.append(['d'], { expected: 3 });
  await using consumer = stream.consume('contents', {
    apply: async ({ event }, tx) =>
      tx.put('contents', `${(await tx.get('contents')) ?? ''}${event}`),
  });
  await eventually('it has caught up', async () => (await consumer.status()).lag === 0);
  expect(await kv.get('contents')).toBe('abcd');
}
