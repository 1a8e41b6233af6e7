import { stripVTControlCharacters } from 'node:util';
import type { Command } from 'commander';
import { createProgram } from '../../cli/program.js';
import { anchorOf, table, unwrapped } from './markdown.js';

const INTRODUCTION = `# Reference of kvctl

Every command with its options. [kvctl](README.md) has the exit codes and the fields of machine output, and [the local cluster](../cluster/README.md)
the commands of \`kvctl dev cluster\`. This page is generated from the
texts of \`--help\`; [test/README.md](../test/README.md) has the command.`;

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
      ['argument or option', 'meaning'],
      rows.map(([term, meaning = '']) => [`\`${term}\``, prose(meaning)]),
    ),
    globals.length > 0
      ? `It also takes the [global options](#kvctl) ${globals.map(({ long }) => `\`${long}\``).join(', ')}.`
      : '',
    notes === '' ? '' : `\`\`\`text\n${notes}\n\`\`\``,
  ];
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
    table(['command', 'what it does'], contents),
    ...[program, ...commands].flatMap(sectionOf),
  ];
  return `${blocks.filter((block) => block !== '').join('\n\n')}\n`;
}
