// Builds a node's configuration for `kvctl serve` from command-line flags, `QUORATE_*` environment
// variables and a TOML file.

import { readFileSync } from 'node:fs';
import { parse as parseToml, TomlError } from 'smol-toml';
import { invalidArgument, KvError } from '../../../src/core/errors.js';
import {
  configFrom,
  SETTINGS,
  type NodeConfig,
  type SettingName,
} from '../../../src/node/settings.js';
import { decodeFile } from '../../input/text-encoding.js';
import { dataFolderOf, identityOf, meantPath } from './config-paths.js';
import { openIdentity } from '../../options/settings.js';

export { SETTINGS };

const PATHS: Partial<Record<SettingName, typeof dataFolderOf>> = {
  data: dataFolderOf,
  identity: identityOf,
};

/**
 * Matches the environment variables that are not settings, but need no warning: the one for
 * --config, those that kvctl passes to child processes, and those that Kubernetes sets for a
 * Service named quorate.
 */
const OTHER_VARIABLES =
  /^QUORATE_(?:CONFIG|LOCK|ELECTION|TOKEN|CHANGE|KEY|KEY_HEX|VERSION|SERVICE_\w+|PORT_\d\w+)$/;

export interface ConfigSources {
  /** Values from the command line, by setting name. */
  readonly flags: Readonly<Record<string, unknown>>;
  readonly environment: Readonly<Record<string, string | undefined>>;
  /** Path of a TOML file, from `--config` or QUORATE_CONFIG. */
  readonly file: string | undefined;
  readonly isTerminal: boolean;
  /** Called for settings that are valid, but may not be what the operator meant. */
  readonly warn?: (line: string) => void;
}

/** `max-drift-ms` becomes `QUORATE_MAX_DRIFT_MS`. */
export function environmentName(setting: string): string {
  return `QUORATE_${setting.toUpperCase().replaceAll('-', '_')}`;
}

/** Flags override the environment, which overrides the file, which overrides the defaults. */
export function loadConfig(sources: ConfigSources): NodeConfig {
  const { flags, environment, isTerminal, warn = () => {} } = sources;
  for (const variable of Object.keys(environment).filter(isUnknown))
    warn(`${variable} is no setting, and is ignored; kvctl serve --help lists them`);
  const file = sources.file && meantPath({ path: sources.file, origin: 'config' });
  const fromFile = file ? readFile(file) : {};
  return configFrom({
    find(setting) {
      const [found, ...others] = [
        { value: flags[setting], origin: `--${setting}` },
        { value: environment[environmentName(setting)], origin: environmentName(setting) },
        { value: fromFile[setting], origin: `${setting} in ${file}`, file },
      ].filter(({ value }) => value !== undefined && value !== '');
      if (found === undefined) return undefined;
      const { value, origin } = found;
      for (const other of others) {
        if (String(other.value) !== String(value)) warn(`${origin} overrides ${other.origin}`);
      }
      const place = PATHS[setting];
      if (place === undefined || typeof value !== 'string') return found;
      return { origin, value: place({ ...found, path: value }, warn) };
    },
    whenMissing: (setting) =>
      `missing; set --${setting}, ${environmentName(setting)}, or ${setting} in the config file`,
    openIdentity,
    isTerminal,
  });
}

function isUnknown(variable: string): boolean {
  return (
    variable.startsWith('QUORATE_') &&
    !OTHER_VARIABLES.test(variable) &&
    !SETTINGS.some(({ name }) => environmentName(name) === variable)
  );
}

function readFile(path: string): Record<string, unknown> {
  let table: Record<string, unknown>;
  try {
    table = parseToml(decodeFile(readFileSync(path)));
  } catch (error) {
    const why =
      error instanceof TomlError
        ? `line ${error.line}: ${error.message.split('\n', 1)[0] ?? ''}`
        : (error as Error).message;
    throw new KvError('INVALID_ARGUMENT', `config file ${path}: ${why}`, { cause: error });
  }
  const known: string[] = SETTINGS.map(({ name }) => name);
  const key = Object.keys(table).find((name) => !known.includes(name));
  if (key === undefined) return table;
  const problem = `unknown key "${key}"; known are ${known.join(', ')}`;
  throw invalidArgument(`config file ${path}`, problem);
}
