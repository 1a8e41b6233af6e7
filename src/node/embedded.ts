// The public entry point for running a cluster node inside an application's own process, instead of
// with `kvctl serve`. See `startNode`.

/// <reference lib="esnext.disposable" preserve="true" />
// oxlint-disable-next-line import/no-unassigned-import -- loading it is the purpose
import '../io/node-globals.cjs';
import { checkObject } from '../client/api/checks.js';
import { warnOfError } from '../client/api/error-warnings.js';
import { connect } from '../client/connect.js';
import type { Kv } from '../client/api/types/kv.js';
import type { ConnectOptions } from '../client/api/types/options.js';
import { checkOptions, listOptions } from '../client/api/unknown-options.js';
import { invalidArgument, KvError } from '../core/errors.js';
import { FULL_DISK_REASON } from '../io/observations.js';
import { systemClock } from '../io/ports/clock.js';
import { silentLog, type Log, type LogFields } from '../io/ports/log.js';
import { sleep, systemTimers } from '../io/ports/timers.js';
import { runNode, type RunningNode } from './run-node.js';
import {
  camelCase,
  buildNodeConfig,
  SETTINGS,
  type NodeConfig,
  type SettingName,
} from './settings.js';
import { openIdentityFile } from './identity-file.js';
import { checkLocalPath, checkUnquotedPath, hasData } from './paths.js';

/**
 * Options for an embedded node, with the same ranges and defaults as the `kvctl serve` flags.
 * Environment variables are ignored.
 */
export interface EmbeddedNodeOptions {
  /**
   * The node's identity file, which enables TLS and supplies `cluster`, `node` and `members`.
   * Default: none.
   */
  readonly identity?: string | undefined;
  /**
   * Lets anyone who can reach the node read and write without TLS. A node without an `identity`
   * requires it, unless it listens only on loopback. Default: false.
   */
  readonly insecure?: boolean | undefined;
  /** This node's ID in `members`. Default: the name in the identity file. */
  readonly node?: string | undefined;
  /**
   * All cluster members as `ID=HOST:PORT[/ZONE]`. Must be the same on every node. Default: the
   * members in the identity file.
   */
  readonly members?: string | readonly string[] | undefined;
  /** The data folder, which must be on persistent storage. It is created if it does not exist. */
  readonly data: string;
  /** The cluster name. Default: `quorate`. */
  readonly cluster?: string | undefined;
  /** The `HOST:PORT` to listen on. Default: this node's address in `members`. */
  readonly listen?: string | undefined;
  /** Addresses of running nodes. Required if every member's address has changed. Default: none. */
  readonly seeds?: string | readonly string[] | undefined;
  /** The replication factor (replicas per key), 1 to 9. Default: 3. */
  readonly replication?: number | undefined;
  /**
   * Whether the members of a new cluster form cells: sets of `replication` nodes that hold the same
   * partitions. Must be the same on every node. Default: false.
   */
  readonly cells?: boolean | undefined;
  /**
   * Whether a new cluster stores keys with the same `{name}` on the same nodes. Must be the same on
   * every node, and cannot be changed later. Default: false.
   */
  readonly keyGroups?: boolean | undefined;
  /**
   * The node's memory budget, excluding your application, from 192 MiB to 64 GiB. Pass a number of
   * bytes or a size such as `256MB`. Default: half of the container's or machine's memory, but at
   * least 192 MiB and at most 1.5 GiB.
   */
  readonly memory?: number | string | undefined;
  /** The maximum tolerated clock drift, 10 to 60,000. Default: 500. */
  readonly maxDriftMs?: number | undefined;
  /** The maximum value size, 1 to 2,097,152. Default: 1,048,576. */
  readonly maxValueBytes?: number | undefined;
  /**
   * The interval between anti-entropy comparisons with a peer, 100 to 86,400,000. Default: 1,000.
   */
  readonly antiEntropyMs?: number | undefined;
  /** How long `stop` waits for in-flight requests, 0 to 600,000. Default: 10,000. */
  readonly graceMs?: number | undefined;
  /** A logger, such as a pino instance or `console`. Default: no logging. */
  readonly log?: Log | undefined;
}

export interface EmbeddedNodeStatus {
  readonly nodeId: string;
  readonly release: string;
  /** The state as shown by `kvctl node status`, such as `serving`. */
  readonly state: string;
  /** Why the node is not serving, or an empty string if it is. */
  readonly reason: string;
  readonly uptimeMs: number;
  readonly storeBytes: number;
  /** The other members. If a peer's `state` is not `connected`, `reason` explains why. */
  readonly peers: readonly {
    readonly nodeId: string;
    readonly address: string;
    readonly state: string;
    readonly reason: string;
  }[];
}

export interface EmbeddedNode extends AsyncDisposable {
  /** The `host:port` that the node listens on. */
  readonly endpoint: string;
  /** Returns the state of this node and its peer connections. */
  status(): Promise<EmbeddedNodeStatus>;
  /**
   * Waits until the node is serving. A new cluster first waits for its members and, unless it is on
   * loopback without an identity, for `kvctl cluster init`. A node that lost its data is rebuilt
   * first. Rejects with CANCELLED if `signal` is aborted, or with UNAVAILABLE if the node is
   * stopped.
   */
  ready(options?: { readonly signal?: AbortSignal | undefined }): Promise<void>;
  /**
   * Opens a client connection to all members, which `stop` closes. Pass a client `identity` if TLS
   * is enabled.
   */
  connect(options?: Omit<ConnectOptions, 'endpoints' | 'codec'>): Promise<Kv<string>>;
  /**
   * Shuts down gracefully: closes the connections, finishes in-flight requests, and releases the
   * port and the data folder.
   */
  stop(): Promise<void>;
}

const READY_OPTIONS = listOptions<Parameters<EmbeddedNode['ready']>[0]>()(['signal']);

/**
 * The `kvctl serve` settings that `startNode` rejects, because they apply only to a standalone
 * process or are meant for operators.
 */
const SERVE_ONLY_SETTINGS = new Set<SettingName>([
  'log-level',
  'log-format',
  'metrics-port',
  'trust-folder',
  'unsafe-faults',
]);
const POLL_MS = 50;

/**
 * Starts a node in this process. Resolves once it is listening, without waiting for other members.
 * It installs no signal handlers, so call `stop` when your application shuts down.
 */
export async function startNode(options: EmbeddedNodeOptions): Promise<EmbeddedNode> {
  checkObject('options', options);
  const { log: userLog = silentLog, ...settings } = options;
  const log = createSafeLog(userLog);
  const config = parseOptions(settings);
  checkLocalPath('data', config.data);
  const warning = checkUnquotedPath('data', config.data, hasData);
  if (warning !== undefined) log.warn({ event: 'node.settings' }, warning);
  return createEmbeddedNode(await runNode(config, log), config);
}

function createEmbeddedNode(node: RunningNode, { members }: NodeConfig): EmbeddedNode {
  const connections: Promise<Kv<string>>[] = [];
  let stopping: Promise<void> | undefined;
  const checkRunning = (): void => {
    if (stopping === undefined) return;
    throw new KvError('UNAVAILABLE', 'This node has been stopped.', { advice: 'Start it again.' });
  };
  const closeAll = async (): Promise<void> => {
    await Promise.allSettled(connections.map(async (kv) => (await kv).close()));
    await node.stop();
  };
  const stop = () => (stopping ??= closeAll());
  return {
    endpoint: node.endpoint,
    async status() {
      checkRunning();
      return node.status();
    },
    async ready(options = {}) {
      checkOptions('node.ready', READY_OPTIONS, options);
      const { signal } = options;
      for (;;) {
        checkRunning();
        const { state, reason } = await node.status();
        // A full disk counts as ready, because the application may need to delete keys to free
        // space.
        if (state === 'serving' || reason === FULL_DISK_REASON) return;
        await sleep(systemTimers, POLL_MS, signal).catch((cause: unknown) => {
          throw new KvError('CANCELLED', `The node is still ${state}: ${reason}`, { cause });
        });
      }
    },
    async connect(options = {}) {
      checkRunning();
      checkObject('options', options);
      if ((options as ConnectOptions).endpoints !== undefined)
        throw invalidArgument(
          'endpoints',
          'is not an option of node.connect, which uses the members',
        );
      const kv = connect({ ...options, endpoints: members.map(({ address }) => address) });
      connections.push(kv);
      return kv;
    },
    stop,
    [Symbol.asyncDispose]: stop,
  };
}

function parseOptions(options: Readonly<Record<string, unknown>>): NodeConfig {
  const allowedSettings = SETTINGS.filter(({ name }) => !SERVE_ONLY_SETTINGS.has(name));
  for (const option of Object.keys(options)) {
    if (!allowedSettings.some(({ name }) => camelCase(name) === option))
      throw invalidArgument(option, 'is not an option of startNode');
  }
  return buildNodeConfig({
    find(setting) {
      const optionName = camelCase(setting);
      const value = options[optionName];
      return value === undefined || value === '' ? undefined : { value, origin: optionName };
    },
    whenMissing: () => 'missing',
    openIdentity: openIdentityFile,
    isTerminal: false,
  });
}

/**
 * Wraps the application's logger so that its exceptions become process warnings. The node logs in
 * the middle of its work, which an exception must not interrupt.
 */
function createSafeLog(log: Log): Log {
  checkObject('log', log);
  // `warnOfError` limits the rate of warnings for each owner, by the owner's clock.
  const owner = { nowMs: () => systemClock.monotonicMs() };
  const wrapLevel = (level: 'debug' | 'info' | 'warn' | 'error') => {
    if (typeof log[level] !== 'function') throw invalidArgument('log', `lacks the method ${level}`);
    return (fields: LogFields, message: string): void => {
      try {
        log[level](fields, message);
      } catch (error) {
        warnOfError(owner, 'The logger of a Quorate node threw', error);
      }
    };
  };
  return {
    debug: wrapLevel('debug'),
    info: wrapLevel('info'),
    warn: wrapLevel('warn'),
    error: wrapLevel('error'),
  };
}
