import { Option } from 'commander';
import type { Member } from '../../src/core/cluster/placement.js';
import { NODE_ROLE, toSecond } from '../../src/wire/tls/certificate.js';
import { usageError } from '../failure.js';
import { note, printFields, printRows } from '../output/output.js';
import { parseSetting } from '../../src/node/settings.js';
import { durationBetween, outputOf, settingsOf } from '../settings.js';
import type { Issued, Renewal } from './ca-folder.js';
import { checkCommand, showCommand } from './inspect.js';
import { askRevoked } from './revoked-names.js';
import { KvCommand } from '../kv-command.js';

/** Loaded late: no other command, and no node, needs the library that issues certificates. */
const loadCaFolder = async () => (await import('./ca-folder.js')).CaFolder;

const FOLDER_OPTION = ['--in <folder>', 'the folder that `kvctl cert init` has made'] as const;

const AGAIN =
  'Copy all files to their machines, wait 5 s, see that `kvctl cert check` passes, and then run this command again.';
const AFTER_RUN = [
  `Run 1 of 3: the files trust both CAs, and the old one has signed them. ${AGAIN}`,
  `Run 2 of 3: the files trust both CAs, and the new one has signed them. ${AGAIN}`,
  'Run 3 of 3: the files trust only the new CA. Copy all files to their machines. A minute later, nothing that the old CA has signed is connected.',
];

interface IssueOptions {
  readonly in: string;
  readonly validFor?: number;
}

type InitOptions = Partial<IssueOptions> & { members: string };
type AddOptions = IssueOptions & { role: string; address?: string };
type RenewOptions = IssueOptions & {
  all?: true;
  newCa?: true;
  offline?: true;
  members?: string;
  address?: string;
};

export function certCommand(): KvCommand {
  return new KvCommand('cert', 'make, renew and check identity files')
    .addCommand(initCommand())
    .addCommand(addCommand())
    .addCommand(renewCommand())
    .addCommand(showCommand())
    .addCommand(checkCommand());
}

function initCommand(): KvCommand {
  return new KvCommand(
    'init',
    'make a folder with a CA, an identity for each node, and one for you',
  )
    .argument(
      '<cluster>',
      'name of the cluster; one that was started without --cluster is named quorate',
    )
    .requiredOption('--members <list>', 'all nodes: ID=HOST:PORT/ZONE,... (/ZONE is optional)')
    .option('--in <folder>', 'the folder to make (default: the name of the cluster)')
    .addOption(validForOption('398d'))
    .action(async (name: string, options: InitOptions, command: KvCommand) => {
      const cluster = parseSetting('cluster', name, 'cluster');
      const members = parseSetting('members', options.members, '--members');
      const CaFolder = await loadCaFolder();
      const issued = await CaFolder.init(options.in ?? cluster, cluster, members, options.validFor);
      await printIssued(command, issued);
    });
}

function addCommand(): KvCommand {
  return new KvCommand('add', 'make an identity for a program, a person or a new node')
    .argument('<name>', 'who it is; appears in the audit log, and can be revoked')
    .requiredOption('--role <role>', 'reader, writer, admin, node, or a role of `kvctl role`')
    .requiredOption(...FOLDER_OPTION)
    .option('--address <address>', 'for a new node: HOST:PORT/ZONE (/ZONE is optional)')
    .addOption(validForOption('398d'))
    .action(async (given: string, options: AddOptions, command: KvCommand) => {
      // Names and roles follow the rule for node ids.
      const name = parseSetting('node', given, 'name');
      const role = parseSetting('node', options.role, '--role');
      const { address, validFor } = options;
      const [member] =
        address === undefined ? [] : parseSetting('members', [`${name}=${address}`], '--address');
      const folder = (await loadCaFolder()).open(options.in);
      await printIssued(command, [await folder.add(name, role, validFor, member)]);
    });
}

function renewCommand(): KvCommand {
  return new KvCommand(
    'renew',
    'give identities a new key and certificate; nothing needs a restart',
  )
    .argument('[names...]', 'whose files (default: those in the last third of their life)')
    .requiredOption(...FOLDER_OPTION)
    .option('--all', 'all identities in the folder')
    .option('--new-ca', 'replace the CA: run this three times, and copy all files after each run')
    .addOption(
      new Option(
        '--members <list>',
        'the new member list, for all files: ID=HOST:PORT/ZONE,...',
      ).conflicts(['newCa', 'address']),
    )
    .option(
      '--address <address>',
      'the new address of the one named node: HOST:PORT/ZONE (/ZONE is optional)',
    )
    .option('--offline', 'do not ask the cluster which names are revoked')
    .addOption(validForOption('as long as before'))
    .details('\nRevoked names and nodes that are no members are skipped, unless you name them.')
    .action(async (names: string[], options: RenewOptions, command: KvCommand) => {
      if (names.length > 0 && (options.all ?? options.newCa)) {
        throw usageError('names: --all and --new-ca renew all identities, and take no names');
      }
      const folder = (await loadCaFolder()).open(options.in);
      const members = membersAfter(folder.members, names, options);
      const hasEndpoints = command.getOptionValueSourceWithGlobals('endpoints') !== 'default';
      let isAnySkipped = false;
      const renewal: Renewal = {
        lifeMs: options.validFor,
        members,
        revoked: options.offline
          ? undefined
          : (askers) => askRevoked(settingsOf(command), askers, hasEndpoints),
        onSkip(name, why) {
          isAnySkipped = true;
          note(
            `skipped ${name}: ${why}. Delete its file, or let it in again: kvctl cert renew ${name} --in ${options.in}`,
          );
        },
      };
      if (options.newCa) {
        const { run, issued } = await folder.replaceCa(renewal);
        await printIssued(command, issued);
        note(AFTER_RUN[run - 1] as string);
        return;
      }
      const unnamed = options.all || members ? 'all' : 'due';
      const issued = await folder.renew(names.length > 0 ? names : unnamed, renewal);
      await printIssued(command, issued);
      if (members !== undefined && names.length > 0)
        note(
          `The other files have the old member list until: kvctl cert renew --all --in ${options.in}`,
        );
      if (issued.length === 0 && !isAnySkipped)
        note('No identity is in the last third of its life. To renew sooner, give names or --all.');
    });
}

/** The member list that the options ask for. A member keeps its zone unless one is given. */
function membersAfter(
  members: readonly Member[],
  names: readonly string[],
  { members: list, address }: RenewOptions,
): Member[] | undefined {
  const parse = (texts: string[], origin: string): Member[] =>
    parseSetting('members', texts, origin).map((member, at) => {
      if (texts[at]?.includes('/')) return member;
      return { ...member, zone: members.find(({ id }) => id === member.id)?.zone ?? member.zone };
    });
  if (list !== undefined) return parse(list.split(','), '--members');
  if (address === undefined) return undefined;
  const ids = members.map(({ id }) => id);
  if (names.length !== 1 || !ids.includes(names[0] as string))
    throw usageError(`--address: name exactly one of the members ${ids.join(', ')}`);
  const [moved] = parse([`${names[0]}=${address}`], '--address');
  return members.map((member) => (member.id === moved?.id ? moved : member));
}

function validForOption(byDefault: string): Option {
  const about = `life of a certificate, 10s to 3650d (default: ${byDefault})`;
  const rule = 'a duration of 10s to 3650d with its unit: 12h, 90d';
  const parse = durationBetween(10_000, 3_650 * 86_400_000, rule);
  return new Option('--valid-for <duration>', about).argParser(parse);
}

function printIssued(command: KvCommand, issued: readonly Issued[]): Promise<void> {
  const format = outputOf(command);
  const fields = issued.map((each) => [each.file, adviceOn(each)] as const);
  if (format === 'table') return printFields(format, fields, issued);
  return printRows(format, [{ title: 'FILE', cell: ({ file }) => file }], issued);
}

function adviceOn({ name, role, host, endsAtMs }: Issued): string {
  if (name === 'ca')
    return 'signs identities. Keep it where you keep root passwords, and off the nodes';
  if (role === NODE_ROLE) return `copy it to ${host ?? name}`;
  return name === 'admin'
    ? 'yours'
    : `give it to ${name}: role ${role}, until ${toSecond(endsAtMs)}`;
}
