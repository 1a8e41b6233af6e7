// A process must not crash if it closes a TLS connection from within a callback of its socket, and
// the socket is then garbage collected. Each test runs `PROGRAM` in a child process.
import { execFile } from 'node:child_process';
import { promisify } from 'node:util';
import { afterAll, beforeAll, expect, test } from 'vitest';
import { TestCa } from '../../support/identities.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { builtUrl } from '../../support/paths.js';

const urlOf = (file: string) => JSON.stringify(builtUrl(`src/${file}`));

/** Three times: asks for the status, prints the node's id or the error code, and closes at once. */
const PROGRAM = `
  import { openUnaryClient } from ${urlOf('wire/client/unary-client.js')};
  import { IdentitySource } from ${urlOf('wire/tls/identity-source.js')};
  const [endpoint, file] = process.argv.slice(1);
  for (let run = 0; run < 3; run++) {
    const client = openUnaryClient(endpoint, { timeoutMs: 20000, identity: new IdentitySource(file) });
    console.log(await client.status().then(({ nodeId }) => nodeId, ({ code }) => code));
    client.close();
    for (let tick = 0; tick < 5; tick++) await new Promise((next) => process.nextTick(next));
    gc();
  }`;

let cluster: InProcessCluster;
beforeAll(async () => void (cluster = await InProcessCluster.start(1, { tls: true })));
afterAll(() => cluster[Symbol.asyncDispose]());

test.each([
  // Each row: the case, what the program prints, and its identity. An identity of another CA
  // refuses the node. If it also trusts the cluster's CA, the node refuses it instead.
  ['the node has answered', 'n1', () => cluster.ca.identity('admin', 'a')],
  [
    'it has refused the node',
    'UNAUTHENTICATED',
    async () => (await TestCa.create()).identity('admin', 'a'),
  ],
  [
    'the node has refused it',
    'UNAUTHENTICATED',
    async () => (await TestCa.create()).identity('admin', 'a', { alsoTrusts: cluster.ca }),
  ],
])('a program does not crash if it closes as soon as %s', async (_, result, identity) => {
  const given = [cluster.node().endpoint, cluster.write('a', await identity())];
  const flags = ['--expose-gc', '--input-type=module', '-e', PROGRAM];
  const { stdout } = await promisify(execFile)(process.execPath, [...flags, ...given]);
  expect(stdout).toBe(`${result}\n`.repeat(3));
});
