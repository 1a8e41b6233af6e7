// Runs the example code of src/client/docs/recipes.md.
//
// `shared.store.advance` moves the cluster's clock. The helpers `logins`, `users`, `inventory` and
// so on are the recipes.

import { readdirSync, readFileSync } from 'node:fs';
import { beforeEach, expect, expectTypeOf, onTestFinished, test, vi } from 'vitest';
import { json } from '../../../src/index.js';
import { account } from '../../../src/client/examples/recipes/account.js';
import { remember } from '../../../src/client/examples/recipes/cache.js';
import { discovery } from '../../../src/client/examples/recipes/discovery.js';
import { featureFlags } from '../../../src/client/examples/recipes/flags.js';
import { inventory } from '../../../src/client/examples/recipes/inventory.js';
import { logins } from '../../../src/client/examples/recipes/logins.js';
import { mailer } from '../../../src/client/examples/recipes/mailer.js';
import { isAllowed } from '../../../src/client/examples/recipes/rate-limiter.js';
import { users } from '../../../src/client/examples/recipes/users.js';
import { eventually } from '../../support/eventually.js';
import { withSimCluster } from '../../sim/world/sim-cluster.js';
import { HOUR_MS, sharedStore, upTo } from '../../support/shared-store.js';
import { startClient, cutLink } from './sim-client.js';

// All recipes run with one of three nodes down.
const shared = sharedStore({ heals: false });
beforeEach(() => shared.store.kill('n2'));

test('the page of recipes shows exactly the files that are tested here', () => {
  const shown = readFileSync('src/client/docs/recipes.md', 'utf8').matchAll(/```ts\n(.*?)```/gs);
  const files = readdirSync('src/client/examples/recipes').filter((name) => name !== 'demo.ts');
  // The page explains each recipe in its text, so it leaves out the opening comment.
  const texts = files.map((name) =>
    readFileSync(`src/client/examples/recipes/${name}`, 'utf8').replace(/^(\/\/.*\n)+\n/, ''),
  );
  expect(new Set([...shown].map(([, code]) => code))).toEqual(new Set(texts));
});

test('a login lasts while it is used, until the user logs out', async () => {
  const app = logins(shared.kv, /* ttlMs */ 3 * HOUR_MS);
  const [used, unused] = [await app.logIn('ada'), await app.logIn('ada')];
  await shared.store.advance(2 * HOUR_MS);
  await app.userOf(used);
  await shared.store.advance(2 * HOUR_MS);
  expect([await app.userOf(used), await app.userOf(unused)]).toEqual(['ada', undefined]);
  // Returns the number of logins that it ended.
  expect(await app.logOutEverywhere('ada')).toBe(1);
  expect(await app.userOf(used)).toBeUndefined();
});

test('an email address belongs to one user, and its index follows changes of the user', async () => {
  const app = users(shared.kv);
  const tries = await Promise.allSettled(['1', '2'].map((id) => app.register(id, id, 'a@x.test')));
  expect(tries.map(({ status }) => status)).toEqual(['fulfilled', 'rejected']);
  await app.register('2', 'bo', 'b@x.test');
  await expect(app.changeEmail('1', 'a@x.test', 'b@x.test')).rejects.toThrow('is taken');
  await app.changeEmail('1', 'a@x.test', 'c@x.test');
  const found = await Promise.all(['a@x.test', 'c@x.test'].map((email) => app.find(email)));
  expect(found).toEqual([undefined, { name: '1', email: 'c@x.test' }]);
  expect(await shared.kv.count('user-by-email/')).toBe(2);
  await app.remove('1');
  await app.register('3', 'cy', 'c@x.test');
  expect(await shared.kv.count('user/')).toBe(2);
});

test('atomic takes keys of several views, each with its type, and refuses invalid key lists', async () => {
  const counts = shared.kv.namespace('count/').withCodec(json<number>());
  const { values } = await shared.kv.atomic(
    ['name', [counts, 'name']],
    ([name = 'a', count = 0]) => [name, count + 1],
  );
  expectTypeOf(values).toEqualTypeOf<[string | undefined, number | undefined]>();
  expect([values, await shared.kv.getMany(['name', 'count/name'])]).toEqual([
    ['a', 1],
    ['a', '1'],
  ]);
  await using other = await shared.connect();
  const refusals = [
    [[[other, 'k']], /keys\[0\].kv: must be derived from the same connection/],
    [['count/k', [counts, 'k']], /must all be different, but keys\[1\] repeats/],
    [[[counts]], /keys\[0\].key: must be a key, or a pair/],
  ] as const;
  for (const [keys, message] of refusals)
    await expect(shared.kv.atomic(keys as unknown as string[], (same) => same)).rejects.toThrow(
      message,
    );
});

test('the inventory reserves no more than its stock, and counts a repeated order once', async () => {
  const app = inventory(shared.kv);
  await app.create('lamp', /* stock */ 2);
  const got = await Promise.all(['a', 'a', 'b', 'c'].map((order) => app.reserve('lamp', order)));
  expect(got).toEqual([true, true, true, false]);
});

test('a reminder is sent on the next day', async () => {
  const app = mailer(shared.kv);
  const send = vi.fn(async () => {});
  const id = await app.remindTomorrow('ada');
  await shared.store.advance(24 * HOUR_MS + 2_000);
  await using _ = app.start(send);
  await eventually('it is sent', () => send.mock.calls.length > 0);
  expect(send.mock.calls).toEqual([['ada', id]]);
});

test('a change of a feature flag reaches the cached copy', async () => {
  const lines: string[] = [];
  const flags = await featureFlags(shared.kv, (line) => void lines.push(line));
  expect(flags.isOn('dark')).toBe(false);
  await flags.set('dark', true);
  await eventually('it is on', () => flags.isOn('dark'));
  await flags.close();
  expect(lines).toEqual(['flag dark is now true', expect.stringContaining('flags have ended')]);
});

test('a flag keeps its value when an operator stores one that is not JSON', async () => {
  const lines: string[] = [];
  await shared.kv.put('flag/beta', 'true');
  const flags = await featureFlags(shared.kv, (line) => void lines.push(line));
  await shared.kv.put('flag/beta', 'False');
  await eventually('it is reported', () => lines.length > 0);
  expect(lines).toEqual([expect.stringContaining('flag beta has an invalid value')]);
  expect(flags.isOn('beta')).toBe(true);
  await flags.close();
});

test('service discovery keeps its list while it is cut off, and then drops the stopped instances', () =>
  withSimCluster(3, {}, async (sim) => {
    vi.useFakeTimers({ toFake: ['setInterval', 'clearInterval'] });
    onTestFinished(() => void vi.useRealTimers());
    // The recipe uses `setInterval`, so its fake timers must advance along with the simulation.
    const run = async (seconds: number) => {
      for (let i = 0; i < seconds; i++) {
        vi.advanceTimersByTime(1_000);
        await sim.sleep(1_000);
      }
    };
    const start = async (id: string) => {
      // The instances run on host 0, so `cutLink` cuts off only the client that discovers them.
      const { kv } = await startClient(sim, id, /* send */ undefined, /* host */ 0);
      return {
        kv,
        ...(await discovery(kv, () => {}, /* ttlMs */ 3_000).register('api', id, `http://${id}`)),
      };
    };
    const [, crashing, leaving] = [await start('a'), await start('b'), await start('c')];
    const lines: string[] = [];
    const api = await discovery(await sim.connect(), (line) => lines.push(line)).discover('api');
    sim.machine('n2').crash(/* powerLoss */ false);
    const restoreLink = cutLink(sim);
    await crashing.kv.close();
    await leaving.deregister();
    await run(6);
    expect(api.urls()).toEqual(['http://a', 'http://b', 'http://c']);
    restoreLink();
    await run(8);
    expect([api.urls(), lines.sort()]).toEqual([['http://a'], ['b is gone', 'c is gone']]);
  }));

test('the rate limiter lets a fixed number through in each minute', async () => {
  const burst = () =>
    Promise.all(upTo(20).map(() => isAllowed(shared.kv, 'ada', /* per minute */ 5)));
  expect((await burst()).filter(Boolean)).toHaveLength(5);
  await shared.store.advance(62_000);
  expect((await burst()).filter(Boolean)).toHaveLength(5);
});

test('concurrent withdrawals do not overdraw an account', async () => {
  const ada = account(shared.kv, 'ada');
  await shared.kv.stream('account/ada').append(upTo(100).map(() => ({ amount: 1 })));
  const booked = await Promise.all(upTo(4).map(() => ada.book(-40)));
  expect([booked.filter(Boolean).length, await ada.balance()]).toEqual([2, 20]);
});

test.each([
  ['loadSnapshot', 'deleted', 7],
  ['saveSnapshot', 'deleted', 7],
  ['append', 'deleted', 7],
  ['read', 'trimmed', 102],
] as const)('an account is right if, around its %s, it is %s', async (step, change, balance) => {
  const stream = shared.kv.stream(`account/${step}`);
  const ada = account(shared.kv, step);
  await ada.book(1);
  await stream.delete();
  const { length } = await stream.append(upTo(100).map(() => ({ amount: 1 })));
  if (step === 'loadSnapshot') await ada.balance();
  const methods = Object.getPrototypeOf(stream) as Record<string, (...args: unknown[]) => unknown>;
  const name = step === 'read' ? 'loadSnapshot' : step;
  const original = methods[name]!;
  using spy = vi.spyOn(methods, name);
  spy.mockImplementationOnce(async (...args) => {
    const loaded = name === 'loadSnapshot' && { result: await original.apply(stream, args) };
    if (change === 'deleted') await stream.delete().then(() => stream.append([{ amount: 5 }]));
    else await stream.saveSnapshot({ state: 100, length }).then(() => stream.trim({ keepLast: 1 }));
    return loaded ? loaded.result : original.apply(stream, args);
  });
  expect([await ada.book(2), await ada.balance()]).toEqual([true, balance]);
});

test('concurrent misses of the cache compute once', async () => {
  const compute = vi.fn(async () => 'page');
  const pages = await Promise.all(upTo(2).map(() => remember(shared.kv, 'home', compute)));
  expect([pages, compute.mock.calls.length]).toEqual([['page', 'page'], 1]);
});
