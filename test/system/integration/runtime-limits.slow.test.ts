import { fork, spawn } from 'node:child_process';
import { once } from 'node:events';
import { readFileSync, readlinkSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type { Readable } from 'node:stream';
import { getHeapStatistics } from 'node:v8';
import { describe, expect, onTestFinished, test } from 'vitest';
import { eventually } from '../../support/eventually.js';
import { KVCTL } from '../../support/kvctl.js';
import { ProcessCluster, type NodeProcess } from '../../support/process-cluster.js';

const MIB = 1024 * 1024;
/** With `--memory=192MiB`: the old generation, and three semi-spaces. */
const PLANNED_MIB = 1_216 + 3 * 4;
const canLimit = 'execve' in process && getHeapStatistics().heap_size_limit > 1_500 * MIB;

/** Starts the node with a script of `sh`, and returns the limit of its heap in MiB. */
async function heapLimitWith(node: NodeProcess, script: string): Promise<number> {
  await node.stop();
  node.log = '';
  node.launch(script);
  await eventually('it has started', () => node.log.includes('node.started'));
  return ((await node.status()).load?.resources.heapLimitBytes ?? 0) / MIB;
}

describe.runIf(canLimit)('a node that can execute itself again', () => {
  test('limits its heap, and keeps its process id, its command line and a clean log', async () => {
    await using cluster = await ProcessCluster.create(1, ['--memory=192MiB']);
    const node = cluster.node();
    node.program = './kvctl.js';
    expect(await heapLimitWith(node, `cd '${join(KVCTL, '..')}'; exec "$@"`)).toBe(PLANNED_MIB);
    expect(readFileSync(`/proc/${node.pid}/cmdline`, 'utf8')).toBe(
      [process.execPath, './kvctl.js', 'serve', ...node.args, ''].join('\0'),
    );
    expect(readFileSync(`/proc/${node.pid}/environ`, 'utf8')).toContain('MALLOC_ARENA_MAX=');
    const lines = node.log.split('\n').slice(0, -1);
    expect(lines.map((line): unknown => JSON.parse(line))).toContainEqual(
      expect.objectContaining({ event: 'node.started', pid: node.pid }),
    );
    expect(await node.stop()).toBe(0);
  });

  test.each(['', '4>&3'])("keeps its supervisor's pipe %s", async (copy) => {
    await using cluster = await ProcessCluster.create(1, ['--memory=192MiB']);
    const node = cluster.node();
    const pipe = join(cluster.folder, 'pipe');
    await heapLimitWith(node, `mkfifo '${pipe}'; cat '${pipe}' & exec "$@" 3>'${pipe}' ${copy}`);
    expect(readlinkSync(`/proc/${node.pid}/fd/3`)).toBe(pipe);
  });

  test("keeps the operator's flags", async () => {
    await using cluster = await ProcessCluster.create(1, ['--memory=192MiB']);
    const node = cluster.node();
    expect(await heapLimitWith(node, 'NODE_OPTIONS=--max-old-space-size=300 exec "$@"')).toBe(312);
    node.nodeOptions = ['--max-semi-space-size=2'];
    expect(await heapLimitWith(node, 'exec "$@"')).toBe(1_216 + 3 * 2);
  });

  test('gets its threads although a preloaded module uses the pool first', async () => {
    await using cluster = await ProcessCluster.create(1, ['--memory=192MiB']);
    const agent = join(cluster.folder, 'agent.cjs');
    writeFileSync(agent, "require('node:fs').stat('.', () => console.error('agent'));");
    await heapLimitWith(cluster.node(), `NODE_OPTIONS='--require ${agent}' exec "$@"`);
    expect(cluster.node().log).toContain('agent');
    expect(cluster.node().log).not.toContain('node.few-threads');
  });

  test.each([
    ['only once', 'mkfifo pipe; (cat node.toml >pipe; rm pipe) & exec "$@" --config pipe'],
    ['descriptor 3', 'exec "$@" --config /dev/fd/3 3<node.toml'],
    ['descriptor 4', '[ -p up ] || mkfifo up; cat up & exec "$@" --config node.toml 4>up'],
    ['descriptor 9', 'exec "$@" --config node.toml 9<.'],
    [
      'only once',
      'node=$1; shift; [ -p env ] || mkfifo env; echo QUORATE_CONFIG=node.toml >env & exec "$node" --env-file env "$@"',
    ],
    [
      'another script',
      `echo "process.chdir('/'); import('$2')" >start.mjs; node=$1; shift 2; exec "$node" start.mjs "$@" --memory 192MiB`,
    ],
    [
      'preloaded',
      `echo "process.env.NODE_OPTIONS = '$NODE_OPTIONS'" >env.cjs; node=$1; shift; exec "$node" -r ./env.cjs "$@" --memory 192MiB`,
    ],
  ])('starts despite an obstacle (%s), and its advice works', async (why, run) => {
    await using cluster = await ProcessCluster.create(1);
    const node = cluster.node();
    writeFileSync(join(cluster.folder, 'node.toml'), 'memory = "192MiB"');
    const script = `cd '${cluster.folder}'; ${run}`;
    await heapLimitWith(node, script);
    expect(node.log).toContain(why);
    node.env = { NODE_OPTIONS: /Add \\"(.*)\\" to NODE_OPTIONS/.exec(node.log)?.[1] };
    expect(node.env).toEqual({ NODE_OPTIONS: '--max-semi-space-size=4' });
    await heapLimitWith(node, script);
    expect(node.log).not.toContain('NODE_OPTIONS');
  });
});

test('a node keeps the IPC channel of its process manager', async () => {
  await using cluster = await ProcessCluster.create(1);
  const child = fork(KVCTL, ['serve', ...cluster.node().args], { execArgv: [], stdio: 'ignore' });
  onTestFinished(() => void child.kill('SIGKILL'));
  await cluster.ready();
  expect(child.connected).toBe(true);
  child.kill();
  expect(await once(child, 'exit')).toEqual([0, null]);
});

test.each(['exec "$@"', 'exec "$@" 4>&3'])(
  "a node keeps its supervisor's socket: %s",
  async (script) => {
    await using cluster = await ProcessCluster.create(1);
    const command = [process.execPath, KVCTL, 'serve', ...cluster.node().args];
    const child = spawn('sh', ['-c', script, 'sh', ...command], {
      stdio: ['ignore', 'ignore', 'ignore', 'pipe'],
    });
    onTestFinished(() => void child.kill('SIGKILL'));
    const socket = (child.stdio[3] as Readable).resume();
    await cluster.ready();
    expect(socket.readableEnded).toBe(false);
    child.kill();
    expect(await once(child, 'close')).toEqual([0, null]);
  },
);

test('a node with the default memory asks for no setting on any version of Node.js', async () => {
  await using cluster = await ProcessCluster.create(1, ['--memory=1GiB']);
  await heapLimitWith(cluster.node(), 'exec "$@"');
  expect(cluster.node().log).not.toContain('NODE_OPTIONS');
});
