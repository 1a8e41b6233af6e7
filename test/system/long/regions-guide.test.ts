// Runs the procedures of cluster/docs/regions.md on a local cluster.
//
// `succeed` runs `npm run cluster`. The regions are east (n1 to n3), west (n4 to n6) and north (n7
// to n9), on consecutive ports, so `basePort + 3` is n4. `onCluster` returns kvctl's exit code, a
// colon, and its output. The code 2 means wrong usage, and 5 that nodes are unavailable.
import { readFileSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, afterEach, expect, test } from 'vitest';
import { connect, type Kv } from '../../../src/index.js';
import { eventually } from '../../support/eventually.js';
import { kvctlTranscript } from '../../support/kvctl.js';
import { NodeProcess } from '../../support/process-cluster.js';
import { cleanUp, endpointOf, folder, layout, succeed } from '../integration/cluster-script.js';

const GUIDE = readFileSync('cluster/docs/regions.md', 'utf8');
const EAST = '--consistency LOCAL_QUORUM --zone east';
const WEST = '--consistency LOCAL_QUORUM --zone west';

afterEach(() => succeed('wipe', '--yes'));
afterAll(cleanUp);

function onCluster(line: string, endpoint = endpointOf('n1')): Promise<string> {
  return kvctlTranscript(`${line.trim()} --endpoints ${endpoint}`);
}

function connectIn(zone: string, port: number): Promise<Kv<string>> {
  const endpoints = [`127.0.0.1:${port}`];
  return connect({ endpoints, zone, consistency: 'LOCAL_QUORUM', timeoutMs: 30_000 });
}

/** Runs the commands of the guide's code block that contains `text`. */
async function runBlock(text: string): Promise<void> {
  const block = GUIDE.split('```').find((part) => part.startsWith('sh') && part.includes(text));
  if (block === undefined) throw new Error(`the guide has no block with "${text}"`);
  for (const [line] of block.matchAll(/cluster [^&\n]+/g))
    expect(await onCluster(line), line).toMatch(/^0: /);
}

test('the data survives when a region is cut off, healed, retired, added again, and lost', async () => {
  await succeed('up', '--regions', '2', '--base-port', String(layout.basePort));
  await succeed('partition', 'west');
  expect(await onCluster(`put greeting hello ${EAST}`)).toMatch(/^0: /);
  expect(await onCluster(`put greeting howdy ${WEST}`, `127.0.0.1:${layout.basePort + 3}`)).toMatch(
    /^0: /,
  );
  expect(await onCluster(`get greeting ${EAST}`)).toMatch(/^0: hello/);
  expect(await onCluster('get greeting')).toContain('QUORUM needs 4 of 6');
  await succeed('heal');
  await eventually('all replicas are equal', async () =>
    (await onCluster('verify')).startsWith('0: '),
  );
  expect(await onCluster(`get greeting ${EAST}`)).toMatch(/^0: howdy/);

  // Retire west, and then add it again with empty folders.
  await runBlock('remove n6');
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
    await runBlock('add n4/west');
    expect(await onCluster(`get greeting ${WEST}`)).toMatch(/^0: howdy/);
  } finally {
    await Promise.all(west.map((node) => node.stop('SIGKILL')));
  }

  // West is now lost for good.
  await runBlock('rescue');
  expect(await onCluster('get greeting --consistency ALL')).toMatch(/^0: howdy/);
});

test('a region fails back while the other one keeps writing, and its reads are current', async () => {
  await succeed('up', '--regions', '2', '--base-port', String(layout.basePort));
  await succeed('kill', 'east');
  await using west = await connectIn('west', layout.basePort + 3);
  const keys = Array.from({ length: 20_000 }, (_, i) => `order/${i}`);
  await west.putMany(keys.map((key) => [key, 'paid']));
  const inWest = `127.0.0.1:${layout.basePort + 3}`;
  expect(await onCluster('cluster catch-up east --wait 0', inWest)).toMatch(
    /^5: .*n1 does not answer/,
  );
  expect(await onCluster('cluster catch-up south', inWest)).toMatch(/^2: .*east, west/s);

  const done = new AbortController();
  const writing = (async () => {
    for (let i = 0; !done.signal.aborted; i++) await west.put(`live/${i % 100}`, String(i));
  })();
  try {
    await succeed('start', 'east');
    await runBlock('catch-up east');
  } finally {
    done.abort();
    await writing;
  }
  // Nothing can arrive any more, so the result shows what east had when the command ended.
  await succeed('kill', 'west');
  await using east = await connectIn('east', layout.basePort);
  expect(await east.count('order/', { consistency: 'LOCAL_QUORUM' })).toBe(keys.length);
}, 300_000);

test('one of three regions can be lost and removed without losing data', async () => {
  await succeed('up', '--regions', '3', '--base-port', String(layout.basePort));
  await succeed('kill', 'north');
  expect(await onCluster('put greeting hello --consistency LINEARIZABLE')).toMatch(/^0: /);
  expect(await onCluster('cluster catch-up east --wait 0')).toMatch(/^5: .*only n7, n8 and n9 had/);
  await runBlock('remove n7');
  expect(await onCluster('get greeting --consistency ALL')).toMatch(/^0: hello/);
});
