// Tests `kvctl serve` as a process. In the launch scripts, `"$@"` is the node's command line.

import { existsSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, onTestFinished, test } from 'vitest';
import { connect } from '../../../src/index.js';
import { MAX_RECORD_BYTES } from '../../../src/replica/cache/record-ring.js';
import { memoryLimitBytes } from '../../../src/io/resources.js';
import { eventually } from '../../support/eventually.js';
import { freePorts } from '../../support/ports.js';
import { NodeProcess, ProcessCluster } from '../../support/process-cluster.js';
import { tempFolder } from '../../support/temp-folder.js';

test('a node that waits for its seeds responds to health checks, warns of odd settings, and stops on SIGTERM', async () => {
  const data = tempFolder();
  const [own, seed, metrics] = (await freePorts(3)).map((port) => `127.0.0.1:${port}`);
  const args = `--node n4 --listen ${own} --seeds ${seed} --metrics-port ${metrics}`.split(' ');
  const node = new NodeProcess('n4', `${own}`, [...args, '--data', data]);
  onTestFinished(async () => {
    await node.stop('SIGKILL');
  });
  // Three odd settings: one that --data overrides, a misspelled one, and a lot of memory.
  node.launch('QUORATE_DATA=elsewhere QUORATE_SEED=x QUORATE_MEMORY=64GiB exec "$@"');
  await eventually('the node looks for its seeds', () => node.log.includes('members.seeking'));

  expect((await fetch(`http://${metrics}/health/live`)).status).toBe(200);
  const ready = await fetch(`http://${metrics}/health/ready`);
  expect([ready.status, await ready.text()]).toEqual([503, expect.stringContaining(`${seed}`)]);
  expect(await node.stop()).toBe(0);
  expect(node.log).toContain('node.stopped');
  expect(node.log).toContain(`the data folder is ${data}`);
  expect(node.log).toContain('may use up to 64.0 GiB of memory');
  // The node gives this advice only on a machine with less than those 64 GiB.
  expect(node.log.includes('Lower --memory')).toBe(memoryLimitBytes() < 2 ** 36);
  expect(node.log).toContain('--data overrides QUORATE_DATA');
  expect(node.log).toContain('QUORATE_SEED is not a known setting');
});

test('if the metrics port is in use, a node says so, unless its folder is locked too', async () => {
  const [port] = await freePorts(1);
  await using cluster = await ProcessCluster.start(1, ['--metrics-port', `${port}`]);
  const startOn = async (dataFolder: string) => {
    const args = `--node n1 --members ${cluster.members} --metrics-port ${port}`.split(' ');
    const node = new NodeProcess('n1', '', [...args, '--data', join(cluster.folder, dataFolder)]);
    node.launch();
    await eventually('the node says why it ends', () => node.log.includes('error'));
    return [await node.ended(), node.log];
  };
  // The running node holds the metrics port, and the lock of the folder `n1`.
  expect(await startOn('n1')).toEqual([1, expect.stringContaining('LOCKED')]);
  expect(await startOn('other')).toEqual([1, expect.stringContaining('metrics-port: ')]);
  expect(existsSync(join(cluster.folder, 'other'))).toBe(false);
});

// Only a full garbage collection frees a closed LevelDB cursor. With the initial heap of 1 GiB
// below, V8 would not start such a collection by itself.
test('a node starts a full garbage collection after it has closed many cursors', async () => {
  await using cluster = await ProcessCluster.start(1);
  const node = cluster.node('n1');
  await node.stop();
  node.launch('node=$1; shift; exec "$node" --initial-old-space-size=1024 --trace-gc "$@" >&2');
  await cluster.ready();
  await using kv = await connect({ endpoints: cluster.endpoints, timeoutMs: 30_000 });
  // A node would answer the scans from memory if the value were small enough for its cache.
  await kv.put('key', 'v'.repeat(MAX_RECORD_BYTES));
  node.log = '';
  // Makes 3,200 scans, each of a different range.
  for (let round = 0; round < 100; round++) {
    const ranges = Array.from({ length: 32 }, (_, at) => ({ gte: `${round} ${at}` }));
    await Promise.all(ranges.map((range) => kv.scan(range)[Symbol.asyncIterator]().next()));
  }
  await eventually('a full collection', () => /Mark-(Compact|sweep)/.test(node.log));
});

test('a node frees the buffers of 16 KiB values with hardly any full garbage collection', async () => {
  await using cluster = await ProcessCluster.create(1);
  const node = cluster.node('n1');
  node.script = 'node=$1; shift; exec "$node" --trace-gc "$@" >&2';
  await cluster.launch();
  await using kv = await connect({ endpoints: cluster.endpoints, timeoutMs: 30_000 });
  await kv.put('key', 'v'.repeat(16 * 1024));
  node.log = '';
  // These gets return 400 MiB, for which an untuned V8 makes more than ten full collections.
  for (let round = 0; round < 400; round++)
    await Promise.all(Array.from({ length: 64 }, () => kv.get('key')));
  expect(node.log).toContain('Scavenge');
  expect(node.log.match(/Mark-(Compact|sweep)/g)?.length ?? 0).toBeLessThan(4);
});

test('a node says if a preloaded module has left it few threads, and its advice works', async () => {
  await using cluster = await ProcessCluster.create(1, ['--memory=192MiB']);
  const node = cluster.node();
  const agent = join(cluster.folder, 'agent.cjs');
  // The call of `stat` starts libuv's thread pool before the node can set its size. Without
  // `execve`, as on Node.js 20, the node cannot correct that by executing itself again.
  writeFileSync(agent, "delete process.execve; require('node:fs').stat('.', () => {});");
  const startWith = async (environment: string): Promise<string> => {
    node.log = '';
    node.launch(`exec env ${environment} NODE_OPTIONS='--require ${agent}' "$@"`);
    await eventually('the node has started', () => node.log.includes('node.started'));
    await node.stop();
    return node.log;
  };
  expect(await startWith('-u UV_THREADPOOL_SIZE')).toMatch(/has 4 threads.*UV_THREADPOOL_SIZE=16/);
  expect(await startWith('UV_THREADPOOL_SIZE=')).toMatch(/has 1 thread.*UV_THREADPOOL_SIZE=16/);
  expect(await startWith('UV_THREADPOOL_SIZE=16')).not.toContain('node.few-threads');
});
