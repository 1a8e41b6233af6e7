import { execFileSync, spawnSync } from 'node:child_process';
import { readdirSync, readFileSync, statSync, symlinkSync } from 'node:fs';
import { dirname, join, normalize } from 'node:path';
import { parseSync } from 'oxc-parser';
import { beforeAll, describe, expect, test } from 'vitest';
import { linkViolations } from '../../conventions/pages.js';
import { ROOT } from '../../support/paths.js';
import { tempFolder } from '../../support/temp-folder.js';

const MANIFEST = JSON.parse(readFileSync(join(ROOT, 'package.json'), 'utf8')) as {
  exports: Record<string, { types: string; default: string }>;
  typesVersions: object;
};
const ENTRIES = Object.values(MANIFEST.exports).map(({ types }) => normalize(types));

describe('the package that npm pack makes', () => {
  let files: string[];
  let bytes: number;
  /** The unpacked package, with a link to the dependencies. */
  let copy: string;
  const read = (file: string): string => readFileSync(join(copy, file), 'utf8');

  beforeAll(() => {
    // Packing rewrites dist/, which other tests are running, so it happens in a copy.
    const [clone, unpacked] = [tempFolder(), tempFolder()];
    const names = readdirSync(ROOT).filter((name) => !['.git', '.quorate'].includes(name));
    execFileSync('cp', ['-a', ...names, clone], { cwd: ROOT });
    const tarball = execFileSync('npm', ['pack', '--silent'], { cwd: clone, encoding: 'utf8' });
    // The bundled `level` is a dependency like any other. install.test.ts checks it.
    execFileSync('tar', ['-xf', join(clone, tarball.trim()), '--exclude', 'node_modules'], {
      cwd: unpacked,
    });
    copy = join(unpacked, 'package');
    files = readdirSync(copy, { recursive: true, encoding: 'utf8' }).filter((file) =>
      statSync(join(copy, file)).isFile(),
    );
    bytes = files.reduce((sum, file) => sum + statSync(join(copy, file)).size, 0);
    symlinkSync(join(ROOT, 'node_modules'), join(copy, 'node_modules'), 'junction');
  });

  test('contains only code, the proto file, pages, examples, files to deploy, license and manifest', () => {
    const superfluous = files.filter(
      (file) =>
        !/^dist\/(?:src|cli|cluster|bundle)\/.*\.(?:c?js|d\.c?ts)$|\.md$/.test(file) &&
        !/^(?:cluster\/deploy\/|(?:cli|proto|src\/client)\/examples\/|dist\/bundle\/ui\/)/.test(
          file,
        ) &&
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

  // A budget, so that the package does not grow unnoticed.
  test('has at most 1,250 files and 9.1 MB of its own', () => {
    expect(files.length).toBeLessThanOrEqual(1_250);
    expect(bytes).toBeLessThanOrEqual(9_100_000);
  });

  test.each<readonly [string, readonly string[]]>([
    ['kvctl', ['dist/cli/kvctl.js', '--help']],
    ['a long command', ['dist/cli/kvctl.js', 'serve', '--help']],
    ['the gateway', ['dist/cli/gateway/serve-gateway.js']],
    ['the local cluster', ['dist/cli/kvctl.js', 'dev', 'cluster', 'help']],
    ...Object.values(MANIFEST.exports).map((entry) => [entry.default, [entry.default]] as const),
  ])('has every module that is needed to load %s', (_, args) => {
    const { status, stderr } = spawnSync(process.execPath, args, { cwd: copy, encoding: 'utf8' });
    expect({ status, stderr }).toEqual({ status: 0, stderr: '' });
  });

  test('has a kvctl whose bundle loads no library at its start', () => {
    const bundle = read('dist/bundle/kvctl.js');
    // The modules that the bundle requires at its top level.
    const loaded = bundle.match(/(?<=^(?:let \w+ = )?require\(")[^"]+/gm);
    expect(loaded?.filter((name) => !name.startsWith('node:'))).toEqual([]);
  });

  test('has comments in its declarations, and none in its modules but a license', () => {
    const commented = files
      .filter((file) => /^dist\/(?!bundle).*\.c?js$/.test(file))
      .filter((file) => parseSync(file, read(file).replace(/^#!.*/, '')).comments.length > 0);
    expect(commented).toEqual(['dist/src/core/generated/xxhash.js']);
    expect(read('dist/src/testing/test-store.d.ts')).toContain('/**');
  });

  test('has every file and heading that its pages link to', () => {
    const pages = files
      .filter((file) => file.endsWith('.md'))
      .map((path) => ({ path, text: read(path) }));
    expect(linkViolations(pages, files)).toEqual([]);
  });

  test('has every page that its messages, declarations and deployment files name', () => {
    const named = files
      .filter((file) => !/\.md$|^dist\/bundle\//.test(file))
      .flatMap((file) => read(file).match(/\.?\w[\w/-]*\.md\b/g) ?? []);
    expect(named).toContain('cluster/docs/recovery.md');
    expect(named.filter((name) => !files.some((file) => `/${file}`.endsWith(`/${name}`)))).toEqual(
      [],
    );
  });

  test('has no page that cannot be reached from README.md', () => {
    const reached = new Set<string>();
    const follow = (page: string): void => {
      if (reached.has(page)) return;
      reached.add(page);
      if (!page.endsWith('.md')) return;
      const text = read(page);
      for (const [, target = ''] of text.matchAll(/\]\(([^)#:]+)(?:#[^)]*)?\)/g)) {
        follow(normalize(join(dirname(page), target)));
      }
    };
    follow('README.md');
    expect(files.filter((file) => file.endsWith('.md') && !reached.has(file))).toEqual([]);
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
