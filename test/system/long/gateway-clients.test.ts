// The gateway beside the local cluster, with clients that are not ours.

import { execFile } from 'node:child_process';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { afterAll, beforeAll, expect, test } from 'vitest';
import { Gateway } from '../../support/gateway.js';
import { startKvctl } from '../../support/kvctl.js';
import { ROOT } from '../../support/paths.js';
import { tempFolder } from '../../support/temp-folder.js';
import { cleanUp, endpointOf, folder, layout, succeed } from '../integration/cluster-script.js';
import { stepsUnder } from '../kubernetes/page.js';

const PAGE = readFileSync(join(ROOT, 'cli/gateway.md'), 'utf8');
const OPERATIONS_PAGE = readFileSync(join(ROOT, 'cli/gateway-operations.md'), 'utf8');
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

async function shell(script: string): Promise<string> {
  return (await promisify(execFile)('bash', ['-ec', script], { cwd })).stdout;
}

test("the manual's curl commands print what it shows", async () => {
  const headings = [
    'The HTTP gateway',
    'Keys',
    'Watches',
    'Transactions',
    'Counters and locks',
    'Jobs',
    'Streams',
    'Errors',
    'Repeat a request safely',
  ];
  const steps = headings.flatMap((heading) => stepsUnder(PAGE, heading));
  const commands = steps.map(({ command }) =>
    command.replace(':7100', `:${gateway.port}`).replace(/^curl -N.*/, '$& | sed /resolved/q'),
  );
  const outputs = (await shell(commands.join("\nprintf '\\0'\n"))).split('\0');
  for (const [index, { command, output }] of steps.entries())
    expect(outputs[index], command).toMatch(output as RegExp);
});

test("the manual's certificates work, and a client needs its own", async () => {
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

test("Python's standard library needs no helper", async () => {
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

test('the OpenAPI description is valid, and a client generated from it compiles and works', async () => {
  writeFileSync(join(cwd, 'openapi.json'), (await gateway.call('GET /openapi.json')).text);
  writeFileSync(join(cwd, 'package.json'), '{"type":"module"}');
  writeFileSync(
    join(cwd, 'main.ts'),
    `import * as api from './api.js';
    api.defaults.baseUrl = '${gateway.url}';
    const { version } = await api.putKey('gen/../a', new Blob(['one']), { ttl: '1h', ifNoneMatch: '*' });
    const { token } = await api.acquireLock('gen', { wait: '1s' });
    console.log(JSON.stringify([
      // This generator returns the value as text, although it declares a Blob.
      await api.getKey('gen/../a', { consistency: 'ALL' }),
      (await api.listKeys({ prefix: 'gen/', limit: 1, reverse: true })).entries[0].key,
      (await api.commitTransaction([{ op: 'check', key: 'gen/../a', version }, { op: 'del', key: 'gen/../a' }])).deleted,
      await api.deleteKey('gen/../a', { ifMatch: version }).catch((error) => error.data.code),
      (await api.addToCounter('gen/n', { delta: -2 })).value,
      (await api.renewLock('gen', token)).validForMs,
      (await api.releaseLock('gen', token)).released,
      (await api.addJob('gen', { to: 'ada' }, { delay: '1m' })).state,
      (await api.checkReady()).status,
    ]));`,
  );
  await shell(`exec >&2
    npm install --no-audit --no-fund --ignore-scripts oazapfts@7.5.0 @oazapfts/runtime@1 @apidevtools/swagger-parser@12 typescript@5
    node -e "require('@apidevtools/swagger-parser').validate('openapi.json')"
    npx oazapfts openapi.json api.ts --optimistic
    npx tsc --strict --skipLibCheck --target es2022 --module es2022 --moduleResolution bundler main.ts`);
  expect(JSON.parse(await shell('node main.js'))).toEqual([
    'one',
    'gen/../a',
    1,
    'LOST',
    -2,
    9_000,
    true,
    'delayed',
    'ok',
  ]);
});
