// The options and output that are shared by the `kvctl cert` subcommands that issue identity files.

import { Option } from 'commander';
import { NODE_ROLE, formatCertificateTime } from '../../../src/wire/tls/certificate.js';
import { printFields, printRows } from '../../output/output.js';
import { createDurationParser, outputFormatOf } from '../../options/settings.js';
import type { IssuedFile } from './ca-folder.js';
import type { KvCommand } from '../../options/kv-command.js';

const DAY_MS = 86_400_000;

/**
 * Imports `CaFolder` on demand, because no other command, and no node, needs the library that
 * issues certificates.
 */
export const loadCaFolder = async () => (await import('./ca-folder.js')).CaFolder;

export const CA_FOLDER_OPTION = [
  '--in <folder>',
  'CA folder created by `kvctl cert init`',
] as const;

export interface IssueOptions {
  /** The folder of the certificate authority (`--in`). */
  readonly in: string;
  /** In milliseconds. */
  readonly validFor?: number;
}

export function validForOption(defaultText: string): Option {
  const description = `certificate lifetime from now, 10s to 3650d (default: ${defaultText})`;
  const rule = 'a duration from 10s to 3650d with a unit, such as 12h or 90d';
  const parse = createDurationParser(/* minMs */ 10_000, /* maxMs */ 3_650 * DAY_MS, rule);
  return new Option('--valid-for <duration>', description).argParser(parse);
}

/** Prints the files that were written. The table format also says what to do with each. */
export function printIssued(command: KvCommand, issued: readonly IssuedFile[]): Promise<void> {
  const format = outputFormatOf(command);
  const fields = issued.map((each) => [each.file, formatAdvice(each)] as const);
  if (format === 'table') return printFields(format, fields, issued);
  return printRows(format, [{ title: 'FILE', cell: ({ file }) => file }], issued);
}

function formatAdvice({ name, role, host, endsAtMs }: IssuedFile): string {
  if (name === 'ca')
    return 'signs identities. Keep it where you keep root passwords, and off the nodes';
  // The node is a pod of the Helm chart.
  if (host?.startsWith(`${name}.quorate.`) && host.endsWith('.svc'))
    return 'upload it with `kvctl cert secrets --nodes`';
  if (role === NODE_ROLE) return `copy it to ${host ?? name}`;
  return name === 'admin'
    ? 'yours'
    : `give it to ${name}: role ${role}, until ${formatCertificateTime(endsAtMs)}`;
}
