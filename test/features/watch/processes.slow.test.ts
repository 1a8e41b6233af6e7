// Tests watches on three real nodes, through gRPC, the SDK and `kvctl watch`. kvctl exits with 2
// for wrong usage, and with 130 when it is asked to stop. `--all` also prints the existing keys.
import type { ChildProcess } from 'node:child_process';
import { existsSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { Client, credentials } from '@grpc/grpc-js';
import { afterAll, beforeAll, expect, test } from 'vitest';
import { connect, formatVersion, type Kv } from '../../../src/index.js';
import { v1 } from '../../../src/wire/messages/messages.js';
import { passThrough, KV_SERVICE } from '../../../src/wire/messages/services.js';
import { eventually } from '../../support/eventually.js';
import { startKvctl } from '../../support/kvctl.js';
import { ProcessCluster } from '../../support/process-cluster.js';

let cluster: ProcessCluster;
let kv: Kv<string>;
const children: ChildProcess[] = [];

beforeAll(async () => {
  cluster = await ProcessCluster.start(3);
  kv = await connect({ endpoints: cluster.endpoints, consistency: 'ALL', timeoutMs: 20_000 });
});

afterAll(async () => {
  for (const child of children) child.kill('SIGKILL');
  await kv.close();
  await cluster[Symbol.asyncDispose]();
});

function kvctlWatch(...args: string[]) {
  const { child, ended } = startKvctl(['watch', '--endpoints', cluster.endpoints.join(), ...args]);
  children.push(child);
  const run = { child, text: '', code: ended.then(({ code }) => code) };
  for (const stream of [child.stdout, child.stderr])
    stream.on('data', (text: string) => void (run.text += text));
  return run;
}

/** Asks the node with index `at` for changes of `rpc/`, as a client in another language does. */
function changes(at: number, request: v1.ChangesRequest.$Properties): Promise<v1.ChangesResponse> {
  const client = new Client(cluster.endpoints[at] as string, credentials.createInsecure());
  const bytes = Buffer.from(
    v1.ChangesRequest.encode({ prefix: Buffer.from('rpc/'), ...request }).finish(),
  );
  return new Promise((resolve, reject) => {
    client.makeUnaryRequest(
      KV_SERVICE.changes.path,
      passThrough,
      passThrough,
      bytes,
      { deadline: Date.now() + 40_000 },
      (error, answer) => {
        client.close();
        if (error === null) resolve(v1.ChangesResponse.decode(answer as Buffer));
        else reject(error);
      },
    );
  });
}

test('a plain gRPC client gets the existing keys, and resumes its watch on another node', async () => {
  await kv.put('rpc/a', 'one');
  let page = await changes(0, {});
  expect(page).toMatchObject({ reset: true, changes: [{ value: Buffer.from('one') }] });
  expect(page.resolvedMs).toBeGreaterThan(0);
  // n2 accepts a token only once it has a position in n2's change buffer. n1 learns that position
  // when it compares its data with n2.
  await eventually('the token names n2', async () => {
    page = await changes(0, { token: page.token, waitMs: 100 });
    return changes(1, { token: page.token }).then(
      () => true,
      () => false,
    );
  });
  const [next] = await Promise.all([
    changes(1, { token: page.token, waitMs: 30_000 }),
    kv.delete('rpc/a'),
  ]);
  expect(next.changes).toMatchObject([{ key: Buffer.from('rpc/a'), deleted: true }]);
  await expect(changes(0, { waitMs: 30_001 })).rejects.toThrow('wait_ms');
});

test('values that fill several messages all arrive', async () => {
  let from = '';
  for await (const change of kv.watch({ prefix: 'large/', from: 'now' })) {
    from = change.token;
    break;
  }
  for (let i = 0; i < 5; i++) await kv.put(`large/${i}`, 'x'.repeat(2 ** 20));
  const lengths = new Map<string, number>();
  for await (const change of kv.watch({ prefix: 'large/', from })) {
    if (change.type === 'put' && lengths.set(change.keyText, change.value.length).size === 5) break;
  }
  expect(new Set(lengths.values())).toEqual(new Set([2 ** 20]));
});

test('kvctl watch prints changes, ends with 130, and resumes from its file', async () => {
  const file = join(cluster.folder, 'token');
  const { version } = await kv.put('user/7', 'Ada');
  const first = kvctlWatch('user/', '--all', '--resume', file);
  await eventually('the key is printed', () => first.text.includes('Ada'));
  first.child.kill('SIGINT');
  expect(await first.code).toBe(130);
  expect(first.text).toBe(`reset\nput     user/7  Ada  ${formatVersion(version)}\n`);

  await kv.delete('user/7');
  const second = kvctlWatch('user/', '--resume', file, '-o', 'jsonl');
  await eventually('it is resolved', () => second.text.includes('{"type":"resolved","at":"'));
  expect(second.text).toMatch(/^\{"type":"delete","key":"user\/7","version":/);
});

test('kvctl watch --expiry prints a value that has expired', async () => {
  const run = kvctlWatch('online/', '--all', '--expiry', '-o', 'jsonl');
  await eventually('the watch has begun', () => run.text.includes('resolved'));
  await kv.put('online/ada', 'here', { ttlMs: 3_000 });
  await eventually('it has expired', () => run.text.includes('"expire"'));
  expect(run.text).toMatch(/\{"type":"expire","key":"online\/ada","version":.*"expiresAt":/);
});

test('kvctl watch refuses a file that holds something else', async () => {
  const file = join(cluster.folder, 'notes');
  writeFileSync(file, 'my notes');
  const run = kvctlWatch('--resume', file);
  expect(await run.code).toBe(2);
  expect(run.text).toContain('does not contain a watch position');
});

test('a change for which --exec failed is delivered again', async () => {
  const file = join(cluster.folder, 'exec');
  const args = [
    'job/',
    '--resume',
    file,
    '--exec',
    'echo "$QUORATE_CHANGE $QUORATE_KEY $(cat)"; exit 3',
  ];
  const first = kvctlWatch(...args);
  await eventually('the watch has begun', () => existsSync(file));
  await kv.put('job/$(id)', 'value');
  expect(await first.code).toBe(3);
  const second = kvctlWatch(...args);
  expect(await second.code).toBe(3);
  for (const { text } of [first, second]) expect(text).toContain('put job/$(id) value\n');
});

test.each(['SIGTERM', 'SIGHUP', 'SIGKILL'] as const)(
  'after %s, no process that --exec has started keeps running, even for an earlier change',
  async (signal) => {
    await kv.put(`${signal}/key`, 'value');
    // Every command leaves a `sleep` behind. The command for the put also prints the value, which
    // kvctl sends only once it has finished starting the command, and then waits.
    const script = 'sleep 60 & [ $QUORATE_CHANGE = reset ] || { cat; wait; }';
    const run = kvctlWatch(`${signal}/`, '--all', '--exec', script);
    await eventually('the command runs', () => run.text.includes('value'));
    run.child.kill(signal);
    // Each of the processes holds the output open.
    await eventually('the output has ended', () => run.child.stdout.closed);
    expect(await run.code).toBe(signal === 'SIGTERM' ? 130 : null);
  },
);
