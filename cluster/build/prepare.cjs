'use strict';

// The build: install, generate, compile, bundle. `npm test` and `npm run cluster` run it first. npm
// also runs it as the script `prepare`: after `npm install`, before packing, and to install from a
// git URL. If nothing has changed it writes nothing, so it does not disturb nodes that run.
//
// This file runs before anything is installed, so it is plain CommonJS without dependencies. It
// uses only syntax of Node.js 10, so that an old Node.js prints the message below and not a syntax
// error.

const [major, minor] = process.versions.node.split('.').map(Number);
// The range of `engines` in package.json. Dependencies need `require` of ES modules, which Node.js
// 21 to 22.11 lack.
if (!((major === 20 && minor >= 19) || (major === 22 && minor >= 12) || major > 22)) {
  console.error(
    `Quorate needs Node.js 20 from 20.19 on, or 22.12 or newer, and this is ${process.version}: install a newer one from https://nodejs.org/.`,
  );
  process.exit(1);
}

const { spawnSync } = require('node:child_process');
const fs = require('node:fs');
const path = require('node:path');

process.chdir(path.join(__dirname, '..', '..'));

const INSTALLED = 'node_modules/.package-lock.json';
const PROTO = 'proto/quorate.proto';
const SHIPPED_PROTO = `dist/${PROTO}`;
const BUNDLE = 'dist/bundle/kvctl.js';

const { npm_lifecycle_event: script, npm_command: npmCommand } = process.env;
/** An install may have left out development dependencies on purpose. */
const isEndOfInstall = script === 'prepare' && !['pack', 'publish'].includes(npmCommand);
/** npm is about to pack the files: for `npm pack`, or for a project that installs a git URL. */
const isForPackage =
  script === 'prepare' &&
  (!isEndOfInstall || (process.env.npm_config_local_prefix || process.cwd()) !== process.cwd());
const hasCompiler = fs.existsSync('node_modules/typescript');
if (isEndOfInstall && !hasCompiler) {
  console.error(
    'Quorate was not built, because its development dependencies are not installed. To build it: npm run build',
  );
  process.exit(0);
}

if (!isEndOfInstall && (!hasCompiler || isOlder(INSTALLED, 'package-lock.json'))) install();
if (isOlder(SHIPPED_PROTO, PROTO, INSTALLED, __filename)) {
  console.error('Building ...');
  generateMessages();
  generateHash();
  write(SHIPPED_PROTO, read(PROTO));
}
for (const folder of ['src', 'cli', 'cluster', 'test']) removeOrphans(folder);
// `cluster status` must be quick, so it uses --build, which compares only modification times. That
// can miss a file that was saved during a build, so all other scripts let tsc compare contents.
runTool('typescript', 'tsc', script === 'precluster' ? '--build' : '--project', '.');
// The package's modules have no comments and name no source maps. Removing the comments takes a
// second pass, because tsc would remove those of the declarations too. The next build restores the
// comments and source maps.
if (isForPackage) {
  const options = ['--removeComments', '--sourceMap', 'false', '--declaration', 'false'];
  runTool('typescript', 'tsc', '--project', '.', ...options);
}
// The console's page has the types of a browser, and none of Node.js, so it is checked separately.
const consoleFiles = filesIn('cli/ui');
if (isOlder(BUNDLE, ...consoleFiles)) runTool('typescript', 'tsc', '--project', 'cli/ui/page');
if (isOlder(BUNDLE, 'dist/.tsbuildinfo', SHIPPED_PROTO, 'package.json', ...consoleFiles)) {
  fs.chmodSync('dist/cli/kvctl.js', 0o755);
  run('the bundler', process.execPath, ['dist/cluster/build/bundle.js']);
}

/** The rule of make: whether the output is missing, or older than one of its inputs. */
function isOlder(output, ...inputs) {
  return inputs.some((input) => timeOf(input) > timeOf(output));
}

function timeOf(file) {
  return fs.existsSync(file) ? fs.statSync(file).mtimeMs : 0;
}

function filesIn(folder) {
  if (!fs.existsSync(folder)) return [];
  return fs.readdirSync(folder, { recursive: true }).map((name) => path.join(folder, name));
}

function install() {
  console.error('Installing dependencies ...');
  // `npm ci` would first delete the packages that running nodes use.
  const verb = fs.existsSync(INSTALLED) ? ['install', '--no-save'] : ['ci'];
  // With scripts, npm would run this file again. No dependency needs them.
  const args = [...verb, '--include=dev', '--ignore-scripts', '--no-audit', '--no-fund'];
  // On Windows, npm is a .cmd file, which only a shell can start.
  run('npm', 'npm', args, { shell: process.platform === 'win32' });
}

function generateMessages() {
  const file = 'src/wire/generated/quorate';
  const shape = ['-t', 'static-module', '-w', 'esm', '--dependency', '../messages/protobuf.js'];
  const without = ['create', 'verify', 'convert', 'delimited', 'typeurl', 'beautify', 'service'];
  const options = [...shape, '--force-number', ...without.map((part) => `--no-${part}`)];
  fs.mkdirSync(path.dirname(file), { recursive: true });
  runTool('protobufjs-cli', 'pbjs', ...options, '-o', `${file}.js`, PROTO);
  runTool('protobufjs-cli', 'pbts', '-o', `${file}.d.ts`, `${file}.js`);
  const types = read(`${file}.d.ts`)
    .replace('import Long = require("long");\n', '')
    // Encoders only read their input, so callers need not copy readonly arrays.
    .replace(/\?: \(([\w.$]+\[\])\|/g, '?: (readonly $1|');
  // Most of the file is indentation and comments, which only pbts needed, so both are removed.
  writeModule(file, read(`${file}.js`).replace(/\/\*[^]*?\*\/\n?|^ *\/\/.*\n|^ +/gm, ''), types);
}

/**
 * Generates a module with the WebAssembly code of xxhash-wasm. The package's own functions check
 * the memory size at each call, and cannot hash a part of an array. That costs several times as
 * much as hashing a record.
 */
function generateHash() {
  const folder = 'node_modules/xxhash-wasm';
  const { version } = JSON.parse(read(`${folder}/package.json`));
  const wasm = fs.readFileSync(`${folder}/workerd/xxhash.wasm`, 'base64');
  const code = `/*
xxhash-wasm ${version}

${read(`${folder}/LICENSE.md`).replace(/\*\//g, '').trim()}
*/
const module = new WebAssembly.Module(Buffer.from('${wasm}', 'base64'));
export const { mem, xxh64, init64, update64, digest64 } = new WebAssembly.Instance(module).exports;
`;
  const types = `export const mem: { readonly buffer: ArrayBuffer };
/** Hashes \`length\` bytes of the memory from \`at\` on. */
export function xxh64(at: number, length: number, seed: bigint): bigint;
/** Begins a hash of several pieces. Its state takes 88 bytes of the memory, which must be zero. */
export function init64(stateAt: number, seed: bigint): void;
export function update64(stateAt: number, at: number, length: number): void;
export function digest64(stateAt: number): bigint;
`;
  writeModule('src/core/generated/xxhash', code, types);
}

/** Writes to dist/ as well, because tsc puts there only what it compiles. */
function writeModule(file, code, types) {
  for (const place of [file, `dist/${file}`]) {
    write(`${place}.js`, code);
    write(`${place}.d.ts`, types);
  }
}

/** Deletes output that tsc no longer writes: that of deleted sources, and compiled test files. */
function removeOrphans(folder) {
  if (!fs.existsSync(`dist/${folder}`)) return;
  for (const name of fs.readdirSync(`dist/${folder}`, { recursive: true })) {
    const file = path.join(folder, name);
    const source = file.replace(/\.(?:d\.(c?)ts|(c?)js(?:\.map)?)$/, '.$1$2ts');
    const isTest = source.endsWith('.test.ts');
    if (!isTest && (fs.existsSync(source) || fs.existsSync(file))) continue;
    fs.rmSync(`dist/${file}`, { recursive: true, force: true });
  }
}

function read(file) {
  return fs.readFileSync(file, 'utf8');
}

function write(file, text) {
  fs.mkdirSync(path.dirname(file), { recursive: true });
  fs.writeFileSync(file, text);
}

function runTool(packageName, tool, ...args) {
  const folder = `node_modules/${packageName}`;
  const { bin } = JSON.parse(read(`${folder}/package.json`));
  run(tool, process.execPath, [path.join(folder, bin[tool]), ...args]);
}

/** All output goes to stderr, because stdout belongs to the command that follows the build. */
function run(name, command, args, options) {
  const { status, error } = spawnSync(command, args, { stdio: ['ignore', 2, 2], ...options });
  if (status === 0) return;
  console.error(
    `The build failed: ${error ? error.message : `${name} reports errors, see above`}.`,
  );
  process.exit(1);
}
