// Defines kvctl's global options and resolves them into `Settings`. Also holds the options and
// argument parsers that several commands share. The `...Argument` functions convert the text of an
// argument, and throw if it is invalid.

import { InvalidArgumentError, Option, type Command } from 'commander';
import { CONSISTENCY_LEVELS, type Consistency } from '../../src/core/quorums/consistency.js';
import { DEFAULT_TIMEOUT_MS, MAX_TIMEOUT_MS, MAX_TTL_MS } from '../../src/core/limits.js';
import { parseHostPort } from '../../src/core/cluster/host-port.js';
import { hexToBytes } from '../output/byte-text.js';
import { formatDuration, parseDurationMs } from '../output/format.js';
import { usageError } from '../output/failure.js';
import { note, OUTPUT_FORMATS, type OutputFormat } from '../output/output.js';
import { normalizeEncodingName } from '../input/text-encoding.js';
import type { IdentitySource } from '../../src/wire/tls/identity-source.js';
import type { UnaryClient } from '../../src/wire/client/unary-client.js';
import { parseMemberEndpoints } from '../../src/wire/tls/identity.js';
import type { TraceApi } from '../../src/client/api/types/options.js';
import { openIdentityFile } from '../../src/node/identity-file.js';

/** The default for {@link Settings.statusTimeoutMs}. */
export const STATUS_TIMEOUT_MS = 1_500;
const DEFAULT_ENDPOINTS = '127.0.0.1:7101,127.0.0.1:7102,127.0.0.1:7103';

/** The parsed global options, which may appear before or after the command name. */
export interface Settings {
  readonly endpoints: readonly string[];
  /** The client's private key and certificate. Without an identity, connections do not use TLS. */
  readonly identity?: IdentitySource | undefined;
  /** If undefined, the SDK's default applies, which is QUORUM. */
  readonly consistency: Consistency | undefined;
  readonly timeoutMs: number;
  /**
   * How long status queries wait for a member that no other node reports as reachable. It is short,
   * so that a hung node barely delays a report. An explicit --timeout overrides it.
   */
  readonly statusTimeoutMs: number;
  /** If undefined, the command uses its own default format. */
  readonly output: OutputFormat | undefined;
  readonly zone: string | undefined;
  /**
   * Returns a connection that stays open between calls. Set by `kvctl ui`, which polls the nodes
   * continuously.
   */
  readonly getPooledClient?: (endpoint: string, timeoutMs: number) => UnaryClient;
  /**
   * Called for each member that is omitted from a report because its query failed. The default
   * prints a warning on stderr.
   */
  readonly onMemberOmitted?: (id: string, reason: string) => void;
  /**
   * Set by `kvctl trace`. `show` prints the trace, and is called after the requests have finished.
   */
  readonly tracing?:
    { readonly api: TraceApi; show(settings: Settings): Promise<void> } | undefined;
}

export function addGlobalOptions(program: Command): Command {
  return program
    .addOption(
      new Option(
        '--endpoints <list>',
        'initial nodes to connect to, as HOST:PORT,...; the others are discovered',
      )
        .env('KVCTL_ENDPOINTS')
        .default(DEFAULT_ENDPOINTS),
    )
    .addOption(
      new Option(
        '--identity <file>',
        'TLS identity, which also lists the nodes: a file, or NAME for ~/.quorate/NAME.pem',
      ).env('QUORATE_IDENTITY'),
    )
    .addOption(
      new Option('--consistency <level>', 'consistency level (default: QUORUM)')
        .choices(CONSISTENCY_LEVELS)
        .argParser(consistencyArgument),
    )
    .addOption(
      new Option(
        '--timeout <duration>',
        'timeout per request, including retries, such as 500ms, 5s or 1m',
      )
        .default(DEFAULT_TIMEOUT_MS, '5s')
        .argParser(timeoutArgument),
    )
    .option('--zone <zone>', 'local zone for LOCAL_ONE and LOCAL_QUORUM')
    .addOption(new Option('-o, --output <format>', 'output format').choices(OUTPUT_FORMATS));
}

/**
 * Builds the settings from the parsed command line. It opens the identity file, if one is given.
 * Unless the user has set the endpoints, the nodes listed in that file replace the default ones.
 */
export function resolveSettings(command: Command): Settings {
  const options = command.optsWithGlobals<
    Pick<Settings, 'consistency' | 'output' | 'zone' | 'tracing'> & {
      endpoints: string;
      identity?: string;
      timeout: number;
    }
  >();
  const identity = options.identity ? openIdentity(options.identity) : undefined;
  const exposedKeyFile = identity?.findExposedKeyFile();
  if (exposedKeyFile !== undefined)
    note(`warning: other users can read the private key in ${exposedKeyFile}`);
  const isDefault = (name: string) => command.getOptionValueSourceWithGlobals(name) === 'default';
  const identityEndpoints =
    isDefault('endpoints') && identity ? parseMemberEndpoints(identity.identity) : undefined;
  return {
    endpoints: parseEndpointsOption(identityEndpoints ?? options.endpoints),
    identity,
    consistency: options.consistency,
    timeoutMs: options.timeout,
    statusTimeoutMs: isDefault('timeout') ? STATUS_TIMEOUT_MS : options.timeout,
    output: options.output,
    zone: options.zone,
    tracing: options.tracing,
  };
}

/**
 * Opens the TLS key and certificate in a file, or in ~/.quorate/NAME.pem. Failures are usage
 * errors.
 */
export const openIdentity = (nameOrPath: string): IdentitySource =>
  openIdentityFile(nameOrPath, usageError);

/** Returns only the output format, for commands that must work even if --identity is invalid. */
export function outputFormatOf(command: Command): OutputFormat {
  return command.optsWithGlobals<{ output?: OutputFormat }>().output ?? 'table';
}

/** Parses `HOST:PORT,HOST:PORT`, with IPv6 hosts in brackets. */
export function parseEndpointsOption(list: string): readonly string[] {
  const endpoints = list
    .split(',')
    .map((part) => part.trim())
    .filter((part) => part !== '');
  if (endpoints.length === 0) throw usageError('--endpoints: is empty; give HOST:PORT,...');
  for (const endpoint of endpoints) {
    if (parseHostPort(endpoint) === undefined) {
      throw usageError(`--endpoints: "${endpoint}" is not HOST:PORT with a port of 1 to 65535`);
    }
  }
  return [...new Set(endpoints)];
}

/** The options that the commands for single keys share. Each command has only some of them. */
export interface KeyFlags {
  /** --key-hex: keys are given in hexadecimal. */
  readonly keyHex?: true;
  /** --receipt: also print how each replica responded. */
  readonly receipt?: true;
  /** --ttl, in milliseconds. */
  readonly ttl?: number;
  /** --keep-ttl: a compare-and-set keeps the key's expiry. */
  readonly keepTtl?: true;
}

/** Converts a key from the command line to bytes. `isHex` is the value of --key-hex. */
export function keyArgument(key: string, isHex = false): Uint8Array {
  if (!isHex) return Buffer.from(key, 'utf8');
  const bytes = hexToBytes(key);
  if (bytes !== undefined) return bytes;
  throw usageError(`--key-hex: "${key}" is not an even number of hexadecimal digits`);
}

export const encodingOption = (): Option =>
  new Option(
    '--encoding <name>',
    'input encoding, such as windows-1252, utf-16le or shift_jis (default: UTF-8, or UTF-16 after a byte order mark)',
  ).argParser((text) => {
    const name = normalizeEncodingName(text);
    if (name !== undefined) return name;
    throw new InvalidArgumentError('It must be an encoding that the Node.js TextDecoder supports.');
  });

export const keepTtlOption = (): Option =>
  new Option('--keep-ttl', "keep the key's expiry; --ttl then applies only if it has none");

export const keyHexOption = (): Option =>
  new Option('--key-hex', 'interpret keys as hexadecimal instead of text');

/**
 * Returns a parser for a duration within the given bounds, which it converts to milliseconds.
 * `rule` completes the error message "It must be ...".
 */
export function createDurationParser(minMs: number, maxMs: number, rule: string) {
  return (text: string): number => {
    const durationMs = parseDurationMs(text) ?? Number.NaN;
    if (durationMs >= minMs && durationMs <= maxMs) return durationMs;
    throw new InvalidArgumentError(`It must be ${rule}.`);
  };
}

export const durationArgument = createDurationParser(
  1,
  Infinity,
  'a positive duration with a unit: 500ms, 5s, 1m',
);

/** Parses how long to wait, in milliseconds. 0 means not to wait at all. */
export function waitArgument(text: string): number {
  return parseDurationMs(text) === 0 || text === '0' ? 0 : durationArgument(text);
}

/**
 * Parses the TTL of a value, such as `30s`, `12h` or `7d`. Returns undefined if it is invalid or
 * too long.
 */
export function parseTtlMs(text: string): number | undefined {
  const ttlMs = parseDurationMs(text);
  return ttlMs !== undefined && ttlMs >= 1 && ttlMs <= MAX_TTL_MS ? ttlMs : undefined;
}

export const TTL_RULE = `a duration from 1ms to ${MAX_TTL_MS / 86_400_000}d with a unit, such as 500ms, 30s, 12h or 7d`;

export const ttlArgument = createDurationParser(1, MAX_TTL_MS, TTL_RULE);

/** The --grace option of the commands that run a child command. */
export const graceOption = (): Option =>
  durationOption(
    '--grace',
    'how long the command has to exit after SIGTERM before it gets SIGKILL',
    '5s',
  );

export function durationOption(name: string, description: string, defaultValue: string): Option {
  return new Option(`${name} <duration>`, description)
    .argParser(durationArgument)
    .default(durationArgument(defaultValue), defaultValue);
}

/** Returns a parser for an integer from `min` to `max`. */
export function countArgument(min: number, max: number): (text: string) => number {
  return (text) => {
    const count = /^\d{1,15}$/.test(text) ? Number(text) : Number.NaN;
    if (count >= min && count <= max) return count;
    throw new InvalidArgumentError(`It must be a whole number from ${min} to ${max}.`);
  };
}

function timeoutArgument(text: string): number {
  const timeoutMs = durationArgument(text);
  if (timeoutMs <= MAX_TIMEOUT_MS) return timeoutMs;
  throw new InvalidArgumentError(`The limit is ${formatDuration(MAX_TIMEOUT_MS)}.`);
}

function consistencyArgument(text: string): Consistency {
  const level = CONSISTENCY_LEVELS.find((candidate) => candidate === text.toUpperCase());
  if (level !== undefined) return level;
  throw new InvalidArgumentError(`Allowed choices are ${CONSISTENCY_LEVELS.join(', ')}.`);
}

/**
 * Parses a comma-separated list. For a variadic argument, commander passes the items of the earlier
 * words as `previous`.
 */
export function listArgument(text: string, previous: string[] = []): string[] {
  return [...previous, ...text.split(',').map((id) => id.trim())];
}
