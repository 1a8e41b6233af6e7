// Builds kvctl's command tree with commander: registers every command and the global options, and
// configures the help output.

import { Command, type Option } from 'commander';
import { isatty } from 'node:tty';
import pc from 'picocolors';
import { RELEASE } from '../src/release.js';
import { certCommand } from './commands/cert/cert.js';
import { readmitCommand, revokeCommand } from './commands/access/revoke.js';
import { roleCommand } from './commands/access/role.js';
import { batchCommand } from './commands/keys/batch.js';
import { benchCommand } from './commands/bench/bench.js';
import { casCommand } from './commands/keys/cas.js';
import { clockCommand } from './commands/diagnose/clock.js';
import { clusterCommand } from './commands/cluster/cluster.js';
import { delCommand } from './commands/keys/del.js';
import { explainCommand } from './commands/repair/explain.js';
import { exportCommand } from './commands/import/export.js';
import { getCommand } from './commands/keys/get.js';
import { importCommand } from './commands/import/import.js';
import { electCommand } from './commands/coordination/elect.js';
import { lockCommand } from './commands/coordination/lock.js';
import { nodeCommand } from './commands/diagnose/node.js';
import { outcomeCommand } from './commands/coordination/outcome.js';
import { putCommand } from './commands/keys/put.js';
import { repairCommand } from './commands/repair/repair.js';
import { queueCommand } from './commands/coordination/queue.js';
import { streamCommand } from './commands/coordination/stream.js';
import { consumerCommand } from './commands/coordination/consumer.js';
import { gatewayCommand } from './commands/gateway/gateway.js';
import { tokenCommand } from './commands/gateway/token.js';
import { sagaCommand } from './commands/coordination/saga.js';
import { transactCommand } from './commands/coordination/transact.js';
import { scanCommand } from './commands/keys/scan.js';
import { countCommand } from './commands/keys/count.js';
import { duCommand } from './commands/keys/du.js';
import { lsCommand } from './commands/keys/ls.js';
import { verifyCommand } from './commands/repair/verify.js';
import { devCommand } from './commands/serve/dev.js';
import { watchCommand } from './commands/keys/watch.js';
import { serveCommand } from './commands/serve/serve.js';
import { addGlobalOptions } from './options/settings.js';
import { checkPathArguments } from './options/path-arguments.js';
import { refuseRepeatedOptions } from './options/repetition.js';
import { refuseVersionAfterCommand } from './options/usage-mistakes.js';
import { backupCommand } from './commands/backup/backup.js';
import { restoreCommand } from './commands/backup/restore.js';
import { doctorCommand } from './commands/diagnose/doctor.js';
import { topCommand } from './commands/diagnose/top.js';
import { slowCommand } from './commands/diagnose/slow.js';
import { eventsCommand } from './commands/diagnose/events.js';
import { traceCommand } from './commands/diagnose/trace.js';
import { uiCommand } from './commands/diagnose/ui.js';
import { completeCommand, completionCommand } from './commands/meta/completion.js';
import { echoServerCommand } from './commands/bench/echo-server.js';
import { versionCommand } from './commands/meta/version.js';

/** The command factories, grouped by their headings in the help. */
const COMMAND_GROUPS: Readonly<Record<string, readonly (() => Command)[]>> = {
  'Keys:': [
    getCommand,
    putCommand,
    delCommand,
    scanCommand,
    lsCommand,
    countCommand,
    duCommand,
    watchCommand,
    batchCommand,
  ],
  'Coordination (LINEARIZABLE):': [
    casCommand,
    transactCommand,
    sagaCommand,
    queueCommand,
    streamCommand,
    consumerCommand,
    lockCommand,
    electCommand,
    outcomeCommand,
  ],
  'Bulk data and benchmarks:': [
    importCommand,
    exportCommand,
    backupCommand,
    restoreCommand,
    benchCommand,
  ],
  'Cluster:': [
    clusterCommand,
    nodeCommand,
    verifyCommand,
    repairCommand,
    explainCommand,
    clockCommand,
    certCommand,
    serveCommand,
    devCommand,
    gatewayCommand,
    tokenCommand,
    roleCommand,
    revokeCommand,
    readmitCommand,
  ],
  'Troubleshooting:': [
    doctorCommand,
    uiCommand,
    topCommand,
    slowCommand,
    eventsCommand,
    traceCommand,
  ],
};

/**
 * Defines all commands without running any. Parsing an invalid command line throws a
 * CommanderError.
 */
export function createProgram(): Command {
  const program = addGlobalOptions(new Command('kvctl'))
    .description('Command-line client and administration tool for Quorate.')
    .hook('preAction', checkPathArguments)
    // Commander emits this event before it prints the version. Reject `kvctl put key -V` here.
    .on('option:version', () => refuseVersionAfterCommand(program, process.argv.slice(2)))
    .version(RELEASE, '-V, --version', 'print the version')
    .addHelpText(
      'after',
      `
Data goes to stdout, and all other output to stderr.

Exit codes: 0 success, 1 error, 2 invalid usage, 3 not found, 4 conflict, 5 no quorum or
unavailable, 6 timeout, 7 access denied, wrong cluster or incompatible release, 8 replicas differ,
9 lock or leadership lost, 10 over a --max limit, 130 interrupted.

Examples:
  kvctl put greeting hello
  kvctl get greeting --consistency ALL
  kvctl import cities.json --key 'city/{country}/{name}/{lat},{lng}'
  kvctl cluster status --endpoints 10.0.0.1:7101`,
    );
  for (const [title, commands] of Object.entries(COMMAND_GROUPS)) {
    program.commandsGroup(title);
    for (const create of commands) program.addCommand(create());
  }
  program.commandsGroup('Other:').helpCommand('help [command]', 'show help for a command');
  program.addCommand(completionCommand()).addCommand(versionCommand());
  // Hidden commands: the callback for shell completion, and the server that `bench` compares
  // against.
  program.addCommand(completeCommand(program), { hidden: true });
  program.addCommand(echoServerCommand(), { hidden: true });
  configureCommandTree(program, program.options);
  return refuseRepeatedOptions(program);
}

/**
 * Commands whose help lists all global options. Most other commands do not use --consistency or
 * --zone.
 */
const COMMANDS_WITH_ALL_OPTIONS = new Set(
  'get put del scan watch batch saga import export bench trace'.split(' '),
);
/** The global options that the help of other commands lists by default. */
const BASIC_OPTIONS = ['--endpoints', '--identity', '--timeout', '--output'];
/** The global options that the help lists for specific commands, at any nesting level. */
const OPTIONS_BY_COMMAND: Readonly<Record<string, readonly string[]>> = {
  // This entry also applies to `trace cas`, which would otherwise inherit all options from `trace`.
  cas: BASIC_OPTIONS,
  ui: ['--endpoints', '--identity', '--timeout'],
  gateway: ['--endpoints', '--identity', '--consistency', '--timeout', '--zone'],
  token: ['--output'],
  version: ['--output'],
  dev: [],
  serve: [],
  completion: [],
};

/**
 * Applies the shared help and error settings to `command` and all its subcommands, because
 * commander does not propagate settings through `addCommand`. `globalOptions` are the ones to list
 * in the help.
 */
function configureCommandTree(command: Command, globalOptions: readonly Option[]): void {
  command
    .exitOverride()
    .configureHelp({
      showGlobalOptions: true,
      visibleGlobalOptions: ({ parent }) => (parent === null ? [] : [...globalOptions]),
      styleTitle: (text) => stdoutColors.bold(text),
    })
    // `run-command.ts` prints errors, in the format of --output.
    .configureOutput({ outputError: () => undefined });
  for (const subcommand of command.commands) {
    // `names` are the global options that the subcommand's help lists. If it is undefined, the
    // subcommand lists the same ones as its parent.
    const hasBasicOptionsOnly =
      command.parent === null && !COMMANDS_WITH_ALL_OPTIONS.has(subcommand.name());
    const names =
      OPTIONS_BY_COMMAND[subcommand.name()] ?? (hasBasicOptionsOnly ? BASIC_OPTIONS : undefined);
    const isShown = ({ long }: Option) => names === undefined || names.includes(long ?? '');
    configureCommandTree(subcommand, globalOptions.filter(isShown));
  }
}

/**
 * Returns color functions that are enabled only if the stream is a terminal and NO_COLOR is not
 * set.
 */
function createStreamColors(stream: { readonly fd: number }): ReturnType<typeof pc.createColors> {
  // Use `isatty`, because `isTTY` is undefined for a pipe. Given undefined, picocolors would apply
  // its own detection, which enables colors in CI.
  return pc.createColors(isatty(stream.fd) && (process.env['NO_COLOR'] ?? '') === '');
}

const stdoutColors = createStreamColors(process.stdout);
export const stderrColors = createStreamColors(process.stderr);
