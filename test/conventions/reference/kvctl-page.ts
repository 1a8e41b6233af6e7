// Generates cli/reference.md from kvctl's help texts.

import { stripVTControlCharacters } from 'node:util';
import type { Command } from 'commander';
import { createProgram } from '../../../cli/program.js';
import { anchorOf, table, unwrapped } from './markdown.js';

const INTRODUCTION = `# kvctl reference

This page lists every command and option. See [kvctl](README.md) for exit codes and JSON output, and
[The local cluster](../cluster/README.md) for the subcommands of \`kvctl dev cluster\`.

The page is generated from the \`--help\` output.`;

const titleOf = (command: Command): string =>
  command.parent ? `${titleOf(command.parent)} ${command.name()}` : command.name();

const prose = (text: string) =>
  unwrapped(text).replaceAll(/`[^`]*`|[<*]/g, (found) => (found.length > 1 ? found : `\\${found}`));

function commandsBelow(command: Command): Command[] {
  const visible = command.createHelp().visibleCommands(command);
  return command.commands.flatMap((each) =>
    visible.includes(each) ? [each, ...commandsBelow(each)] : [],
  );
}

/** What `--help` prints below the lists. Commander gives it only to the output. */
function notesOf(command: Command): string {
  let printed = '';
  command.configureOutput({ writeOut: (text) => void (printed += text) }).outputHelp();
  return stripVTControlCharacters(printed.replace(command.helpInformation(), '')).replaceAll(
    /^\n+|\s+$/g,
    '',
  );
}

function sectionOf(command: Command): string[] {
  const help = command.createHelp();
  const rows = [
    ...command.registeredArguments.map((each) => [each.name(), help.argumentDescription(each)]),
    ...command.options
      .filter(({ hidden }) => !hidden)
      .map((each) => [each.flags, help.optionDescription(each)]),
  ];
  const globals = help.visibleGlobalOptions(command).filter(({ long }) => long !== '--version');
  const notes = notesOf(command);
  return [
    `## ${titleOf(command)}`,
    `\`${titleOf(command)} ${command.usage()}\`: ${prose(command.description())}`,
    table(
      ['Argument or option', 'Description'],
      rows.map(([term, meaning = '']) => [`\`${term}\``, prose(meaning)]),
    ),
    globals.length > 0
      ? `[Global options](#kvctl): ${globals.map(({ long }) => `\`${long}\``).join(', ')}.`
      : '',
    notes === '' ? '' : `\`\`\`text\n${notes}\n\`\`\``,
  ];
}

/** Replaces a section with a link if it repeats an earlier one, as `trace get` repeats `get`. */
function sectionsOf(commands: readonly Command[]): string[] {
  const firstTitles = new Map<string, string>();
  return commands.flatMap((command) => {
    const title = titleOf(command);
    const [heading = '', usage = '', ...details] = sectionOf(command);
    const content = [usage.replace(title, ''), ...details].join('\n');
    const first = firstTitles.get(content);
    if (first !== undefined)
      return [heading, `Takes the arguments and options of [\`${first}\`](#${anchorOf(first)}).`];
    firstTitles.set(content, title);
    return [heading, usage, ...details];
  });
}

export function kvctlPage(): string {
  const program = createProgram();
  const commands = commandsBelow(program);
  const contents = commands.map((command) => [
    `[\`${titleOf(command)}\`](#${anchorOf(titleOf(command))})`,
    prose(command.createHelp().subcommandDescription(command)),
  ]);
  const blocks = [
    INTRODUCTION,
    table(['Command', 'Description'], contents),
    ...sectionsOf([program, ...commands]),
  ];
  return `${blocks.filter((block) => block !== '').join('\n\n')}\n`;
}
