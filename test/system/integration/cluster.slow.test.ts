// Tests the local cluster's command line (`npm run cluster`). `script` runs it, and `succeed` also
// requires exit code 0.
//
// It exits with 1 for a failure, 2 for wrong usage, and 5 if a node or the cluster is not running.
// `put(node, key)` writes a key through that node. `adviceIn` extracts the part of a message that a
// pattern matches.

import { execSync, spawn } from 'node:child_process';
import { existsSync, mkdirSync, readFileSync, renameSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:net';
import { join } from 'node:path';
import { afterAll, beforeEach, describe, expect, test } from 'vitest';
import { listNodeSpecs } from '../../../cluster/state/layout.js';
import { inspectProcess } from '../../../cluster/state/own-process.js';
import { readState } from '../../../cluster/state/state.js';
import { kvctl } from '../../support/kvctl.js';
import { adviceIn } from '../../features/advice/operator.js';
import {
  cleanUp,
  endpointOf,
  folder,
  layout,
  pids,
  put,
  script,
  statusOf,
  succeed,
  withClient,
} from './cluster-script.js';

afterAll(cleanUp);

const up = () => succeed('up', '--base-port', String(layout.basePort));

const isStored = (key: string) =>
  withClient(endpointOf('n1'), async (client) => (await client.get(Buffer.from(key))).found);

describe('the cluster script, without a cluster', () => {
  beforeEach(() => script('wipe', '--yes'));

  test('up starts three nodes that serve, and prints their addresses', async () => {
    const stdout = await up();
    for (const { endpoint } of listNodeSpecs(layout)) expect(stdout).toContain(endpoint);
    expect(stdout).toContain('npx kvctl put greeting hello');
    await put('n1', 'greeting');
  });

  test('if a node ends while it starts, the error shows the end of its log', async () => {
    mkdirSync(folder, { recursive: true });
    writeFileSync(join(folder, 'n1'), 'a file where its data folder belongs');
    const args = ['up', '--nodes', '1', '--base-port', String(layout.basePort)];
    const { code, stderr } = await script(...args);
    expect(code).toBe(1);
    expect(stderr).toContain('n1 exited during startup (exit code');
    expect(stderr).toContain(join(folder, 'n1'));
    await script('wipe', '--yes');
  });
});

describe('the cluster script, with three nodes that serve', () => {
  beforeEach(up);

  test('a second up changes nothing', async () => {
    const before = pids();
    expect(await succeed('up')).toContain('Already running.');
    expect(pids()).toEqual(before);
  });

  test('status shows every node, and exits with 0 if all serve', async () => {
    const stdout = await succeed('status');
    expect(stdout.match(/^n\d +serving /gm)).toHaveLength(3);
    expect(await statusOf('n2')).toMatchObject({ healthy: true, peers: [{}, {}] });
  });

  test('doctor names --unsafe-faults in one note, and not as a finding', async () => {
    const { stdout } = await kvctl('doctor -o json', { endpoints: [endpointOf('n1')] });
    // A loaded machine gives findings of its own, so the exit code says nothing here.
    expect(JSON.parse(stdout)).toMatchObject({
      findings: expect.not.arrayContaining([expect.objectContaining({ trouble: 'unsafe-faults' })]),
      notes: [expect.stringContaining('--unsafe-faults')],
    });
  });

  test('env prints the endpoints of the cluster', async () => {
    const stdout = await succeed('env');
    const endpoints = listNodeSpecs(layout).map(({ endpoint }) => endpoint);
    expect(stdout).toBe(`export KVCTL_ENDPOINTS=${endpoints.join(',')}\n`);
  });

  test('another number of nodes is refused, and so is an unknown node', async () => {
    const before = pids();
    expect(await script('up', '--nodes', '5')).toMatchObject({
      code: 1,
      stderr: expect.stringContaining('wipe'),
    });
    expect(await script('kill', 'n7')).toMatchObject({
      code: 2,
      stderr: 'There is no node "n7": this cluster has n1, n2, n3.\n',
    });
    expect(pids()).toEqual(before);
  });

  test('kill ends one node, the others keep serving, and start brings it back', async () => {
    expect(await succeed('kill', 'n2')).toBe('n2 killed.\n');
    expect((await script('status')).code).toBe(5);
    expect(await statusOf('n2')).toMatchObject({ process: 'killed', healthy: false });
    await put('n1', 'while-n2-is-dead');
    await succeed('start', 'n2');
    expect(await statusOf('n2')).toMatchObject({ process: 'running', healthy: true });
  });

  test('logs shows the lines of all nodes, oldest first', async () => {
    const stdout = await succeed('logs', '-n', '100000');
    const lines = stdout.split('\n').filter((line) => /^\d\d:/.test(line));
    for (const id of ['n1', 'n2', 'n3']) {
      expect(lines).toContainEqual(expect.stringMatching(`Z ${id} info {2}node ${id} serves`));
    }
    expect((await succeed('logs', '-n', '1', 'n2')).trimEnd().split('\n')).toHaveLength(1);
  });

  test('down ends every process and keeps the data; up brings it back', async () => {
    await put('n1', 'greeting');
    const before = pids();
    await succeed('down');
    for (const pid of before) expect(isAlive(pid ?? 0)).toBe(false);
    await succeed('down');
    // Without a command, the script runs `up`.
    await succeed();
    const entry = await withClient(endpointOf('n1'), (client) =>
      client.get(Buffer.from('greeting')),
    );
    expect(entry.found).toBe(true);
  });

  test('a process that has reused the process id of a node gets no signal', async () => {
    await succeed('down');
    const bystander = spawn(process.execPath, ['-e', 'setInterval(() => {}, 1000)']);
    try {
      const pid = bystander.pid ?? 0;
      const startTime = inspectProcess(pid)?.startTime ?? '';
      const state = readState(folder);
      // Record the bystander as n2's process. Only the token shows that it is not.
      const nodes = { n2: { process: { pid, startTime, token: 'forged' }, ended: null } };
      writeFileSync(join(folder, 'cluster.json'), JSON.stringify({ ...state, nodes }));
      expect(await statusOf('n2')).toMatchObject({ process: 'died' });
      expect(await succeed('kill', 'n2')).toBe('n2 is not running.\n');
      await succeed('down');
      expect(bystander.exitCode ?? bystander.signalCode).toBeNull();
    } finally {
      bystander.kill('SIGKILL');
    }
  });

  test('if a port is in use, the error names it, and no node is started', async () => {
    await succeed('down');
    const other = createServer().listen(layout.basePort + 1, '127.0.0.1');
    try {
      const { code, stderr } = await script('up');
      expect(code).toBe(1);
      expect(stderr).toContain(
        `Port ${layout.basePort + 1} of 127.0.0.1, which n2 needs, is in use`,
      );
      expect(await statusOf('n1')).toMatchObject({ pid: null });
    } finally {
      other.close();
    }
  });

  test('the advice for a damaged state file keeps the data, and other files in the folder', async () => {
    await put('n1', 'kept');
    writeFileSync(join(folder, 'mine.txt'), 'mine');
    const running = pids();
    const file = join(folder, 'cluster.json');
    const intact = readFileSync(file);
    writeFileSync(file, '{');
    const { stderr } = await script('status');
    writeFileSync(file, intact);

    expect(stderr).toMatch(/move that file away, and run `up`/);
    const listed = execSync(adviceIn(stderr, /`(ps .*?)`/), { encoding: 'utf8' });
    const nodes = listed.match(/^ *\d+(?= .*kvctl\.js serve)/gm)?.map(Number);
    expect(new Set(nodes)).toEqual(new Set(running));
    await succeed('down');
    renameSync(file, `${file}.damaged`);
    await up();
    expect(await isStored('kept')).toBe(true);
    expect(readFileSync(join(folder, 'mine.txt'), 'utf8')).toBe('mine');
  });

  test('when up refuses another number of nodes, the wipe that it advises names this folder', async () => {
    await put('n1', 'wiped');
    const { stderr } = await script('up', '--nodes', '5');
    const words = adviceIn(stderr, /Delete it first \(`npm run cluster -- (.*?)`/).split(' ');
    expect(words).toEqual(['--state-dir', folder, 'wipe']);
    await succeed('wipe', adviceIn((await script('wipe')).stderr, /add (--yes)/));
    await up();
    expect(await isStored('wiped')).toBe(false);
  });

  test('wipe asks first, and then deletes only files of the cluster', async () => {
    writeFileSync(join(folder, 'mine.txt'), 'mine');
    expect(await script('wipe')).toMatchObject({ code: 2 });
    expect(existsSync(join(folder, 'n1'))).toBe(true);
    await succeed('wipe', '--yes');
    expect(existsSync(join(folder, 'n1'))).toBe(false);
    expect(existsSync(join(folder, 'n1.log'))).toBe(false);
    expect(readFileSync(join(folder, 'mine.txt'), 'utf8')).toBe('mine');
    expect(await script('status')).toMatchObject({ code: 5 });
  });
});

/** Zombies count as ended, because in a container there may be no process that removes them. */
function isAlive(pid: number): boolean {
  const seen = inspectProcess(pid);
  return seen !== undefined && seen.condition !== 'zombie';
}
