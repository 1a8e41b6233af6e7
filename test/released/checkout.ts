import { execFileSync, spawnSync } from 'node:child_process';
import { existsSync, mkdirSync, renameSync, rmSync } from 'node:fs';
import { homedir } from 'node:os';
import { join, resolve } from 'node:path';
import { ROOT } from '../support/paths.js';
import { LATEST, RELEASED } from './releases.js';

const CACHE = join(homedir(), '.cache', 'quorate');

/** The commit that `ref` names. Throws if this clone does not have it. */
export function commitOf(ref: string): string {
  const args = ['rev-parse', '--verify', '--quiet', '--end-of-options', `${ref}^{commit}`];
  const { status, stdout } = spawnSync('git', args, { cwd: ROOT, encoding: 'utf8' });
  if (status !== 0) throw new Error(`This clone has no commit "${ref}".`);
  return stdout.trim();
}

/** A folder in which that commit is installed and built. It is kept for later calls. */
export function builtCheckout(ref: string): string {
  const commit = commitOf(ref);
  const checkout = join(CACHE, commit);
  if (existsSync(checkout)) return checkout;
  console.error(`Building ${ref} in ${checkout}, where it is kept for later runs.`);
  // Build under a temporary name, so that an interrupted build is never used.
  const draft = `${checkout}.draft`;
  rmSync(draft, { recursive: true, force: true });
  mkdirSync(draft, { recursive: true });
  const archive = join(draft, 'source.tar');
  execFileSync('git', ['archive', '--output', archive, commit], { cwd: ROOT });
  execFileSync('tar', ['-xf', archive], { cwd: draft });
  execFileSync('npm', ['run', '--silent', 'build'], { cwd: draft, stdio: ['ignore', 2, 2] });
  renameSync(draft, checkout);
  return checkout;
}

/** Like {@link builtCheckout}, but also accepts a folder that has a built checkout. */
export function checkoutOf(beside: string): string {
  if (existsSync(join(beside, 'dist'))) return resolve(beside);
  if (existsSync(join(beside, 'package.json'))) throw new Error(`Run npm run build in ${beside}.`);
  return builtCheckout(beside);
}

/** Like {@link builtCheckout}, for the latest release. */
export function builtLatest(): string {
  return builtCheckout(RELEASED[LATEST]);
}

export function kvctlOf(checkout: string): string {
  return join(checkout, 'dist', 'cli', 'kvctl.js');
}
