// Tests the faults that `npm run cluster` injects. `script` runs that command, and `succeed` also
// requires exit code 0. The tests share one cluster.
//
// `statusOf` returns a node's row of the command `status`, `reportOf` asks the node itself, and
// `put(id, key, timeoutMs)` writes through one node.

import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { EXIT } from '../../../cli/output/failure.js';
import { listNodeSpecs, type LocalNodeSpec } from '../../../cluster/state/layout.js';
import type { NodeStatusReport } from '../../../src/wire/messages/reports.js';
import { eventually } from '../../support/eventually.js';
import {
  cleanUp,
  endpointOf,
  layout,
  pids,
  put,
  script,
  statusOf,
  succeed,
  withClient,
} from '../integration/cluster-script.js';

beforeAll(async () => {
  await succeed('up', '--base-port', String(layout.basePort));
  await put('n1', 'greeting');
});

afterAll(cleanUp);

describe('the cluster script', () => {
  test('pause freezes a node until it is resumed', async () => {
    await succeed('pause', 'n2');
    expect(await statusOf('n2')).toMatchObject({ process: 'paused', healthy: false });
    await put('n1', 'while-n2-is-paused');
    await succeed('resume', 'n2');
    await eventually('n2 is healthy', async () => (await statusOf('n2'))['healthy'] === true);
  });

  test('partition cuts a node off from the majority, and heal joins it again', async () => {
    await succeed('partition', 'n1');
    await expect(put('n1', 'alone', 1_000)).rejects.toMatchObject({ name: 'KvError' });
    await put('n2', 'together');
    // One fault for each of the two peers, in each direction.
    expect(await statusOf('n1')).toMatchObject({ faults: { length: 4 } });
    await succeed('heal');
    expect(await statusOf('n1')).toMatchObject({ faults: [] });
    await untilPut('n1', 'joined');
  });

  test('in a one-way partition, a node can send but receives nothing', async () => {
    await succeed('partition', 'n3', '--from', 'n1', '--one-way');
    const faults = await Promise.all(
      listNodeSpecs(layout).map(({ endpoint }) =>
        withClient(endpoint, (client) => client.getFaults()),
      ),
    );
    expect(faults).toMatchObject([
      { dropTo: ['n3'], dropFrom: [] },
      { dropTo: [], dropFrom: [] },
      { dropTo: [], dropFrom: ['n1'] },
    ]);
    await succeed('heal');
  });

  test('demo shows a node fall behind and catch up, and restores everything', async () => {
    const before = pids();
    const stdout = await succeed('demo');
    // The demo's tables count its 300 keys on n1, n2 and n3: first while n3 is behind, and later
    // after the repair.
    expect(stdout).toMatch(
      /up to date +300 +300 +150\n +old values +0 +0 +50\n +missing +0 +0 +100/,
    );
    expect(stdout).toMatch(/n3 +ONE +first /);
    expect(stdout).toMatch(/n3 +QUORUM +refused: NO_QUORUM /);
    // The output must fit into a terminal of 80 columns and 50 lines.
    const lines = stdout.split('\n');
    expect(lines.filter((line) => line.length > 80)).toEqual([]);
    expect(lines.length).toBeLessThan(50);
    expect(stdout).toMatch(
      /up to date +300 +300 +300\n[^]*they are equal\.\n[^]*Your nodes are still running/,
    );
    expect(pids()).toEqual(before);
    for (const id of ['n1', 'n2', 'n3']) expect(await statusOf(id)).toMatchObject({ faults: [] });
    const { endpoint } = listNodeSpecs(layout)[0] as LocalNodeSpec;
    const left = await withClient(endpoint, (client) =>
      client.scan({ prefix: Buffer.from('quorate-demo/') }),
    );
    expect(left.entries).toEqual([]);
  });

  test('a node with a wrong clock is quarantined until its clock is right', async () => {
    // Clocks may differ by 500 ms.
    await succeed('skew', 'n2', '-800ms');
    await eventually(
      'n2 is quarantined',
      async () => (await reportOf('n2')).state === 'quarantined',
    );
    expect((await script('status')).code).toBe(EXIT.unavailable);
    // A slow clock has a negative offset.
    expect((await reportOf('n2')).offsetMs).toBeLessThan(-500);
    expect(await succeed('heal')).toContain('The clock of n2 is still -800 ms off');
    await succeed('skew', 'n2', '0ms');
    await eventually('n2 serves', async () => (await reportOf('n2')).state === 'serving');
  });

  test('a delayed node answers late', async () => {
    await script('delay', 'n3', '150ms');
    const startedMs = performance.now();
    await withClient(endpointOf('n3'), (client) => client.get(Buffer.from('greeting')));
    // Less than the delay, because timers may fire slightly early.
    expect(performance.now() - startedMs).toBeGreaterThan(140);
    await succeed('heal');
  });

  test('a rolling restart replaces every process and loses no data', async () => {
    const before = pids();
    await succeed('restart', '--rolling', '--pause', '0');
    for (const [index, pid] of pids().entries()) expect(pid).not.toBe(before[index]);
    const entry = await withClient(endpointOf('n3'), (client) =>
      client.get(Buffer.from('while-n2-is-paused')),
    );
    expect(Buffer.from(entry.value).toString()).toBe('value');
    await succeed('status');
  });
});

function reportOf(id: string): Promise<NodeStatusReport> {
  return withClient(endpointOf(id), (client) => client.status());
}

/**
 * After a partition, nodes reconnect only after some time. So this repeats a put until it succeeds.
 */
function untilPut(id: string, key: string): Promise<void> {
  return eventually(`a write through ${id} succeeds`, () =>
    put(id, key, 1_000).then(
      () => true,
      () => false,
    ),
  );
}
