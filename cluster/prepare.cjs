'use strict';

// Installs dependencies and builds, if needed. `npm test` and `npm run cluster` run this first. npm
// also runs it as the script `prepare`: after `npm install`, before packing, and to install from a
// git URL.
//
// It runs before anything is installed, so it is plain CommonJS without dependencies. It uses only
// syntax of Node.js 10, so that an old Node.js prints the message below and not a syntax error.

const [major, minor] = process.versions.node.split('.').map(Number);
if (major < 20 || (major === 20 && minor < 19)) {
  console.error(
    `Quorate needs Node.js 20.19 or newer, and this is ${process.version}: install a newer one from https://nodejs.org/.`,
  );
  process.exit(1);
}

const { execFileSync } = require('node:child_process');
const { createHash } = require('node:crypto');
const fs = require('node:fs');
const path = require('node:path');

const root = path.dirname(__dirname);
const inRoot = (...parts) => path.join(root, ...parts);

const LOCKFILE = inRoot('package-lock.json');
const INSTALLED = inRoot('node_modules', '.package-lock.json');
const PROTO = inRoot('proto', 'quorate.proto');
const GENERATED = inRoot('src', 'wire', 'generated');
const HASH = inRoot('src', 'core', 'generated');
const KVCTL = inRoot('dist', 'cli', 'kvctl.js');
/**
 * Hashes of the inputs of the last complete build. Removed when a build starts, and written at its
 * end.
 */
const STAMP = inRoot('dist', '.prepared.json');
const LOCK = inRoot('dist', '.prepare.lock');
/** No run takes this long. So the owner of an older lock is gone, even if a process has its id. */
const LOCK_LASTS_MS = 15 * 60 * 1000;

const SOURCE_FOLDERS = ['src', 'cli', 'cluster', 'test'];

/** An error of which only the message is printed. */
class Stop extends Error {}

/**
 * Whether npm runs this at the end of an install, which may have left out dependencies on purpose.
 */
const isEndOfInstall =
  process.env.npm_lifecycle_event === 'prepare' &&
  !['pack', 'publish'].includes(process.env.npm_command);

try {
  if (isEndOfInstall && !fs.existsSync(inRoot('node_modules', 'typescript'))) {
    console.error(
      'Quorate was not built, because its development dependencies are not installed. To build it: npm run build',
    );
    process.exit(0);
  }
  // Most runs have nothing to do, and need no lock.
  if (!isInstalled() || !isBuilt()) {
    const unlock = lock();
    try {
      if (!isInstalled()) install();
      if (!isBuilt()) build();
    } finally {
      unlock();
    }
  }
} catch (error) {
  if (!(error instanceof Stop)) throw error;
  console.error(error.message);
  process.exitCode = 1;
}

// --- Installing ----------------------------------------------------------------------------------

/**
 * Compares the lockfile with node_modules/.package-lock.json, where npm lists what it has
 * installed.
 */
function isInstalled() {
  if (isEndOfInstall) return true;
  const wanted = packagesOf(LOCKFILE);
  if (wanted === undefined) {
    throw new Stop('package-lock.json cannot be read. Restore it: git checkout package-lock.json');
  }
  const present = packagesOf(INSTALLED);
  if (present === undefined) return false;
  return (
    Object.keys(present).every((name) => wanted[name] !== undefined) &&
    Object.keys(wanted).every((name) => name === '' || isInPlace(name, wanted[name], present[name]))
  );
}

function isInPlace(name, wanted, present) {
  // npm does not install optional packages for other platforms.
  if (present === undefined) return wanted.optional === true && !isOfThisMachine(wanted);
  return (
    present.version === wanted.version &&
    present.integrity === wanted.integrity &&
    fs.existsSync(inRoot(name))
  );
}

/** Whether a package is meant for this platform. False for packages that name no platform. */
function isOfThisMachine({ os, cpu, libc }) {
  return (
    (os !== undefined || cpu !== undefined) &&
    (os === undefined || os.includes(process.platform)) &&
    (cpu === undefined || cpu.includes(process.arch)) &&
    (libc === undefined || libc.includes(libcOfThisMachine()))
  );
}

function libcOfThisMachine() {
  // Otherwise the report would look up the host names of all open connections.
  process.report.excludeNetwork = true;
  return process.report.getReport().header.glibcVersionRuntime === undefined ? 'musl' : 'glibc';
}

function packagesOf(file) {
  try {
    return JSON.parse(fs.readFileSync(file, 'utf8')).packages;
  } catch {
    return undefined;
  }
}

function install() {
  console.error('Installing dependencies (npm ci) ...');
  const npm = process.env.npm_execpath;
  const isNpm = npm !== undefined && path.basename(npm) === 'npm-cli.js';
  const [command, first] = isNpm ? [process.execPath, [npm]] : ['npm', []];
  try {
    // Install scripts are off, because npm ci would run this file again, which would wait for our
    // lock. No dependency needs them.
    const options = ['--include=dev', '--ignore-scripts', '--no-audit', '--no-fund'];
    execFileSync(command, [...first, 'ci', ...options], {
      cwd: root,
      stdio: ['ignore', 2, 2],
      // On Windows, npm is a .cmd file, which only a shell can start.
      shell: !isNpm && process.platform === 'win32',
    });
  } catch {
    throw new Stop('Dependencies were not installed: npm ci failed, see above.');
  }
}

// --- Building ------------------------------------------------------------------------------------

/** Whether the output of the last build is complete, and no input has changed since. */
function isBuilt() {
  let stamp;
  try {
    stamp = JSON.parse(fs.readFileSync(STAMP, 'utf8'));
  } catch {
    return false;
  }
  return (
    stamp.generatedFrom === generatorInputs() &&
    stamp.builtFrom === compilerInputs() &&
    fs.existsSync(inRoot('dist', 'bundle', 'kvctl.js')) &&
    missingOutputs().length === 0 &&
    orphans().length === 0
  );
}

function build() {
  console.error('Building ...');
  fs.rmSync(STAMP, { force: true });
  const generatedFrom = generatorInputs();
  generate(generatedFrom);
  generateHash();
  fs.mkdirSync(inRoot('dist', 'proto'), { recursive: true });
  fs.copyFileSync(PROTO, inRoot('dist', 'proto', 'quorate.proto'));
  // Otherwise tests would still run after their sources were deleted or renamed.
  for (const file of orphans()) fs.rmSync(file);
  // The compiler does not notice missing output files. Without its build information, it writes
  // all.
  if (missingOutputs().length > 0) fs.rmSync(inRoot('dist', '.tsbuildinfo'), { force: true });
  // Hashed before compiling, so that the next run compiles files that are saved meanwhile.
  const builtFrom = compilerInputs();
  try {
    run('typescript', 'tsc', ['-p', root]);
  } finally {
    if (fs.existsSync(KVCTL)) fs.chmodSync(KVCTL, 0o755);
  }
  execFileSync(process.execPath, [inRoot('dist', 'cluster', 'bundle.js')], { stdio: [0, 2, 2] });
  fs.writeFileSync(STAMP, JSON.stringify({ generatedFrom, builtFrom }));
}

/** Generates the protobuf code from proto/quorate.proto. */
function generate(generatedFrom) {
  const code = path.join(GENERATED, 'quorate.js');
  const types = path.join(GENERATED, 'quorate.d.ts');
  const madeFrom = path.join(GENERATED, 'made-from');
  if (!fs.existsSync(madeFrom) || fs.readFileSync(madeFrom, 'utf8') !== generatedFrom) {
    fs.rmSync(GENERATED, { recursive: true, force: true });
    fs.mkdirSync(GENERATED, { recursive: true });
    const shape = ['-t', 'static-module', '-w', 'esm', '--dependency', '../messages/protobuf.js'];
    const without = ['create', 'verify', 'convert', 'delimited', 'typeurl', 'beautify', 'service'];
    const options = [...shape, '--force-number', ...without.map((part) => `--no-${part}`)];
    run('protobufjs-cli', 'pbjs', [...options, '-o', code, PROTO]);
    run('protobufjs-cli', 'pbts', ['-o', types, code]);
    const declared = fs.readFileSync(types, 'utf8').replace('import Long = require("long");\n', '');
    // Encoders only read their input, so callers need not copy readonly arrays.
    fs.writeFileSync(types, declared.replace(/\?: \(([\w.$]+\[\])\|/g, '?: (readonly $1|'));
    fs.writeFileSync(madeFrom, generatedFrom);
  }
  giveToCompiled(code, types);
}

/**
 * Generates a module with the WebAssembly code of xxhash-wasm. The package's own functions check
 * the memory size at each call, and cannot hash a part of an array. That costs several times as
 * much as hashing a record.
 */
function generateHash() {
  const folder = inRoot('node_modules', 'xxhash-wasm');
  const { version } = JSON.parse(fs.readFileSync(path.join(folder, 'package.json'), 'utf8'));
  const wasm = fs.readFileSync(path.join(folder, 'workerd', 'xxhash.wasm')).toString('base64');
  const licence = fs.readFileSync(path.join(folder, 'LICENSE.md'), 'utf8').replace(/\*\//g, '');
  const code = path.join(HASH, 'xxhash.js');
  const types = path.join(HASH, 'xxhash.d.ts');
  fs.mkdirSync(HASH, { recursive: true });
  fs.writeFileSync(
    code,
    `/*
xxhash-wasm ${version}

${licence.trim()}
*/
const module = new WebAssembly.Module(Buffer.from('${wasm}', 'base64'));
export const { mem, xxh64 } = new WebAssembly.Instance(module).exports;
`,
  );
  fs.writeFileSync(
    types,
    `export const mem: { readonly buffer: ArrayBuffer; grow(pages: number): number };
/** Hashes \`length\` bytes of the memory from \`at\` on. */
export function xxh64(at: number, length: number, seed: bigint): bigint;
`,
  );
  giveToCompiled(code, types);
}

/** Copies files to dist/, because tsc copies only what it compiles. */
function giveToCompiled(...files) {
  for (const file of files) {
    const copy = inRoot('dist', path.relative(root, file));
    fs.mkdirSync(path.dirname(copy), { recursive: true });
    fs.copyFileSync(file, copy);
  }
}

function generatorInputs() {
  const generator = inRoot('node_modules', 'protobufjs-cli', 'package.json');
  const hash = createHash('sha256');
  for (const file of [PROTO, __filename, generator]) hash.update(fs.readFileSync(file));
  return hash.digest('hex');
}

/** A hash of the names, sizes and times of all files that the compiler reads. */
function compilerInputs() {
  const settings = [inRoot('tsconfig.json'), inRoot('package.json'), INSTALLED];
  const sources = SOURCE_FOLDERS.flatMap((folder) => filesUnder(inRoot(folder)));
  const hash = createHash('sha256');
  for (const file of [...settings, ...sources]) {
    const stat = fs.statSync(file, { throwIfNoEntry: false });
    if (stat === undefined) continue;
    hash.update(`${path.relative(root, file)}\0${stat.size}\0${stat.mtimeMs}\n`);
  }
  return hash.digest('hex');
}

/** Source files and generated files whose output is missing in dist/. */
function missingOutputs() {
  return SOURCE_FOLDERS.flatMap((folder) => filesUnder(inRoot(folder)))
    .filter((file) => (file.endsWith('.ts') && !file.endsWith('.d.ts')) || isGenerated(file))
    .filter((file) => {
      const output = inRoot('dist', path.relative(root, file));
      return !fs.existsSync(output.replace(/\.ts$/, '.js'));
    });
}

/** Whether the file is generated JavaScript, which the build copies. */
function isGenerated(file) {
  return path.basename(path.dirname(file)) === 'generated' && file.endsWith('.js');
}

/** Compiled files without a source file. */
function orphans() {
  return SOURCE_FOLDERS.flatMap((folder) => filesUnder(inRoot('dist', folder))).filter((file) => {
    const source = inRoot(path.relative(inRoot('dist'), file));
    return !fs.existsSync(source) && !fs.existsSync(source.replace(/\.(d\.ts|js)$/, '.ts'));
  });
}

/** All files under a folder. Empty if the folder does not exist. */
function filesUnder(folder) {
  if (!fs.existsSync(folder)) return [];
  return fs.readdirSync(folder, { withFileTypes: true }).flatMap((entry) => {
    const file = path.join(folder, entry.name);
    return entry.isDirectory() ? filesUnder(file) : [file];
  });
}

function run(packageName, command, args) {
  const folder = inRoot('node_modules', packageName);
  const manifest = JSON.parse(fs.readFileSync(path.join(folder, 'package.json'), 'utf8'));
  try {
    execFileSync(process.execPath, [path.join(folder, manifest.bin[command]), ...args], {
      cwd: root,
      stdio: ['ignore', 2, 2],
    });
  } catch {
    throw new Stop(`The build failed: ${command} reports errors, see above.`);
  }
}

// --- One at a time -------------------------------------------------------------------------------

/**
 * Waits until no other run installs or builds here, and locks others out. Returns a function that
 * releases the lock.
 *
 * The lock is created as a link to a finished file, so nobody reads half of it. If its owner has
 * died, several runs may want to remove the lock at once. A rename succeeds for only one of them.
 */
function lock() {
  fs.mkdirSync(path.dirname(LOCK), { recursive: true });
  const mine = `${LOCK}.${process.pid}`;
  fs.writeFileSync(mine, JSON.stringify({ pid: process.pid, sinceMs: Date.now() }));
  let told = false;
  try {
    while (!tryLink(mine)) {
      const owner = ownerOf(LOCK);
      if (owner !== undefined && isGone(owner)) {
        takeAside(owner);
        continue;
      }
      if (owner !== undefined && !told) {
        told = true;
        console.error(`Waiting for another run that installs or builds (process ${owner.pid}) ...`);
      }
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 100);
    }
  } finally {
    fs.rmSync(mine, { force: true });
  }
  return () => fs.rmSync(LOCK, { force: true });
}

function tryLink(mine) {
  try {
    fs.linkSync(mine, LOCK);
    return true;
  } catch (error) {
    if (error.code === 'EEXIST') return false;
    throw error;
  }
}

function takeAside(owner) {
  const aside = `${LOCK}.${process.pid}.aside`;
  try {
    fs.renameSync(LOCK, aside);
  } catch (error) {
    if (error.code === 'ENOENT') return;
    throw error;
  }
  const moved = ownerOf(aside);
  // Another run was faster, and this is its new lock. Put it back.
  if (moved.pid !== owner.pid || moved.sinceMs !== owner.sinceMs) fs.linkSync(aside, LOCK);
  fs.rmSync(aside);
}

function ownerOf(file) {
  try {
    return JSON.parse(fs.readFileSync(file, 'utf8'));
  } catch (error) {
    if (error.code === 'ENOENT') return undefined;
    // The file may be empty after a crash of the machine. Then its owner is gone too.
    if (error instanceof SyntaxError) return { pid: 0, sinceMs: 0 };
    throw error;
  }
}

function isGone({ pid, sinceMs }) {
  if (Date.now() - sinceMs > LOCK_LASTS_MS) return true;
  try {
    process.kill(pid, 0);
    return false;
  } catch (error) {
    return error.code === 'ESRCH';
  }
}
