// A cluster with TLS and a client with a token, both set up as the manual says.

import { execFile } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { KVCTL, kvctlOk } from '../../support/kvctl.js';
import { ROOT } from '../../support/paths.js';
import { freePorts } from '../../support/ports.js';
import { NodeProcess } from '../../support/process-cluster.js';
import { untilReady } from '../../support/readiness.js';
import { stepsUnder, type Step } from '../kubernetes/page.js';

export const readPage = (path: string): string => readFileSync(join(ROOT, path), 'utf8');

/**
 * Runs a script of bash that may call `kvctl`, and returns its stdout. Throws if a command fails.
 */
export async function runShell(script: string, cwd: string): Promise<string> {
  const kvctl = `kvctl() { '${process.execPath}' '${KVCTL}' "$@"; }`;
  return (await promisify(execFile)('bash', ['-ec', `${kvctl}\n${script}`], { cwd })).stdout;
}

/** Joins the steps into one script, which prints a NUL after the output of each step. */
export function joinSteps(steps: readonly Step[]): string {
  return steps.map(({ command }) => `${command}\nprintf '\\0'\n`).join('');
}

/**
 * Starts a cluster of one node, with the CA folder `prod` in `cwd`. Then runs the manual's commands
 * that create the identity `shop`, and its token in the folder `clients`.
 */
export async function startShopCluster(cwd: string) {
  const endpoint = `127.0.0.1:${(await freePorts(1)).join()}`;
  await kvctlOk(`cert init prod --members n1=${endpoint}`, { cwd });
  const flags = ['--identity', join(cwd, 'prod/n1.pem'), '--data', join(cwd, 'n1')];
  const node = new NodeProcess('n1', endpoint, flags);
  node.clientIdentity = join(cwd, 'prod/admin.pem');
  const stop = async () => void (await node.stop('SIGKILL'));
  node.launch();
  try {
    await untilReady([node]);
    const steps = stepsUnder(readPage('cli/gateway/operations.md'), 'A token for each client');
    const serveAt = steps.findIndex(({ command }) => command.startsWith('kvctl gateway'));
    const script = `${joinSteps(steps.slice(0, serveAt))}printf %s "$TOKEN"`;
    const token = (await runShell(script, cwd)).split('\0').at(-1) ?? '';
    return { node, token, remainingSteps: steps.slice(serveAt), stop };
  } catch (error) {
    await stop();
    throw error;
  }
}
