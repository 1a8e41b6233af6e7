// Uses the gateway with third-party clients: curl, Python, and a client generated from OpenAPI.
//
// "The manual" is the gateway's README.md and operations.md. `stepsUnder` returns the commands
// under a heading, each with a pattern for the output that the page shows. `succeed` runs `npm run
// cluster`.

import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { Gateway } from '../../support/gateway.js';
import { startKvctl } from '../../support/kvctl.js';
import { ROOT } from '../../support/paths.js';
import { tempFolder } from '../../support/temp-folder.js';
import { cleanUp, endpointOf, folder, layout, succeed } from '../integration/cluster-script.js';
import { stepsUnder } from '../kubernetes/page.js';
import { joinSteps, readPage, runShell, startShopCluster } from './gateway-setup.js';

const PAGE = readPage('cli/gateway/README.md');
const OPERATIONS_PAGE = readPage('cli/gateway/operations.md');
const cwd = tempFolder();
let gateway: Gateway;

beforeAll(async () => {
  await succeed('up', '--base-port', String(layout.basePort));
  gateway = await Gateway.of(
    startKvctl(['dev', 'cluster', 'gateway', '--port', '0', '--state-dir', folder]),
  );
  return () => gateway.stop();
});
afterAll(() => cleanUp());

const shell = (script: string) => runShell(script, cwd);

/** The manual with braces around its keys and names. By default, curl expands braces. */
const PAGE_WITH_BRACES = PAGE.replaceAll(/^```console\n.*?^```/gms, (block) =>
  block.replaceAll(/\b(?:user|stock|orders?|cart|ship|visits|report|mail|issues|7f3a)\b/g, '{$&}'),
);

async function listKeys(): Promise<string[]> {
  return (await shell(`kvctl scan --keys-only -o raw --endpoints ${endpointOf('n1')}`)).split('\n');
}

test("the manual's curl commands print what it shows", () => followPage(PAGE));

test("the manual's curl commands keep the braces of a name", async () => {
  const before = await listKeys();
  await followPage(PAGE_WITH_BRACES);
  const added = (await listKeys()).filter((key) => !before.includes(key));
  expect(added).toContain('{visits}');
  expect(added.filter((key) => !key.includes('{'))).toEqual([]);
});

/** Runs the page's commands in one shell, and compares the output of each with the page. */
async function followPage(page: string): Promise<void> {
  const headings = [
    'The HTTP gateway',
    'Keys',
    'Watches',
    'Transactions',
    'Counters and locks',
    'Jobs',
    'Schedule and manage jobs',
    'Streams',
    'Errors',
    'Repeat a request safely',
  ];
  const steps = headings.flatMap((heading) => stepsUnder(page, heading));
  const commands = steps.map(({ command }) =>
    // A watch (`curl -N`) never ends by itself, so `sed` ends it at its first resolved timestamp.
    command.replace(':7100', `:${gateway.port}`).replace(/^curl -g -N.*/, '$& | sed /resolved/q'),
  );
  const outputs = (await shell(commands.join("\nprintf '\\0'\n"))).split('\0');
  for (const [index, { command, output }] of steps.entries())
    expect(outputs[index], command).toMatch(output as RegExp);
}

test("the manual's certificates work, and a client without a certificate is refused", async () => {
  const commands = stepsUnder(OPERATIONS_PAGE, 'Serve other machines').map(({ command }) =>
    command.replace('10.0.0.9', '127.0.0.1'),
  );
  const [serve = '', curl = ''] = commands.splice(-2);
  await shell(commands.join('\n'));
  await using secure = await Gateway.of(
    startKvctl(`${serve.replace('kvctl ', '')} --port 0`, { cwd, endpoints: [endpointOf('n1')] }),
  );
  const request = curl.replace(':7100', `:${secure.port}`);
  expect(await shell(request)).toContain('"ok"');
  await expect(shell(request.replace(/--cert.*\.key/, ''))).rejects.toThrow('curl: (');
});

test('a Python client needs only the standard library', async () => {
  expect(
    JSON.parse(await shell(`python3 '${ROOT}/test/system/long/gateway-client.py' ${gateway.url}`)),
  ).toEqual({
    value: '00fe',
    event: { base64: 'AP4=' },
    listed: 1,
    swaps: [200, 412],
    dots: '..',
    tooLarge: 'TOO_LARGE',
    job: true,
    released: true,
  });
});

describe("with the manual's token, on a cluster with TLS,", () => {
  let cluster: Awaited<ReturnType<typeof startShopCluster>>;
  let tokenGateway: Gateway;

  beforeAll(async () => {
    cluster = await startShopCluster(cwd);
    return cluster.stop;
  });
  beforeAll(async () => {
    // The manual's next command starts the gateway, and those after it are requests.
    const serve = cluster.remainingSteps[0]?.command.replace('kvctl ', '');
    tokenGateway = await Gateway.of(startKvctl(`${serve} --port 0 --timeout 40s`, { cwd }));
    return () => tokenGateway.stop();
  });

  test("the manual's requests print what it shows", async () => {
    const steps = cluster.remainingSteps.slice(1);
    expect(steps).not.toEqual([]);
    const script = joinSteps(steps).replaceAll(':7100', `:${tokenGateway.port}`);
    const outputs = (await shell(`TOKEN='${cluster.token}'\n${script}`)).split('\0');
    for (const [index, { command, output }] of steps.entries())
      expect(outputs[index], command).toMatch(output as RegExp);
  });

  describe('the OpenAPI description', () => {
    beforeAll(async () => {
      writeFileSync(join(cwd, 'openapi.json'), (await tokenGateway.call('GET /openapi.json')).text);
      writeFileSync(join(cwd, 'package.json'), '{"type":"module"}');
      await shell(
        'npm install --no-audit --no-fund --ignore-scripts @redocly/cli@2.83.0 oazapfts@7.5.0 @oazapfts/runtime@1 @apidevtools/swagger-parser@12 typescript@5',
      );
    });

    test("is valid, and has no error or warning under Redocly's recommended rules", async () => {
      await shell(`node -e "require('@apidevtools/swagger-parser').validate('openapi.json')"`);
      const report = await shell(`export REDOCLY_TELEMETRY=off REDOCLY_SUPPRESS_UPDATE_NOTICE=true
        node_modules/.bin/redocly lint openapi.json --extends recommended --format json || true`);
      expect(JSON.parse(report)).toMatchObject({
        totals: { errors: 0, warnings: 0, ignored: 0 },
        problems: [],
      });
    });

    test('generates a client that compiles and works', async () => {
      writeFileSync(join(cwd, 'main.ts'), buildClientProgram(tokenGateway.url, cluster.token));
      await shell(`exec >&2
        npx oazapfts openapi.json api.ts --optimistic
        npx tsc --strict --skipLibCheck --target es2022 --module es2022 --moduleResolution bundler main.ts`);
      // `buildClientProgram`, at the end of this file, has the call behind each field.
      expect(JSON.parse(await shell('node main.js'))).toEqual({
        noToken: [401, 'INVALID_TOKEN'],
        ready: 'ok',
        values: ODD_KEYS,
        listed: ODD_KEYS,
        started: ODD_KEYS.slice(2, 4).map((key) => [key, null]),
        snapshot: ODD_KEYS.map((key) => [key, key]),
        deleted: 1,
        missing: [404, 'NOT_FOUND'],
        stale: [412, 'LOST'],
        forbidden: [403, 'FORBIDDEN'],
        counted: [-2, -2, [422, 'KEY_REUSED']],
        lock: [{ held: true, as: 'a b', isMine: true }, 540_000, true, false],
        delayed: 'delayed',
        jobs: [{ id: 'first', added: true, state: 'waiting' }],
        appends: [{ length: 1 }],
        claimed: ['first', { to: 'ada' }, 1],
        noJob: 204,
        finished: [60_000, 'done', [409, 'LOST']],
        failed: 'dead',
        appended: [3, [409, 'LOST']],
        page: {
          events: [{ position: 1, event: 'second' }],
          next: 2,
          cursor: expect.stringMatching(/^1-/),
        },
      });
    });
  });
});

/** Keys that need escaping in a URL, in the order of their bytes. */
const ODD_KEYS = ['%2F', '../a', '100%', 'a b+c', 'a//b?#', 'é€😀'].map((key) => `shop/gen/${key}`);

/** A program that prints the results of its calls to the generated client. */
function buildClientProgram(url: string, token: string): string {
  return `import * as api from './api.js';
    const keys = ${JSON.stringify(ODD_KEYS)};
    const [key] = keys;
    const shop = { $namespace: 'shop/' };
    const problemOf = (call: Promise<unknown>) => call.catch((error) => [error.status, error.data.code]);

    api.defaults.baseUrl = '${url}';
    const noToken = await problemOf(api.getKey(key));
    const ready = (await api.checkReady()).status;
    api.defaults.headers = { authorization: 'Bearer ${token}' };

    const [{ version }] = await Promise.all(keys.map((each) => api.putKey(each, new Blob([each]), { ttl: '1h', ifNoneMatch: '*' })));
    const lock = await api.acquireLock('gen', { ...shop, ttl: '10m', wait: '1s', $as: 'a b' });
    const holder = await api.getLock('gen', shop);
    const { jobs, appends } = await api.commitTransaction([
      { op: 'add', namespace: 'shop/', queue: 'gen', id: 'first', data: { to: 'ada' } },
      { op: 'append', namespace: 'shop/', stream: 'gen', events: ['first'], expected: 0 },
    ], { idempotencyKey: 'transaction' });
    // The generator types a 204 as an empty result.
    const claim = async () => await api.claimJob('gen', { ...shop, lease: '10m', wait: '30s', retries: 0 }) as api.Job;
    const job = await claim();
    const count = async (delta: number) => (await api.addToCounter('shop/n', { delta, idempotencyKey: 'count' })).value;
    let noJob = 0;
    const recordStatus: typeof fetch = async (...request) => {
      const response = await fetch(...request);
      noJob = response.status;
      return response;
    };
    await api.claimJob('gen', shop, { fetch: recordStatus });

    console.log(JSON.stringify({
      noToken,
      ready,
      // This generator returns a value as text, although it declares a Blob.
      values: await Promise.all(keys.map((each) => api.getKey(each, { consistency: 'ALL' }))),
      listed: (await api.listKeys({ prefix: 'shop/gen/', reverse: true })).entries.map((entry) => entry.key).reverse(),
      started: (await api.listKeys({ prefix: 'shop/gen/', start: keys[2], limit: 2, keysOnly: true })).entries.map((entry) => [entry.key, entry.value]),
      snapshot: (await api.readSnapshot([...keys, 'shop/none'])).entries.map((entry) => [entry.key, entry.value]),
      deleted: (await api.commitTransaction([{ op: 'check', key, version }, { op: 'del', key }])).deleted,
      missing: await problemOf(api.getKey(key)),
      stale: await problemOf(api.deleteKey(key, { ifMatch: version })),
      forbidden: await problemOf(api.getKey('payroll/a')),
      counted: [await count(-2), await count(-2), await problemOf(count(1))],
      lock: [
        { held: holder.held, as: holder.as, isMine: holder.token === lock.token },
        (await api.renewLock('gen', lock.token, shop)).validForMs,
        (await api.releaseLock('gen', lock.token, shop)).released,
        (await api.getLock('gen', shop)).held,
      ],
      delayed: (await api.addJob('later', { to: 'ada' }, { ...shop, delay: '1m' })).state,
      jobs,
      appends,
      claimed: [job.id, job.data, job.attempt],
      noJob,
      finished: [
        (await api.extendJob('gen', job.receipt, { ...shop, lease: '1m' })).leaseMs,
        (await api.finishJob('gen', job.receipt, shop)).state,
        await problemOf(api.extendJob('gen', job.receipt, shop)),
      ],
      failed: await api.addJob('gen', {}, shop).then(claim).then(async ({ receipt }) =>
        (await api.finishJob('gen', receipt, { ...shop, error: '100% wrong' })).state),
      appended: [
        (await api.appendToStream('gen', ['second', 'third'], { ...shop, expected: 1 })).length,
        await problemOf(api.appendToStream('gen', ['late'], { ...shop, expected: 1 })),
      ],
      page: await api.readStream('gen', { ...shop, $from: 1, limit: 1 }),
    }));`;
}
