// Runs the commands that the manual and error messages give for a queue, stream, consumer or saga.
// The name in each command has braces, so a missing quote makes the shell expand it. Other data has
// similar names (`NEIGHBORS`), and must stay unchanged.
//
// `adviceIn(text, pattern)` returns the pattern's first group, or its whole match. A command from
// the manual has an example name, such as `mail`, which the tests replace.

import { afterAll, beforeAll, beforeEach, expect, test, vi } from 'vitest';
import { connect, type Kv, type KvError } from '../../../src/index.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { PATIENT } from '../../support/patient.js';
import { setAccess } from '../../support/set-access.js';
import { stepsUnder } from '../../system/kubernetes/page.js';
import { readPage, runShell } from '../../system/long/gateway-setup.js';
import { contentsOf } from '../backup/quiet-cluster.js';
import { adviceIn } from './operator.js';

/** Unless it is quoted, bash expands this to two words. */
const NAME = '{eu,us}';
const NEIGHBORS = [`${NAME}/2`, `${NAME}2`, 'eu'];

let cluster: InProcessCluster;
let kv: Kv<string>;

beforeAll(async () => {
  cluster = await InProcessCluster.start(1, { tls: true, inMemory: true });
  cluster.write('admin', await cluster.ca.identity('admin', 'admin'));
  kv = await connectAs('admin');
});

afterAll(async () => {
  await kv.close();
  await cluster[Symbol.asyncDispose]();
});

beforeEach(async () => {
  await Promise.all(Object.keys(await contentsOf(kv)).map((key) => kv.delete(key)));
});

async function connectAs(role: string): Promise<Kv<string>> {
  const identity = await cluster.ca.identity(role, role);
  return await connect({ endpoints: cluster.endpoints, identity, ...PATIENT });
}

function run(script: string, identity = 'admin'): Promise<string> {
  // The manual's commands use OLD and NEW for two clusters. Here both are the same one.
  const variables = ['KVCTL_ENDPOINTS', 'OLD', 'NEW'].map(
    (name) => `${name}=${cluster.endpoints.join()}`,
  );
  const settings = `export ${variables.join(' ')} QUORATE_IDENTITY=${identity}.pem`;
  return runShell(`${settings}\n${script}`, cluster.folder);
}

/** The shell commands in one section of a manual page, in order. */
function commandsUnder(page: string, heading: string): string[] {
  return stepsUnder(readPage(page), heading).map(({ command }) => command);
}

/** Runs a consumer of the stream `name`, with the same name, until it has handled an event. */
async function consumeOnce(name: string): Promise<void> {
  await kv.stream(name).append([name]);
  await using consumer = kv.stream(name).consume(name, { handle: () => {} });
  await expect.poll(() => consumer.status()).toMatchObject({ lag: 0 });
}

async function addDeadLetter(name: string): Promise<void> {
  const queue = kv.queue(name);
  await queue.add(name, { id: 'welcome-ada' });
  const options = { retries: 0, onError: () => {} };
  await using _ = queue.work(() => Promise.reject(new Error('bounced')), options);
  await expect.poll(() => queue.stats()).toMatchObject({ dead: 1 });
}

test('the steps that rename keys into groups move only the named data', async () => {
  for (const name of ['mail', 'mail/eu']) await kv.queue(name).add(name);
  for (const name of ['order/7', 'order/7/items', 'order/70']) await consumeOnce(name);
  for (const key of ['user/42/cart', 'user/{7}/cart', 'users/1/cart']) await kv.put(key, key);
  const expected = Object.entries(await contentsOf(kv)).map(([key, value]) => [
    key
      .replace('queue/mail/#', 'queue/{mail}/#')
      .replace(/^stream\/order\/7\/#/, 'stream/order/{7}/#')
      .replace('user/42/', 'user/{42}/'),
    value,
  ]);
  const steps = commandsUnder('cluster/docs/backup.md', 'Rename keys into groups');
  await run(['kvctl backup moving', ...steps].join('\n'));
  expect(await contentsOf(kv)).toEqual(Object.fromEntries(expected));
  expect(await kv.queue('{mail}').stats()).toMatchObject({ waiting: 1 });
  expect(await kv.stream('order/{7}').append([1], { expected: 1 })).toBeDefined();
});

test('the commands that monitor, repair and empty a queue touch no other queue', async () => {
  await Promise.all(NEIGHBORS.map(addDeadLetter));
  const others = await contentsOf(kv);
  const commands = commandsUnder('cli/README.md', 'Monitor queues');
  const [status, dead, retry, remove] = ['status', 'dead', 'retry', 'remove'].map((name) =>
    commands.find((command) => command.includes(`${name} 'mail'`))?.replace('mail', NAME),
  ) as [string, string, string, string];
  await run(status);
  await addDeadLetter(NAME);
  expect((await run(dead)).match(/welcome-ada/g)).toHaveLength(1);
  await run(remove);
  expect(await kv.queue(NAME).stats()).toMatchObject({ dead: 0, waiting: 0 });
  await addDeadLetter(NAME);
  await run(retry);
  expect(await kv.queue(NAME).stats()).toMatchObject({ dead: 0, waiting: 1 });
  const empty = adviceIn(readPage('src/client/docs/queues.md'), /`(kvctl del --prefix .*?)`/);
  await run(empty.replace('mail', NAME));
  expect(await contentsOf(kv)).toEqual(others);
});

test('the commands for a stream and a consumer touch no other stream or consumer', async () => {
  await Promise.all(NEIGHBORS.map(consumeOnce));
  const others = await contentsOf(kv);
  await consumeOnce(NAME);
  const [, read, , , , status, remove] = commandsUnder(
    'cli/README.md',
    'Monitor streams and consumers',
  ).map((command) => command.replace(/issue\/7|by-assignee/, NAME));
  for (const command of [read, status]) {
    const names = (await run(command ?? '')).match(/\{eu,us\}[/2]*/g);
    expect(new Set(names), command).toEqual(new Set([NAME]));
  }
  await run(remove ?? '');
  const prefix = adviceIn(readPage('src/client/docs/streams.md'), /deletePrefix\('(.*?)'\)/);
  await kv.deletePrefix(prefix.replace('cart/7', NAME));
  expect(await contentsOf(kv)).toEqual(others);
});

test('the keys that an unreadable saga run names can be pasted into a shell', async () => {
  const saga = kv.saga('{buy}', [{ name: 'pay', run: async () => 'paid' }]);
  for (const id of NEIGHBORS.slice(1)) await saga.run(id, 0);
  const others = await contentsOf(kv);
  for (const kind of ['run', 'open']) await kv.put(`saga/{buy}/${kind}/${NAME}`, '{');
  expect(await run("kvctl saga list '{buy}'")).toMatch(/\{eu,us\} +unreadable/);
  const { advice } = (await saga.run(NAME, 0).catch((thrown: unknown) => thrown)) as KvError;
  await run(`kvctl del ${adviceIn(advice, /delete the keys (.*), in which/).replace(' and', '')}`);
  expect(await contentsOf(kv)).toEqual(others);
});

test('a lock and an election are held under their whole names', async () => {
  await using _ = await kv.lock(`${NAME}/2`);
  expect(await run(`kvctl lock '${NAME}' --wait 0 -- printenv QUORATE_LOCK`)).toBe(`${NAME}\n`);
  expect(await run(`kvctl elect '${NAME}' -- printenv QUORATE_ELECTION`)).toBe(`${NAME}\n`);
});

test('the rights that a refused consumer advises granting suffice, and do not apply to longer names', async () => {
  const name = `${NAME}'s $HOME`;
  await setAccess(cluster, { roles: { hook: { read: ['config/'] } } });
  await kv.stream(name).append(['placed']);
  await using hook = await connectAs('hook');
  const [handle, onError] = [vi.fn(), vi.fn<(error: unknown) => void>()];
  await using _ = hook.stream(name).consume(name, { handle, onError });
  // The consumer is refused twice: for its own keys, and then for those of its stream.
  for (const kind of ['consumer', 'stream']) {
    const findAdvice = () =>
      onError.mock.calls
        .map(([error]) => (error as KvError).advice)
        .find((advice) => advice.includes(`${kind}/`));
    await expect.poll(findAdvice).toBeDefined();
    await run(adviceIn(findAdvice() ?? '', /kvctl .*/).replace('ROLE', 'hook'));
    await expect(hook.put(`${kind}/${name}/2/#a`, '')).rejects.toMatchObject({ code: 'FORBIDDEN' });
  }
  await expect.poll(() => handle).toHaveBeenCalledOnce();
});

test('the rights that the manual lists for a status command suffice, and do not apply to longer names', async () => {
  const page = readPage('cli/README.md');
  const read = ['queue', 'consumer'].map((kind) =>
    adviceIn(page, new RegExp(`\`(${kind}/NAME.*?)\``)).replace('NAME', NAME),
  );
  await setAccess(cluster, { roles: { probe: { read: [...read, `stream/${NAME}/#`] } } });
  cluster.write('probe', await cluster.ca.identity('probe', 'probe'));
  await consumeOnce(NAME);
  for (const kind of ['queue', 'consumer']) {
    await run(`kvctl ${kind} status '${NAME}'`, 'probe');
    await expect(run(`kvctl ${kind} status '${NAME}/2'`, 'probe')).rejects.toThrow('FORBIDDEN');
  }
});
