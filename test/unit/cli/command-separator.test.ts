// `kvctl lock NAME COMMAND` and `kvctl elect NAME COMMAND` run a child command. A `--` before it
// keeps kvctl from parsing the child's options as its own.

import { expect, test } from 'vitest';
import { insertCommandSeparator } from '../../../cli/options/command-separator.js';
import { createProgram } from '../../../cli/program.js';

test.each([
  ['lock x make --wait 1m', 'lock x -- make --wait 1m'],
  ['lock x --wait 1m make -o out', 'lock x --wait 1m -- make -o out'],
  ['lock --ttl=1m x make', 'lock --ttl=1m x -- make'],
  ['--endpoints h:1 lock --as me x -ojson make', '--endpoints h:1 lock --as me x -ojson -- make'],
  ['elect chief ./run --observe', 'elect chief -- ./run --observe'],
  ['lock x make -- all', 'lock x -- make -- all'],
])('"%s" gets -- before the command', (line, expected) => {
  expect(insertCommandSeparator(createProgram(), line.split(' ')).join(' ')).toBe(expected);
});

test.each([
  'lock x -- make --wait 1m',
  'lock x',
  'elect chief --observe',
  'put lock x y',
  'help lock',
  '',
])('"%s" is not changed', (line) => {
  expect(insertCommandSeparator(createProgram(), line.split(' ')).join(' ')).toBe(line);
});
