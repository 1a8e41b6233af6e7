// Builds a node's configuration for `kvctl serve` from command-line flags, `QUORATE_*` environment
// variables and a TOML file.

import { existsSync, readFileSync } from 'node:fs';
import { parse as parseToml, TomlError } from 'smol-toml';
import { invalidArgument, KvError } from '../../../src/core/errors.js';
import { checkUnquotedPath } from '../../../src/node/paths.js';
import {
  buildNodeConfig,
  SETTINGS,
  type NodeConfig,
  type SettingName,
} from '../../../src/node/settings.js';
import { decodeFile } from '../../input/text-encoding.js';
import { resolveDataFolder, resolveIdentityPath, resolveIntendedPath } from './config-paths.js';
import { openIdentity } from '../../options/settings.js';

export { SETTINGS };

const PATH_RESOLVERS: Partial<Record<SettingName, typeof resolveDataFolder>> = {
  data: resolveDataFolder,
  identity: resolveIdentityPath,
};

/**
 * Matches the environment variables that are not settings, but need no warning: the one for
 * --config, those that kvctl passes to child processes, and those that Kubernetes sets for a
 * Service named quorate.
 */
const NON_SETTING_VARIABLES =
  /^QUORATE_(?:CONFIG|LOCK|ELECTION|TOKEN|CHANGE|KEY|KEY_HEX|VERSION|SERVICE_\w+|PORT_\d\w+)$/;

export interface ConfigSources {
  /** Values from the command line, by setting name. */
  readonly flags: Readonly<Record<string, unknown>>;
  readonly environment: Readonly<Record<string, string | undefined>>;
  /** Path of a TOML file, from `--config` or QUORATE_CONFIG. */
  readonly file: string | undefined;
  /** Whether stderr is a terminal, which determines the default log format. */
  readonly isTerminal: boolean;
  /** Called for settings that are valid, but may not be what the operator meant. */
  readonly warn?: (line: string) => void;
}

/** `max-drift-ms` becomes `QUORATE_MAX_DRIFT_MS`. */
export function toEnvironmentName(setting: string): string {
  return `QUORATE_${setting.toUpperCase().replaceAll('-', '_')}`;
}

/** Flags override the environment, which overrides the file, which overrides the defaults. */
export function loadConfig(sources: ConfigSources): NodeConfig {
  const { flags, environment, isTerminal, warn = () => {} } = sources;
  for (const variable of Object.keys(environment).filter(isUnknownVariable))
    warn(`${variable} is not a known setting and is ignored; see kvctl serve --help`);
  const file = sources.file && resolveIntendedPath({ path: sources.file, origin: 'config' });
  if (sources.file && file) {
    const origin = sources.file === environment['QUORATE_CONFIG'] ? 'QUORATE_CONFIG' : '--config';
    // A path that has kept its quotes is an error, or only a warning if such a file exists.
    const warning = checkUnquotedPath(origin, sources.file, existsSync);
    if (warning !== undefined) warn(warning);
  }
  const fromFile = file ? readConfigFile(file) : {};
  // `buildNodeConfig` validates the settings and applies defaults. It calls `find` for a setting's
  // raw value, and `whenMissing` for the error text if a required setting has none. `origin` names
  // a value's source in messages.
  return buildNodeConfig({
    find(setting) {
      const [found, ...overridden] = [
        { value: flags[setting], origin: `--${setting}` },
        { value: environment[toEnvironmentName(setting)], origin: toEnvironmentName(setting) },
        { value: fromFile[setting], origin: `${setting} in ${file}`, file },
      ].filter(({ value }) => value !== undefined && value !== '');
      if (found === undefined) return undefined;
      const { value, origin } = found;
      for (const other of overridden) {
        if (String(other.value) !== String(value)) warn(`${origin} overrides ${other.origin}`);
      }
      const resolvePath = PATH_RESOLVERS[setting];
      if (resolvePath === undefined || typeof value !== 'string') return found;
      return { origin, value: resolvePath({ ...found, path: value }, warn) };
    },
    whenMissing: (setting) =>
      `missing; set --${setting}, ${toEnvironmentName(setting)}, or ${setting} in the config file`,
    openIdentity,
    isTerminal,
  });
}

function isUnknownVariable(variable: string): boolean {
  return (
    variable.startsWith('QUORATE_') &&
    !NON_SETTING_VARIABLES.test(variable) &&
    !SETTINGS.some(({ name }) => toEnvironmentName(name) === variable)
  );
}

function readConfigFile(path: string): Record<string, unknown> {
  let table: Record<string, unknown>;
  try {
    table = parseToml(decodeFile(readFileSync(path)));
  } catch (error) {
    const reason =
      error instanceof TomlError
        ? `line ${error.line}: ${error.message.split('\n', 1)[0] ?? ''}`
        : (error as Error).message;
    throw new KvError('INVALID_ARGUMENT', `config file ${path}: ${reason}`, { cause: error });
  }
  const validKeys: string[] = SETTINGS.map(({ name }) => name);
  const unknownKey = Object.keys(table).find((name) => !validKeys.includes(name));
  if (unknownKey === undefined) return table;
  const problem = `unknown key "${unknownKey}"; valid keys are ${validKeys.join(', ')}`;
  throw invalidArgument(`config file ${path}`, problem);
}
