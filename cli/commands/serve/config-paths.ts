// Resolves the paths in the settings of `kvctl serve`. A path has two readings. In the intended
// one, `~` is expanded and a path in a config file is relative to that file. In the literal one,
// which release 0.2.0 used, it is relative to the working directory. The literal reading is a
// fallback for existing installations.

import { existsSync, realpathSync } from 'node:fs';
import { homedir } from 'node:os';
import { dirname, isAbsolute, join, resolve } from 'node:path';
import { invalidArgument, KvError } from '../../../src/core/errors.js';
import { contextFile } from '../../../src/node/identity-file.js';
import { checkLocalPath, checkUnquotedPath, hasData } from '../../../src/node/paths.js';

export interface PathSetting {
  readonly path: string;
  /** How messages refer to the setting, such as `--data`. */
  readonly origin: string;
  /** The config file that sets the path. It is undefined for a flag or an environment variable. */
  readonly file?: string | undefined;
}

/**
 * Expands `~` as a shell would, and resolves a relative path in a config file against that file's
 * folder.
 */
export function resolveIntendedPath({ path, origin, file }: PathSetting): string {
  // Throws if the path is a URL.
  checkLocalPath(origin, path);
  if (/^~(?:$|[/\\])/.test(path)) return join(homedir(), path.slice(1));
  if (path.startsWith('~') && !existsSync(path))
    throw invalidArgument(origin, `only ~ and ~/ are expanded; write ${path} as a full path`);
  return file === undefined || isAbsolute(path) ? path : resolve(dirname(file), path);
}

/**
 * Returns the intended data folder, unless only the literal one holds data. A node must not
 * overlook the data that release 0.2.0 stored there and serve an empty store. Throws if two
 * different folders hold data.
 */
export function resolveDataFolder(setting: PathSetting, warn: (line: string) => void): string {
  const [intended, literal] = [resolveIntendedPath(setting), resolve(setting.path)];
  // A path that has kept its quotes, as from a Docker env file, is an error, or only a warning if
  // data is already stored there. For a path with `~`, check the expansion, because the quotes may
  // come from HOME.
  const written = setting.path.startsWith('~') ? intended : setting.path;
  const warning = checkUnquotedPath(setting.origin, written, hasData, [intended, literal]);
  if (warning !== undefined) warn(warning);
  if (!hasData(literal)) return intended;
  if (!hasData(intended)) return fallBackToLiteralPath(intended, setting, warn);
  if (realpathSync(intended) === realpathSync(literal)) return intended;
  throw new KvError(
    'INVALID_ARGUMENT',
    `${setting.origin}: both ${intended} and ${literal} hold data`,
    {
      advice: 'Set data to the full path of the folder that this node used last.',
    },
  );
}

/**
 * Resolves the `identity` setting, the node's TLS key and certificate. PEM text is returned
 * unchanged, and so is a context name, which is short for a saved identity (`prod` for
 * `~/.quorate/prod.pem`).
 */
export function resolveIdentityPath(setting: PathSetting, warn: (line: string) => void): string {
  const { path } = setting;
  // PEM text contains `-----BEGIN`.
  if (path.includes('-----')) return path;
  const contextPath = contextFile(path);
  if (contextPath !== undefined && existsSync(contextPath)) return path;
  const intended = resolveIntendedPath(setting);
  if (existsSync(intended)) return intended;
  if (existsSync(resolve(path))) return fallBackToLiteralPath(intended, setting, warn);
  // Throws if the path has kept its quotes, which would explain why the file is missing.
  checkUnquotedPath(setting.origin, path, existsSync);
  // No file exists. A value that could be a context name is returned unchanged.
  return contextPath === undefined ? intended : path;
}

function fallBackToLiteralPath(
  intended: string,
  setting: PathSetting,
  warn: (line: string) => void,
): string {
  const literal = resolve(setting.path);
  warn(
    `${setting.origin} resolves to ${intended}, but was found at ${literal}, which is used instead. A node started from another working directory would not find it: move it, or set its full path`,
  );
  return literal;
}
