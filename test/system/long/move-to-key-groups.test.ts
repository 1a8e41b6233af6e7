// Follows "Move to key groups" in the backup guide.
//
// In the guide's commands, `$OLD` and `$NEW` are the two clusters, and `moving` is the backup
// folder. `contentsOf` returns everything that a cluster stores.

import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { connect, type Kv } from '../../../src/index.js';
import { builtCheckout, kvctlOf } from '../../released/checkout.js';
import { LATEST, RELEASED } from '../../released/releases.js';
import { eventually } from '../../support/eventually.js';
import { KVCTL, kvctlOk } from '../../support/kvctl.js';
import { ROOT } from '../../support/paths.js';
import { ProcessCluster } from '../../support/process-cluster.js';
import { stepsUnder } from '../kubernetes/page.js';
import { contentsOf } from '../../features/backup/quiet-cluster.js';

const GUIDE = readFileSync(join(ROOT, 'cluster/docs/backup.md'), 'utf8');
const KEY_GROUPS_FLAGS = ['--key-groups'];
const KEYS = ['user/42/cart', 'user/42/name', 'user/7/cart', 'a/{1}/x', 'a/{1}/y', '{}', '{', '}{'];

async function readEvents(kv: Kv<string>, name: string): Promise<unknown[]> {
  const events = [];
  for await (const { event } of kv.stream(name).read()) events.push(event);
  return events;
}

/** Runs a consumer until it has applied `total` events in all its runs, and returns them. */
async function consume(kv: Kv<string>, total: number): Promise<number[]> {
  const applied = async (): Promise<number[]> => JSON.parse((await kv.get('applied')) ?? '[]');
  const consumer = kv.streams<number>('order/').consume('list', {
    async apply({ event }, tx) {
      tx.put('applied', JSON.stringify([...JSON.parse((await tx.get('applied')) ?? '[]'), event]));
    },
  });
  await eventually('the events are applied', async () => (await applied()).length >= total);
  await consumer.stop();
  return (await applied()).sort((a, b) => a - b);
}

function defineSaga(kv: Kv<string>, pay: (context: { signal: AbortSignal }) => unknown) {
  return kv.saga<null>(
    '{buy}',
    [
      { name: 'reserve', run: ({ tx }) => tx.update('reserved', (text = '') => `${text}x`) },
      { name: 'pay', run: pay },
    ],
    { leaseMs: 2_000, onError: () => {} },
  );
}

/** Leaves plain keys, waiting jobs, streams, and a saga that is interrupted in its second step. */
async function runApplication(endpoints: readonly string[]): Promise<void> {
  await using kv = await connect({ endpoints, timeoutMs: 20_000 });
  await kv.putMany(KEYS.map((key) => [key, key]));
  await kv.put('user/7/session', 'v', { ttlMs: 3_600_000 });
  for (const name of ['mail', '{sms}']) await kv.queue(name).add(name);
  for (const name of ['order/7', 'order/{8}']) {
    await kv.stream(name).append([1, 2]);
    await kv.stream(name).saveSnapshot({ state: 3, length: 2 });
  }
  await consume(kv, 4);
  await new Promise<void>((onPaying) => {
    const saga = defineSaga(kv, ({ signal }) => {
      onPaying();
      return new Promise((resolve) => signal.addEventListener('abort', resolve));
    });
    saga.run('1', null).catch(() => {});
  });
}

test.for([
  {
    name: 'from the latest release to key groups',
    release: RELEASED[LATEST],
    from: [],
    to: KEY_GROUPS_FLAGS,
  },
  {
    name: 'from key groups to a cluster without',
    release: undefined,
    from: KEY_GROUPS_FLAGS,
    to: [],
  },
])(
  'a backup moves keys, queues, streams and sagas $name',
  { timeout: 600_000 },
  async ({ release, from, to }) => {
    const oldProgram = release ? kvctlOf(builtCheckout(release)) : KVCTL;
    await using source = await ProcessCluster.start(3, from, oldProgram);
    // With more nodes than replicas, a key that is placed by the wrong rule is missed.
    await using target = await ProcessCluster.start(6, [...to, '--cells']);
    const run = (line: string): Promise<string> =>
      kvctlOk([], {
        program: line.includes('$OLD') ? oldProgram : KVCTL,
        cwd: target.folder,
        env: { OLD: source.endpoints.join(), NEW: target.endpoints.join() },
        endpoints: target.endpoints,
        script: `node=$1 program=$2; kvctl() { "$node" "$program" --timeout 20s "$@"; }; ${line}`,
      });
    const follow = async (heading: string): Promise<void> => {
      for (const { command } of stepsUnder(GUIDE, heading)) await run(command);
    };
    // The guide's steps run twice: first for a full backup, and then for the changes since.
    await using old = await connect({ endpoints: source.endpoints, timeoutMs: 20_000 });
    await using kv = await connect({ endpoints: target.endpoints, timeoutMs: 20_000 });

    await old.putMany([
      ['a/{1}/deleted', 'v'],
      ['a/{1}/x', 'outdated'],
    ]);
    await follow('Move to key groups');
    await old.delete('a/{1}/deleted');
    await runApplication(source.endpoints);
    await follow('Move to key groups');
    const saved = await contentsOf(old);
    expect(await contentsOf(kv)).toEqual(saved);
    expect(await kv.getMany(KEYS)).toEqual(KEYS);

    // The other ways to restore must also work across the two kinds of cluster.
    const [full, increment] = JSON.parse(await run('kvctl restore moving --list -o json'));
    expect(increment.kind).toBe('changes');
    await run(`kvctl restore moving --at ${full.at} --key 'a/{1}/x' --replace`);
    expect(await kv.get('a/{1}/x')).toBe('outdated');
    await run("kvctl backup - --prefix 'a/{1}/' --endpoints $OLD > piped");
    for (const line of [
      'kvctl restore moving --missing',
      "kvctl restore moving --prefix 'a/{1}/' --replace",
      'kvctl restore - --replace < piped',
    ]) {
      await kv.delete('a/{1}/x');
      await run(line);
      expect(await contentsOf(kv), line).toEqual(saved);
    }

    // These steps put braces around the user ids, the queue `mail`, and the number of the stream
    // `order/7`.
    await follow('Rename keys into groups');
    expect(await kv.get('user/{42}/cart')).toBe('user/42/cart');
    expect(await run("kvctl export --prefix 'user/{7}/session' -")).toContain('expires');
    expect([await kv.count('user/'), await kv.count('user/{42}/')]).toEqual([4, 2]);
    expect([await kv.count('queue/mail/'), await readEvents(kv, 'order/7')]).toEqual([0, []]);
    for (const name of ['order/{7}', 'order/{8}']) {
      await kv.stream(name).append([3], { expected: 2 });
      expect(await readEvents(kv, name)).toEqual([1, 2, 3]);
      expect(await kv.stream(name).loadSnapshot()).toMatchObject({ state: 3 });
    }
    // Each of the two streams has the events 1, 2 and 3, and none is applied twice.
    expect(await consume(kv, 6)).toEqual([1, 1, 2, 2, 3, 3]);
    const jobs = new Set<unknown>();
    const workers = ['{mail}', '{sms}'].map((name) =>
      kv.queue(name).work((job) => void jobs.add(job)),
    );
    await eventually('both jobs have run', () => jobs.has('mail') && jobs.has('{sms}'));
    await Promise.all(workers.map((worker) => worker.stop()));
    expect(await defineSaga(kv, () => {}).run('1', null)).toMatchObject({ state: 'done' });
    // The saga has resumed at its second step. Repeating the first would have added another x.
    expect(await kv.get('reserved')).toBe('x');
    await run('kvctl verify');
  },
);
