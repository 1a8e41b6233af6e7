// Defines a node's settings, with their help texts, validation and defaults. Both `kvctl serve` and
// the embedded `startNode` build their configuration here.

import * as v from 'valibot';
import { formCells } from '../core/cluster/cells.js';
import { parseHostPort, type HostPort } from '../core/cluster/host-port.js';
import { MAX_REPLICATION } from '../core/members/member-list.js';
import { invalidArgument, KvError } from '../core/errors.js';
import { DEFAULT_LIMITS, MAX_VALUE_BYTES, DEFAULT_MAX_DRIFT_MS } from '../core/limits.js';
import {
  MAX_MEMORY_BYTES,
  MIN_MEMORY_BYTES,
  planDefaultMemory,
  planMemory,
} from '../core/memory-plan.js';
import type { Member } from '../core/cluster/placement.js';
import { DEFAULT_TIMING } from '../core/maintenance-timing.js';
import { memoryLimitBytes } from '../io/resources.js';
import { NODE_ROLE } from '../wire/tls/certificate.js';
import type { IdentitySource } from '../wire/tls/identity-source.js';
import type { ExplicitSettings } from './ignored-settings.js';
import { TRUST_TOKEN } from './trust-token.js';

export type NodeConfig = Readonly<ReturnType<typeof applyDefaults>>;

/** `name` is the key in a TOML file. The flag and the environment variable are derived from it. */
export interface Setting {
  readonly name: SettingName;
  readonly placeholder: string;
  readonly help: string;
}

/**
 * Maps each setting's name, followed by the placeholder for its value if it takes one, to its help
 * text.
 */
const HELP = {
  'identity FILE':
    "this node's identity file, from `kvctl cert init`; enables TLS and supplies cluster, node and members",
  insecure:
    'accept connections without TLS, so that anyone who can reach the node can read and write; required without an identity, except on loopback',
  'cluster NAME': 'name of the cluster (default: quorate)',
  'node ID': 'id of this node in the member list',
  'listen HOST:PORT': "address to listen on (default: this node's address in the member list)",
  'members LIST':
    'initial member list, identical on every node: ID=HOST:PORT/ZONE,... (/ZONE is optional)',
  'seeds LIST':
    'running nodes to contact when joining a cluster or starting with an empty folder: HOST:PORT,...',
  'replication N': `replication factor of a new cluster, 1 to ${MAX_REPLICATION} (default: 3)`,
  cells:
    'group the members of a new cluster into cells: sets that hold the same partitions, with one node per replica',
  'key-groups':
    'in a new cluster, store keys with the same {name} on the same nodes; cannot be changed later',
  'data FOLDER': 'data folder, created if it does not exist',
  'memory SIZE':
    'memory budget, such as 256MB or 2GiB, allocated as the data grows (default: half of the container or machine memory, between 192MiB and 1536MiB)',
  'max-drift-ms MS': `maximum tolerated clock skew, 10 to 60000 (default: ${DEFAULT_MAX_DRIFT_MS})`,
  'max-value-bytes BYTES': `maximum value size, 1 to ${MAX_VALUE_BYTES} (default: ${DEFAULT_LIMITS.maxValueBytes})`,
  'anti-entropy-ms MS': `interval between anti-entropy comparisons, each with one peer, 100 to 86400000 (default: ${DEFAULT_TIMING.antiEntropyMs})`,
  'grace-ms MS':
    'how long to wait for requests in flight at shutdown, 0 to 600000 (default: 10000)',
  'metrics-port [HOST:]PORT':
    'serve /metrics and the health checks here, without TLS; HOST defaults to 127.0.0.1 (default: disabled)',
  'otlp-endpoint URL': 'OpenTelemetry collector that receives spans over OTLP/HTTP (default: none)',
  'trust-folder TOKEN':
    'DANGER: serve even though the data folder may have lost writes. Use it only if the node asks for it: the token that it shows works once, for that folder',
  'unsafe-faults': 'let anyone who can reach the node inject faults; only for tests and demos',
  'log-level LEVEL': 'debug, info, warn or error (default: info)',
  'log-format FORMAT': 'json or pretty (default: pretty on a terminal, otherwise json)',
} satisfies Partial<Record<SettingName | `${SettingName} ${string}`, string>>;

export const SETTINGS = Object.entries(HELP).map(([usage, help]): Setting => {
  const [name, placeholder = ''] = usage.split(' ') as [SettingName, string?];
  return { name, placeholder, help };
});

const NAME = /^[a-zA-Z0-9._-]{1,64}$/;
const NAME_RULE = 'must be 1 to 64 characters of a-z A-Z 0-9 . _ -';

const SIZE = /^(\d+(?:\.\d+)?) ?(?:([kmg])(i?))?b?$/i;
const MEMORY_RULE = 'must be a size from 192MiB (202MB) to 64GiB, such as 256MB, 512Mi or 2GiB';

const name = v.pipe(v.string(), v.regex(NAME, NAME_RULE));
const address = v.pipe(
  v.string(),
  v.check(
    (text) => parseHostPort(text) !== undefined,
    'must be HOST:PORT with a port of 1 to 65535',
  ),
);
const schemas = {
  cluster: name,
  node: name,
  listen: address,
  members: v.pipe(
    v.union([v.array(v.string()), v.string()], 'must be a list of ID=HOST:PORT/ZONE'),
    v.transform((list) => (typeof list === 'string' ? list.split(',') : list)),
    v.minLength(1, 'must name at least one node'),
    v.maxLength(100, 'must name at most 100 nodes'),
    v.rawTransform(({ dataset, addIssue, NEVER }) => {
      const members = dataset.value.map((text) => parseMember(text.trim()));
      const invalidIndex = members.indexOf(undefined);
      if (invalidIndex !== -1) {
        addIssue({
          message: `"${dataset.value[invalidIndex] ?? ''}" is not ID=HOST:PORT or ID=HOST:PORT/ZONE`,
        });
        return NEVER;
      }
      return members as Member[];
    }),
    v.check((members) => allDistinct(members.map(({ id }) => id)), 'names a node id twice'),
    v.check((members) => allDistinct(members.map((m) => m.address)), 'names an address twice'),
  ),
  seeds: v.pipe(
    v.union([v.array(v.string()), v.string()], 'must be a list of HOST:PORT'),
    v.transform((list) =>
      (typeof list === 'string' ? list.split(',') : list).map((text) => text.trim()),
    ),
    v.maxLength(100, 'must name at most 100 addresses'),
    v.rawCheck(({ dataset, addIssue }) => {
      if (!dataset.typed) return;
      const wrong = dataset.value.find((text) => parseHostPort(text) === undefined);
      if (wrong !== undefined) {
        addIssue({ message: `"${wrong}" is not HOST:PORT with a port of 1 to 65535` });
      }
    }),
  ),
  replication: integerSchema(1, MAX_REPLICATION),
  cells: booleanSchema(),
  'key-groups': booleanSchema(),
  data: v.pipe(v.string(), v.minLength(1, 'must not be empty')),
  memory: v.pipe(
    v.union([v.number(), v.string()], MEMORY_RULE),
    v.transform((size) => parseSize(String(size))),
    v.check((bytes) => bytes >= MIN_MEMORY_BYTES && bytes <= MAX_MEMORY_BYTES, MEMORY_RULE),
  ),
  'max-drift-ms': integerSchema(10, 60_000),
  'max-value-bytes': integerSchema(1, MAX_VALUE_BYTES),
  'anti-entropy-ms': integerSchema(100, 86_400_000),
  'grace-ms': integerSchema(0, 600_000),
  'metrics-port': v.pipe(
    v.unknown(),
    v.transform(String),
    v.transform((text) => parseHostPort(text.includes(':') ? text : `127.0.0.1:${text}`)),
    v.check((found) => found !== undefined, 'must be a whole number from 1 to 65535, or HOST:PORT'),
  ),
  identity: v.string('must be a path'),
  insecure: booleanSchema(),
  'otlp-endpoint': v.pipe(
    v.string(),
    v.check(
      (text) => /^https?:\/\/[^@]+$/.test(text) && URL.canParse(text),
      'must be a URL like http://HOST:4318, without a password',
    ),
  ),
  'trust-folder': v.pipe(
    v.unknown(),
    v.transform((value) => (String(value) === 'false' ? undefined : String(value))),
    v.check(
      (token) => token === undefined || TRUST_TOKEN.test(token),
      'must be the token that the node shows when it cannot serve. Start the node without this setting, and see `kvctl cluster status`',
    ),
  ),
  'unsafe-faults': booleanSchema(),
  'log-level': v.picklist(['debug', 'info', 'warn', 'error'], 'must be debug, info, warn or error'),
  'log-format': v.picklist(['json', 'pretty'], 'must be json or pretty'),
};

export type SettingName = keyof typeof schemas;

/** Where the settings of a node come from: a command line, or the options of a program. */
export interface SettingSource {
  /**
   * Returns the raw value, and the name of its source for error messages. Returns undefined if it
   * is not set.
   */
  find(setting: SettingName): { readonly value: unknown; readonly origin: string } | undefined;
  /** Returns the error text for a required setting that is not set. */
  whenMissing(setting: SettingName): string;
  openIdentity(nameOrPath: string): IdentitySource;
  readonly isTerminal: boolean;
}

type Values = { [K in SettingName]?: v.InferOutput<(typeof schemas)[K]> };

/** `max-drift-ms` becomes `maxDriftMs`. */
export function camelCase(setting: string): string {
  return setting.replaceAll(/-(.)/g, (_, letter: string) => letter.toUpperCase());
}

/**
 * Validates and parses one value. Throws INVALID_ARGUMENT, naming `origin` as the value's source.
 */
export function parseSetting<K extends SettingName>(
  setting: K,
  value: unknown,
  origin: string,
): v.InferOutput<(typeof schemas)[K]> {
  const result = v.safeParse(schemas[setting], value);
  if (result.success) return result.output;
  throw new KvError('INVALID_ARGUMENT', `${origin}: ${result.issues[0].message}`);
}

/**
 * Validates the settings and applies the defaults. For an invalid value, throws INVALID_ARGUMENT
 * with the value's source and the allowed values.
 */
export function buildNodeConfig(source: SettingSource): NodeConfig {
  const values: Record<string, unknown> = {};
  let identityOrigin = 'identity';
  for (const { name: setting } of SETTINGS) {
    const found = source.find(setting);
    if (found !== undefined && setting === 'identity') identityOrigin = found.origin;
    if (found !== undefined) values[setting] = parseSetting(setting, found.value, found.origin);
  }
  return applyDefaults(values, source, identityOrigin);
}

function applyDefaults(values: Values, source: SettingSource, identityOrigin: string) {
  const throwMissing = (setting: SettingName): never => {
    throw invalidArgument(setting, source.whenMissing(setting));
  };
  const identity = values.identity === undefined ? undefined : source.openIdentity(values.identity);
  // An identity file supplies defaults. `holder` is the subject of its certificate. `founders` is
  // the cluster's initial member list, and is present only if nodes were added to the file later.
  const { holder, members: identityMembers, founders } = identity?.identity ?? {};
  if (holder !== undefined && holder.role !== NODE_ROLE)
    throw new KvError(
      'INVALID_ARGUMENT',
      `${identityOrigin}: ${identity?.label} has the role ${holder.role}; a node needs its own file, with the role node`,
    );
  const node = values.node ?? holder?.name ?? throwMissing('node');
  // A node that joins through seeds needs no member list, because it gets one from them.
  const getsMembersFromSeeds = identityMembers === undefined && Boolean(values.seeds?.length);
  const members =
    values.members ??
    (getsMembersFromSeeds
      ? []
      : parseSetting(
          'members',
          identityMembers ?? throwMissing('members'),
          'members in the identity file',
        ));
  const self = members.find(({ id }) => id === node);
  // A node that is missing from the member list must join the cluster, so it needs nodes to
  // contact. Those are the seeds, or the members in the identity file.
  const mayJoin = Boolean(values.seeds?.length) || values.members === undefined;
  if (self === undefined && !mayJoin) {
    const memberIds = members.map(({ id }) => id).join(', ');
    throw new KvError(
      'INVALID_ARGUMENT',
      `node: "${node}" is not in the member list (${memberIds})`,
    );
  }
  // In a cluster that has grown, every node still starts from the same initial member list,
  // `founders`. All other nodes in the identity file are the default seeds.
  const hasGrown = values.members === undefined && founders !== undefined;
  const seedMembers = hasGrown ? members.filter(({ id }) => id !== node) : [];
  // The values before defaults apply, kept to warn about settings that the cluster ignores.
  const explicit: ExplicitSettings = {
    cluster: values.cluster,
    replication: values.replication,
    cells: values.cells,
    keyGroups: values['key-groups'],
    members: values.members,
  };
  const replication = values.replication ?? 3;
  const initial = hasGrown
    ? parseSetting('members', founders, 'founders in the identity file')
    : members;
  return {
    explicit,
    cluster: values.cluster ?? holder?.cluster ?? 'quorate',
    node,
    listen: parseHostPort(values.listen ?? self?.address ?? throwMissing('listen')) as HostPort,
    // The cluster's initial member list.
    members: initial,
    // With `--cells`, this replaces `members` with the same members, grouped into cells.
    ...(values.cells && tryFormCells(initial, replication)),
    // All configured members, including nodes that were added later. Their addresses are contacted
    // like seeds.
    given: members,
    // This node's entry (address and zone) in the identity file. Undefined if the `members` setting
    // overrides the file.
    certifiedMember: values.members === undefined ? self : undefined,
    seeds: values.seeds ?? seedMembers.map((member) => member.address),
    replication,
    keyGroups: values['key-groups'] ?? false,
    data: values.data ?? throwMissing('data'),
    memory:
      values.memory === undefined
        ? planDefaultMemory(memoryLimitBytes())
        : planMemory(values.memory),
    maxDriftMs: values['max-drift-ms'] ?? DEFAULT_MAX_DRIFT_MS,
    maxValueBytes: values['max-value-bytes'] ?? DEFAULT_LIMITS.maxValueBytes,
    timing: {
      ...DEFAULT_TIMING,
      antiEntropyMs: values['anti-entropy-ms'] ?? DEFAULT_TIMING.antiEntropyMs,
    },
    graceMs: values['grace-ms'] ?? 10_000,
    metricsPort: values['metrics-port']?.port,
    otlpEndpoint: values['otlp-endpoint'],
    metricsHost: values['metrics-port']?.host,
    identity,
    insecure: values.insecure ?? false,
    trustToken: values['trust-folder'],
    unsafeFaults: values['unsafe-faults'] ?? false,
    logLevel: values['log-level'] ?? 'info',
    logFormat: values['log-format'] ?? (source.isTerminal ? 'pretty' : 'json'),
  };
}

/**
 * Groups the members into cells. If that is impossible, returns the error instead of throwing it:
 * after a membership change, this list only supplies addresses, so it must not keep the node from
 * starting.
 */
function tryFormCells(
  members: Member[],
  replication: number,
): { members: Member[]; cellsError?: KvError } {
  try {
    return { members: formCells(members, replication) };
  } catch (error) {
    if (!(error instanceof KvError)) throw error;
    const { message, advice } = error;
    return {
      members,
      cellsError: new KvError('INVALID_ARGUMENT', `members: ${message}`, { advice }),
    };
  }
}

function booleanSchema() {
  return v.pipe(
    v.union([v.boolean(), v.picklist(['true', 'false'])], 'must be true or false'),
    v.transform((value) => value === true || value === 'true'),
  );
}

function integerSchema(min: number, max: number) {
  const rule = `must be a whole number from ${min} to ${max}`;
  return v.pipe(
    v.union(
      [v.number(), v.pipe(v.string(), v.regex(/^\d{1,9}$/, rule), v.transform(Number))],
      rule,
    ),
    v.integer(rule),
    v.minValue(min, rule),
    v.maxValue(max, rule),
  );
}

/**
 * Parses a size into bytes, or returns NaN if it is invalid. As in Kubernetes, M is 1000² and Mi is
 * 1024².
 */
function parseSize(text: string): number {
  const [, amount, unit = ' ', binary] = SIZE.exec(text) ?? [];
  // The unit's position in ' kmg' is the exponent: 0 for no unit, 1 for k, and so on.
  return Math.round(Number(amount) * (binary ? 1024 : 1000) ** ' kmg'.indexOf(unit.toLowerCase()));
}

function parseMember(text: string): Member | undefined {
  const match = /^([^=]+)=([^/]+)(?:\/(.+))?$/.exec(text);
  if (match === null) return undefined;
  const [, id = '', hostAndPort = '', zone = 'default'] = match;
  if (!NAME.test(id) || !NAME.test(zone) || parseHostPort(hostAndPort) === undefined)
    return undefined;
  return { id, address: hostAndPort, zone };
}

function allDistinct(items: readonly string[]): boolean {
  return new Set(items).size === items.length;
}

/** Returns a warning if each key has exactly two replicas, which tolerates no failure. */
export function getFewReplicasWarning(members: number, replication: number): string | undefined {
  if (Math.min(members, replication) !== 2) return undefined;
  return 'each key has only 2 replicas, and a majority of 2 is 2. So while one node is down, writes and QUORUM reads of its keys fail. With 3 nodes and 3 replicas, one node may be down';
}
