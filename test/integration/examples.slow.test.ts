import { execFile } from 'node:child_process';
import { readdirSync, readFileSync } from 'node:fs';
import { fileURLToPath } from 'node:url';
import { promisify } from 'node:util';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { ProcessCluster } from '../support/processes.js';

const run = promisify(execFile);

describe('the examples of the SDK print what their comments say', () => {
  let cluster: ProcessCluster;

  beforeAll(async () => {
    cluster = await ProcessCluster.start(3);
  });

  afterAll(async () => {
    await cluster[Symbol.asyncDispose]();
  });

  const expected: readonly (readonly [string, readonly string[]])[] = [
    ['first-steps', ['Ada', 'Grace', 'user/1 Ada', 'user/2 Grace', 'undefined']],
    ['consistency', ['written to 3 of 3', '120.00 0']],
    [
      'many-keys',
      ['CH/Basel 173000', 'CH/Bern 134000', 'CH/Bern', "[ 'get', 'delete', 'INVALID_ARGUMENT' ]"],
    ],
    ['expiry', ['Ada for 500 ms', 'undefined', 'Grace']],
    ['one-at-a-time', ['false 3', '0', 'lost', '2']],
    ['several-keys', ['4 true', 'undone 4']],
    ['watch', ['on on true']],
    ['locks', ['true true', '10.0.0.7:80']],
    ['checked-values', ['36', 'INVALID_ARGUMENT']],
    ['failures', ['INVALID_ARGUMENT none true', 'CANCELLED the user left', 'placed']],
  ];
  test.each(expected)('%s', async (name, lines) => {
    const file = fileURLToPath(new URL(`../client/examples/${name}.js`, import.meta.url));
    const { stdout, stderr } = await run(process.execPath, [file, cluster.endpoints.join(',')], {
      env: { ...process.env, NO_COLOR: '1' },
    });
    expect({ stdout: stdout.trimEnd().split('\n'), stderr }).toEqual({ stdout: lines, stderr: '' });
  });

  test('and the program of README.md prints what the page shows', async () => {
    const blocks = /```js\n(.*?)```\s+```text\n(.*?)```/s.exec(readFileSync('README.md', 'utf8'));
    const [, shown = '', output] = blocks ?? [];
    const program = shown.replace(/127[\d.:,]+/, cluster.endpoints.join(','));
    const printed = await run(process.execPath, ['--input-type=module', '--eval', program], {
      env: { ...process.env, NO_COLOR: '1' },
    });
    expect(printed).toEqual({ stdout: output, stderr: '' });
  });

  test('and the guide of the SDK shows parts of them', () => {
    const texts = readdirSync(EXAMPLES)
      .filter((file) => file.endsWith('.ts'))
      .map(exampleText);
    const shown = shownIn('src/client/docs/guide.md');
    expect(shown.length).toBeGreaterThan(5);
    expect(shown.filter((part) => !texts.some((text) => text.includes(`\n${part}`)))).toEqual([]);
  });
});

const EXAMPLES = 'test/client/examples';

/** The blocks of TypeScript on a page. */
function shownIn(page: string): string[] {
  const blocks = readFileSync(page, 'utf8').matchAll(/```ts\n(.*?)```/gs);
  return [...blocks].map(([, block = '']) => block);
}

/** An example as pages show it, from the end of its first line on. */
function exampleText(file: string): string {
  const source = readFileSync(`${EXAMPLES}/${file}`, 'utf8');
  return source
    .slice(source.indexOf('\n'))
    .replace("process.argv[2] ?? '127.0.0.1:7101'", "'127.0.0.1:7101'");
}
