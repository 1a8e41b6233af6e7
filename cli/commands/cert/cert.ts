import { Option } from 'commander';
import { BUILT_IN_ROLES } from '../../../src/core/access/grant.js';
import type { Member } from '../../../src/core/cluster/placement.js';
import { NODE_ROLE, toSecond } from '../../../src/wire/tls/certificate.js';
import { usageError } from '../../output/failure.js';
import { note, printFields, printRows, writeData } from '../../output/output.js';
import { parseSetting } from '../../../src/node/settings.js';
import { durationBetween, outputOf, settingsOf } from '../../options/settings.js';
import type { Issued, Renewal } from './ca-folder.js';
import { checkCommand, showCommand } from './inspect.js';
import { clientSecret, kubernetesMembers, nodesSecret } from './kubernetes.js';
import { askRevoked } from './revoked-names.js';
import { KvCommand } from '../../options/kv-command.js';

/** Loaded late: no other command, and no node, needs the library that issues certificates. */
const loadCaFolder = async () => (await import('./ca-folder.js')).CaFolder;

const FOLDER_OPTION = ['--in <folder>', 'CA folder created by `kvctl cert init`'] as const;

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

type InitOptions = Partial<IssueOptions> & { members?: string; kubernetes?: string };
type AddOptions = IssueOptions & { role: string; address?: string };
type RenewOptions = IssueOptions & {
  all?: true;
  newCa?: true;
  offline?: true;
  members?: string;
  address?: string;
};

export function certCommand(): KvCommand {
  return new KvCommand('cert', 'create, renew and check TLS identity files')
    .addCommand(initCommand())
    .addCommand(addCommand())
    .addCommand(renewCommand())
    .addCommand(secretsCommand())
    .addCommand(showCommand())
    .addCommand(checkCommand());
}

function initCommand(): KvCommand {
  return new KvCommand(
    'init',
    'create a folder with a CA, an identity for each node, and an admin identity',
  )
    .argument(
      '<cluster>',
      'cluster name; use quorate for a cluster that was started without --cluster',
    )
    .option('--members <list>', 'all nodes: ID=HOST:PORT/ZONE,... (/ZONE is optional)')
    .addOption(
      new Option(
        '--kubernetes <namespace>',
        "instead of --members: create identities for the Helm chart's three pods and its backup job",
      ).conflicts('members'),
    )
    .option('--in <folder>', 'the folder to make (default: the name of the cluster)')
    .addOption(validForOption('398d'))
    .action(async (name: string, options: InitOptions, command: KvCommand) => {
      const cluster = parseSetting('cluster', name, 'cluster');
      const { in: folder = cluster, kubernetes, validFor } = options;
      const members = initialMembers(options);
      const CaFolder = await loadCaFolder();
      const issued = await CaFolder.init(folder, cluster, members, validFor);
      if (kubernetes !== undefined)
        issued.push(await CaFolder.open(folder).add('backup', 'reader', validFor));
      await printIssued(command, issued);
    });
}

function initialMembers({ members, kubernetes }: InitOptions): Member[] {
  if (kubernetes !== undefined) return kubernetesMembers(kubernetes);
  if (members !== undefined) return parseSetting('members', members, '--members');
  throw usageError('specify the nodes with --members <list> or --kubernetes <namespace>');
}

function addCommand(): KvCommand {
  return new KvCommand('add', 'create an identity for an application, user or new node')
    .argument('<name>', 'name that identifies the holder in the audit log and in revocations')
    .requiredOption(
      '--role <role>',
      'reader, writer, admin, node, or a custom role defined with `kvctl role`',
    )
    .requiredOption(...FOLDER_OPTION)
    .option('--address <address>', 'address of a new node: HOST:PORT/ZONE (/ZONE is optional)')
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
      if (!BUILT_IN_ROLES.has(role)) {
        const builtIn = [...BUILT_IN_ROLES.keys()].join(', ');
        note(
          `${role} is not a built-in role (${builtIn}), so it has only the rights that you give it with \`kvctl role grant\`.`,
        );
      }
    });
}

function renewCommand(): KvCommand {
  return new KvCommand('renew', 'issue new keys and certificates; no restart is required')
    .argument(
      '[names...]',
      'identities to renew (default: those in the last third of their validity period)',
    )
    .requiredOption(...FOLDER_OPTION)
    .option('--all', 'renew all identities in the folder')
    .option(
      '--new-ca',
      'rotate the CA: run this three times, and distribute all files after each run',
    )
    .addOption(
      new Option(
        '--members <list>',
        'write this member list to all files: ID=HOST:PORT/ZONE,...',
      ).conflicts(['newCa', 'address']),
    )
    .option(
      '--address <address>',
      'new address, when renewing a single node: HOST:PORT/ZONE (/ZONE is optional)',
    )
    .option('--offline', 'do not check the cluster for revoked names')
    .addOption(validForOption('unchanged'))
    .details(
      '\nRevoked names and nodes that are not members are skipped unless you name them explicitly.',
    )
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

function secretsCommand(): KvCommand {
  return new KvCommand('secrets', 'print identities as Kubernetes Secrets, for kubectl apply')
    .argument(
      '[names...]',
      'client identities; each becomes identity.pem in the Secret quorate-NAME',
    )
    .requiredOption(...FOLDER_OPTION)
    .option('--nodes', "include the Secret quorate-identities, with all nodes' identities")
    .details(
      `
The output is always JSON. It contains the identities' private keys, but never the CA's key.

Examples:
  kvctl cert secrets backup --nodes --in prod | kubectl -n quorate apply -f -
  kvctl cert secrets shop --in prod | kubectl -n shop apply -f -`,
    )
    .action(async (names: string[], options: { in: string; nodes?: true }) => {
      if (names.length === 0 && !options.nodes)
        throw usageError('specify the names of identities, --nodes, or both');
      const folder = (await loadCaFolder()).open(options.in);
      const items = names.map((name) => clientSecret(folder, name));
      if (options.nodes) items.push(await nodesSecret(folder));
      await writeData(`${JSON.stringify({ apiVersion: 'v1', kind: 'List', items })}\n`);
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
  const about = `certificate validity period, 10s to 3650d (default: ${byDefault})`;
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
  if (host?.startsWith(`${name}.quorate.`) && host.endsWith('.svc'))
    return 'upload it with `kvctl cert secrets --nodes`';
  if (role === NODE_ROLE) return `copy it to ${host ?? name}`;
  return name === 'admin'
    ? 'yours'
    : `give it to ${name}: role ${role}, until ${toSecond(endsAtMs)}`;
}
