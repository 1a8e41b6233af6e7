// Runs basic-calls.ts with the SDK in Bun and Deno. That program prints "done" if all its calls
// work. It connects to the endpoints in its argument, or else starts a test store.

import { execFile } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { built, ROOT } from '../../support/paths.js';
import { ProcessCluster } from '../../support/process-cluster.js';

const PROGRAM = built('test/system/long/basic-calls.js');

async function run([command = '', ...args]: readonly string[], identity = ''): Promise<string> {
  const env = { ...process.env, QUORATE_IDENTITY: identity, DENO_NO_UPDATE_CHECK: '1' };
  return (await promisify(execFile)(command, args, { env, timeout: 120_000 })).stdout;
}

let plain: ProcessCluster;
let secure: InProcessCluster;

beforeAll(async () => {
  [plain, secure] = await Promise.all([
    ProcessCluster.start(3),
    InProcessCluster.start(1, { tls: true }),
  ]);
});
afterAll(() => Promise.all([plain, secure].map((cluster) => cluster[Symbol.asyncDispose]())));

describe.each([
  ['Bun', 'bun', ['--no-install']],
  ['Deno', 'deno', ['run', '-A', '--no-lock']],
])('in %s', (name, runtime, flags) => {
  const program = [runtime, ...flags, PROGRAM];

  test('the installed version is the one that the manual names', async () => {
    const release = /\d+\.\d+/.exec(await run([runtime, '--version']))?.[0];
    const page = readFileSync(join(ROOT, 'src/client/docs/guide.md'), 'utf8');
    expect(page).toContain(`${name} ${release} `);
  });

  test('the basic calls work on a test store', async () => {
    expect(await run(program)).toBe('done\n');
  });

  test('the basic calls work on real nodes', async () => {
    expect(await run([...program, plain.endpoints.join(',')])).toBe('done\n');
  });

  test('the basic calls work with TLS', async () => {
    const identity = secure.write('app', await secure.ca.identity('admin', 'app'));
    expect(await run([...program, secure.endpoints.join(',')], identity)).toBe('done\n');
  });
});
