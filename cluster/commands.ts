// The command line of the local cluster script (`npm run cluster`), which runs a development
// cluster as processes on this machine and injects faults into it.

import { relative, resolve } from 'node:path';
import { createInterface } from 'node:readline/promises';
import { Command, Option, type OptionValues } from 'commander';
import { EXIT } from '../cli/output/failure.js';
import { checkPathArguments } from '../cli/options/path-arguments.js';
import { refuseRepeatedOptions } from '../cli/options/repetition.js';
import { LOCAL_KVCTL } from '../cli/output/launcher.js';
import { writeData } from '../cli/output/output.js';
import { countArgument } from '../cli/options/settings.js';
import type { ConsoleFlags } from '../cli/ui/start-console.js';
import {
  gatewayInsecureOption,
  gatewayPortOption,
  runGateway,
} from '../cli/commands/gateway/gateway.js';
import { buildKvctlSettings } from './node-view.js';
import { withConsoleOptions } from '../cli/commands/diagnose/ui.js';
import { runPartitionDemo } from './demo/demo.js';
import { parseDelayMs, parseSkewMs } from './faults.js';
import { runGrowthDemo } from './demo/growth-demo.js';
import {
  DEFAULT_LAYOUT,
  endpointsOf,
  identitiesFolder,
  identityFile,
  MAX_NODES,
  listNodeSpecs,
  REGIONS,
  type LocalLayout,
} from './state/layout.js';
import {
  down,
  kill,
  pause,
  restart,
  resume,
  start,
  up,
  wipe,
  restartRolling,
} from './lifecycle.js';
import { showLogs, type LogOptions } from './log-reader.js';
import { addCells, addNodes, removeCells, removeNodes, replaceNodes } from './members.js';
import { delay, heal, partition, skew } from './network.js';
import { Problem } from './problem.js';
import { withStateLock } from './state/state-lock.js';
import { readState, type ClusterState } from './state/state.js';
import { showStatus, watchStatus } from './status.js';
import { requireState, SCRIPT, type ClusterContext } from './state/context.js';

type NodesAction = (
  context: ClusterContext,
  ids: readonly string[],
  flags: OptionValues,
) => Promise<void> | void;

interface UpOptions {
  readonly nodes?: number;
  readonly regions?: number;
  readonly basePort?: number;
  readonly cells?: true;
  readonly keyGroups?: true;
  readonly secure?: true;
}

const DEFAULT_STATE_FOLDER = '.quorate';
const EXAMPLES = `
The default command is up. Examples:
  ${SCRIPT} up                       three nodes on 127.0.0.1:7101 to 7103
  ${SCRIPT} ui                       watch it in a browser and inject faults
  ${SCRIPT} demo                     see what happens in a network partition
  ${SCRIPT} kill n2                  simulate a crash of n2
  ${SCRIPT} partition n1 --one-way   n1 receives nothing from the others
  ${SCRIPT} up --regions 2           three nodes in the east, and three in the west
  ${SCRIPT} partition west           cut that region off
  ${SCRIPT} logs -f n2
  ${SCRIPT} wipe`;

/**
 * Defines the command line. Actions throw `KvError` or `Problem` (an error that the user can fix),
 * or set the exit code.
 */
export function createClusterProgram(): Command {
  const program = new Command(SCRIPT)
    .description('run a local cluster, with fault injection')
    .option('--state-dir <folder>', 'folder for data, logs and state', DEFAULT_STATE_FOLDER)
    .hook('preAction', refuseWindows)
    .hook('preAction', checkPathArguments)
    .addHelpText('after', EXAMPLES)
    .exitOverride();
  addLifecycleCommands(program);
  addInspectionCommands(program);
  addFaultCommands(program);
  return refuseRepeatedOptions(program);
}

/** Prepends `up` to the arguments if they name no command. */
export function withDefaultCommand(program: Command, args: readonly string[]): readonly string[] {
  const names = new Set([...program.commands.map((command) => command.name()), 'help']);
  const isHelp = args.some((arg) => arg === '-h' || arg === '--help');
  const startsWithCommand = args[0] !== undefined && !args[0].startsWith('-');
  return isHelp || startsWithCommand || args.some((arg) => names.has(arg)) ? args : ['up', ...args];
}

function defineCommand(program: Command, name: string, description: string): Command {
  return program.command(name).description(description);
}

function addLifecycleCommands(program: Command): void {
  const defineNodesCommand = (name: string, description: string, action: NodesAction) =>
    defineCommand(program, name, description)
      .argument('<nodes...>', 'node ids such as n2, or a region such as west')
      .action((ids: string[], flags: OptionValues) =>
        withLockedCluster(program, async (context) => action(context, ids, flags)),
      );
  defineCommand(program, 'up', 'start all nodes that are not running, and wait until all are ready')
    .option(
      '--nodes <n>',
      `number of nodes, 1 to ${MAX_NODES} (default: 3)`,
      countArgument(1, MAX_NODES),
    )
    .addOption(
      new Option(
        '--regions <n>',
        `2 or 3 regions (${REGIONS.join(', ')}), each with three nodes and three replicas`,
      )
        .argParser(countArgument(2, REGIONS.length))
        .conflicts('nodes'),
    )
    .option(
      '--base-port <port>',
      `port of n1; n2 uses the next port, and so on (default: ${DEFAULT_LAYOUT.basePort})`,
      // Ports below 1,024 are privileged, and the last node's port must not exceed 65,535.
      countArgument(1_024, 65_536 - MAX_NODES),
    )
    .addOption(
      new Option('--cells', 'form cells of three nodes (default: 6 nodes)').conflicts('regions'),
    )
    .option('--key-groups', 'store keys with the same text in braces on the same nodes')
    .option('--secure', 'enable TLS, and create node and admin identities')
    .action(async (options: UpOptions) => {
      const context = createContext(program);
      const requested: Partial<LocalLayout> = {
        ...(options.nodes !== undefined && { nodeCount: options.nodes }),
        ...(options.regions !== undefined && { regions: options.regions }),
        ...(options.basePort !== undefined && { basePort: options.basePort }),
        ...(options.cells && { cells: true }),
        ...(options.keyGroups && { keyGroups: true }),
        ...(options.secure && { identities: identitiesFolder(context.stateFolder) }),
      };
      const state = await withStateLock(context.stateFolder, () => up(context, requested));
      context.print(formatUpSummary(context, state));
    });
  defineCommand(program, 'down', 'stop all nodes and keep their data').action(() =>
    withLockedClusterIfExists(createContext(program), down),
  );
  defineCommand(program, 'restart', 'stop nodes and start them again')
    .argument('[nodes...]', 'node ids, such as n2 (default: all)')
    .option('--rolling', 'restart one node at a time, so that the cluster stays available')
    .option(
      '--pause <seconds>',
      'with --rolling: time to wait between nodes',
      (text) => countArgument(0, 3_600)(text.replace(/s$/, '')),
      /* default */ 10,
    )
    .action(async (ids: string[], options: { rolling?: true; pause: number }) => {
      await withLockedCluster(program, (context) =>
        options.rolling
          ? restartRolling(context, ids, options.pause * 1_000)
          : restart(context, ids),
      );
    });
  defineCommand(program, 'add', 'start new nodes and add them to the cluster')
    .argument(
      '[count]',
      'number of nodes to add (default: 1; with --cells, as many as make whole cells)',
      countArgument(1, MAX_NODES - 1),
    )
    .option('--cells', 'add them as whole cells, or fill a cell that lacks members')
    .action((count: number | undefined, { cells }: { cells?: true }) =>
      withLockedCluster(program, (context) =>
        cells ? addCells(context, count) : addNodes(context, count ?? 1),
      ),
    );
  defineNodesCommand(
    'remove',
    'remove nodes from the cluster and delete their data',
    (context, ids, { cell }) => (cell ? removeCells : removeNodes)(context, ids),
  ).option('--cell', "remove each node's whole cell");
  defineNodesCommand('replace', 'replace each node with a new one', replaceNodes);
  defineNodesCommand('kill', 'crash nodes (SIGKILL)', kill);
  defineNodesCommand('start', 'start nodes that are not running', start);
  defineNodesCommand('pause', 'freeze nodes (SIGSTOP)', pause);
  defineNodesCommand('resume', 'resume paused nodes (SIGCONT)', resume);
  defineCommand(program, 'wipe', 'stop all nodes and delete their data, logs and state')
    .option('-y, --yes', 'skip the confirmation prompt')
    .action(async (options: { yes?: true }) => {
      const context = createContext(program);
      if (options.yes !== true && readState(context.stateFolder) !== undefined)
        await confirmWipe(context);
      await withLockedClusterIfExists(context, wipe);
    });
}

function addInspectionCommands(program: Command): void {
  defineCommand(program, 'status', 'show node status; exit with 5 unless all are serving')
    .option('-w, --watch', 'refresh every second, until interrupted')
    .addOption(
      new Option('-o, --output <format>', 'output format')
        .choices(['table', 'json'])
        .default('table'),
    )
    .action(async (options: { watch?: true; output: 'table' | 'json' }) => {
      const context = createContext(program);
      // `watchStatus` never returns.
      if (options.watch === true) await watchStatus(context);
      if (!(await showStatus(context, options.output))) process.exitCode = EXIT.unavailable;
    });
  defineCommand(program, 'logs', 'show node logs, merged in time order')
    .argument('[nodes...]', 'node ids, such as n2 (default: all)')
    .option('-f, --follow', 'keep printing new lines, until interrupted')
    .option(
      '-n, --lines <n>',
      'number of recent lines to show',
      countArgument(0, 1_000_000),
      /* default */ 200,
    )
    .action((ids: string[], options: LogOptions) => showLogs(createContext(program), ids, options));
  withConsoleOptions(program.command('ui'))
    .description('serve the web console, with fault injection')
    .action(async (flags: ConsoleFlags) => {
      const { serveLocalConsole } = await import('./ui.js');
      await serveLocalConsole(createContext(program), flags);
    });
  program
    .command('gateway')
    .description('serve the HTTP API on 127.0.0.1 until Ctrl-C')
    .addOption(gatewayPortOption())
    .addOption(gatewayInsecureOption())
    .action((flags: { port: number; insecure?: true }) =>
      runGateway(buildKvctlSettings(requireState(createContext(program))), flags),
    );
  defineCommand(program, 'demo', 'isolate a node during writes, then watch it catch up')
    .option('--growth', 'instead, grow from one node to five and shrink back, under load')
    .action(async ({ growth }: { growth?: true }) => {
      const context = createContext(program);
      await (growth
        ? runGrowthDemo(context)
        : withStateLock(context.stateFolder, () => runPartitionDemo(context)));
    });
  // `npm run -s` keeps npm's own output out of the text that the shell evaluates.
  const usage = `eval "$(${SCRIPT.replace('run', 'run -s')} env)"`;
  const description = `print the variables that point kvctl at this cluster: ${usage}`;
  defineCommand(program, 'env', description).action(async () => {
    const state = requireState(createContext(program));
    await writeData(`export KVCTL_ENDPOINTS=${endpointsOf(state).join()}\n`);
    // Escapes single quotes for the shell.
    const escapedIdentityPath = identityFile(state, 'admin')?.replaceAll("'", String.raw`'\''`);
    if (escapedIdentityPath !== undefined)
      await writeData(`export QUORATE_IDENTITY='${escapedIdentityPath}'\n`);
  });
}

function addFaultCommands(program: Command): void {
  defineCommand(program, 'partition', 'isolate nodes from the others; clients can still reach them')
    .argument('<nodes...>', 'node ids such as n1, or a region such as west')
    .option('--from <nodes>', 'disconnect them only from these nodes, for example n2,n3', (text) =>
      text.split(','),
    )
    .option('--one-way', 'block only the traffic to these nodes; they can still send')
    .action((ids: string[], options) =>
      withLockedCluster(program, (context) => partition(context, ids, options)),
    );
  defineCommand(
    program,
    'heal',
    'remove all network partitions and delays, but not clock skew',
  ).action(() => withLockedCluster(program, heal));
  defineCommand(program, 'skew', "offset a node's clock")
    .argument('<node>', 'node id, such as n2')
    .argument('<by>', 'clock offset, such as +800ms or -2s; 0ms removes it')
    // Otherwise commander would take -2s for an option.
    .allowUnknownOption()
    .action(async (id: string, by: string) => {
      const skewMs = parseSkewMs(by);
      await withLockedCluster(program, (context) => skew(context, id, skewMs));
    });
  defineCommand(program, 'delay', 'add network latency to a node')
    .argument('<node>', 'node id, such as n2')
    .argument('<by>', 'added latency, such as 50ms; 0ms removes it')
    .action(async (id: string, by: string) => {
      const delayMs = parseDelayMs(by);
      await withLockedCluster(program, (context) => delay(context, id, delayMs));
    });
}

function createContext(command: Command): ClusterContext {
  const folder = command.optsWithGlobals<{ stateDir: string }>().stateDir;
  const stateFolder = resolve(folder);
  const relativePath = relative(process.cwd(), stateFolder);
  const displayFolder =
    relativePath.startsWith('..') || relativePath === '' ? stateFolder : relativePath;
  const isDefault = stateFolder === resolve(DEFAULT_STATE_FOLDER);
  return {
    stateFolder,
    displayFolder,
    script: isDefault ? SCRIPT : `${SCRIPT} --state-dir ${displayFolder}`,
    print: (line) => process.stdout.write(`${line}\n`),
  };
}

/** Runs `work` while holding the cluster's state lock. Throws if there is no cluster. */
function withLockedCluster(
  command: Command,
  work: (context: ClusterContext) => Promise<void>,
): Promise<void> {
  const context = createContext(command);
  // Checked before locking, which would create files in a folder without a cluster.
  requireState(context);
  return withStateLock(context.stateFolder, () => work(context));
}

/** Like `withLockedCluster`, but only prints a message if there is no cluster. */
async function withLockedClusterIfExists(
  context: ClusterContext,
  work: (context: ClusterContext) => Promise<void>,
): Promise<void> {
  if (readState(context.stateFolder) === undefined)
    context.print(`There is no cluster in ${context.displayFolder}.`);
  else await withStateLock(context.stateFolder, () => work(context));
}

async function confirmWipe({ displayFolder }: ClusterContext): Promise<void> {
  if (!process.stdin.isTTY) {
    throw new Problem(
      `Nothing was deleted. This would delete all data in ${displayFolder}. To confirm, add --yes.`,
      EXIT.usage,
    );
  }
  const terminal = createInterface({ input: process.stdin, output: process.stderr });
  const input = await terminal.question(`Delete all data in ${displayFolder}? [y/N] `);
  terminal.close();
  if (!/^y(es)?$/i.test(input.trim())) throw new Problem('Nothing was deleted.');
}

/** Formats what `up` prints: the nodes, and some commands to try. */
function formatUpSummary({ displayFolder, script }: ClusterContext, state: ClusterState): string {
  const isDefaultLayout =
    state.identities === undefined &&
    endpointsOf(state).join() === endpointsOf(DEFAULT_LAYOUT).join();
  const envCommand = `eval "$(${script.replace(/^npm run/, '$& --silent')} env)"`;
  const hasRegions = state.regions !== undefined;
  const level = hasRegions ? ' --consistency LOCAL_QUORUM --zone east' : '';
  const nodeFault = state.nodeCount > 2 ? 'kill n2' : 'restart';
  return [
    '',
    ...listNodeSpecs(state).map(
      ({ id, endpoint, zone }) => `  ${id}  ${endpoint}${hasRegions ? `  ${zone}` : ''}`,
    ),
    ...(state.keyGroups ? ['  key groups are on'] : []),
    `  data and logs in ${displayFolder}`,
    '',
    'Try:',
    ...(isDefaultLayout ? [] : [`  ${envCommand}`]),
    `  ${LOCAL_KVCTL} put greeting hello${level}`,
    `  ${script} ${hasRegions ? 'partition west' : nodeFault}`,
    `  ${LOCAL_KVCTL} get greeting${level}`,
    '',
    `To watch it in a browser: ${script} ui`,
  ].join('\n');
}

/** The script needs /proc or ps to find nodes, and signals to control them. Windows has neither. */
function refuseWindows(): void {
  if (process.platform !== 'win32') return;
  throw new Problem(
    `The local cluster needs Linux or macOS. On Windows, run it in WSL, or start a single node with: ${LOCAL_KVCTL} dev`,
  );
}
