// `kvctl cert renew` reissues the identity files (private key and certificate) in the folder of a
// certificate authority (CA). It can also update the member list in those files, or rotate the CA
// in three runs. `CaFolder` does the work.

import { Option } from 'commander';
import type { Member } from '../../../src/core/cluster/placement.js';
import { readAccessFile } from '../../admin/access/access-file.js';
import { usageError } from '../../output/failure.js';
import { note } from '../../output/output.js';
import { parseSetting } from '../../../src/node/settings.js';
import { resolveSettings } from '../../options/settings.js';
import type { RenewalOptions } from './ca-folder.js';
import { fetchRevokedNames } from './revoked-names.js';
import { KvCommand } from '../../options/kv-command.js';
import {
  loadCaFolder,
  CA_FOLDER_OPTION,
  type IssueOptions,
  validForOption,
  printIssued,
} from './issue-options.js';

const NEXT_RUN_ADVICE =
  'Copy all files to their machines, wait 5 s, confirm that `kvctl cert check` passes, and then run this command again.';
const ROTATION_MESSAGES = [
  `Run 1 of 3: the files trust both CAs, and are signed by the old one. ${NEXT_RUN_ADVICE}`,
  `Run 2 of 3: the files trust both CAs, and are signed by the new one. ${NEXT_RUN_ADVICE}`,
  'Run 3 of 3: the files trust only the new CA. Copy all files to their machines. A minute later, no connection uses a certificate from the old CA.',
];
type RenewOptions = IssueOptions & {
  all?: true;
  newCa?: true;
  offline?: true;
  revocations?: string;
  members?: string;
  address?: string;
};

export function certRenewCommand(): KvCommand {
  return new KvCommand('renew', 'issue new keys and certificates; no restart is required')
    .argument(
      '[names...]',
      'identities to renew (default: those in the last third of their lifetime)',
    )
    .requiredOption(...CA_FOLDER_OPTION)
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
    .option('--offline', 'do not ask the cluster for its revocations')
    .addOption(
      new Option(
        '--revocations <file>',
        'take the revocations from the current output of kvctl role -o json; - for standard input',
      ).conflicts('offline'),
    )
    .addOption(validForOption('unchanged'))
    .details(
      `
Revoked names and nodes that are not members are skipped unless you name them. No renewal
restores the access of a revoked name: run \`kvctl readmit\` first.

A new certificate starts now. If the revocations are unknown, as with --offline, it keeps the start
of the old one instead, because a later start would escape a revocation that \`kvctl role\` shows
as dated.`,
    )
    .action(async (names: string[], options: RenewOptions, command: KvCommand) => {
      if (names.length > 0 && (options.all ?? options.newCa)) {
        throw usageError(
          'names: cannot be combined with --all or --new-ca, which renew all identities',
        );
      }
      const folder = (await loadCaFolder()).open(options.in);
      const members = parseNewMembers(folder.members, names, options);
      let isAnySkipped = false;
      const renewal: RenewalOptions = {
        validForMs: options.validFor,
        members,
        ...(await chooseRevocationSource(options, command)),
        onFormerMember(name) {
          isAnySkipped = true;
          note(
            `skipped ${name}: it is not in the member list. Delete its file, or renew it with: kvctl cert renew ${name} --in ${options.in}`,
          );
        },
        onLongPeriod(name) {
          note(
            `warning: the certificate of ${name} has kept its start, so it is now valid for over 825 days. Clients that use Apple's TLS verifier refuse it; the SDK does not. To reset it, renew ${name} again while the cluster is reachable, or with --revocations.`,
          );
        },
        onRevoked(name, reason) {
          isAnySkipped = true;
          const remedy = `kvctl readmit ${name}, and then kvctl cert renew ${name} --in ${options.in}`;
          note(
            names.length > 0
              ? `warning: ${reason}. The new file is rejected too. To restore its access, run ${remedy}`
              : `skipped ${name}: ${reason}. Delete its file, or restore its access: run ${remedy}`,
          );
        },
      };
      if (options.newCa) {
        const { run, issued } = await folder.replaceCa(renewal);
        await printIssued(command, issued);
        note(ROTATION_MESSAGES[run - 1] as string);
        return;
      }
      // `due` selects the identities in the last third of their lifetime.
      const defaultSelection = options.all || members ? 'all' : 'due';
      const issued = await folder.renew(names.length > 0 ? names : defaultSelection, renewal);
      await printIssued(command, issued);
      if (members !== undefined && names.length > 0)
        note(
          `The other files keep the old member list until you run: kvctl cert renew --all --in ${options.in}`,
        );
      if (issued.length === 0 && !isAnySkipped)
        note(
          'No identity is in the last third of its lifetime. To renew sooner, specify names or --all.',
        );
    });
}

async function chooseRevocationSource(
  { offline, revocations: file }: RenewOptions,
  command: KvCommand,
): Promise<Pick<RenewalOptions, 'identity' | 'fetchRevocations'>> {
  if (offline) return {};
  if (file !== undefined) {
    const { revoked } = await readAccessFile(file);
    return { fetchRevocations: async () => revoked };
  }
  const settings = resolveSettings(command);
  // Unless the user gave endpoints, the revocations are fetched from the members that the identity
  // files list.
  const hasEndpoints = command.getOptionValueSourceWithGlobals('endpoints') !== 'default';
  return {
    identity: settings.identity,
    fetchRevocations: (credentials) => fetchRevokedNames(settings, credentials, hasEndpoints),
  };
}

/**
 * Returns the member list that the options ask for, or undefined if they do not change it. A member
 * keeps its zone unless one is given.
 */
function parseNewMembers(
  members: readonly Member[],
  names: readonly string[],
  { members: list, address }: RenewOptions,
): Member[] | undefined {
  const parseKeepingZones = (texts: string[], origin: string): Member[] =>
    parseSetting('members', texts, origin).map((member, index) => {
      // The text after a slash is the zone.
      if (texts[index]?.includes('/')) return member;
      return { ...member, zone: members.find(({ id }) => id === member.id)?.zone ?? member.zone };
    });
  if (list !== undefined) return parseKeepingZones(list.split(','), '--members');
  if (address === undefined) return undefined;
  const ids = members.map(({ id }) => id);
  if (names.length !== 1 || !ids.includes(names[0] as string))
    throw usageError(`--address: name exactly one of the members ${ids.join(', ')}`);
  const [moved] = parseKeepingZones([`${names[0]}=${address}`], '--address');
  return members.map((member) => (member.id === moved?.id ? moved : member));
}
