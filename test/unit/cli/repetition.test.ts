// No value of a command line is lost: an option collects its values, or refuses a second one.

import type { Command } from 'commander';
import fc from 'fast-check';
import { expect, test } from 'vitest';
import { findPrefixOf } from '../../../cli/commands/backup/selection.js';
import { parsePrefixList } from '../../../cli/options/prefixes.js';
import { ListOption } from '../../../cli/options/repetition.js';
import { exitCodeOf } from '../../../cli/output/failure.js';
import { createProgram } from '../../../cli/program.js';
import { createClusterProgram } from '../../../cluster/commands.js';

function listCommands(command: Command): Command[] {
  return [command, ...command.commands.flatMap(listCommands)];
}

test.each([
  ['kvctl', createProgram],
  ['the local cluster', createClusterProgram],
])('every option of %s keeps both of two values, or refuses the second', (_, create) => {
  for (const command of listCommands(create())) {
    for (const option of command.options) {
      // The first --version ends the command.
      if (option.long === '--version') continue;
      const give = (value: string) =>
        command.parseOptions([option.long ?? '', ...(option.required ? [value] : [])]);
      if (option instanceof ListOption) {
        for (const value of ['a', 'b']) give(value);
        expect(command.getOptionValue(option.attributeName())).toEqual(['a', 'b']);
      } else {
        // Accepts any value.
        option.argParser((text) => text);
        give('a');
        expect(() => give('b')).toThrow(`${option.long}: must be given only once`);
      }
    }
  }
});

test.each([
  ['-o json get a --output=raw', '--output: must be given only once'],
  ['scan --prefix a --prefix b', '--prefix: must be given only once'],
  ['scan --reverse --from b --to a', '--to: must sort after --from'],
  ['watch --from a --to a', '--to: must sort after --from'],
  ['scan --to=', '--to: must not be empty'],
  [`count ${'k'.repeat(4_097)}`, 'a key has at most 4096'],
  ['del --key-hex --prefix 61 --prefix ff71756f726174652f', 'is reserved'],
  ['del --key-hex --prefix 0x', 'must not be empty'],
  ['export --prefix a --prefix=', 'one of the prefixes is empty'],
  [
    `backup - ${Array.from({ length: 16 }, (_, n) => `--prefix ${n}${'k'.repeat(4_000)}`).join(' ')}`,
    'the limit is 61,440',
  ],
])(
  'a command line that would lose a value or match no key exits with 2 (case %#)',
  async (line, message) => {
    const error: unknown = await createProgram()
      .parseAsync(line.split(' '), { from: 'user' })
      .catch((cause: unknown) => cause);
    expect([exitCodeOf(error), String(error)]).toEqual([2, expect.stringContaining(message)]);
  },
);

test('the parsed prefixes are sorted, and cover each key of the given ones exactly once', () => {
  const text = fc.string({ unit: fc.constantFrom('a', 'b', 'c'), minLength: 1, maxLength: 4 });
  fc.assert(
    fc.property(fc.array(text, { minLength: 1 }), text, (given, key) => {
      const prefixes = parsePrefixList({ prefix: given }).map(String);
      const matches = prefixes.filter((prefix) => key.startsWith(prefix));
      expect(prefixes).toEqual(prefixes.toSorted());
      expect(matches).toHaveLength(Number(given.some((prefix) => key.startsWith(prefix))));
      expect(findPrefixOf(key, prefixes)).toBe(matches[0]);
    }),
    { seed: 1, numRuns: 500 },
  );
});
