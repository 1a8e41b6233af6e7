// A `Network` is a set of hosts in Linux namespaces, whose router injects the faults. A `Client` is
// a program that makes requests all the time. `client.failures()` waits for 20 more requests, and
// returns all failures so far. `troublesIn` returns the findings of a run of `kvctl doctor`.
import { expect, test } from 'vitest';
import { eventually } from '../../support/eventually.js';
import { Client } from './client.js';
import { startNodes } from './cluster.js';
import { troublesIn } from './doctor.js';
import { Network } from './network.js';

test('across three regions, a distant node soon gets the writes that it missed, and doctor finds no problem', async () => {
  await using network = await Network.create();
  const [n1, n2, n3] = await startNodes(network);
  const clientHost = await network.add('desk');
  await n3.stop('SIGTERM');
  // n3 misses these writes, so the other nodes keep hints for them.
  const lines = Array.from({ length: 10_000 }, (_, i) => `{"key":"i${i}","value":"x"}\n`);
  await clientHost.startKvctl('import', '-', '--endpoints', n1.endpoint).result(lines.join(''));
  // Add 60 ms to the round trips of n2 with n1 and the client, and 120 ms to all those of n3.
  await network.delay(n2.host, 60, [n1.host, clientHost]);
  await network.delay(n3.host, 120);
  const client = await Client.start(clientHost, n1.endpoint, { pauseMs: 20 });
  n3.start();
  await n3.ready();
  const pendingHints = async () =>
    (await n1.metric('quorate_hints_owed')) + (await n2.metric('quorate_hints_owed'));
  // If hint delivery mistook the long round trips for overload, it would need a minute.
  await eventually('the hints are delivered', async () => (await pendingHints()) === 0, 20_000);
  expect(await client.failures()).toEqual([]);
  const doctor = clientHost.startKvctl('doctor', '--endpoints', n1.endpoint, '-o', 'json');
  expect(await troublesIn(doctor, { checksLatency: true })).toEqual([]);
});
