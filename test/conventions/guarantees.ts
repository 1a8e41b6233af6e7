import type { Node } from 'oxc-parser';
import { walk, type SourceFile } from './source-tree.js';

/** What the table in `guarantees.md` may name. */
export interface Checks {
  readonly laws: readonly string[];
  /** The paths of tests, and of other files such as narratives. */
  readonly files: readonly string[];
  read(path: string): SourceFile;
}

/** `a-law`, `folder/file.txt`, or `folder/file` "a part of a name" "another". */
const REFERENCE = /^`([^`]+)`((?: "[^"]+")*)(?:, |$)/;
const TEST_SUFFIX = /(?:\.slow|\.virtual)?\.test\.ts$/;

/** Rows that name no law or test, or one that does not exist. */
export function guaranteeViolations(page: string, checks: Checks): string[] {
  return rowsOf(page).flatMap(([promise = '', cell = '']) =>
    findProblems(cell, checks).map((problem) => `${promise}: ${problem}`),
  );
}

/** The cells of each row of each table, without the headers. */
export function rowsOf(page: string): string[][] {
  return [...page.matchAll(/^\|.*\n\|[-| ]+\n((?:\|.*\n)*)/gm)].flatMap(([, body = '']) =>
    body
      .split('\n')
      .slice(0, -1)
      .map((row) =>
        row
          .split('|')
          .slice(1, -1)
          .map((cell) => cell.trim()),
      ),
  );
}

function findProblems(cell: string, checks: Checks): string[] {
  const [reference, name = '', quoted = ''] = REFERENCE.exec(cell) ?? [];
  if (reference === undefined) return [`"${cell}" is neither a law nor a test`];
  const parts = [...quoted.matchAll(/"([^"]+)"/g)].map(([, part = '']) => part);
  const rest = cell.slice(reference.length);
  return [...findMissing(name, parts, checks), ...(rest === '' ? [] : findProblems(rest, checks))];
}

function findMissing(name: string, parts: readonly string[], checks: Checks): string[] {
  if (parts.length === 0) {
    const exists = checks.laws.includes(name) || checks.files.includes(`test/${name}`);
    return exists ? [] : [`there is no law or file ${name}`];
  }
  const files = checks.files.filter(
    (path) => TEST_SUFFIX.test(path) && path.replace(TEST_SUFFIX, '').endsWith(`/${name}`),
  );
  if (files.length === 0) return [`there is no test file ${name}`];
  const names = files.flatMap((path) => listTestNames(checks.read(path)));
  return parts
    .filter((part) => !names.some((each) => each.includes(part)))
    .map((part) => `${name} has no test "${part}"`);
}

/** The names that the file gives to `test`, `test.each`, or a helper such as `testSafeguard`. */
function listTestNames({ program, text }: SourceFile): string[] {
  const names: string[] = [];
  const textOf = ({ start, end }: Node): string => text.slice(start, end);
  walk(program, (node) => {
    if (node.type !== 'CallExpression') return;
    const [name] = node.arguments;
    const isText = name?.type === 'Literal' || name?.type === 'TemplateLiteral';
    if (isText && /^test(?!\.(?:skip|todo|fails))/.test(textOf(node.callee)))
      names.push(textOf(name));
  });
  return names;
}
