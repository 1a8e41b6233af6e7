import { execFileSync, spawnSync } from 'node:child_process';
import { cpSync, readFileSync, symlinkSync } from 'node:fs';
import { dirname, join, normalize } from 'node:path';
import { beforeAll, describe, expect, test } from 'vitest';
import { built, ROOT } from '../../support/paths.js';
import { tempFolder } from '../../support/temp-folder.js';

const MANIFEST = JSON.parse(readFileSync(join(ROOT, 'package.json'), 'utf8')) as {
  exports: Record<string, { types: string; default: string }>;
  typesVersions: object;
};
const ENTRIES = Object.values(MANIFEST.exports).map(({ types }) => normalize(types));

describe('the package that npm pack makes', () => {
  let files: string[];
  let bytes: number;
  /** A folder with only these files, and the dependencies. */
  let copy: string;

  beforeAll(() => {
    const json = execFileSync('npm', ['pack', '--dry-run', '--json', '--ignore-scripts'], {
      cwd: ROOT,
      encoding: 'utf8',
      stdio: ['ignore', 'pipe', 'ignore'],
    });
    type Pack = { files: { path: string; size: number }[] };
    const [pack] = Object.values(JSON.parse(json) as Record<string, Pack>) as [Pack];
    // The bundled `level` is a dependency like any other. install.test.ts checks it.
    const own = pack.files.filter(({ path }) => !path.startsWith('node_modules/'));
    files = own.map(({ path }) => path);
    bytes = own.reduce((sum, { size }) => sum + size, 0);
    copy = tempFolder();
    for (const file of files) cpSync(join(ROOT, file), join(copy, file));
    symlinkSync(join(ROOT, 'node_modules'), join(copy, 'node_modules'), 'junction');
  });

  test('contains only code, the proto file, pages, examples, files to deploy, licence and manifest', () => {
    const superfluous = files.filter(
      (file) =>
        !/^dist\/(?:src|cli|cluster|bundle)\/.*\.(?:c?js|d\.c?ts)$|\.md$/.test(file) &&
        !/^(?:cluster\/deploy\/|(?:proto|src\/client)\/examples\/|dist\/bundle\/ui\/)/.test(file) &&
        !/^(?:cli\/ui\/console\.png|test\/bench\/\w+\.svg)$/.test(file) &&
        !['dist/proto/quorate.proto', 'dist/bundle/LICENSES', 'LICENSE', 'package.json'].includes(
          file,
        ),
    );
    expect(superfluous).toEqual([]);
    const needed = [
      'dist/src/index.js',
      'dist/cli/kvctl.js',
      'dist/bundle/kvctl.js',
      'dist/bundle/ui/index.html',
      'dist/proto/quorate.proto',
      'LICENSE',
      ...ENTRIES,
    ];
    expect(files).toEqual(expect.arrayContaining(needed));
  });

  test('has at most 1,050 files and 9.5 MB of its own', () => {
    expect(files.length).toBeLessThanOrEqual(1_050);
    expect(bytes).toBeLessThanOrEqual(9_500_000);
  });

  test.each<readonly [string, readonly string[]]>([
    ['kvctl', ['dist/cli/kvctl.js', '--help']],
    ['a long command', ['dist/cli/kvctl.js', 'serve', '--help']],
    ['the gateway', ['dist/cli/commands/gateway/serve-gateway.js']],
    ['the local cluster', ['dist/cli/kvctl.js', 'dev', 'cluster', 'help']],
    ...Object.values(MANIFEST.exports).map((entry) => [entry.default, [entry.default]] as const),
  ])('has all modules of %s', (_, args) => {
    const { status, stderr } = spawnSync(process.execPath, args, { cwd: copy, encoding: 'utf8' });
    expect({ status, stderr }).toEqual({ status: 0, stderr: '' });
  });

  test('has a kvctl whose bundle loads no library at its start', () => {
    const bundle = readFileSync(built('bundle/kvctl.js'), 'latin1');
    const loaded = bundle.match(/(?<=^(?:let \w+ = )?require\(")[^"]+/gm);
    expect(loaded?.filter((name) => !name.startsWith('node:'))).toEqual([]);
  });

  test('contains all pages that are reached from README.md', () => {
    const reached = new Set<string>();
    const follow = (page: string): void => {
      if (reached.has(page)) return;
      reached.add(page);
      if (!page.endsWith('.md')) return;
      const text = readFileSync(join(ROOT, page), 'utf8');
      for (const [, target = ''] of text.matchAll(/\]\(([^)#:]+)(?:#[^)]*)?\)/g)) {
        follow(normalize(join(dirname(page), target)));
      }
    };
    follow('README.md');
    expect([...reached].filter((page) => !files.includes(page))).toEqual([]);
  });

  test('names the types of each subpath also for compilers that ignore exports', () => {
    const subpaths = Object.entries(MANIFEST.exports).filter(([path]) => path !== '.');
    const types = Object.fromEntries(
      subpaths.map(([path, entry]) => [path.slice(2), [entry.types]]),
    );
    expect(MANIFEST.typesVersions).toEqual({ '*': types });
  });

  test('has type declarations that work without those of Node.js', () => {
    const project = ['--strict', '--target', 'es2022', '--module', 'nodenext', '--types', ''];
    const check = ['--ignoreConfig', '--noEmit', ...project, ...ENTRIES];
    const { status, stdout } = spawnSync(join(ROOT, 'node_modules/.bin/tsc'), check, {
      cwd: copy,
      encoding: 'utf8',
    });
    expect({ status, stdout }).toEqual({ status: 0, stdout: '' });
  });
});
