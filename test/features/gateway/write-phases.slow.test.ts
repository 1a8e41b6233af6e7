// A plain write of a key can make a concurrent LINEARIZABLE write fail with an unknown outcome. The
// gateway prevents that by alternating between the two kinds, even across identities. Here `taker`
// writes at LINEARIZABLE, `giver` makes plain deletes, and `viewer` may not write.

import { randomUUID } from 'node:crypto';
import { mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, beforeAll, expect, test } from 'vitest';
import { Gateway, type HttpResult } from '../../support/gateway.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { kvctlOk } from '../../support/kvctl.js';

const ROLES = { taker: 'writer', giver: 'writer', viewer: 'reader' };
const tokens = new Map<string, string>();
let cluster: InProcessCluster;
let gateway: Gateway;

beforeAll(async () => {
  cluster = await InProcessCluster.start(3, { tls: true });
  const folder = join(cluster.folder, 'clients');
  mkdirSync(folder);
  for (const [name, role] of Object.entries(ROLES)) {
    const file = join(folder, `${name}.pem`);
    writeFileSync(file, await cluster.ca.identity(role, name), { mode: 0o600 });
    tokens.set(name, (await kvctlOk(['token', 'add', file])).trim());
  }
  gateway = await Gateway.start(cluster.endpoints, ['--tokens', folder]);
  for (const name of ['taker', 'giver'] as const)
    await send(name, 'PUT /v1/keys/a?consistency=ALL');
});
afterAll(async () => {
  await gateway.stop('SIGKILL');
  await cluster[Symbol.asyncDispose]();
});

function send(name: keyof typeof ROLES, line: string, headers = {}): Promise<HttpResult> {
  return gateway.call(line, {
    headers: { ...headers, authorization: `Bearer ${tokens.get(name)}` },
  });
}

test.each([
  // The request of `taker`, the key that `giver` deletes, and the headers of `taker`. The status
  // 412 only means that the key exists.
  ['PUT /v1/keys/seat', 'seat', { 'if-none-match': '*' }],
  ['PUT /v1/keys/all', 'all?consistency=ALL', { 'if-none-match': '*' }],
  ['PUT /v1/keys/put?consistency=LINEARIZABLE', 'put', {}],
  ['POST /v1/counters/sum', 'sum', {}],
])('%s never fails because another identity deletes %s', async (line, deleted, headers) => {
  const results: HttpResult[] = [];
  await Promise.all(
    Array.from({ length: 16 }, async () => {
      while (results.length < 600) {
        const result = await send('taker', line, headers);
        results.push(result);
        if (result.status !== 412) results.push(await send('giver', `DELETE /v1/keys/${deleted}`));
      }
    }),
  );
  const failures = results.filter(({ status }) => status !== 200 && status !== 412);
  expect(failures.map(({ text }) => text)).toEqual([]);
});

test.each([
  // The request of `taker`, and the plain write that `giver` repeats until `taker` is done.
  ['PUT /v1/keys/once', 'PUT /v1/keys/once', {}],
  ['DELETE /v1/keys/gone', 'PUT /v1/keys/gone', {}],
  ['PUT /v1/keys/first', 'DELETE /v1/keys/first', { 'if-none-match': '*' }],
  ['POST /v1/counters/total', 'DELETE /v1/keys/total', {}],
])('%s with an Idempotency-Key takes turns with %s', async (line, plainLine, headers) => {
  const statuses: number[] = [];
  let plainWrites = 0;
  // With turns, both make about as many writes. Without, `giver` makes 30 times as many.
  const isRunning = () => statuses.length < 60 && plainWrites < 400;
  const take = async () => {
    while (isRunning())
      statuses.push(
        (await send('taker', line, { ...headers, 'idempotency-key': randomUUID() })).status,
      );
  };
  const give = async () => {
    for (; isRunning(); plainWrites++) await send('giver', plainLine);
  };
  await Promise.all([take, give].flatMap((loop) => Array.from({ length: 4 }, loop)));
  expect(statuses.filter((status) => status !== 200 && status !== 412)).toEqual([]);
  expect(statuses.length).toBeGreaterThanOrEqual(60);
});

test('concurrent LINEARIZABLE puts of a key are coalesced, but only within an identity', async () => {
  const results = await Promise.all(
    Array.from({ length: 128 }, (_, n) =>
      send(n % 2 ? 'taker' : 'viewer', 'PUT /v1/keys/hot?consistency=LINEARIZABLE'),
    ),
  );
  expect(results.map(({ status }) => status)).toEqual(results.map((_, n) => (n % 2 ? 200 : 403)));
  // Without coalescing, the 64 successful puts would have 64 request ids.
  expect(new Set(results.map(({ json }) => json['requestId'])).size).toBeLessThan(64);
});
