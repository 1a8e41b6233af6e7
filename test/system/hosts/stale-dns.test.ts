// A `Network` is a set of hosts in Linux namespaces, whose router injects the faults.
// `network.name(name, hosts)` sets what a DNS name resolves to. `program.says(text)` waits for that
// output, and `program.result()` returns the output, or throws if the program fails.
import { expect, test } from 'vitest';
import { eventually } from '../../support/eventually.js';
import { KVCTL } from '../../support/kvctl.js';
import { startNodes } from './cluster.js';
import { Network } from './network.js';

/** The command that Kubernetes runs before it stops a pod. */
const PRE_STOP_HOOK = [process.execPath, KVCTL, 'cluster', 'prepare-stop', '127.0.0.1:7101'];

test('while DNS has the wrong address of a restarted node, it is not ready and no other may stop', async () => {
  await using network = await Network.create();
  const [n1, n2] = await startNodes(network);
  // The name n1 now resolves to a host on which no node runs.
  await network.name('n1', [await network.add('previous')]);
  await n1.stop();
  await n1.start().says('node.started');
  await eventually('n1 waits for its peers', async () => {
    const reason = await n1.host.sh('curl --silent http://localhost:9101/health/ready');
    return reason.startsWith('starting: n2 and n3 cannot reach this node');
  });
  // The hook also waits whenever a node has only just started. `ok-to-stop` does not, so its
  // refusal shows that n1 is unreachable.
  const check = n2.host.startKvctl('cluster', 'ok-to-stop', 'n2');
  await expect(check.result()).rejects.toThrow('QUORUM would fail');
  const waiting = await n2.host.start(PRE_STOP_HOOK).says('waiting: QUORUM would fail');

  await network.name('n1', [n1.host]);
  await n1.ready();
  expect(await waiting.result()).toContain('n2 can be stopped');
});

test.each([4, 6] as const)(
  'on IPv%i, all nodes can stop after their names were deleted',
  async (family) => {
    await using network = await Network.create(family);
    const nodes = await startNodes(network);
    for (const { id } of nodes) await network.name(id, []);
    await Promise.all(
      nodes.map(async (node) => {
        expect(await node.host.start([...PRE_STOP_HOOK, '--wait', '1m']).result()).toContain(
          'can be stopped',
        );
        await node.stop();
        await network.cut(node.host);
      }),
    );
  },
);
