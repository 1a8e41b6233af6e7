// api.txt records the public types of every entry point. Those of the latest release must remain.
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { beforeAll, describe, expect, test } from 'vitest';
import { ROOT } from '../support/paths.js';
import { tempFolder } from '../support/temp-folder.js';
import { apiFactsOf } from './api-facts.js';
import { removedFacts } from './api-removals.js';
import { releasedFacts, withoutBreaks } from './breaks.js';
import { FIXTURES } from './releases.js';

describe('the public types', () => {
  let today: string[];
  beforeAll(() => {
    today = apiFactsOf(ROOT);
  });

  test('are those in api.txt', () => {
    const path = join(FIXTURES, 'api.txt');
    if (process.env['UPDATE_GOLDEN'] === '1') writeFileSync(path, `${today.join('\n')}\n`);
    const recorded = readFileSync(path, 'utf8').trimEnd().split('\n');
    expect(recorded, 'To update it: UPDATE_GOLDEN=1 npm test test/released/api').toEqual(today);
  });

  test('keep those of the latest release', () => {
    const lost = withoutBreaks(removedFacts(releasedFacts('api.txt'), today));
    expect(lost.join('\n'), 'Restore these, or list them in test/released/breaks.txt').toBe('');
  });
});

/** The facts about a made-up package. Each file but `inner` is an entry point. */
function factsOf(files: Record<string, string>): string[] {
  const folder = tempFolder();
  const exports: Record<string, { types: string }> = {};
  for (const [name, text] of Object.entries(files)) {
    writeFileSync(join(folder, `${name}.d.ts`), text);
    if (name !== 'inner') exports[name === 'index' ? '.' : `./${name}`] = { types: `${name}.d.ts` };
  }
  writeFileSync(join(folder, 'package.json'), JSON.stringify({ exports }));
  return apiFactsOf(folder, { module: 'nodenext', lib: ['es5'], types: [], strict: true });
}

describe('in a made-up package', () => {
  const index = `
    import { Base, CODES } from './inner.js';
    export { Failure, limit } from './inner.js';
    export type Code = keyof typeof CODES;
    export interface Read { zone?: string }
    export interface Write extends Base, Read { retry?: { times: number; pauseMs: number } }
    export type Result = { ok: true; id: string } | { ok: false; id: string };
    export interface Store {
      get(key: string, options?: Omit<Write, 'retry'>): Promise<{ size: number; age: number }>;
      put(key: string, options?: Write): Result;
      scan(options: { limit: number }): void;
      scan(): void;
      with(options: Read): Store;
    }`;
  const inner = `
    export interface Base { timeoutMs?: number; level?: 'one' | 'all' }
    export declare const CODES: { STALE: 1; LOCKED: 2 };
    export declare class Failure extends Error { private secret; }
    export declare const limit: number;`;
  const extra = 'export {};';

  function factsAfter(edits: readonly (readonly [string, string, ...unknown[]])[], more = {}) {
    for (const [from] of edits) expect(index + inner).toContain(from);
    const edit = (text: string) => edits.reduce((now, [from, to]) => now.replace(from, to), text);
    return factsOf({ index: edit(index), inner: edit(inner), ...more });
  }

  let before: string[];
  beforeAll(() => {
    before = factsOf({ index, inner, extra });
  });

  test('each kind of removal is reported', () => {
    // What is replaced, by what, and the facts that are lost by it.
    const edits = [
      [', limit }', ' }', 'quorate: value limit', 'limit: number'],
      [
        'export { Failure',
        'export { type Failure',
        'quorate: value Failure',
        'typeof Failure: object',
        'typeof Failure.new(): Failure',
        'typeof Failure.new(0): string',
      ],
      ['; LOCKED: 2', '', 'Code: "LOCKED"'],
      ['timeoutMs?: number;', '', 'Write.timeoutMs: number', 'Store.get(1).timeoutMs: number'],
      [" | 'all'", '', 'Write.level: "all"', 'Store.get(1).level: "all"'],
      ['; pauseMs: number', '', 'Write.retry.pauseMs: number'],
      ["'retry'>", "'retry' | 'zone'>", 'Store.get(1).zone: string'],
      ['; age: number', '', 'Store.get()<0>.age: number'],
      ['ok: false; id: string', 'ok: false', 'Result{ok=false}.id: string'],
      ['options?: Write)', 'options?: Read)', 'Store.put(1): Write'],
      ['scan(): void;', '', 'Store.scan#1: overload 1', 'Store.scan#2: overload 2'],
    ] as const;
    const lost = ['quorate/extra: entry point', ...edits.flatMap(([, , ...facts]) => facts)];
    const reported = removedFacts(before, factsAfter(edits)).map((line) => line.split('  [')[0]);
    expect(new Set(reported)).toEqual(new Set(lost));
  });

  test('a member or a parameter that is no longer optional is reported', () => {
    const edits = [
      ['retry?:', 'retry:'],
      ['options?: Write)', 'options: Write)'],
    ] as const;
    expect(removedFacts(before, factsAfter(edits, { extra }))).toEqual([
      'Store.put(1): Write  [options?, or undefined]',
      'Write.retry: object  [optional, or undefined]',
    ]);
  });

  test('additions, and names for types that had none, are accepted', () => {
    const now = factsAfter(
      [
        ['LOCKED: 2', '$&; FULL: 3'],
        ['zone?: string', '$&; region?: string'],
        ['put(key: string, options?: Write', 'put(name: string, options?: Write, more?: number'],
        ['scan(options: { limit: number })', 'scan(all: true): void; scan(options: Scan)'],
        ['export type Code', 'export interface Scan { limit: number }\n$&'],
        ['with(options: Read)', 'with(options: Write)'],
      ],
      { extra, other: extra },
    );
    expect(now).toContain('Code: "FULL"');
    expect(removedFacts(before, now)).toEqual([]);
  });

  test('order, files, comments, private members and unexported names change no line', () => {
    const now = factsAfter(
      [
        [
          'import { Base, CODES }',
          'interface Moved { level?: "all" | "one"; timeoutMs?: number }\nimport { CODES }',
        ],
        ['extends Base, Read', 'extends Read, Moved'],
        ['{ ok: true; id: string } | { ok: false;', '{ id: string; ok: false } | { ok: true;'],
        ['private secret;', '/** A comment. */ #other;'],
      ],
      { extra },
    );
    expect(now).toEqual(before);
  });
});
