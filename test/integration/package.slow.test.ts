import { execFileSync, spawnSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { dirname, join, normalize } from 'node:path';
import { fileURLToPath } from 'node:url';
import { beforeAll, describe, expect, test } from 'vitest';

const ROOT = fileURLToPath(new URL('../../../', import.meta.url));
const MANIFEST = JSON.parse(readFileSync(join(ROOT, 'package.json'), 'utf8')) as {
  exports: Record<string, { types: string }>;
};
const ENTRIES = Object.values(MANIFEST.exports).map(({ types }) => normalize(types));

describe('the package that npm pack makes', () => {
  let files: string[];

  beforeAll(() => {
    const json = execFileSync('npm', ['pack', '--dry-run', '--json', '--ignore-scripts'], {
      cwd: ROOT,
      encoding: 'utf8',
      stdio: ['ignore', 'pipe', 'ignore'],
    });
    const [pack] = Object.values(JSON.parse(json) as Record<string, { files: { path: string }[] }>);
    files = pack?.files.map(({ path }) => path) ?? [];
  });

  test('contains only code, the proto file, pages, files to deploy, licence and manifest', () => {
    const superfluous = files.filter(
      (file) =>
        !/^dist\/(?:src|cli|cluster|bundle)\/.*\.(?:c?js|c?js\.map|d\.c?ts)$|\.md$/.test(file) &&
        !/^(?:cluster\/deploy\/|proto\/examples\/|dist\/bundle\/ui\/)/.test(file) &&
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

  test('has a kvctl whose bundle loads no library at its start', () => {
    const bundle = readFileSync(join(ROOT, 'dist/bundle/kvctl.js'), 'latin1');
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

  test('has type declarations that work without those of Node.js', () => {
    const project = ['--strict', '--target', 'es2022', '--module', 'nodenext', '--types', ''];
    const check = ['--ignoreConfig', '--noEmit', ...project, ...ENTRIES];
    const { status, stdout } = spawnSync(join(ROOT, 'node_modules/.bin/tsc'), check, {
      cwd: ROOT,
      encoding: 'utf8',
    });
    expect({ status, stdout }).toEqual({ status: 0, stdout: '' });
  });
});
