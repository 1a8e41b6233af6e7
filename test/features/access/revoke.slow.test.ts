import { rmSync } from 'node:fs';
import { expect, test } from 'vitest';
import { eventually } from '../../support/eventually.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { kvctl } from '../../support/kvctl.js';

test('revoke warns of an unknown name, but not of a removed member, even after the others have restarted', async () => {
  await using cluster = await InProcessCluster.start(3, { tls: true });
  const run = (words: string) =>
    kvctl(`--identity ${cluster.fileOf('n1')} --timeout 20s ${words}`, {
      endpoints: [cluster.node('n1').endpoint],
    });
  // `cluster abort` changes nothing, but fails until the new cluster accepts membership changes.
  await eventually('members can change', async () => (await run('cluster abort')).code === 0);
  expect((await run('cluster remove n3')).code).toBe(0);
  await cluster.node('n3').stop();
  // Deletes the identity file of n3.
  rmSync(cluster.fileOf('n3'));
  for (const id of ['n1', 'n2']) {
    await cluster.node(id).stop();
    await cluster.node(id).start();
  }
  await eventually('the cluster serves', async () => (await run('put a 1')).code === 0);

  expect(await run('revoke n3')).toMatchObject({
    code: 0,
    stderr: expect.not.stringContaining('warning'),
  });
  // A typo for n3.
  expect((await run('revoke n33')).stderr).toContain('check the name');
});
