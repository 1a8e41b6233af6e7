// Runs the SDK's examples and the code blocks of its guides against real nodes.
import { execFile } from 'node:child_process';
import { readdirSync, readFileSync } from 'node:fs';
import { promisify } from 'node:util';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { ProcessCluster } from '../../support/process-cluster.js';

const EXAMPLES = 'src/client/examples';
const run = promisify(execFile);

describe('the examples of the SDK', () => {
  let cluster: ProcessCluster;

  beforeAll(async () => {
    cluster = await ProcessCluster.start(3);
  });

  afterAll(async () => {
    await cluster[Symbol.asyncDispose]();
  });

  const page = readFileSync(`${EXAMPLES}/README.md`, 'utf8');
  // Each `$ node ...` line of the README, with the output that is shown below it.
  const commands = [...page.matchAll(/^\$ node (.*)\n([^$`]*)/gm)].map(
    ([, command = '', output = '']) => [command, output] as const,
  );

  test.each(commands)(
    '%s prints what the README shows, also when it is run again',
    async (command, stdout) => {
      const args = [...command.split(' '), cluster.endpoints.join(',')];
      const start = () => run(process.execPath, args, { env: { ...process.env, NO_COLOR: '1' } });
      expect(await start()).toEqual({ stdout, stderr: '' });
      expect(await start()).toEqual({ stdout, stderr: '' });
    },
  );

  test('their README has a command for every program and recipe', () => {
    const programs = [
      'shop/demo.js',
      'tracker/demo.js',
      ...exampleNamesIn(EXAMPLES).map((name) => `${name}.js`),
      ...exampleNamesIn(`${EXAMPLES}/recipes`).map((name) => `recipes/demo.js ${name}`),
    ];
    expect(commands.map(([command]) => command).sort()).toEqual(
      programs.map((program) => `dist/${EXAMPLES}/${program}`).sort(),
    );
  });

  test('the program in the main README prints what the page shows, while n1 is down', async () => {
    await using degraded = await ProcessCluster.start(3);
    await degraded.node('n1').stop('SIGKILL');
    const blocks = /```js\n(.*?)```\s+```text\n(.*?)```/s.exec(readFileSync('README.md', 'utf8'));
    const [, shown = '', output] = blocks ?? [];
    const program = shown.replace(/127[\d.:,]+/, degraded.endpoints.join(','));
    const printed = await run(process.execPath, ['--input-type=module', '--eval', program], {
      env: { ...process.env, NO_COLOR: '1' },
    });
    expect(printed).toEqual({ stdout: output, stderr: '' });
  });

  test('the code of the data modeling guide indexes, migrates and paginates', async () => {
    const guide = readFileSync('src/client/docs/data-modeling.md', 'utf8');
    // The guide's code blocks run first. They define `residents`, `listOrders` and `rawUsers`, and
    // print `true`. The lines after them read the second page of 22 orders.
    const program = `
      import { connect } from 'quorate';
      const root = await connect({ endpoints: '${cluster.endpoints.join(',')}' });
      const kv = root.namespace('modeling/');
      await kv.put('user/7', '{"name":"Grace"}');
      ${[...guide.matchAll(/```js\n(.*?)```/gs)].map(([, code]) => code).join('')}
      await kv.putMany(Array.from({ length: 22 }, (_, n) => ['order/42/' + (10 + n), '']));
      const last = await listOrders('42', (await listOrders('42')).cursor);
      console.log(JSON.parse(residents[0]).city, ...last.page.map((e) => e.keyText), last.cursor);
      console.log((await rawUsers.get('7')).fullName);
      await root.close();`;
    const printed = await run(process.execPath, ['--input-type=module', '--eval', program], {
      env: { ...process.env, NO_COLOR: '1' },
    });
    expect(printed).toEqual({ stdout: 'true\nBern 11 10 undefined\nGrace\n', stderr: '' });
  });

  test('every TypeScript block of the SDK guide is a part of an example', () => {
    const texts = readdirSync(EXAMPLES)
      .filter((file) => file.endsWith('.ts'))
      .map(exampleText);
    const shown = typeScriptBlocksOf('src/client/docs/guide.md');
    expect(shown.length).toBeGreaterThan(5);
    expect(shown.filter((part) => !texts.some((text) => text.includes(`\n${part}`)))).toEqual([]);
  });
});

function typeScriptBlocksOf(page: string): string[] {
  const blocks = readFileSync(page, 'utf8').matchAll(/```ts\n(.*?)```/gs);
  return [...blocks].map(([, block = '']) => block);
}

/** Returns an example as pages show it: without its first line, and with a fixed address. */
function exampleText(file: string): string {
  const source = readFileSync(`${EXAMPLES}/${file}`, 'utf8');
  return source
    .slice(source.indexOf('\n'))
    .replace("process.argv[2] ?? '127.0.0.1:7101'", "'127.0.0.1:7101'");
}

function exampleNamesIn(folder: string): string[] {
  return readdirSync(folder)
    .filter((file) => file.endsWith('.ts') && file !== 'demo.ts')
    .map((file) => file.replace(/\.ts$/, ''));
}
