// Usage: npm run mutate -- [--areas A,B] [--seed N] [--count N] [--skip N] [--seconds N]
//                          [--coverage FILE] [NAME ...]
//
// Mutation testing: plants small bugs in a copy of the build, and prints whether a test notices each.
// Stryker, the usual tool, needs Node.js 22.
import * as fs from 'node:fs';
import { tmpdir } from 'node:os';
import { join, resolve } from 'node:path';
import { pathToFileURL } from 'node:url';
import { parseArgs } from 'node:util';
import { AREAS } from './areas.js';
import { Coverage } from './coverage.js';
import { hashOf, mutantsOf, plant, type Mutant } from './mutants.js';
import { Trials } from './trials.js';

const { values, positionals: names } = parseArgs({
  allowPositionals: true,
  options: {
    areas: { type: 'string', default: Object.keys(AREAS).join() },
    coverage: { type: 'string' },
    seed: { type: 'string', default: '1' },
    count: { type: 'string', default: '100' },
    skip: { type: 'string', default: '0' },
    seconds: { type: 'string', default: '5' },
  },
});
for (const option of ['seed', 'count', 'skip', 'seconds'] as const) {
  const value = values[option];
  if (!/^\d+$/.test(value)) throw new Error(`--${option} takes a whole number, not "${value}"`);
}

interface Candidate extends Mutant {
  readonly testFiles: readonly string[];
}

const compiled = fs.readdirSync('dist', { recursive: true, encoding: 'utf8' }).sort();
const all = values.areas.split(',').flatMap(listCandidates);
const chosen = names.length > 0 ? names.flatMap(named) : sample();
console.error(`Looking for the tests that reach ${chosen.length} of ${all.length} mutants ...`);

const copy = fs.realpathSync(fs.mkdtempSync(join(tmpdir(), 'quorate-mutants-')));
process.on('exit', () => fs.rmSync(copy, { recursive: true }));
const coverage = new Coverage(resolve(values.coverage ?? join(copy, 'coverage.json')));
moveToCopy();
const trials = await Trials.start();
const planted = chosen.map(({ name }) => name);
const unknown = chosen.flatMap(({ name, testFiles }) =>
  testFiles.filter((file) => !coverage.knows(file, name)),
);
await trials.learn([...new Set(unknown)], (file, tests) => coverage.record(file, planted, tests));

let kills = 0;
for (const mutant of chosen) {
  const { name, description, testFiles } = mutant;
  const tests = coverage.findTests(testFiles, mutant);
  const { verdict, reason } = await trials.judge(name, tests, Number(values.seconds) * 1000);
  if (verdict === 'killed') kills++;
  console.log(`${verdict.padEnd(8)} ${name} ${description}  [${reason}]`);
}
console.log(`${kills} of ${chosen.length} killed: ${Math.round((100 * kills) / chosen.length)} %`);
await trials.close();

function listCandidates(areaName: string): Candidate[] {
  const area = AREAS[areaName];
  if (!area) throw new Error(`--areas takes ${Object.keys(AREAS).join(', ')}, not "${areaName}"`);
  const testFiles = findFiles(area.tests, /(?<!\.slow)\.test\.js$/);
  return findFiles(area.code, /\.js$/)
    .flatMap((file) => mutantsOf(file))
    .map((mutant) => ({ ...mutant, testFiles }));
}

/** Throws if a pattern matches nothing, so that a moved folder is not silently skipped. */
function findFiles(patterns: readonly RegExp[], ending: RegExp): string[] {
  return patterns.flatMap((pattern) => {
    const found = compiled.filter((path) => ending.test(path) && pattern.test(path));
    if (found.length === 0) throw new Error(`No file matches ${pattern}: update areas.ts.`);
    return found.map((path) => `dist/${path}`);
  });
}

function named(name: string): Candidate[] {
  const found = all.filter((mutant) => mutant.name === name);
  if (found.length === 0) console.error(`No mutant is named ${name}: its code may have changed.`);
  return found;
}

function sample(): Candidate[] {
  return all
    .map((mutant) => ({ mutant, lot: hashOf(`${values.seed} ${mutant.name}`) }))
    .sort((a, b) => (a.lot < b.lot ? -1 : 1))
    .slice(Number(values.skip), Number(values.count))
    .map(({ mutant }) => mutant);
}

function moveToCopy(): void {
  for (const entry of ['dist', 'src', 'cli', 'cluster', 'proto', 'test', 'package.json']) {
    fs.cpSync(entry, join(copy, entry), { recursive: true });
  }
  fs.symlinkSync(resolve('node_modules'), join(copy, 'node_modules'));
  process.chdir(copy);
  const switchUrl = pathToFileURL('dist/test/support/mutation/switch.js').href;
  for (const file of new Set(chosen.map((mutant) => mutant.file))) {
    const own = chosen.filter((mutant) => mutant.file === file);
    fs.writeFileSync(file, plant(fs.readFileSync(file, 'utf8'), own, switchUrl));
  }
}
