import { existsSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect } from 'vitest';
import { ROOT } from '../../support/paths.js';

/**
 * Compares with `test/unit/core/golden/<name>`. Those bytes are in existing data folders, so they may
 * never change. With UPDATE_GOLDEN=1 the file is written instead. That breaks every existing data
 * folder, unless the change only adds cases.
 */
export function expectGolden(name: string, lines: readonly string[]): void {
  const path = join(ROOT, `test/unit/core/golden/${name}`);
  const text = `${lines.join('\n')}\n`;
  if (process.env['UPDATE_GOLDEN'] === '1') writeFileSync(path, text);
  expect(existsSync(path) ? readFileSync(path, 'utf8') : `there is no golden file ${name}`).toBe(
    text,
  );
}
