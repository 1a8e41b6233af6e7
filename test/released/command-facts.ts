import type { Command, Option } from 'commander';
import type { EXIT, exitCodeOf } from '../../cli/output/failure.js';
import type { ERROR_CODES, KvError } from '../../src/core/errors.js';

/** A command that takes any number of arguments is recorded with up to this many. */
const MANY_WORDS = 3;

/**
 * Lists what kvctl accepts, a line each. A new argument, choice or option only adds lines, so a
 * missing line means a breaking change.
 */
export function commandFacts(command: Command, path = command.name()): string[] {
  return [
    path,
    ...wordCounts(command).map((count) => `${path}: takes ${count} words`),
    ...command.registeredArguments.flatMap(({ argChoices = [] }, at) =>
      argChoices.map((choice) => `${path}: word ${at + 1} may be ${choice}`),
    ),
    ...command.options.flatMap((option) => optionFacts(option).map((fact) => `${path} ${fact}`)),
    ...command.aliases().map((alias) => `${path}: is also called ${alias}`),
    ...command.commands.flatMap((sub) => commandFacts(sub, `${path} ${sub.name()}`)),
  ];
}

function wordCounts({ registeredArguments: words }: Command): number[] {
  const least = words.filter(({ required }) => required).length;
  const most = words.at(-1)?.variadic === true ? MANY_WORDS : words.length;
  return Array.from({ length: most - least + 1 }, (_, more) => least + more);
}

function optionFacts(option: Option): string[] {
  const { long, short, required, optional, argChoices = [], envVar, defaultValue } = option;
  const names = [long, short].filter((name) => name !== undefined);
  const forms = [...(required ? [] : ['']), ...(required || optional ? [' VALUE'] : [])];
  const name = names[0] ?? '';
  return [
    ...names.flatMap((each) => forms.map((form) => each + form)),
    ...argChoices.map((choice) => `${name} ${choice}`),
    ...(envVar === undefined ? [] : [`${name}: or ${envVar} in the environment`]),
    ...(defaultValue === undefined
      ? []
      : [`${name}: is ${JSON.stringify(defaultValue)} by default`]),
  ];
}

/** The parts of kvctl that decide how it exits. */
export interface ExitCodes {
  readonly EXIT: typeof EXIT;
  readonly exitCodeOf: typeof exitCodeOf;
  readonly ERROR_CODES: typeof ERROR_CODES;
  readonly KvError: typeof KvError;
}

export function exitFacts({ EXIT: named, exitCodeOf: codeOf, ...errors }: ExitCodes): string[] {
  const codes = Object.keys(errors.ERROR_CODES) as (keyof typeof ERROR_CODES)[];
  return [
    ...Object.entries(named).map(([name, code]) => `exit ${code}: ${name}`),
    ...codes.map((code) => `exit ${codeOf(new errors.KvError(code, ''))}: ${code}`),
  ];
}
