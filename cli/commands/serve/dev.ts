// `kvctl dev` runs a single local node without any configuration. `kvctl dev cluster` passes its
// arguments to cluster/main.js, which manages a local cluster of several nodes.

import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { constants, tmpdir } from 'node:os';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { usageError } from '../../output/failure.js';
import { note } from '../../output/output.js';
import { OrphanGuard } from '../../process/orphan-guard.js';
import { ignoreServerSignals } from '../../process/server-signals.js';
import { loadConfig } from './config.js';
import { serve } from './serve.js';
import { KvCommand } from '../../options/kv-command.js';
import { LOCAL_KVCTL } from '../../output/launcher.js';

const DEFAULT_PORT = 7101;
/** How long the cluster script may take to clean up if this process is killed. */
const CLEANUP_GRACE_MS = 30_000;

interface DevOptions {
  readonly port: number;
  readonly data?: string;
  readonly keyGroups?: true;
}

export function devCommand(): KvCommand {
  const cluster = new KvCommand(
    'cluster',
    'run a local cluster in the background, with fault injection',
  )
    .argument('[command...]', 'see kvctl dev cluster --help')
    .helpOption(false)
    .allowUnknownOption()
    .action(() => {
      const index = process.argv.indexOf('cluster');
      if (process.argv.slice(0, index).includes('--key-groups'))
        throw usageError('--key-groups must come last, as in kvctl dev cluster up --key-groups');
      return runCluster(process.argv.slice(index + 1));
    });
  return new KvCommand('dev', 'run a single development node on 127.0.0.1 until Ctrl-C')
    .count('--port <port>', 'port to listen on', 0, 65_535, DEFAULT_PORT)
    .option(
      '--data <folder>',
      'keep data in this folder (default: a temporary folder, deleted on exit)',
    )
    .option('--key-groups', 'store keys with the same {name} together, as with kvctl serve')
    .details(
      `
Examples:
  kvctl dev
  kvctl dev --data .quorate/dev
  kvctl dev --key-groups
  kvctl dev cluster            three nodes
  kvctl dev cluster kill n2`,
    )
    .addCommand(cluster)
    .action(runDevNode);
}

async function runDevNode(options: DevOptions): Promise<void> {
  // Port 0 is rejected here and not by the option's parser, because that parser also sees the
  // `--port` of `kvctl dev cluster gateway`.
  if (options.port === 0) throw usageError('--port: a node needs a port from 1 to 65535');
  const data = options.data ?? mkdtempSync(join(tmpdir(), 'quorate-dev-'));
  const endpoint = `127.0.0.1:${options.port}`;
  const flags = {
    cluster: 'dev',
    node: 'n1',
    members: `n1=${endpoint}`,
    replication: 1,
    data,
    'key-groups': options.keyGroups,
  };
  const endpointsFlag = options.port === DEFAULT_PORT ? '' : ` --endpoints ${endpoint}`;
  if (options.data === undefined)
    note('The data is deleted on exit. Use --data FOLDER to keep it.');
  note(`Try: ${LOCAL_KVCTL} put greeting hello${endpointsFlag}`);
  try {
    // The environment may describe a real node, which this one must not become.
    const config = loadConfig({ flags, environment: {}, file: undefined, isTerminal: true });
    await serve({ ...config, isDevelopment: true });
  } finally {
    if (options.data === undefined) rmSync(data, { recursive: true, force: true });
  }
}

async function runCluster(args: readonly string[]): Promise<void> {
  const main = fileURLToPath(new URL('../../../cluster/main.js', import.meta.url));
  const env = { ...process.env, KVCTL_CLUSTER_SCRIPT: `${LOCAL_KVCTL} dev cluster` };
  process.on('SIGTERM', (signal) => child.kill(signal));
  // A terminal already sends Ctrl-C to both processes, and forwarding a second one would cut the
  // child's cleanup short.
  process.on('SIGINT', (signal) => process.stdin.isTTY || child.kill(signal));
  if (args.includes('gateway') || args.includes('ui'))
    ignoreServerSignals((signal) => child.kill(signal));
  // The guard is a watchdog process, which terminates the child if this process is killed.
  const guard = new OrphanGuard(CLEANUP_GRACE_MS);
  const child = spawn(process.execPath, [main, ...args], { stdio: 'inherit', env });
  if (child.pid !== undefined) guard.add(child.pid);
  const [code, signal] = (await once(child, 'exit')) as [number | null, NodeJS.Signals];
  if (child.pid !== undefined) guard.delete(child.pid);
  // As in a shell, a child that was killed by signal N gives the exit code 128 + N.
  process.exitCode = code ?? 128 + constants.signals[signal];
}
