// Runs the procedures of cluster/docs/regions.md on a local cluster.
import { spawnSync } from 'node:child_process';
import { readFileSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, afterEach, expect, test } from 'vitest';
import { eventually } from '../../support/eventually.js';
import { KVCTL } from '../../support/kvctl.js';
import { NodeProcess } from '../../support/process-cluster.js';
import { cleanUp, endpointOf, folder, layout, succeed } from '../integration/cluster-script.js';

const GUIDE = readFileSync('cluster/docs/regions.md', 'utf8');
const EAST = '--consistency LOCAL_QUORUM --zone east';
const WEST = '--consistency LOCAL_QUORUM --zone west';

afterEach(() => succeed('wipe', '--yes'));
afterAll(cleanUp);

/** The exit code, and all that the command printed. */
function kvctl(line: string, endpoint = endpointOf('n1')): string {
  const args = [KVCTL, ...line.trim().split(' '), '--endpoints', endpoint];
  const { status, stdout, stderr } = spawnSync(process.execPath, args, { encoding: 'utf8' });
  return `${status}: ${stdout}${stderr}`;
}

/** Runs the commands of the guide's code block that contains `text`. */
function runBlock(text: string): void {
  const block = GUIDE.split('```').find((part) => part.startsWith('sh') && part.includes(text));
  if (block === undefined) throw new Error(`the guide has no block with "${text}"`);
  for (const [line] of block.matchAll(/cluster [^&\n]+/g))
    expect(kvctl(line), line).toMatch(/^0: /);
}

test('a region is cut off, converges, is retired, added again, and lost', async () => {
  await succeed('up', '--regions', '2', '--base-port', String(layout.basePort));
  await succeed('partition', 'west');
  expect(kvctl(`put greeting hello ${EAST}`)).toMatch(/^0: /);
  expect(kvctl(`put greeting howdy ${WEST}`, `127.0.0.1:${layout.basePort + 3}`)).toMatch(/^0: /);
  expect(kvctl(`get greeting ${EAST}`)).toMatch(/^0: hello/);
  expect(kvctl('get greeting')).toContain('QUORUM needs 4 of 6');
  await succeed('heal');
  await eventually('all replicas are equal', () => kvctl('verify').startsWith('0: '));
  expect(kvctl(`get greeting ${EAST}`)).toMatch(/^0: howdy/);

  runBlock('remove n6');
  await succeed('kill', 'west');
  const west = [4, 5, 6].map((number) => {
    const [id, endpoint] = [`n${number}`, `127.0.0.1:${layout.basePort + number - 1}`];
    const data = join(folder, id);
    rmSync(data, { recursive: true });
    return new NodeProcess(id, endpoint, [
      '--node',
      id,
      '--listen',
      endpoint,
      '--data',
      data,
      '--seeds',
      endpointOf('n1'),
    ]);
  });
  try {
    for (const node of west) node.launch();
    await eventually('the new nodes listen', () =>
      west.every(({ log }) => log.includes('node.listening')),
    );
    runBlock('add n4/west');
    expect(kvctl(`get greeting ${WEST}`)).toMatch(/^0: howdy/);
  } finally {
    await Promise.all(west.map((node) => node.stop('SIGKILL')));
  }

  runBlock('rescue');
  expect(kvctl('get greeting --consistency ALL')).toMatch(/^0: howdy/);
});

test('of three regions, a lost one is removed', async () => {
  await succeed('up', '--regions', '3', '--base-port', String(layout.basePort));
  await succeed('kill', 'north');
  expect(kvctl('put greeting hello --consistency LINEARIZABLE')).toMatch(/^0: /);
  runBlock('remove n7');
  expect(kvctl('get greeting --consistency ALL')).toMatch(/^0: hello/);
});
