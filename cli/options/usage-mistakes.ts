// Detects common mistakes in kvctl's command line, and supplies advice for them: command names from
// other stores, arguments that are not UTF-8, and values that look like options.

import { isUtf8 } from 'node:buffer';
import { readFileSync } from 'node:fs';
import type { Command } from 'commander';
import { printable } from '../output/byte-text.js';
import { usageError } from '../output/failure.js';
import { tryOrUndefined } from '../process/system.js';

/** Advice for a key or value that was mistaken for an option. */
export const LEADING_DASH_ADVICE =
  'A key or value that begins with - goes after --, and options go before it:';

/** Maps command names from other stores to their kvctl equivalents. */
const EQUIVALENT_COMMANDS: Readonly<Record<string, string>> = {
  set: 'put KEY VALUE',
  rm: 'del KEY',
  delete: 'del KEY',
  remove: 'del KEY',
  keys: 'scan --keys-only',
  list: 'scan',
  status: 'cluster status',
  health: 'cluster status',
  members: 'cluster members',
  member: 'cluster members',
  nodes: 'cluster status',
};

/** Returns the kvctl equivalent of an unknown command name, or undefined if there is none. */
export function findEquivalentCommand(typedName: string): string | undefined {
  const name = typedName.toLowerCase();
  return Object.hasOwn(EQUIVALENT_COMMANDS, name) ? EQUIVALENT_COMMANDS[name] : undefined;
}

const REPLACEMENT_CHARACTER = '\u{fffd}';

/**
 * Rejects arguments that are not UTF-8. Node.js replaces their invalid bytes with U+FFFD, so
 * different keys would become equal, and `del` could delete a key other than the one that was
 * typed.
 */
export function refuseInvalidUtf8(words: readonly string[]): void {
  const suspectWord = words.find((word) => word.includes(REPLACEMENT_CHARACTER));
  // The user may have typed U+FFFD itself, so check the raw command line where it is available.
  if (suspectWord === undefined || tryOrUndefined(() => isUtf8(readFileSync('/proc/self/cmdline'))))
    return;
  throw usageError(
    `the argument "${printable(suspectWord)}" is not UTF-8`,
    'For a key, use --key-hex and hexadecimal digits. For a value, pass - and pipe the value in.',
  );
}

/**
 * Rejects `-V` or `--version` after a command name, as in `kvctl put key -V`, where it was probably
 * meant as a value. It is called when commander has found that flag among `words`, the arguments.
 * If no command name precedes the flag, it returns, and commander prints the version.
 */
export function refuseVersionAfterCommand(program: Command, words: readonly string[]): void {
  const flagIndex = words.findIndex((word) => word.startsWith('-V') || word === '--version');
  const wordsBeforeFlag = words.slice(0, flagIndex);
  const command = program.commands.find((candidate) => wordsBeforeFlag.includes(candidate.name()));
  if (command === undefined) return;
  const word = words[wordsBeforeFlag.length] ?? '';
  throw usageError(
    `${word} is not an option of ${command.name()}`,
    `${LEADING_DASH_ADVICE} -- ${word}`,
  );
}
