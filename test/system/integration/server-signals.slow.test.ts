import { spawn, spawnSync } from 'node:child_process';
import { existsSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, onTestFinished, test } from 'vitest';
import { eventually } from '../../support/eventually.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { KVCTL, kvctlOk, startKvctl } from '../../support/kvctl.js';
import { freePorts } from '../../support/ports.js';
import { tempFolder } from '../../support/temp-folder.js';

/** Starts a server with kvctl. It must ignore the three signals, and stop cleanly on SIGTERM. */
async function expectToSurviveSignals(args: string): Promise<void> {
  const { child, output, ended } = startKvctl(args);
  onTestFinished(() => void child.kill('SIGKILL'));
  await eventually('the server has printed its URL', () => output.stdout.endsWith('\n'));
  for (const signal of ['SIGHUP', 'SIGUSR1', 'SIGUSR2'] as const) {
    child.kill(signal);
    await eventually(`${signal} is reported`, () => output.stderr.includes(`${signal}: ignored`));
  }
  const path = args.includes('gateway') ? '/health/ready' : '/';
  expect((await fetch(new URL(path, output.stdout.trim()))).status).toBe(200);
  child.kill('SIGTERM');
  // By default, SIGUSR1 makes Node.js start its debugger.
  expect(await ended).toMatchObject({ code: 0, stderr: expect.not.stringMatching(/debugger/i) });
}

test.each(['gateway --port 0', 'ui'])(
  'kvctl %s ignores SIGHUP, SIGUSR1 and SIGUSR2, as a node does',
  async (command) => {
    await using cluster = await InProcessCluster.start(1, { flags: { replication: 1 } });
    await expectToSurviveSignals(`${command} --endpoints ${cluster.endpoints.join()}`);
  },
);

test("the local cluster's gateway and console ignore SIGHUP, SIGUSR1 and SIGUSR2", async () => {
  const cluster = `dev cluster --state-dir ${tempFolder()}`;
  const [port] = await freePorts(1);
  try {
    await kvctlOk(`${cluster} up --nodes 1 --base-port ${port}`);
    await expectToSurviveSignals(`${cluster} gateway --port 0`);
    await expectToSurviveSignals(`${cluster} ui`);
  } finally {
    await kvctlOk(`${cluster} down`);
  }
});

/** The program `script` runs a command on a terminal of its own. */
const hasScript = spawnSync('script', ['-qec', 'true', '/dev/null']).status === 0;

test.runIf(hasScript)('a gateway ends when its terminal is closed', async () => {
  await using cluster = await InProcessCluster.start(1, { flags: { replication: 1 } });
  const gateway = `'${process.execPath}' '${KVCTL}' gateway --port 0 --endpoints ${cluster.endpoints.join()}`;
  const terminal = spawn('script', ['-qec', `echo $$ >pid; exec ${gateway}`, '/dev/null'], {
    cwd: cluster.folder,
  });
  onTestFinished(() => void terminal.kill('SIGKILL'));
  let screen = '';
  terminal.stdout.on('data', (bytes: Buffer) => (screen += bytes.toString()));
  await eventually('the gateway has started', () => screen.includes('gateway.started'));
  const pid = Number(readFileSync(join(cluster.folder, 'pid'), 'utf8'));
  // A process that has ended has no executable, even before its parent has collected it.
  const isRunning = (): boolean => existsSync(`/proc/${pid}/exe`);
  expect(isRunning()).toBe(true);
  terminal.kill('SIGKILL');
  await eventually('the gateway has ended', () => !isRunning());
});
