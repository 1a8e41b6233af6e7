import { execFile } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { beforeAll, describe, expect, onTestFinished, test } from 'vitest';
import { systemPorts } from '../../../src/io/ports/system-ports.js';
import { call, UnaryCaller } from '../../../src/wire/client/unary-calls.js';
import { KV_SERVICE } from '../../../src/wire/messages/services.js';
import { IdentitySource } from '../../../src/wire/tls/identity-source.js';
import { eventually } from '../../support/eventually.js';
import { kvctlOk } from '../../support/kvctl.js';
import { built } from '../../support/paths.js';
import { freePorts } from '../../support/ports.js';
import { NodeProcess } from '../../support/process-cluster.js';
import { tempFolder } from '../../support/temp-folder.js';

// Loads a small node from three gRPC libraries, with the packages that .ci/run names.
//
// Each program of unary-bursts/ takes ENDPOINT CONNECTIONS POLLS PUTS REQUEST. On each connection,
// it starts that many long polls and then that many puts, all at once. REQUEST is that of the
// polls, in hex. When the puts have ended, it prints how many calls have had each result.

const BUDGET_MIB = 192;
const PYTHON = process.env['PYTHON'] ?? '/usr/bin/python3';
const sources = join(import.meta.dirname, 'unary-bursts');
const rootFolder = tempFolder();
const run = promisify(execFile);

beforeAll(async () => {
  const GOPATH = [process.env['GOPATH'], '/usr/share/gocode'].filter(Boolean).join(':');
  const env = { ...process.env, GO111MODULE: 'off', GOPATH, CGO_ENABLED: '0' };
  await run('go', ['build', '-o', join(rootFolder, 'burst'), 'burst.go'], { cwd: sources, env });
});

async function startNode(security: string) {
  const data = tempFolder(rootFolder);
  const endpoint = `127.0.0.1:${(await freePorts(1))[0]}`;
  let flags = `--node n1 --members n1=${endpoint} --data ${data}/n1 --memory ${BUDGET_MIB}MiB`;
  if (security === 'TLS') {
    await kvctlOk(`cert init quorate --in ${data}/ca --members n1=${endpoint}`);
    await kvctlOk(`cert add shop --role writer --in ${data}/ca`);
    flags += ` --identity ${data}/ca/n1.pem`;
  }
  const node = new NodeProcess('n1', endpoint, flags.split(' '));
  if (security === 'TLS') node.clientIdentity = `${data}/ca/shop.pem`;
  onTestFinished(async () => void (await node.stop('SIGKILL')));
  node.launch();
  if (security === 'TLS') await kvctlOk(`cluster init --identity ${data}/ca/admin.pem`);
  const put = () => node.ask((client) => client.put(Buffer.from('ready'), Buffer.of()));
  await eventually('the node takes writes', () => put().then(Boolean, () => false));
  return node;
}

/** Returns a request, in hex, that waits 30 s for a change that never comes. */
async function longPollOf({ endpoint, clientIdentity }: NodeProcess): Promise<string> {
  const tls = clientIdentity === '' ? undefined : { identity: new IdentitySource(clientIdentity) };
  const caller = new UnaryCaller({ ...systemPorts, endpoint, tls }, 60_000);
  onTestFinished(() => caller.close());
  const request = { prefix: Buffer.from('~'), fromNow: true };
  const { token } = await call(caller, KV_SERVICE.changes, request, /* outcome */ 'none');
  const poll = KV_SERVICE.changes.request.encode({ ...request, token, waitMs: 30_000 });
  return Buffer.from(poll.finish()).toString('hex');
}

function peakMibOf(node: NodeProcess): number {
  return (
    Number(/VmHWM:\s+(\d+)/.exec(readFileSync(`/proc/${node.pid}/status`, 'utf8'))?.[1]) / 1024
  );
}

describe.each([
  { library: 'grpc-go', file: join(rootFolder, 'burst'), args: [] },
  { library: 'grpcio', file: PYTHON, args: [join(sources, 'burst.py')] },
  {
    library: 'grpc-js',
    file: process.execPath,
    args: [built('test/system/long/unary-bursts/burst.js')],
  },
])('$library', ({ file, args }) => {
  async function load(node: NodeProcess, connections: number, polls: number, puts: number) {
    const env = { ...process.env, QUORATE_IDENTITY: node.clientIdentity, no_proxy: '127.0.0.1' };
    const sizes = [connections, polls, puts].map(String);
    const { stdout } = await run(file, [...args, node.endpoint, ...sizes, await longPollOf(node)], {
      env,
    });
    return JSON.parse(stdout) as unknown;
  }

  describe.each(['TLS', 'no TLS'])('with %s', (security) => {
    test('20,000 puts at once succeed, and the node uses less than twice its --memory', async () => {
      const node = await startNode(security);
      expect(await load(node, /* connections */ 40, /* polls */ 0, /* puts */ 500)).toEqual({
        'Put OK': 20_000,
      });
      expect(peakMibOf(node)).toBeLessThan(2 * BUDGET_MIB);
    });

    test('puts succeed on connections that have each started 150 long polls', async () => {
      const node = await startNode(security);
      // The node limits the concurrent streams of each connection, and a long poll occupies one for
      // 30 s. The polls must not leave the puts without a stream.
      expect(await load(node, /* connections */ 20, /* polls */ 150, /* puts */ 50)).toEqual({
        'Put OK': 1_000,
      });
    });
  });
});
