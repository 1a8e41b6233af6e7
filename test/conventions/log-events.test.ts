import { describe, expect, test } from 'vitest';
import { readPages, readSources } from './source-tree.js';

const DECLARATION = 'src/io/event-names.ts';
const sources = ['src', 'cli'].flatMap(readSources);

/**
 * The event names exist only as a type, so this parses the source text. The line
 * `disk: 'full' | 'slow';` declares `disk.full` and `disk.slow`.
 */
function declaredEvents(): string[] {
  const text = sources.find(({ path }) => path === DECLARATION)?.text ?? '';
  const named = [...text.matchAll(/^ {2}(\w+):([^;]+);/gm)].flatMap(([, subject, names = '']) =>
    [...names.matchAll(/'([\w-]+)'/g)].map(([, name]) => `${subject}.${name}`),
  );
  // `audit` is the only event whose name has no dot.
  return [...named, 'audit'];
}

describe('the log events', () => {
  test('are those that cluster/docs/log-events.md lists, each once', () => {
    const [page] = readPages(['cluster/docs/log-events.md']);
    const listed = page?.text.match(/(?<=^\| `)[^`]+/gm);
    expect(listed?.toSorted()).toEqual(declaredEvents().sort());
  });

  test('are each logged by some source file', () => {
    const writers = sources.filter(({ path }) => path !== DECLARATION);
    const isWritten = (event: string) => writers.some(({ text }) => text.includes(`'${event}'`));
    expect(declaredEvents().filter((event) => !isWritten(event))).toEqual([]);
  });
});
