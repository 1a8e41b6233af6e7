import { spawnSync } from 'node:child_process';
import { copyFileSync, mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { ROOT } from '../support/paths.js';
import { tempFolder } from '../support/temp-folder.js';

test('the linter finds an import cycle, also through a re-export and a type', () => {
  const cwd = tempFolder();
  copyFileSync(join(ROOT, '.oxlintrc.json'), join(cwd, '.oxlintrc.json'));
  mkdirSync(join(cwd, 'src'));
  // a, b and c form a cycle. d only imports from it, and must not be reported.
  for (const [name, text] of Object.entries({
    'a.ts': "import { c } from './b.js'; export type A = typeof c;",
    'b.ts': "export * from './c.js';",
    'c.ts': "import type { A } from './a.js'; export const c = (a: A) => a;",
    'd.ts': "import { c } from './b.js'; export const d = c;",
  })) {
    writeFileSync(join(cwd, 'src', name), text);
  }
  const args = [join(ROOT, 'node_modules/oxlint/bin/oxlint'), '--format', 'unix', 'src'];
  const { stdout } = spawnSync(process.execPath, args, { cwd, encoding: 'utf8' });
  const files = stdout.match(/^src.\w\.ts(?=.*no-cycle)/gm);
  expect(files?.sort()).toEqual(['a.ts', 'b.ts', 'c.ts'].map((name) => join('src', name)));
});
