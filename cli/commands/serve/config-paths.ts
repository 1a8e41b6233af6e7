import { existsSync, realpathSync } from 'node:fs';
import { homedir } from 'node:os';
import { dirname, isAbsolute, join, resolve } from 'node:path';
import { invalidArgument, KvError } from '../../../src/core/errors.js';
import { contextFile } from '../../../src/node/identity-file.js';
import { refuseUrl } from '../../../src/node/paths.js';

export interface GivenPath {
  readonly path: string;
  /** What messages call the setting. */
  readonly origin: string;
  /** The config file that sets it. Undefined for a flag or a variable. */
  readonly file?: string | undefined;
}

/** Files by which a data folder is known, even if its store is damaged. */
const SIGNS_OF_DATA = ['CURRENT', 'LOCK', 'MEMBERS.json'];

/** Expands `~`, as a shell would. A relative path in a config file starts at that file's folder. */
export function meantPath({ path, origin, file }: GivenPath): string {
  refuseUrl(origin, path);
  if (/^~(?:$|[/\\])/.test(path)) return join(homedir(), path.slice(1));
  if (path.startsWith('~') && !existsSync(path))
    throw invalidArgument(origin, `only ~ and ~/ are expanded; write ${path} as a full path`);
  return file === undefined || isAbsolute(path) ? path : resolve(dirname(file), path);
}

/**
 * Release 0.2.0 took every path literally, from the working folder. A node must not pass over the
 * data that it has put there, and serve an empty store.
 */
export function dataFolderOf(given: GivenPath, warn: (line: string) => void): string {
  const [meant, literal] = [meantPath(given), resolve(given.path)];
  if (!hasData(literal)) return meant;
  if (!hasData(meant)) return insteadOf(meant, given, warn);
  if (realpathSync(meant) === realpathSync(literal)) return meant;
  throw new KvError('INVALID_ARGUMENT', `${given.origin}: both ${meant} and ${literal} hold data`, {
    advice: 'Set data to the full path of the folder that this node has used last.',
  });
}

/** An identity may also be PEM text or the name of a context, which stay as they are. */
export function identityOf(given: GivenPath, warn: (line: string) => void): string {
  const { path } = given;
  if (path.includes('-----')) return path;
  const context = contextFile(path);
  if (context !== undefined && existsSync(context)) return path;
  const meant = meantPath(given);
  if (existsSync(meant)) return meant;
  if (existsSync(resolve(path))) return insteadOf(meant, given, warn);
  return context === undefined ? meant : path;
}

function hasData(folder: string): boolean {
  return SIGNS_OF_DATA.some((name) => existsSync(join(folder, name)));
}

function insteadOf(meant: string, given: GivenPath, warn: (line: string) => void): string {
  const literal = resolve(given.path);
  warn(
    `${given.origin} means ${meant}, but was found at ${literal}, which is used. A start in another working folder would miss it: move it, or set its full path`,
  );
  return literal;
}
