// All nodes of a cluster must agree on `--key-groups`. These tests start one node with the wrong
// setting, and check that it does no damage and says how to fix it.
//
// `kvctlTranscript` returns the exit code and the output of a command, so `0: ` means success.

import { existsSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, test } from 'vitest';
import { connect } from '../../../src/index.js';
import { eventually } from '../../support/eventually.js';
import { kvctlTranscript } from '../../support/kvctl.js';
import { freePorts } from '../../support/ports.js';
import { NodeProcess, ProcessCluster } from '../../support/process-cluster.js';

const KEYS = Array.from({ length: 50 }, (_, i) => `user/{${i % 10}}/${i}`);

function launchWith(node: NodeProcess, keyGroups: boolean): void {
  node.log = '';
  node.args = [...node.args.filter((arg) => arg !== '--key-groups'), ...flagOf(keyGroups)];
  node.launch();
}

function flagOf(keyGroups: boolean): string[] {
  return keyGroups ? ['--key-groups'] : [];
}

async function startFilled(keyGroups: boolean, ...flags: string[]): Promise<ProcessCluster> {
  const cluster = await ProcessCluster.start(3, [...flagOf(keyGroups), ...flags]);
  await using kv = await connect(cluster.endpoints.join());
  await Promise.all(KEYS.map((key) => kv.put(key, key, { consistency: 'ALL' })));
  return cluster;
}

async function expectEqualReplicas({ endpoints }: ProcessCluster): Promise<void> {
  expect(await kvctlTranscript(`verify --endpoints ${endpoints.join()}`)).toMatch(/^0: /);
  await using kv = await connect(endpoints.join());
  expect(await Promise.all(KEYS.map((key) => kv.get(key, { consistency: 'ALL' })))).toEqual(KEYS);
}

async function loseDisk(cluster: ProcessCluster, node: NodeProcess): Promise<void> {
  await node.stop();
  rmSync(join(cluster.folder, node.id), { recursive: true });
}

describe.each([
  // Each row: the cluster's setting and the wrong setting in words, and the former as a flag.
  ['with', 'without', true],
  ['without', 'with', false],
])('in a cluster %s key groups, a node that is started %s them', (right, wrong, keyGroups) => {
  test('refuses to start on its existing data folder', async () => {
    await using cluster = await startFilled(keyGroups);
    const n3 = cluster.node('n3');
    await n3.stop();
    launchWith(n3, !keyGroups);
    expect(await n3.ended()).not.toBe(0);
    expect(n3.log).toContain(`Start the node ${right} --key-groups`);
    launchWith(n3, keyGroups);
    await cluster.ready();
    await expectEqualReplicas(cluster);
  });

  test('is refused by its peers after it has lost its disk, and stores nothing', async () => {
    await using cluster = await startFilled(keyGroups);
    const n3 = cluster.node('n3');
    await loseDisk(cluster, n3);
    launchWith(n3, !keyGroups);
    await eventually('n3 says so', () => n3.log.includes(`n3 runs ${wrong} --key-groups`));
    const put = await kvctlTranscript(`put {a}b c --consistency ONE --endpoints ${n3.endpoint}`);
    expect(put).not.toMatch(/^0: /);

    await n3.stop();
    launchWith(n3, keyGroups);
    await n3.ended();
    // The wrong start has created a folder with the wrong setting, which n3 now refuses.
    expect(n3.log).toContain('give it a new data folder');
    await loseDisk(cluster, n3);
    await cluster.restart([n3]);
    await expectEqualReplicas(cluster);
  });

  test.each([
    // Each row: the case, and the replication factor.
    ['if it has seeds', '3'],
    ['if no peer holds its keys', '1'],
  ])('creates no store after it has lost its disk, %s', async (_, replication) => {
    await using cluster = await startFilled(keyGroups, '--replication', replication);
    const n3 = cluster.node('n3');
    await loseDisk(cluster, n3);
    if (replication !== '1') n3.args = [...n3.args, '--seeds', cluster.node('n1').endpoint];
    launchWith(n3, !keyGroups);
    expect(await n3.ended()).not.toBe(0);
    expect(n3.log).toContain(`Start this node ${right} --key-groups`);
    // Every LevelDB store has a file named CURRENT.
    expect(existsSync(join(cluster.folder, 'n3', 'CURRENT'))).toBe(false);
    launchWith(n3, keyGroups);
    await cluster.ready();
  });

  test("adopts the cluster's setting if it is a new member, and logs that", async () => {
    await using cluster = await startFilled(keyGroups);
    const [seed, endpoint] = [cluster.node().endpoint, `127.0.0.1:${(await freePorts(1))[0]}`];
    const args = ['--node', 'n4', '--listen', endpoint, '--seeds', seed];
    const n4 = new NodeProcess('n4', endpoint, [...args, '--data', join(cluster.folder, 'n4')]);
    n4.env = { QUORATE_KEY_GROUPS: String(!keyGroups) };
    n4.launch();
    try {
      await eventually('n4 says so', () =>
        n4.log.includes(`has no effect: the cluster was created ${right} --key-groups`),
      );
      expect(await kvctlTranscript(`cluster add n4 --endpoints ${seed}`)).toMatch(/^0: /);
      await expectEqualReplicas(cluster);
    } finally {
      await n4.stop('SIGKILL');
    }
  });
});
