// The options and output that are shared by the `kvctl cert` subcommands that issue identity files.

import { Option } from 'commander';
import { NODE_ROLE, toSecond } from '../../../src/wire/tls/certificate.js';
import { printFields, printRows } from '../../output/output.js';
import { durationBetween, outputOf } from '../../options/settings.js';
import type { Issued } from './ca-folder.js';
import { KvCommand } from '../../options/kv-command.js';

/**
 * Imports `CaFolder` on demand, because no other command, and no node, needs the library that
 * issues certificates.
 */
export const loadCaFolder = async () => (await import('./ca-folder.js')).CaFolder;

export const FOLDER_OPTION = ['--in <folder>', 'CA folder created by `kvctl cert init`'] as const;

export interface IssueOptions {
  /** The folder of the certificate authority (`--in`). */
  readonly in: string;
  /** In milliseconds. */
  readonly validFor?: number;
}

export function validForOption(byDefault: string): Option {
  const about = `certificate validity period, 10s to 3650d (default: ${byDefault})`;
  const rule = 'a duration of 10s to 3650d with its unit: 12h, 90d';
  const parse = durationBetween(10_000, 3_650 * 86_400_000, rule);
  return new Option('--valid-for <duration>', about).argParser(parse);
}

/** Prints the files that were written. The table format also says what to do with each. */
export function printIssued(command: KvCommand, issued: readonly Issued[]): Promise<void> {
  const format = outputOf(command);
  const fields = issued.map((each) => [each.file, adviceOn(each)] as const);
  if (format === 'table') return printFields(format, fields, issued);
  return printRows(format, [{ title: 'FILE', cell: ({ file }) => file }], issued);
}

function adviceOn({ name, role, host, endsAtMs }: Issued): string {
  if (name === 'ca')
    return 'signs identities. Keep it where you keep root passwords, and off the nodes';
  // The node is a pod of the Helm chart.
  if (host?.startsWith(`${name}.quorate.`) && host.endsWith('.svc'))
    return 'upload it with `kvctl cert secrets --nodes`';
  if (role === NODE_ROLE) return `copy it to ${host ?? name}`;
  return name === 'admin'
    ? 'yours'
    : `give it to ${name}: role ${role}, until ${toSecond(endsAtMs)}`;
}
