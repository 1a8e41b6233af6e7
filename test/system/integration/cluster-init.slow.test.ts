// `kvctl cluster init` and `--trust-folder`, on real processes with TLS. The CA folder `prod` and
// the data folders lie in `folder`.

import { join } from 'node:path';
import { afterEach, beforeEach, expect, test } from 'vitest';
import { connect } from '../../../src/index.js';
import { eventually } from '../../support/eventually.js';
import { kvctl, kvctlOk } from '../../support/kvctl.js';
import { freePorts } from '../../support/ports.js';
import { NodeProcess } from '../../support/process-cluster.js';
import { untilReady, untilState } from '../../support/readiness.js';
import { tempFolder } from '../../support/temp-folder.js';

const ADVICE = /volumes are mounted.*kvctl cluster init/;

let folder: string;
let endpoints: string[];
const started: NodeProcess[] = [];

beforeEach(async () => {
  folder = tempFolder();
  endpoints = (await freePorts(4)).map((port) => `127.0.0.1:${port}`);
});

afterEach(stopAll);

async function stopAll(): Promise<void> {
  await Promise.all(started.splice(0).map((node) => node.stop('SIGKILL')));
}

const identityOf = (name: string) => join(folder, `prod/${name}.pem`);
const asAdmin = (line: string) => kvctl(`${line} --identity prod/admin.pem`, { cwd: folder });

async function createIdentities(size: number): Promise<void> {
  const members = endpoints.slice(0, size).map((endpoint, i) => `n${i + 1}=${endpoint}`);
  await kvctlOk(`cert init prod --members ${members.join()}`, { cwd: folder });
}

/** Starts node number `n` on its folder in `volume`. */
function start(n: number, volume: string, ...flags: string[]): NodeProcess {
  const args = ['--identity', identityOf(`n${n}`), '--data', join(folder, volume, `n${n}`)];
  const node = new NodeProcess(`n${n}`, endpoints[n - 1] as string, [...args, ...flags]);
  node.clientIdentity = identityOf('admin');
  started.push(node);
  node.launch();
  return node;
}

test('only an admin creates a cluster, and nodes that lose their volumes create no other', async () => {
  await createIdentities(3);
  await kvctlOk('cert add shop --role writer --in prod', { cwd: folder });
  const first = [start(1, 'volume', '--metrics-port', endpoints[3] as string), start(2, 'volume')];
  await untilState(first, 'waiting');
  expect(await asAdmin('cluster init --wait 0')).toMatchObject({
    code: 5,
    stderr: expect.stringMatching(/not connected to .*n3[^]*Nothing was changed/),
  });

  await untilState([start(3, 'volume')], 'waiting');
  expect(first[0]?.log).toMatch(ADVICE);
  const readiness = await fetch(`http://${endpoints[3]}/health/ready`);
  expect([readiness.status, await readiness.text()]).toEqual([503, expect.stringMatching(ADVICE)]);
  for (const line of ['cluster status', 'get order'])
    expect(await asAdmin(line)).toMatchObject({ code: 5, stderr: expect.stringMatching(ADVICE) });
  expect(await kvctl('cluster init --identity prod/shop.pem', { cwd: folder })).toMatchObject({
    code: 7,
  });

  expect(await asAdmin('cluster init')).toMatchObject({ code: 0 });
  await using kv = await connect({
    endpoints: endpoints.slice(0, 3),
    identity: identityOf('shop'),
  });
  await kv.put('order', 'paid');
  expect(await asAdmin('cluster init')).toMatchObject({
    code: 4,
    stderr: expect.stringContaining('already exists'),
  });

  await stopAll();
  await untilState(
    [1, 2, 3].map((n) => start(n, 'mount-point')),
    'waiting',
  );
  const read = () => kv.get('order').catch(String);
  await eventually('the client names the cause', async () => ADVICE.test(`${await read()}`));

  await stopAll();
  for (const n of [1, 2, 3]) start(n, 'volume');
  await eventually('the data is back', async () => (await read()) === 'paid');
});

test('a seed that only waits to join does not hold up init', async () => {
  await createIdentities(1);
  await kvctlOk(`cert add n2 --role node --address ${endpoints[1]} --in prod`, { cwd: folder });
  await untilState([start(1, 'volume', '--seeds', endpoints[1] as string)], 'waiting');
  await untilState([start(2, 'volume')], 'waiting');
  expect(await asAdmin('cluster init')).toMatchObject({ code: 0 });
});

test('an emptied first node finds its grown cluster through a seed that starts later', async () => {
  await createIdentities(1);
  await untilReady([start(1, 'volume')]);
  await asAdmin('put order paid');
  for (const n of [2, 3]) {
    const add = `cert add n${n} --role node --address ${endpoints[n - 1]} --in prod`;
    await kvctlOk(add, { cwd: folder });
    await untilState([start(n, 'volume')], 'waiting');
  }
  expect(await asAdmin('cluster add n2 n3')).toMatchObject({ code: 0 });
  await stopAll();

  // The others cannot find n1 at its new address, so only its seed can tell it of the cluster.
  const moved = endpoints[3] as string;
  endpoints[0] = moved;
  const n1 = start(1, 'new-disk', '--members', `n1=${moved}`, '--seeds', endpoints[1] as string);
  await eventually('n1 waits', () => ADVICE.test(n1.log));
  for (const n of [2, 3]) start(n, 'volume');
  await untilState([n1], 'serving');
  expect((await asAdmin(`get order --consistency ALL --endpoints ${moved}`)).stdout).toContain(
    'paid',
  );
});

test('a token that stays in the settings does not let a later empty disk vote', async () => {
  await createIdentities(3);
  await untilReady([1, 2, 3].map((n) => start(n, 'volume')));
  await asAdmin('put order paid --consistency ALL');
  await stopAll();

  // n1 and n2 lose their disks, so an operator must vouch for n1.
  const [n1, n2, n3] = [start(1, 'second'), start(2, 'second'), start(3, 'volume')];
  let token = '';
  await eventually('n1 shows a token', async () => {
    const { stderr } = await asAdmin('cluster status');
    token = /lost data.*restart n1 once with --trust-folder (t\w+),/.exec(stderr)?.[1] ?? '';
    return token !== '';
  });
  await n1.stop();
  const trusted = start(1, 'second', '--trust-folder', token);
  await untilReady([trusted, n2, n3]);
  expect(trusted.log).toContain('node.trusts-folder');
  await trusted.stop();

  for (const volume of ['second', 'third']) {
    const again = start(1, volume, '--trust-folder', token);
    await untilReady([again, n2, n3]);
    expect(again.log).toContain('trust-folder has no effect');
    expect(again.log.includes('replica.rebuilt')).toBe(volume === 'third');
    expect(await again.status()).toMatchObject({ contents: { keys: 1 } });
    await again.stop();
  }
});
