// A correct first start must log no warning, and a wrong one must.

import { readFileSync } from 'node:fs';
import { afterEach, beforeEach, expect, test } from 'vitest';
import { eventually } from '../../support/eventually.js';
import { kvctlOk } from '../../support/kvctl.js';
import { freePorts } from '../../support/ports.js';
import { NodeProcess } from '../../support/process-cluster.js';
import { tempFolder } from '../../support/temp-folder.js';

/** These warnings depend on how busy the machine is. */
const LOAD_DEPENDENT_EVENTS = /"event":"(?:node\.blocked|disk\.slow)"/;

let folder: string;
let endpoints: string[];
let members: string;
const started: NodeProcess[] = [];

beforeEach(async () => {
  folder = tempFolder();
  endpoints = (await freePorts(3)).map((port) => `127.0.0.1:${port}`);
  members = endpoints.map((endpoint, at) => `n${at + 1}=${endpoint}/z${at}`).join();
});

afterEach(async () => {
  await Promise.all(started.splice(0).map((node) => node.stop('SIGKILL')));
});

const kvctlInFolder = (line: string) => kvctlOk(line, { cwd: folder });

/** Starts the next of n1, n2 and n3. `ID` in the flags stands for its id. */
function startNode(flags: string): NodeProcess {
  const id = `n${started.length + 1}`;
  const args = flags.replaceAll('ID', id).split(' ');
  const node = new NodeProcess(id, endpoints[started.length] as string, args);
  started.push(node);
  node.launch(`cd '${folder}' && exec "$@"`);
  return node;
}

function untilLogged(node: NodeProcess, event: string): Promise<void> {
  return eventually(`${node.id} logs ${event}`, () => node.log.includes(`"event":"${event}"`));
}

function warningsOf({ log }: NodeProcess): string[] {
  return log
    .split('\n')
    .filter((line) => /"level":"(?:warn|error)"/.test(line) && !LOAD_DEPENDENT_EVENTS.test(line));
}

function untilWarned(node: NodeProcess, event: string): Promise<void> {
  return eventually(`${node.id} warns of ${event}`, () => warningsOf(node).join().includes(event));
}

test('the single-node example of serve --help works, and logs no warning', async () => {
  const [, flags = ''] =
    /single node.*\n +kvctl serve (.*)/.exec(await kvctlInFolder('serve --help')) ?? [];
  const node = startNode(flags.replace('127.0.0.1:7101', endpoints[0] as string));
  await untilLogged(node, 'cluster.finalized');
  await untilLogged(node, 'node.started');
  expect(warningsOf(node)).toEqual([]);
  await kvctlInFolder(`put greeting hello --endpoints ${node.endpoint}`);
  expect(await kvctlInFolder(`get greeting --endpoints ${node.endpoint}`)).toContain('hello');
});

test.each(['with', 'without'])(
  'three new nodes %s TLS log no warning until one of them fails',
  async (tls) => {
    if (tls === 'with') await kvctlInFolder(`cert init prod --members ${members}`);
    const flags = tls === 'with' ? '--identity prod/ID.pem' : `--node ID --members ${members}`;
    const first = startNode(`${flags} --data ID`);
    // Even a peer that is declared dead before it has ever started must cause no warning.
    await untilLogged(first, 'peer.dead');
    await untilLogged(startNode(`${flags} --data ID`), 'peer.connected');
    const last = startNode(`${flags} --data ID`);
    if (tls === 'with') await kvctlInFolder('cluster init --identity prod/admin.pem');
    for (const node of started) await untilLogged(node, 'replica.serving');
    await eventually('the cluster is finalized', () =>
      started.some(({ log }) => log.includes('cluster.finalized')),
    );
    expect(started.flatMap(warningsOf)).toEqual([]);

    await last.stop('SIGKILL');
    await untilWarned(first, 'peer.lost');
  },
);

test.each(['name', 'CA'])('a new node warns of a peer with another cluster %s', async (what) => {
  if (what === 'CA')
    for (const id of ['n1', 'n2'])
      await kvctlInFolder(`cert init prod --members ${members} --in ca-${id}`);
  const flags =
    what === 'CA' ? '--identity ca-ID/ID.pem' : `--node ID --members ${members} --cluster ID`;
  const first = startNode(`${flags} --data ID`);
  startNode(`${flags} --data ID`);
  await untilWarned(first, 'peer.lost');
  // n3 has merely not started yet, which deserves no warning.
  expect(warningsOf(first).join()).not.toContain('"peer":"n3"');
});

test('the cert add command of growing.md creates the identity of a new node', async () => {
  const page = readFileSync('cluster/docs/growing.md', 'utf8');
  await kvctlInFolder(`cert init prod --members ${members}`);
  await kvctlInFolder(/`kvctl (cert add .*?)`/.exec(page)?.[1] ?? '');
  expect(await kvctlInFolder('cert show prod/n4.pem')).toContain('n4');
});
