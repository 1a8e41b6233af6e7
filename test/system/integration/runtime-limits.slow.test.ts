// The heap size, the thread pool and the malloc arenas can be set only before Node.js starts. So
// `kvctl serve` executes itself again with these limits, or logs what to set if it cannot. In the
// scripts below, `"$@"` is the node's command line.

import { fork, spawn, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import { constants, readdirSync, readFileSync, readlinkSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type { Readable } from 'node:stream';
import { describe, expect, onTestFinished, test } from 'vitest';
import { hardMemoryLimitBytes, readProcFile } from '../../../src/io/resources.js';
import { eventually } from '../../support/eventually.js';
import { KVCTL, kvctl } from '../../support/kvctl.js';
import { ProcessCluster, type NodeProcess } from '../../support/process-cluster.js';

const MIB = 1024 * 1024;
/** The old generation with `--memory=192MiB`, unless the machine has less. */
const OLD_SPACE_MIB = Math.min(1_216, Math.ceil(hardMemoryLimitBytes() / MIB));
/** The whole heap: the old generation, and three semi-spaces of 4 MiB. */
const PLANNED_HEAP_MIB = OLD_SPACE_MIB + 3 * 4;
const canExecuteAgain = 'execve' in process;
const ALL_LIMITS_ENV = {
  NODE_OPTIONS: `--max-semi-space-size=4 --max-old-space-size=${OLD_SPACE_MIB}`,
  UV_THREADPOOL_SIZE: '16',
  MALLOC_ARENA_MAX: '2',
};
const DYNAMIC_LOADER = /\/\S*\/ld-linux\S*/.exec(readProcFile('maps'))?.[0];

const succeeds = (script: string): boolean => spawnSync('sh', ['-c', script]).status === 0;

/**
 * A soft limit that needs no control group. Only newer versions of Node.js size their heap by it.
 */
const SOFT_LIMIT = 'ulimit -S -d 1000000';
const seesSoftLimit = succeeds(
  `${SOFT_LIMIT}; '${process.execPath}' -e 'process.exit(process.constrainedMemory() - 1024e6 && 1)'`,
);

function preload(cluster: ProcessCluster, code: string): void {
  const file = join(cluster.folder, 'preload.cjs');
  writeFileSync(file, code);
  cluster.node().nodeOptions = ['--require', file];
}

/** Starts the node with a script of `sh`, and returns the limit of its heap in MiB. */
async function heapLimitWith(node: NodeProcess, script: string): Promise<number> {
  await node.stop();
  node.log = '';
  node.launch(script);
  await eventually('the node has started', () => node.log.includes('node.started'));
  return ((await node.status()).load?.resources.heapLimitBytes ?? 0) / MIB;
}

async function expectAllLimits(node: NodeProcess): Promise<void> {
  expect(await heapLimitWith(node, 'exec "$@"')).toBe(PLANNED_HEAP_MIB);
  const read = (name: string): string => readFileSync(`/proc/${node.pid}/${name}`, 'utf8');
  expect(read('environ').split('\0')).toEqual(
    expect.arrayContaining(['MALLOC_ARENA_MAX=2', 'UV_THREADPOOL_SIZE=16']),
  );
  expect(readdirSync(`/proc/${node.pid}/task`).length).toBeGreaterThan(16);
  expect(node.log).not.toMatch(/cannot limit|node.few-threads/);
}

describe.runIf(canExecuteAgain)('a node that can execute itself again', () => {
  test('limits its heap, and keeps its process id, its command line and a clean log', async () => {
    await using cluster = await ProcessCluster.create(1, ['--memory=192MiB']);
    const node = cluster.node();
    node.program = './kvctl.js';
    expect(await heapLimitWith(node, `cd '${join(KVCTL, '..')}'; exec "$@"`)).toBe(
      PLANNED_HEAP_MIB,
    );
    expect(readFileSync(`/proc/${node.pid}/cmdline`, 'utf8')).toBe(
      [process.execPath, './kvctl.js', 'serve', ...node.args, ''].join('\0'),
    );
    expect(readFileSync(`/proc/${node.pid}/environ`, 'utf8')).toContain('MALLOC_ARENA_MAX=');
    // V8 prints a line of text for each flag that it rejects, and carries on.
    const lines = node.log.split('\n').slice(0, -1);
    expect(lines.map((line): unknown => JSON.parse(line))).toContainEqual(
      expect.objectContaining({ event: 'node.started', pid: node.pid }),
    );
    expect(await node.stop()).toBe(0);
  });

  test.runIf(seesSoftLimit)('does not make a soft limit the limit of its heap', async () => {
    await using cluster = await ProcessCluster.create(1, ['--memory=192MiB']);
    expect(await heapLimitWith(cluster.node(), `${SOFT_LIMIT}; exec "$@"`)).toBe(PLANNED_HEAP_MIB);
  });

  test.each(['', '4>&3'])(
    "keeps its supervisor's pipe on descriptor 3, with the further redirection %j",
    async (copy) => {
      await using cluster = await ProcessCluster.create(1, ['--memory=192MiB']);
      const node = cluster.node();
      const pipe = join(cluster.folder, 'pipe');
      await heapLimitWith(node, `mkfifo '${pipe}'; cat '${pipe}' & exec "$@" 3>'${pipe}' ${copy}`);
      expect(readlinkSync(`/proc/${node.pid}/fd/3`)).toBe(pipe);
    },
  );

  test("keeps the operator's flags", async () => {
    await using cluster = await ProcessCluster.create(1, ['--memory=192MiB']);
    const node = cluster.node();
    // The heap is the old generation plus three semi-spaces.
    expect(await heapLimitWith(node, 'NODE_OPTIONS=--max-old-space-size=300 exec "$@"')).toBe(
      300 + 3 * 4,
    );
    node.nodeOptions = ['--max-semi-space-size=2'];
    expect(await heapLimitWith(node, 'exec "$@"')).toBe(OLD_SPACE_MIB + 3 * 2);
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
    // Each row has a part of the logged reason, and a script that prevents a second execution.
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
    ...(DYNAMIC_LOADER === undefined
      ? []
      : [['does not start Node.js', `exec ${DYNAMIC_LOADER} "$@" --config node.toml`]]),
  ])(
    'starts without limits if a second execution is unsafe, logs %j, and gives advice that works',
    async (why, run) => {
      await using cluster = await ProcessCluster.create(1);
      const node = cluster.node();
      writeFileSync(join(cluster.folder, 'node.toml'), 'memory = "192MiB"');
      const script = `cd '${cluster.folder}'; ${run}`;
      await heapLimitWith(node, script);
      expect(node.log).toContain(why);
      node.env = {
        NODE_OPTIONS: /Add \\"(.*)\\" to NODE_OPTIONS/.exec(node.log)?.[1],
        MALLOC_ARENA_MAX: /Set MALLOC_ARENA_MAX=(\d+)/.exec(node.log)?.[1],
      };
      expect(node.env).toEqual({ NODE_OPTIONS: '--max-semi-space-size=4', MALLOC_ARENA_MAX: '2' });
      await heapLimitWith(node, script);
      expect(node.log).not.toContain('cannot limit');
    },
  );

  test.each([
    [
      'empty',
      {
        NODE_OPTIONS: '--max-semi-space-size= --max-old-space-size=0',
        UV_THREADPOOL_SIZE: '',
        MALLOC_ARENA_MAX: '',
      },
    ],
    [
      'in quotes',
      {
        NODE_OPTIONS: `'${ALL_LIMITS_ENV.NODE_OPTIONS}'`,
        UV_THREADPOOL_SIZE: '"16"',
        MALLOC_ARENA_MAX: '"2"',
      },
    ],
    [
      'after a word that ends the options',
      { ...ALL_LIMITS_ENV, NODE_OPTIONS: `word ${ALL_LIMITS_ENV.NODE_OPTIONS}` },
    ],
    ['all set except MALLOC_ARENA_MAX', { ...ALL_LIMITS_ENV, MALLOC_ARENA_MAX: undefined }],
  ])('gets its limits if the variables are %s', async (_, env) => {
    await using cluster = await ProcessCluster.create(1, ['--memory=192MiB']);
    cluster.node().env = env;
    await expectAllLimits(cluster.node());
  });

  test.each([
    [
      'sets the variables too late',
      `Object.assign(process.env, ${JSON.stringify(ALL_LIMITS_ENV)});`,
    ],
    ['clears NODE_OPTIONS', "process.env.NODE_OPTIONS = '';"],
  ])('gets its limits if a preloaded module %s', async (_, code) => {
    await using cluster = await ProcessCluster.create(1, ['--memory=192MiB']);
    preload(cluster, code);
    await expectAllLimits(cluster.node());
  });

  test('starts only once if all its limits are in effect', async () => {
    await using cluster = await ProcessCluster.create(1, ['--memory=192MiB']);
    preload(cluster, "console.error('preloaded');");
    cluster.node().env = ALL_LIMITS_ENV;
    await expectAllLimits(cluster.node());
    expect(cluster.node().log.match(/preloaded/g)).toHaveLength(1);
  });

  test('says if Node.js ignores NODE_OPTIONS in its second start, and its advice works', async () => {
    await using cluster = await ProcessCluster.create(1, ['--memory=192MiB']);
    const node = cluster.node();
    // Node.js ignores all of NODE_OPTIONS after a plain word. That imitates a binary with file
    // capabilities, which always ignores the variable.
    preload(
      cluster,
      `const { execve } = process;
      process.execve = (file, args, env) => execve(file, args, { ...env, NODE_OPTIONS: 'word ' + env.NODE_OPTIONS });`,
    );
    const unlimited = await heapLimitWith(node, 'exec "$@"');
    const flag = /Add \\"(.*)\\" to the arguments of node/.exec(node.log)?.[1] ?? '';
    expect(flag).toBe('--max-semi-space-size=4');
    node.nodeOptions = [...node.nodeOptions, flag];
    expect(await heapLimitWith(node, 'exec "$@"')).toBeLessThan(unlimited);
    expect(node.log).not.toContain('cannot limit');
  });

  test('does not block on the pipe of its log, and leaves it blocking for the next command', async () => {
    await using cluster = await ProcessCluster.create(1);
    preload(cluster, "console.log('preloaded');");
    const { args, nodeOptions: nodeFlags } = cluster.node();
    // Print the flags of the pipe twice: while the node runs, and after it has ended.
    const script = `{
      "$@" & until grep -qs node.started log; do sleep 0.1; done
      grep flags /proc/self/fdinfo/1 >&2; kill $!; wait $!; grep flags /proc/self/fdinfo/1
    } 2>&1 | tee log`;
    const { stdout } = await kvctl(['serve', ...args], { script, nodeFlags, cwd: cluster.folder });
    const isBlocking = Array.from(
      stdout.matchAll(/flags:\s*(\d+)/g),
      ([, flags = '']) => (Number.parseInt(flags, 8) & constants.O_NONBLOCK) === 0,
    );
    expect(isBlocking).toEqual([false, true]);
  });

  const UNSHARE = 'unshare --map-root-user --pid --fork --kill-child';
  // Process 1 ignores signals for which it has no handler. Each row has preloaded code that sends
  // SIGTERM at one point of the start.
  test.runIf(succeeds(`${UNSHARE} true`)).each([
    [
      'its first start loads kvctl',
      "process.on('newListener', (name) => name === 'SIGTERM' && !isSecond && queueMicrotask(terminate));",
    ],
    [
      'it is about to execute itself',
      'const { getReport } = process.report; process.report.getReport = () => (terminate(), getReport());',
    ],
    ['Node.js starts for the second time', 'if (isSecond) terminate();'],
  ])('as process 1, exits on a SIGTERM that comes while %s', async (_, code) => {
    await using cluster = await ProcessCluster.create(1);
    preload(
      cluster,
      `const isSecond = 'KVCTL_EXECUTED' in process.env;
      const terminate = () => process.kill(1, 'SIGTERM');
      if (process.pid === 1) { ${code} }`,
    );
    const node = cluster.node();
    const child = node.launch(`exec ${UNSHARE} "$@"`);
    await eventually(
      'the node has ended or serves',
      () => child.exitCode !== null || node.log.includes('node.started'),
    );
    child.kill('SIGKILL');
    // 143 is the exit code after SIGTERM.
    expect(child.exitCode).toBe(143);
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
  "a node that is started by `%s` keeps its supervisor's socket",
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

test.runIf(seesSoftLimit)(
  'a node that cannot execute itself again says how to free its heap from a soft limit',
  async () => {
    await using cluster = await ProcessCluster.create(1, ['--memory=192MiB']);
    preload(cluster, 'delete process.execve;');
    const node = cluster.node();
    const script = `${SOFT_LIMIT}; exec "$@"`;
    expect(await heapLimitWith(node, script)).toBeLessThan(OLD_SPACE_MIB);
    const [, flags] = /soft memory limit\. Add \\"(.*?)\\"/.exec(node.log) ?? [];
    node.env = { NODE_OPTIONS: flags };
    expect(await heapLimitWith(node, script)).toBe(PLANNED_HEAP_MIB);
    expect(node.log).not.toContain('soft memory limit');
  },
);
