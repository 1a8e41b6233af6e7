// Usage: npm run mutate -- [--seed N] [--count N] [--skip N] [--seconds N] [NAME ...]
//
// Mutation testing: plants small bugs in a copy of the build, and prints whether a test notices each.
// Stryker, the usual tool, needs Node.js 22.
import * as fs from 'node:fs';
import { tmpdir } from 'node:os';
import { join, resolve } from 'node:path';
import { pathToFileURL } from 'node:url';
import { parseArgs } from 'node:util';
import { hashOf, mutantsOf, plant, type Mutant } from './mutants.js';
import { Trials } from './trials.js';

/** The code that decides the outcome of a request. */
const MUTATED = [
  /^core\/(quorums|paxos|clocks|records)\//,
  /^coordinator\/(paxos\/|(read|write|plain)-operation|answers|keep-hints)/,
  /^(replica\/commit|replica\/hints|maintenance\/hints)\//,
  /^client\/requests\/operation\./,
];

const { values, positionals: names } = parseArgs({
  allowPositionals: true,
  options: {
    seed: { type: 'string', default: '1' },
    count: { type: 'string', default: '100' },
    skip: { type: 'string', default: '0' },
    seconds: { type: 'string', default: '5' },
  },
});
for (const [option, value] of Object.entries(values)) {
  if (!/^\d+$/.test(value)) throw new Error(`--${option} takes a whole number, not "${value}"`);
}

const all = fs
  .readdirSync('dist/src', { recursive: true, encoding: 'utf8' })
  .filter((path) => path.endsWith('.js') && MUTATED.some((pattern) => pattern.test(path)))
  .flatMap((path) => mutantsOf(`dist/src/${path}`));
const chosen = names.length > 0 ? names.flatMap(named) : sample();
console.error(`Looking for the tests that reach ${chosen.length} of ${all.length} mutants ...`);

const copy = fs.realpathSync(fs.mkdtempSync(join(tmpdir(), 'quorate-mutants-')));
process.on('exit', () => fs.rmSync(copy, { recursive: true }));
moveToCopy();
const trials = await Trials.start();

let kills = 0;
for (const { name, description } of chosen) {
  const { verdict, reason } = await trials.run(name, Number(values.seconds) * 1000);
  if (verdict !== 'survived') kills++;
  console.log(`${verdict.padEnd(8)} ${name} ${description}  [${reason}]`);
}
console.log(`${kills} of ${chosen.length} killed: ${Math.round((100 * kills) / chosen.length)} %`);
await trials.close();

function named(name: string): Mutant[] {
  const found = all.filter((mutant) => mutant.name === name);
  if (found.length === 0) console.error(`No mutant is named ${name}: its code may have changed.`);
  return found;
}

function sample(): Mutant[] {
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
  const switchUrl = pathToFileURL('dist/test/mutation/switch.js').href;
  for (const file of new Set(chosen.map((mutant) => mutant.file))) {
    const own = chosen.filter((mutant) => mutant.file === file);
    fs.writeFileSync(file, plant(fs.readFileSync(file, 'utf8'), own, switchUrl));
  }
}
