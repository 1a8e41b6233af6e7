// The small bugs that can be planted in a compiled file, and how they are planted.
import { createHash } from 'node:crypto';
import { readFileSync } from 'node:fs';
import { SourceMap, type SourceMapPayload } from 'node:module';
import { parseSync, Visitor, type Node, type Span } from 'oxc-parser';

export interface Mutant extends Span {
  /** A hash of the change, so that it outlasts edits elsewhere in the file. */
  readonly name: string;
  /** The compiled file, into which `start` and `end` point. */
  readonly file: string;
  /** The expression that takes the place of the original. Without one, a statement is left out. */
  readonly replacement: string | undefined;
  /** The source file, the line and the change, for people. */
  readonly description: string;
  /** A constant is computed once, at import, so coverage cannot tell which tests depend on it. */
  readonly isInConstant: boolean;
}

const OTHER_OPERATORS: Readonly<Record<string, readonly string[]>> = {
  '<': ['<=', '>='],
  '<=': ['<', '>'],
  '>': ['>=', '<='],
  '>=': ['>', '<'],
  '===': ['!=='],
  '!==': ['==='],
  '+': ['-'],
  '-': ['+'],
  '*': ['/'],
  '/': ['*'],
  '&': ['|'],
  '|': ['&'],
  '+=': ['-='],
  '-=': ['+='],
  '|=': ['&='],
};
const OTHER_FUNCTIONS: Readonly<Record<string, string>> = {
  'Math.min': 'Math.max',
  'Math.max': 'Math.min',
};

/** An assignment, an `await`, or a call whose name does not promise that it only looks. */
const MAY_HAVE_EFFECT =
  /[^=!<>]=[^=>]|\+\+|--|await |(?<!\b(compare|is|has|count|read|slotBit|Math\.)\w*)(?<=[\w.])\(/;

export const hashOf = (text: string): string => createHash('sha256').update(text).digest('hex');

export function mutantsOf(file: string): Mutant[] {
  const code = readFileSync(file, 'utf8');
  const map = new SourceMap(JSON.parse(readFileSync(`${file}.map`, 'utf8')) as SourceMapPayload);
  const source = file.replace(/^dist\/(.*)\.js$/, '$1.ts');
  const textOf = ({ start, end }: Span) => code.slice(start, end);
  const mutants: Mutant[] = [];
  const repeats = new Map<string, number>();
  /** No test can tell that an invariant is missing, so their calls are left alone. */
  let invariantEnd = 0;

  function add(node: Span, replacement?: string): void {
    if (node.start < invariantEnd || textOf(node) === replacement) return;
    const change = `${textOf(node)}  ->  ${replacement ?? '(left out)'}`.replace(/\s*\n\s*/g, ' ');
    repeats.set(change, (repeats.get(change) ?? 0) + 1);
    const lines = code.slice(0, node.start).split('\n');
    const entry = map.findEntry(lines.length - 1, lines.at(-1)!.length);
    mutants.push({
      name: hashOf(`${source} ${change} ${repeats.get(change)}`).slice(0, 8),
      file,
      start: node.start,
      end: node.end,
      replacement,
      isInConstant: /^(export )?const [A-Z_]+ = /.test(lines.at(-1)!),
      description: `${source}:${'originalLine' in entry ? entry.originalLine + 1 : 0}  ${change}`,
    });
  }
  function swapOperator(node: Span & { left: Node; operator: string; right: Node }): void {
    for (const other of OTHER_OPERATORS[node.operator] ?? []) {
      add(node, `(${textOf(node.left)}) ${other} (${textOf(node.right)})`);
    }
  }
  function fixCondition({ test }: { test: Node }): void {
    add(test, 'true');
    add(test, 'false');
  }

  new Visitor({
    AssignmentExpression: swapOperator,
    BinaryExpression: swapOperator,
    ConditionalExpression: fixCondition,
    IfStatement: fixCondition,
    LogicalExpression(node) {
      add(node, textOf(node.left));
      add(node, textOf(node.right));
    },
    UnaryExpression(node) {
      if (node.operator === '!') add(node, textOf(node.argument));
    },
    Literal(node) {
      if (typeof node.value === 'boolean') add(node, String(!node.value));
    },
    CallExpression(node) {
      const other = OTHER_FUNCTIONS[textOf(node.callee)];
      if (other !== undefined) add(node, other + code.slice(node.callee.end, node.end));
    },
    ExpressionStatement(node) {
      if (textOf(node).startsWith('invariant(')) invariantEnd = node.end;
      else if (!textOf(node).startsWith('super(')) add(node);
    },
  }).visit(parseSync(file, code).program);
  return mutants;
}

/** Plants all mutants of one file at once. Each acts only if switch.ts says so. */
export function plant(code: string, mutants: readonly Mutant[], switchUrl: string): string {
  const before = new Map<number, string>();
  const after = new Map<number, string>();
  const isStatement = (mutant: Mutant) => Number(mutant.replacement === undefined);
  const outerFirst = mutants.toSorted((a, b) => b.end - a.end || isStatement(b) - isStatement(a));
  for (const { name, start, end, replacement } of outerFirst) {
    const [open, close] =
      replacement === undefined
        ? [`{ if (!mutants.reach('${name}')) `, ' }']
        : MAY_HAVE_EFFECT.test(`${code.slice(start, end)} ${replacement}`)
          ? [`(mutants.reach('${name}') ? (${replacement}) : `, ')']
          : [`mutants.choose('${name}', () => (${replacement}), () => (`, '))'];
    before.set(start, (before.get(start) ?? '') + open);
    after.set(end, close + (after.get(end) ?? ''));
  }
  const planted = code
    .split('')
    .map((character, at) => (after.get(at) ?? '') + (before.get(at) ?? '') + character);
  return `import * as mutants from '${switchUrl}'; ${planted.join('')}`;
}
