// `kvctl stream` and `kvctl consumer` against a real test store. `appendCommits(stream, 2, 2)`
// makes two appends of two events each, numbered from 0.
import { afterAll, beforeAll, expect, test } from 'vitest';
import { EXIT } from '../../../cli/output/failure.js';
import type { KvError } from '../../../src/index.js';
import { startTestStore, type TestStore } from '../../../src/testing/test-store.js';
import { kvctl } from '../../support/kvctl.js';
import { appendCommits, eventsOf } from './helpers.js';

/** A timeout that even a busy machine does not reach. */
const PATIENT = { timeoutMs: 40_000 };
let store: TestStore;
beforeAll(async () => void (store = await startTestStore()));
afterAll(() => store.close());

async function run(args: string) {
  const result = await kvctl(`${args} -o json --timeout 40s`, { endpoints: [store.endpoints] });
  return { ...result, json: JSON.parse(result.stdout || 'null') as unknown };
}

test('kvctl stream lists and reads the streams of a namespace', async () => {
  const stream = store.kv.with(PATIENT).namespace('a/').stream<number>('chat');
  await appendCommits(stream, 2, 2);
  await stream.trim({ before: 1 });
  const [list, read, trimmed] = await Promise.all(
    ['list', 'read chat --reverse --limit 1', 'read chat --from 0'].map((args) =>
      run(`stream ${args} --namespace a/`),
    ),
  );
  expect(list?.json).toEqual([{ name: 'chat', oldest: 1, length: 4 }]);
  expect(read?.json).toEqual([{ position: 3, event: 3 }]);
  expect(trimmed?.code).toBe(EXIT.usage);
  expect(trimmed?.stderr).toContain('the oldest position is 1');
});

test('kvctl consumer shows the lag and the last error, and removes only a stopped consumer', async () => {
  const kv = store.kv.with(PATIENT);
  await appendCommits(kv.stream('issue/1'), 3);
  const consumer = kv.streams('issue/').consume('mail', {
    leaseMs: 600_000,
    handle: ({ position }) => position === 0 || Promise.reject(new Error('no such mailbox')),
    onError() {},
  });
  await expect.poll(() => consumer.status()).toMatchObject({ failing: 1 });
  const [status, refused] = await Promise.all(
    ['status --max-lag 1', 'remove mail'].map((args) => run(`consumer ${args}`)),
  );
  const lastError = { stream: 'issue/1', position: 1, message: 'Error: no such mailbox' };
  expect(status).toMatchObject({
    code: EXIT.overLimit,
    json: [{ consumer: 'mail', prefix: 'issue/', lag: 2, missed: 0, failing: 1, lastError }],
  });
  // The first row must not expose the internal field `start`.
  expect(status?.json).not.toHaveProperty('0.start');
  expect(refused?.stderr).toContain('is running');
  await consumer.stop();
  expect((await run('consumer remove mail')).json).toEqual({ removed: 'mail' });
  expect((await run('consumer status mail')).code).toBe(EXIT.notFound);
  // The removal has deleted the checkpoint, so all three events are pending again.
  expect(await consumer.status()).toMatchObject({ lag: 3, failing: 0 });
});

test('the command that an error names repairs the stream, and prints the events that it removes', async () => {
  const kv = store.kv.with(PATIENT).namespace('b/');
  await appendCommits(kv.stream('gap'), 1, 1, 1);
  await kv.delete('stream/gap/#at/0000000000000001');
  const { advice } = (await kv
    .stream('gap')
    .length()
    .catch((error: unknown) => error)) as KvError;
  const command = advice.split('kvctl ')[1] as string;
  const refused = await run(command);
  expect([refused.code, refused.stderr]).toEqual([
    EXIT.conflict,
    expect.stringContaining('--keep 2'),
  ]);
  for (const option of [' --dry-run', ''])
    expect((await run(`${command} --keep 2${option}`)).json).toEqual([{ position: 0, event: 0 }]);
  expect(await eventsOf(kv.stream('gap').read())).toEqual([2]);
});

test('kvctl stream purge keeps a stream that was deleted recently, and refuses a short age', async () => {
  const kv = store.kv.with(PATIENT).namespace('c/');
  for (const name of ['live', 'deleted']) await kv.stream(name).append([0]);
  await kv.stream('deleted').delete();
  const [purge, refused] = await Promise.all(
    ['2h', '119m'].map((age) => run(`stream purge --namespace c/ --older-than ${age}`)),
  );
  expect([purge?.json, refused?.code]).toEqual([{ purged: 0, kept: 1, live: 1 }, EXIT.usage]);
});
