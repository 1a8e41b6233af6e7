// `kvctl role` and its subcommands list and change custom roles, which grant access to key
// prefixes. Roles are stored in the access record. `changeAccess` applies an `edit` function to
// that record by compare-and-set, calls the function again after a conflict, and waits for the
// nodes to enforce the result.

import {
  ACCESS_KEY,
  accessToJson,
  decodeAccessIfValid,
  EMPTY_ACCESS,
  MAX_CALLS_PER_SECOND,
} from '../../../src/core/access/access-record.js';
import { BUILT_IN_ROLES, type RoleRules } from '../../../src/core/access/grant.js';
import type { Revocation, RevocationsByName } from '../../../src/core/access/revocations.js';
import { withKv } from '../../options/connection.js';
import { notFoundError, usageError, type CommandFailure } from '../../output/failure.js';
import { readAccessFile } from '../../admin/access/access-file.js';
import { describeDatedRevocations } from '../../admin/access/dated-revocations.js';
import { formatIsoTime } from '../../output/entry-view.js';
import { isJson, note, printRows, printView, writeData, type Column } from '../../output/output.js';
import { changeAccess, decodeStoredAccess } from '../../admin/access/change-access.js';
import {
  addRevocations,
  listEssentialCertificates,
  warnOfLockouts,
  warnOfSkippedRevocations,
} from '../../admin/access/lockouts.js';
import { KvCommand } from '../../options/kv-command.js';
import { ListOption } from '../../options/repetition.js';

const ROLE_COLUMNS: readonly Column<readonly [string, RoleRules]>[] = [
  { title: 'ROLE', cell: ([name]) => name },
  { title: 'READ', cell: ([, { read }]) => formatPrefixes(read) },
  { title: 'READ AND WRITE', cell: ([, { write }]) => formatPrefixes(write) },
  { title: 'PER SECOND', align: 'right', cell: ([, { perSecond }]) => String(perSecond ?? '-') },
];

const REJECTED_CERTIFICATES: Record<Revocation['state'], string> = {
  revoked: 'all',
  readmitted: 'issued earlier',
  dated: 'valid earlier',
};

/** Scripts find the columns of `-o raw` by position, so new ones go at the end. */
const REVOKED_COLUMNS: readonly Column<readonly [string, Revocation]>[] = [
  { title: 'NAME', cell: ([name]) => name },
  { title: 'AT', cell: ([, { atMs }]) => formatIsoTime(atMs) },
  { title: 'STATE', cell: ([, { state }]) => state },
  { title: 'REJECTED CERTIFICATES', cell: ([, { state }]) => REJECTED_CERTIFICATES[state] },
];

export function roleCommand(): KvCommand {
  return new KvCommand('role', 'show or change which keys each role may read and write')
    .details(
      `
Changes require the admin role and a quorum. The roles reader, writer, admin and node are built in.
Changes also apply to open connections. The command waits up to 10 s for all nodes to apply them.

Examples:
  kvctl role set orders --write orders/ --write lock/orders/ --read config/
  kvctl role grant orders --read prices/
  kvctl role -o json > access.json
  kvctl role load access.json`,
    )
    .addCommand(listCommand(), { isDefault: true })
    .addCommand(setCommand())
    .addCommand(grantCommand())
    .addCommand(deleteCommand())
    .addCommand(loadCommand());
}

function listCommand(): KvCommand {
  return new KvCommand('list', 'list custom roles and revocations (the default)').run(
    async (settings) => {
      const { output = 'table' } = settings;
      const record = decodeStoredAccess(
        await withKv(settings, (kv) => kv.get(ACCESS_KEY, { consistency: 'QUORUM' })),
      );
      if (isJson(output)) return printView(output, accessToJson(record), '');
      await printRows(output, ROLE_COLUMNS, [...record.roles]);
      if (record.revoked.size > 0) {
        await writeData('\n');
        await printRows(output, REVOKED_COLUMNS, [...record.revoked]);
      }
      note(`Built in: ${[...BUILT_IN_ROLES.keys()].join(', ')}.`);
      for (const line of describeDatedRevocations(record.revoked)) note(line);
    },
  );
}

interface ChangeOptions {
  readonly dryRun?: true;
}

interface LoadOptions extends ChangeOptions {
  readonly replaceRevocations?: true;
  readonly spareMembers?: true;
}

type RuleOptions = Partial<RoleRules> & ChangeOptions;

/** Creates a subcommand that changes the access record, and therefore accepts `--dry-run`. */
function createAccessCommand(name: string, description: string): KvCommand {
  return new KvCommand(name, description).option(
    '--dry-run',
    'show what would change, without changing it',
  );
}

/** Creates a subcommand that takes a role name and the options that define its rules. */
function createRuleCommand(name: string, description: string, defaultLimit: string): KvCommand {
  return createAccessCommand(name, description)
    .argument('<name>', 'role name, as used in kvctl cert add --role')
    .addOption(
      new ListOption('--read <prefix>', "allow reading keys with this prefix; '' for all keys"),
    )
    .addOption(
      new ListOption('--write <prefix>', 'allow reading and writing keys with this prefix'),
    )
    .count(
      '--per-second <calls>',
      `per node, shared by all identities with the role (default: ${defaultLimit})`,
      1,
      MAX_CALLS_PER_SECOND,
    );
}

function parseRules({ read = [], write = [], perSecond }: RuleOptions): RoleRules {
  if ([...read, ...write].some((prefix) => prefix.endsWith('*'))) {
    note('warning: * is not a wildcard here; a prefix matches all keys that begin with it');
  }
  return { read, write, ...(perSecond !== undefined && { perSecond }) };
}

function setCommand(): KvCommand {
  return createRuleCommand('set', 'create a role, or replace all its rules', 'no limit')
    .details(
      '\nRemoves every rule that you do not repeat, including the rate limit. To keep them, use\nkvctl role grant.',
    )
    .run(async (settings, name: string, options: RuleOptions) => {
      const rules = parseRules(options);
      if (rules.read.length + rules.write.length === 0) {
        throw usageError(
          'specify --read or --write',
          'This command replaces all rules of the role. To change only its limit, use kvctl role grant.',
        );
      }
      await changeAccess(settings, {
        isDryRun: options.dryRun,
        edit(stored) {
          const { roles, revoked } = decodeStoredAccess(stored);
          return { roles: new Map(roles).set(name, rules), revoked };
        },
      });
    });
}

function grantCommand(): KvCommand {
  return createRuleCommand('grant', 'add prefixes to a role, and keep its other rules', 'unchanged')
    .details(
      '\nCreates the role if it does not exist. Concurrent grants do not overwrite each other.',
    )
    .run(async (settings, name: string, options: RuleOptions) => {
      const granted = parseRules(options);
      const hasPrefixes = granted.read.length + granted.write.length > 0;
      if (!hasPrefixes && granted.perSecond === undefined)
        throw usageError('specify --read, --write or --per-second');
      let isNew = false;
      await changeAccess(settings, {
        isDryRun: options.dryRun,
        edit(stored) {
          const { roles, revoked } = decodeStoredAccess(stored);
          const old = roles.get(name);
          isNew = old === undefined;
          if (isNew && !hasPrefixes) throw noSuchRole(name);
          const read = [...new Set([...(old?.read ?? []), ...granted.read])];
          const write = [...new Set([...(old?.write ?? []), ...granted.write])];
          return { roles: new Map(roles).set(name, { ...old, ...granted, read, write }), revoked };
        },
      });
      if (isNew) note(`${options.dryRun ? 'would create' : 'created'} role ${name}`);
    });
}

function deleteCommand(): KvCommand {
  return createAccessCommand('delete', 'delete a role; its identities lose access to all keys')
    .argument('<name>', 'name of a custom role')
    .run(async (settings, name: string, options: ChangeOptions) => {
      await changeAccess(settings, {
        isDryRun: options.dryRun,
        edit(stored) {
          const before = decodeStoredAccess(stored);
          const roles = new Map(before.roles);
          if (roles.delete(name)) return { ...before, roles };
          throw noSuchRole(name);
        },
      });
    });
}

function noSuchRole(name: string): CommandFailure {
  return notFoundError(`there is no custom role "${name}"`, 'See kvctl role.');
}

function loadCommand(): KvCommand {
  return createAccessCommand(
    'load',
    'replace all custom roles with those in a file, and add its revocations',
  )
    .argument('<file>', 'output of kvctl role -o json, or - for standard input')
    .option('--replace-revocations', 'also remove revocations that are not in the file')
    .option('--spare-members', 'skip revocations that could lock out a member or this command')
    .run(async (settings, file: string, options: LoadOptions) => {
      const loaded = await readAccessFile(file);
      // The names whose revocation could lock out a member or this command. `edit` finds them, and
      // the warning at the end lists them.
      let lockoutNames: readonly string[] = [];
      await changeAccess(settings, {
        isDryRun: options.dryRun,
        edit(stored, { nodes }) {
          // An invalid stored record counts as empty, so that this command can repair it.
          const { revoked: currentRevocations } =
            (stored && decodeAccessIfValid(stored)) ?? EMPTY_ACCESS;
          // The certificates that must keep working: those of the members and of this command.
          const essentialCertificates = listEssentialCertificates(nodes, settings);
          const spared = addRevocations(currentRevocations, loaded.revoked, essentialCertificates);
          lockoutNames = spared.skipped;
          const revocationsToLoad = options.spareMembers
            ? replaceEntries(loaded.revoked, lockoutNames, spared.revoked)
            : loaded.revoked;
          if (options.replaceRevocations) return { ...loaded, revoked: revocationsToLoad };
          // Keep the current revocations, so that an old file cannot readmit a name that was
          // revoked later. The empty map means that no certificate is exempt from revocation.
          return {
            ...loaded,
            revoked: addRevocations(currentRevocations, revocationsToLoad, new Map()).revoked,
          };
        },
      }).finally(() => {
        if (options.spareMembers) warnOfSkippedRevocations(lockoutNames);
        else warnOfLockouts(lockoutNames);
      });
    });
}

/** Returns a copy of `loaded` in which each of `names` is revoked, or not, as in `source`. */
function replaceEntries(
  loaded: RevocationsByName,
  names: readonly string[],
  source: RevocationsByName,
): RevocationsByName {
  const revocations = new Map(loaded);
  for (const name of names) {
    const revocation = source.get(name);
    if (revocation === undefined) revocations.delete(name);
    else revocations.set(name, revocation);
  }
  return revocations;
}

function formatPrefixes(prefixes: readonly string[]): string {
  return prefixes.map((prefix) => JSON.stringify(prefix)).join(' ') || '-';
}
