import { join } from 'node:path';
import { Client, credentials, type MethodDefinition, type ServiceDefinition } from '@grpc/grpc-js';
import { loadSync } from '@grpc/proto-loader';
import { afterAll, beforeAll, expect, onTestFinished, test } from 'vitest';
import { EXIT } from '../../../cli/output/failure.js';
import { DecisionRounds } from '../../../src/coordinator/transactions/decision-rounds.js';
import { connect, KvError, SagaAbort, type Kv } from '../../../src/index.js';
import { around } from '../../features/transactions/interference.js';
import { eventually } from '../../support/eventually.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { kvctl, type KvctlResult } from '../../support/kvctl.js';
import { ROOT } from '../../support/paths.js';

// Transactions as scripts, operators and other languages see them, on a real node in this process.

const PROTO = join(ROOT, 'proto/quorate.proto');
let cluster: InProcessCluster;
let kv: Kv<string>;

beforeAll(async () => {
  cluster = await InProcessCluster.start(1, { tls: true, flags: { insecure: true } });
  kv = await connect({ endpoints: cluster.endpoints, identity: '', timeoutMs: 30_000 });
});

afterAll(async () => {
  await kv.close();
  await cluster[Symbol.asyncDispose]();
});

function onCluster(words: string, ...lines: object[]): Promise<KvctlResult> {
  const input = lines.map((line) => JSON.stringify(line)).join('\n');
  return kvctl(`${words} --endpoints ${cluster.endpoints.join()}`, { input });
}

/** Calls a method with a plain gRPC client. Resolves to the response, or to the error's text. */
function callUnary(name: string, request: object): Promise<unknown> {
  const method = (loadSync(PROTO, { enums: String })['quorate.v1.Kv'] as ServiceDefinition)[
    name
  ] as MethodDefinition<object, object>;
  const client = new Client(cluster.node().endpoint, credentials.createInsecure());
  onTestFinished(() => client.close());
  return new Promise((resolve) => {
    client.makeUnaryRequest(
      method.path,
      method.requestSerialize,
      method.responseDeserialize,
      request,
      (error, answer) => resolve(error?.details ?? answer),
    );
  });
}

test('kvctl transact writes all lines or none', async () => {
  const order = [
    { op: 'check', key: 'order', absent: true },
    { op: 'put', key: 'order', value: 'placed', ttl: '1h' },
    { op: 'del', key: 'cart' },
  ];
  // The fourth line is invalid, because its check has no condition.
  const bad = await onCluster('transact', ...order, { op: 'check', key: 'a' });
  expect([bad.code, bad.stderr]).toEqual([EXIT.usage, expect.stringContaining('line 4')]);
  const { requestId, version } = JSON.parse(
    (await onCluster('transact -o json', ...order)).stdout,
  ) as Record<string, string>;
  expect((await onCluster(`outcome ${requestId}`)).stdout).toContain(version);
  // The key exists now, so the check on the first line fails.
  const again = await onCluster('transact -o json', ...order);
  expect([again.code, JSON.parse(again.stdout)]).toMatchObject([
    EXIT.conflict,
    { committed: false, key: 'order', found: { version } },
  ]);
});

test('a unary Commit that is sent twice with one id applies once', async () => {
  const key = Buffer.from('unary');
  const items = [{ key, expect: { absent: true }, put: Buffer.alloc(0) }];
  const requestId = { wallMs: Date.now(), writer: Buffer.alloc(8, 7) };
  const first = await callUnary('Commit', { items, requestId });
  expect(first).toMatchObject({ committed: true });
  expect(await callUnary('Commit', { items, requestId })).toEqual(first);
  expect(await callUnary('Outcome', { key, requestId, ofCommit: true })).toMatchObject({
    result: 'APPLIED',
  });
  // Without the id, it is a new transaction, whose condition fails.
  expect(await callUnary('Commit', { items })).toMatchObject({ key, found: { found: true } });
  expect(await callUnary('Commit', {})).toContain('must be 1 to 32');
  expect(await kv.get('unary')).toBe('');
});

test('kvctl saga shows a run whose undo fails as stuck', async () => {
  let failures = 0;
  const steps = [
    { name: 'pay', run: () => 7, undo: () => Promise.reject(new Error('the bank is closed')) },
    { name: 'fly', run: () => Promise.reject(new SagaAbort('no seat')) },
  ];
  const stopping = new AbortController();
  const running = kv.saga('trip', steps, { onError: () => failures++ }).run('a/1', 'ada', stopping);
  await eventually('the undo has failed repeatedly', () => failures > 2);
  expect((await onCluster('saga list')).stdout).toMatch(/trip +a\/1 +stuck .*the bank is closed/);
  expect(JSON.parse((await onCluster('saga show trip a/1 -o json')).stdout)).toMatchObject({
    input: 'ada',
    results: { pay: 7 },
  });
  stopping.abort();
  await expect(running).rejects.toMatchObject({ code: 'CANCELLED', outcome: 'unknown' });
  // A damaged record of the run is listed too.
  await kv.put('saga/trip/run/a/1', 'null');
  expect((await onCluster('saga list')).stdout).toMatch(/unreadable .*saga\/trip\/run\/a\/1/);
});

test('while a transaction cannot be decided, a blocked write, explain and doctor all report it', async () => {
  // Until the test ends, every attempt to decide a transaction fails.
  around(DecisionRounds, 'decide', () =>
    Promise.reject(new KvError('NO_QUORUM', 'n4 unreachable')),
  );
  await expect(
    kv.transaction().put('held', '1').commit({ timeoutMs: 2_000 }),
  ).rejects.toMatchObject({ outcome: 'unknown' });
  await expect(kv.put('held', '2', { timeoutMs: 3_000 })).rejects.toThrow('transaction');
  expect((await onCluster('explain held')).stdout).toMatch(
    /intent of the transaction .* not decided/s,
  );
  await eventually(
    'doctor names it',
    async () => (await onCluster('doctor')).stdout.includes('n4 unreachable'),
    60_000,
  );
});
