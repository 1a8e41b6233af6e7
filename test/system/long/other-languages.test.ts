import { execFile, spawn } from 'node:child_process';
import { once } from 'node:events';
import { copyFileSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { beforeAll, describe, expect, onTestFinished, test } from 'vitest';
import { eventually } from '../../support/eventually.js';
import { kvctlOk } from '../../support/kvctl.js';
import { freePorts } from '../../support/ports.js';
import { NodeProcess } from '../../support/process-cluster.js';
import { tempFolder } from '../../support/temp-folder.js';

// Runs the programs of proto/examples with Debian's packages, which .ci/run names. Each
// program counts the words on its stdin in keys under `count/`, prints what its watch of those keys
// sees, and finally prints a scan of the counts.

const PYTHON = process.env['PYTHON'] ?? '/usr/bin/python3';
const rootFolder = tempFolder();
const folder = join(rootFolder, 'src/example');
const env = {
  ...process.env,
  PATH: `${join(rootFolder, 'bin')}:${process.env['PATH']}`,
  GO111MODULE: 'off',
  GOPATH: [rootFolder, process.env['GOPATH'], '/usr/share/gocode'].filter(Boolean).join(':'),
  CGO_ENABLED: '0',
  no_proxy: '127.0.0.1',
};
const run = (file: string, ...args: string[]) =>
  promisify(execFile)(file, args, { cwd: folder, env });
const kvctlInFolder = (line: string) => kvctlOk(line, { cwd: folder, env });

beforeAll(async () => {
  mkdirSync(folder, { recursive: true });
  copyFileSync('proto/quorate.proto', join(folder, 'quorate.proto'));
  for (const name of ['client.py', 'client.go']) {
    copyFileSync(`proto/examples/${name}`, join(folder, name));
  }
  // Debian's package of this program conflicts with others, so it is built from the library.
  const plugin = 'google.golang.org/protobuf/cmd/protoc-gen-go';
  await run('go', 'build', '-o', join(rootFolder, 'bin/protoc-gen-go'), plugin);
  for (const [line] of readFileSync('proto/README.md', 'utf8').matchAll(/^protoc .*/gm)) {
    await run('sh', '-c', line);
  }
  await run('go', 'build', '-o', 'client');
});

/** Three nodes that end with the test. Resolves when all of them take writes. */
async function startNodes(security: 'TLS' | 'no TLS') {
  const data = tempFolder(rootFolder);
  const endpoints = (await freePorts(3)).map((port) => `127.0.0.1:${port}`);
  const members = endpoints.map((endpoint, at) => `n${at + 1}=${endpoint}`).join(',');
  const identityOf = (name: string) => (security === 'TLS' ? `${data}/ca/${name}.pem` : '');
  const flagOf = (name: string) => (security === 'TLS' ? ` --identity ${identityOf(name)}` : '');
  if (security === 'TLS') {
    await kvctlInFolder(`cert init quorate --in ${data}/ca --members ${members}`);
    await kvctlInFolder(`cert add shop --role writer --in ${data}/ca`);
  }
  const nodes = endpoints.map((endpoint, at) => {
    const id = `n${at + 1}`;
    const flags = `--node ${id} --members ${members} --data ${data}/${id}${flagOf(id)}`;
    return new NodeProcess(id, endpoint, flags.split(' '));
  });
  onTestFinished(async () => void (await Promise.all(nodes.map((node) => node.stop('SIGKILL')))));

  const put = `put ready yes --consistency ALL --endpoints ${endpoints.join(',')}${flagOf('shop')}`;
  const launch = async ({ isNew = false } = {}) => {
    for (const node of nodes) node.launch();
    if (isNew && security === 'TLS') await kvctlInFolder(`cluster init${flagOf('admin')}`);
    await eventually('all nodes take writes', () =>
      kvctlInFolder(put).then(
        () => true,
        () => false,
      ),
    );
  };
  await launch({ isNew: true });
  return { nodes, launch, endpoints, identity: identityOf('shop') };
}

/** Splits an identity file into a folder as cert-manager writes it, without final line breaks. */
function identityFolder(file: string): string {
  const path = tempFolder(rootFolder);
  const blocks = readFileSync(file, 'utf8').match(/-----BEGIN[^]*?-----END.*/g) ?? [];
  for (const [at, name] of ['tls.key', 'tls.crt', 'ca.crt'].entries())
    writeFileSync(join(path, name), blocks[at] as string);
  return path;
}

describe.each([
  { language: 'Python', file: PYTHON, args: ['client.py'] },
  { language: 'Go', file: './client', args: [] },
])('the example in $language', ({ file, args }) => {
  /** More than a page of the scan. */
  const words = Array.from({ length: 120 }, (_, at) => `w${1_000 + at}`);

  /** Sends the words to the example twice, and calls `fault` while it counts the first batch. */
  async function countTwice(
    cluster: Awaited<ReturnType<typeof startNodes>>,
    fault: (printed: () => string) => unknown,
  ) {
    const client = spawn(file, [...args, cluster.endpoints.join(',')], {
      cwd: folder,
      env: { ...env, QUORATE_IDENTITY: cluster.identity },
      stdio: ['pipe', 'pipe', 'inherit'],
    });
    onTestFinished(() => void client.kill('SIGKILL'));
    const closed = once(client, 'close');
    let printed = '';
    client.stdout.setEncoding('utf8').on('data', (text: string) => (printed += text));

    client.stdin.write(`${words.join('\n')}\n`);
    await eventually('the watch shows a word', () => {
      expect(client.exitCode).toBeNull();
      return printed.includes('watch: w');
    });
    await fault(() => printed);
    client.stdin.end(`${words.join('\n')}\n`);
    const [code] = (await closed) as [number | null];
    return { code, scanned: printed.split('watch: the end\n')[1] };
  }
  const eachTwice = { code: 0, scanned: words.map((word) => `count/${word} 2\n`).join('') };

  test.each([
    { security: 'TLS', signal: 'SIGKILL' },
    { security: 'no TLS', signal: 'SIGSTOP' },
  ] as const)('counts exactly with $security, while its node gets $signal', async (how) => {
    const cluster = await startNodes(how.security);
    expect(await countTwice(cluster, () => cluster.nodes[0]?.signal(how.signal))).toEqual(
      eachTwice,
    );
  });

  test('accepts an identity folder', async () => {
    const cluster = await startNodes('TLS');
    const identity = identityFolder(cluster.identity);
    expect(await countTwice({ ...cluster, identity }, () => {})).toEqual(eachTwice);
  });

  test('restarts its watch when a restart of all nodes has invalidated the token', async () => {
    const cluster = await startNodes('no TLS');
    const result = await countTwice(cluster, async (printed) => {
      await eventually('no write is under way', () => printed().includes(`watch: ${words.at(-1)}`));
      await Promise.all(cluster.nodes.map((node) => node.stop('SIGKILL')));
      await cluster.launch();
    });
    expect(result).toEqual(eachTwice);
  });
});
