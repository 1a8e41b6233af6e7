import { execFile } from 'node:child_process';
import {
  appendFileSync,
  chmodSync,
  copyFileSync,
  existsSync,
  mkdirSync,
  readFileSync,
  rmSync,
  statSync,
  writeFileSync,
} from 'node:fs';
import { dirname, join } from 'node:path';
import { beforeEach, describe, expect, test } from 'vitest';
import { tempFolder } from '../../support/temp-folder.js';

// Runs cluster/build/prepare.cjs in a small made-up repository, where npm, tsc and the generators
// are stand-ins. Each test begins with a repository that has been built once.

/**
 * Logs its command, and "installs" the tools of tools.json: `[package, files by command, code]`.
 */
const NPM = `#!${process.execPath}
const fs = require('fs');
const path = require('path');
fs.appendFileSync('runs.log', 'npm ' + process.argv[2] + '\\n');
for (const [name, command, code] of JSON.parse(fs.readFileSync('tools.json', 'utf8'))) {
  for (const file of Object.values(command)) {
    fs.mkdirSync(path.dirname('node_modules/' + name + '/' + file), { recursive: true });
    fs.writeFileSync('node_modules/' + name + '/' + file, code);
  }
  fs.writeFileSync('node_modules/' + name + '/package.json', JSON.stringify({ bin: command }));
}
fs.writeFileSync('node_modules/.package-lock.json', '{}');
`;

/**
 * Copies the sources to dist, and fails if src/a.ts contains "mistake". It does not log its runs.
 */
const TSC = `
const fs = require('fs');
let sources = '';
for (const folder of ['src', 'cli', 'cluster', 'test']) {
  for (const file of fs.readdirSync(folder, { recursive: true })) {
    if (!file.endsWith('.ts') || file.endsWith('.test.ts')) continue;
    sources += fs.readFileSync(folder + '/' + file);
    fs.mkdirSync(require('path').dirname('dist/' + folder + '/' + file), { recursive: true });
    fs.copyFileSync(folder + '/' + file, 'dist/' + folder + '/' + file.replace('.ts', '.js'));
  }
}
const info = 'dist/.tsbuildinfo';
if (!fs.existsSync(info) || fs.readFileSync(info, 'utf8') !== sources) fs.writeFileSync(info, sources);
process.exitCode = fs.readFileSync('src/a.ts', 'utf8').includes('mistake') ? 2 : 0;
`;

/**
 * Stands for pbjs and pbts. The build must remove the import from their output, which leaves
 * "rest".
 */
const GENERATOR = `
const fs = require('fs');
const path = require('path');
fs.appendFileSync('runs.log', path.basename(process.argv[1], '.js') + '\\n');
fs.writeFileSync(process.argv[process.argv.indexOf('-o') + 1], 'import Long = require("long");\\nrest');
`;

const BUNDLE = `
const fs = require('fs');
fs.appendFileSync('runs.log', 'bundle\\n');
fs.mkdirSync('dist/bundle', { recursive: true });
fs.writeFileSync('dist/bundle/kvctl.js', 'bundled');
`;

let repository = '';
let firstRuns: string[];

beforeEach(async () => {
  repository = tempFolder();
  write('package.json', '{}');
  write('tsconfig.json', '{}');
  write('proto/quorate.proto', 'syntax');
  write('src/a.ts', 'a');
  write('cli/kvctl.ts', 'k');
  write('test/a.ts', 't');
  write('bin/npm', NPM);
  chmodSync(join(repository, 'bin/npm'), 0o755);
  write(
    'tools.json',
    JSON.stringify([
      ['typescript', { tsc: 'tsc.js' }, TSC],
      ['protobufjs-cli', { pbjs: 'pbjs.js', pbts: 'pbts.js' }, GENERATOR],
      ['xxhash-wasm', { wasm: 'workerd/xxhash.wasm', licence: 'LICENSE.md' }, 'theirs'],
    ]),
  );
  write('package-lock.json', '{}');
  write('cluster/build/bundle.ts', BUNDLE);
  copyFileSync('cluster/build/prepare.cjs', join(repository, 'cluster', 'build', 'prepare.cjs'));
  const { code, stdout } = await prepare();
  if (code !== 0 || stdout !== '') throw new Error(`exit code ${code}, stdout: ${stdout}`);
  firstRuns = takeToolRuns();
});

describe('preparing a clone', () => {
  test('a fresh clone is installed and built', () => {
    expect(firstRuns).toEqual(['npm ci', 'pbjs', 'pbts', 'bundle']);
    expect(statSync(join(repository, 'dist/cli/kvctl.js')).mode & 0o111).toBe(0o111);
    expect(read('dist/src/wire/generated/quorate.d.ts')).toBe('rest');
    expect(read('dist/src/core/generated/xxhash.js')).toContain('theirs');
  });

  test('a prepared clone is not changed', async () => {
    expect(await prepare()).toEqual({ code: 0, stdout: '', stderr: '' });
    expect(takeToolRuns()).toEqual([]);
  });

  test('compiled files are deleted with their sources', async () => {
    write('test/b.ts', 'b');
    await prepare();
    expect(existsSync(join(repository, 'dist/test/b.js'))).toBe(true);
    rmSync(join(repository, 'test/b.ts'));
    await prepare();
    expect(existsSync(join(repository, 'dist/test/b.js'))).toBe(false);
    expect(existsSync(join(repository, 'dist/test/a.js'))).toBe(true);
  });

  test('a compiled test file is deleted, so that vitest finds only its source', async () => {
    write('test/a.test.ts', 't');
    write('dist/test/a.test.js', 't');
    await prepare();
    expect(existsSync(join(repository, 'dist/test/a.test.js'))).toBe(false);
  });

  test.each<[string, () => void, string[]]>([
    ['a source changed', () => appendFileSync(join(repository, 'src/a.ts'), '!'), ['bundle']],
    ['the bundle was deleted', () => rmSync(join(repository, 'dist/bundle/kvctl.js')), ['bundle']],
    [
      'the lockfile changed',
      () => write('package-lock.json', '{ }'),
      ['npm install', 'pbjs', 'pbts', 'bundle'],
    ],
    [
      'an install was interrupted',
      () => rmSync(join(repository, 'node_modules/.package-lock.json')),
      ['npm ci', 'pbjs', 'pbts', 'bundle'],
    ],
    [
      'the proto file changed',
      () => appendFileSync(join(repository, 'proto/quorate.proto'), '!'),
      ['pbjs', 'pbts', 'bundle'],
    ],
  ])('only what is needed runs when %s', async (_, change, expected) => {
    change();
    await prepare();
    expect(takeToolRuns()).toEqual(expected);
  });

  test('a failed build is reported, and repeated by the next run', async () => {
    write('src/a.ts', 'mistake');
    expect(await prepare()).toMatchObject({
      code: 1,
      stderr: expect.stringContaining('tsc reports errors'),
    });
    expect(await prepare()).toMatchObject({ code: 1 });
    expect(takeToolRuns()).toEqual([]);
  });
});

test.each(['18.20.4', '20.18.3', '21.7.3', '22.2.0', '22.11.0'])(
  'Node.js %s is refused in one sentence',
  async (version) => {
    const old = `Object.defineProperty(process, 'versions', { value: { node: '${version}' } });
    Object.defineProperty(process, 'version', { value: 'v${version}' });
    require('./cluster/build/prepare.cjs');`;
    expect(await node(['-e', old])).toEqual({
      code: 1,
      stdout: '',
      stderr: `Quorate needs Node.js 20 from 20.19 on, or 22.12 or newer, and this is v${version}: install a newer one from https://nodejs.org/.\n`,
    });
  },
);

function prepare(): Promise<Run> {
  return node(['cluster/build/prepare.cjs']);
}

interface Run {
  readonly code: number | null;
  readonly stdout: string;
  readonly stderr: string;
}

function node(args: readonly string[]): Promise<Run> {
  const env = { ...process.env, PATH: join(repository, 'bin') };
  return new Promise((resolve) => {
    const child = execFile(
      process.execPath,
      args,
      { cwd: repository, env },
      (_, stdout, stderr) => {
        resolve({ code: child.exitCode, stdout, stderr });
      },
    );
  });
}

/** The tools that ran since the last call. */
function takeToolRuns(): string[] {
  const file = join(repository, 'runs.log');
  if (!existsSync(file)) return [];
  const lines = readFileSync(file, 'utf8').trim().split('\n');
  rmSync(file);
  return lines;
}

function write(file: string, text: string): void {
  mkdirSync(dirname(join(repository, file)), { recursive: true });
  writeFileSync(join(repository, file), text);
}

function read(file: string): string {
  return readFileSync(join(repository, file), 'utf8');
}
