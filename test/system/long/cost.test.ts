// Tests the `cost` benchmark itself, which counts the instructions of a request in two builds.

import { spawnSync } from 'node:child_process';
import { cpSync, mkdirSync, readFileSync, symlinkSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, onTestFinished, test } from 'vitest';
import { ROOT } from '../../support/paths.js';
import { removeTempFolder, tempFolder } from '../../support/temp-folder.js';

/** Adds a little over 3% to the instructions of a put. */
const PLANTED_LOOP = 'for (let i = 0; i < 2900; i++) planted = (Math.imul(planted, 31) + i) | 0;';

const RUN_TIMEOUT_MS = 600_000;

/** Compares the cost of a put in `checkout` with its cost in the repository's build. */
function countPuts(checkout: string) {
  const args = ['cost', '--rows', 'put-1', '--beside', ROOT, '--functions', '1'];
  const program = join(checkout, 'dist/test/bench/main.js');
  const { status, stdout, stderr } = spawnSync(process.execPath, [program, ...args], {
    encoding: 'utf8',
    timeout: RUN_TIMEOUT_MS,
  });
  // Equal figures are printed without a percentage.
  const [row, total = 0] = /^\| put-1 \| [\d,]+ (?:\((\S+)%\))? *\|/m.exec(stdout) ?? [];
  expect(row, stdout + stderr).toBeDefined();
  // `--functions 1` adds a table with the one function whose cost has changed the most.
  const [, ofFunction] = /^\| [-\d,]+ +\| (\S+)% /m.exec(stdout) ?? [];
  return {
    status,
    stdout,
    stderr,
    percent: Number(total),
    functionPercent: Number(ofFunction),
  };
}

/** Returns a copy of this build, in which the SDK runs a useless loop for each record. */
function plantLoop(): string {
  const copy = tempFolder();
  onTestFinished(() => removeTempFolder(copy));
  for (const name of ['dist', 'package.json'])
    cpSync(join(ROOT, name), join(copy, name), { recursive: true });
  for (const name of ['node_modules', 'proto', 'test'])
    symlinkSync(join(ROOT, name), join(copy, name));
  mkdirSync(join(copy, 'cluster/docs'), { recursive: true });
  // A note about an earlier release must not excuse the increase.
  writeFileSync(join(copy, 'cluster/docs/releases.md'), '\n## 0.11.0\n`put-1` got dearer.');
  const file = join(copy, 'dist/src/core/records/record.js');
  const planted = readFileSync(file, 'utf8').replace(
    /function encodeRecord\(.*\{/,
    `$& let planted = 0; ${PLANTED_LOOP} globalThis.planted = planted & 1;`,
  );
  writeFileSync(file, planted);
  return copy;
}

test('two runs of one build agree within 0.5%', () => {
  const { status, stdout, percent } = countPuts(ROOT);
  // On three nodes, a put also takes 3 syncs, 3 jobs of the thread pool and 6 socket writes.
  expect(stdout).toMatch(/\| put-1 \|.*\| 3\.00 +\| 3\.00 +\| 6\.0/);
  expect(Math.abs(percent)).toBeLessThan(0.5);
  expect(status).toBe(0);
});

test('a planted loop of 3% fails the comparison, and its function is listed with that cost', () => {
  const { status, stderr, percent, functionPercent } = countPuts(plantLoop());
  expect(percent).toBeGreaterThan(3);
  expect(Math.abs(percent - functionPercent)).toBeLessThan(0.5);
  expect(stderr).toContain('put-1 takes over 3% more instructions');
  expect(status).toBe(1);
});
