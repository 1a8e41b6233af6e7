// Debian maps a machine's own name to 127.0.1.1. A node that listens on that name is then
// unreachable from other machines. The two remedies are to listen on an IP address, or to correct
// /etc/hosts.
//
// A `Network` is a set of hosts in Linux namespaces, whose router injects the faults. `troublesIn`
// returns the findings of a run of `kvctl doctor`. `program.says(text)` waits for that output.

import { writeFileSync } from 'node:fs';
import { expect, test } from 'vitest';
import { addNodes, PORT } from './cluster.js';
import { troublesIn } from './doctor.js';
import type { Host } from './host.js';
import { Network } from './network.js';

const WARNING = 'node.loopback-only';

const doctor = (host: Host, { endpoint }: { endpoint: string }) =>
  host.startKvctl('doctor', '--endpoints', endpoint, '--timeout', '20s', '-o', 'json');

test("if a node's name maps to a loopback address, the node and doctor say so, and both remedies work", async () => {
  await using network = await Network.create();
  const nodes = await addNodes(network);
  const [n1, n2, n3] = nodes;
  const laptop = await network.add('laptop');
  for (const node of nodes) {
    writeFileSync(`${node.folder}.hosts`, `127.0.0.1 localhost\n127.0.1.1 ${node.id}\n`);
    await node.host.sh(`mount --bind ${node.folder}.hosts /etc/hosts`);
    node.env['QUORATE_LISTEN'] = undefined;
    await (await node.start().says('node.started')).says(WARNING);
  }
  expect(n1.program?.output).toMatch(/only on 127\.0\.1\.1:7101.*--listen IP:7101/);
  expect((await troublesIn(doctor(n1.host, n1)))[0]).toMatch(/"loopback-only".*--listen IP:7101/);
  const fromLaptop = doctor(laptop, n1);
  // Exit code 5 means that the cluster is unavailable.
  expect(await fromLaptop.ended).toBe(5);
  expect(fromLaptop.stderr).toMatch(/may map n1 to a loopback.*--listen/);

  // The first remedy, on n1 and n2: listen on an IP address.
  for (const node of [n1, n2]) {
    await node.stop('SIGTERM');
    node.env['QUORATE_LISTEN'] = `${node.host.address}:${PORT}`;
    await node.start().says('node.started');
  }
  expect((await troublesIn(doctor(laptop, n1))).join()).toMatch(/may map n3 to a loopback/);

  // The second remedy, on n3: correct /etc/hosts.
  await n3.stop('SIGTERM');
  writeFileSync(`${n3.folder}.hosts`, `127.0.0.1 localhost\n${n3.host.address} n3\n`);
  await n3.start().says('node.started');
  // The first of these initializes the cluster, and only n3 can reach itself by name.
  for (const node of [n3, n1, n2]) await node.ready();
  const byIp = { endpoint: `${n1.host.address}:${PORT}` };
  for (const host of [laptop, n1.host])
    await expect.poll(() => troublesIn(doctor(host, byIp)), { timeout: 60_000 }).toEqual([]);
  for (const node of nodes) expect(node.program?.output).not.toContain(WARNING);

  // The wrong line can come back after the cluster has formed, for example through cloud-init.
  await n3.stop('SIGTERM');
  writeFileSync(`${n3.folder}.hosts`, '127.0.1.1 n3\n');
  await n3.start().says(WARNING);
  expect((await troublesIn(doctor(laptop, n1)))[0]).toMatch(/listens elsewhere.*may map n3/);
});
