/// <reference lib="esnext.disposable" preserve="true" />
// oxlint-disable-next-line import/no-unassigned-import -- loading it is the purpose
import '../io/node-globals.cjs';
import { connect } from '../client/connect.js';
import type { Kv } from '../client/kv.js';
import type { ConnectOptions } from '../client/options.js';
import { checkObject } from '../client/requests/request-options.js';
import { invalidArgument, KvError } from '../core/errors.js';
import { FULL_DISK } from '../io/observations.js';
import { silentLog, type Log, type LogFields } from '../io/ports/log.js';
import { sleep, systemTimers } from '../io/ports/timers.js';
import { runNode, type RunningNode } from './run-node.js';
import {
  camelCase,
  configFrom,
  SETTINGS,
  warnOfFewReplicas,
  type NodeConfig,
  type SettingName,
} from './settings.js';
import { openIdentityFile } from './identity-file.js';
import { refuseUrl } from './paths.js';

/** The settings of `kvctl serve`, with the same bounds and defaults. No environment is read. */
export interface EmbeddedNodeOptions {
  /**
   * The node's identity file. It gives `cluster`, `node` and `members`. Default: none, and no TLS.
   */
  readonly identity?: string | undefined;
  /** Accepts connections without TLS on purpose. Default: false. */
  readonly insecure?: boolean | undefined;
  /** The id of this node in `members`. Default: the name in the identity file. */
  readonly node?: string | undefined;
  /** All nodes as `ID=HOST:PORT[/ZONE]`, the same on each. Default: those in the identity file. */
  readonly members?: string | readonly string[] | undefined;
  /** The data folder. It is created if missing, and must outlive the process. */
  readonly data: string;
  /** The name of the cluster. Default: quorate. */
  readonly cluster?: string | undefined;
  /** `HOST:PORT`. Default: this node's address in `members`. */
  readonly listen?: string | undefined;
  /** Addresses of running nodes, needed if all members have new addresses. Default: none. */
  readonly seeds?: string | readonly string[] | undefined;
  /** Replicas of each key, 1 to 5. Default: 3. */
  readonly replication?: number | undefined;
  /**
   * Bytes, or a size such as `256MB`, from 192 MiB to 64 GiB. The program's own memory comes on
   * top. Default: half of the container or machine, from 192 MiB to 1 GiB.
   */
  readonly memory?: number | string | undefined;
  /** The tolerated clock drift, 10 to 60,000. Default: 500. */
  readonly maxDriftMs?: number | undefined;
  /** The largest value, 1 to 2,097,152. Default: 1,048,576. */
  readonly maxValueBytes?: number | undefined;
  /** How often the node compares its data with one peer, 100 to 86,400,000. Default: 1,000. */
  readonly antiEntropyMs?: number | undefined;
  /** How long `stop` waits for requests under way, 0 to 600,000. Default: 10,000. */
  readonly graceMs?: number | undefined;
  /** A logger such as pino's, or `console`. Default: nothing is logged. */
  readonly log?: Log | undefined;
}

export interface EmbeddedNodeStatus {
  readonly nodeId: string;
  readonly release: string;
  /** `serving`, or another state of `kvctl node status`. */
  readonly state: string;
  /** Why the node is not serving; else empty. */
  readonly reason: string;
  readonly uptimeMs: number;
  readonly storeBytes: number;
  /** The other members. `reason` says why `state` is not `connected`. */
  readonly peers: readonly {
    readonly nodeId: string;
    readonly address: string;
    readonly state: string;
    readonly reason: string;
  }[];
}

export interface EmbeddedNode extends AsyncDisposable {
  /** The `host:port` that it listens on. */
  readonly endpoint: string;
  /** The state of this node and of its connections to the others. */
  status(): Promise<EmbeddedNodeStatus>;
  /**
   * Waits until the node serves. A new node waits for other members, and one that has lost its data
   * is rebuilt first. Rejects with CANCELLED if `signal` fires, and with UNAVAILABLE at a stop.
   */
  ready(options?: { readonly signal?: AbortSignal | undefined }): Promise<void>;
  /**
   * A connection to all members, with the `identity` of a client if TLS is on. `stop` closes it.
   */
  connect(options?: Omit<ConnectOptions, 'endpoints' | 'codec'>): Promise<Kv<string>>;
  /** Closes the connections, answers the requests under way, and closes port and data folder. */
  stop(): Promise<void>;
}

/** Settings that belong to a process of its own, or to an operator. */
const ONLY_FOR_SERVE = new Set<SettingName>([
  'log-level',
  'log-format',
  'metrics-port',
  'trust-folder',
  'unsafe-faults',
]);
const POLL_MS = 50;

/**
 * Runs a node inside this program. Resolves when it listens, without waiting for other members. It
 * handles no signals: call `stop` when the program ends.
 */
export async function startNode(options: EmbeddedNodeOptions): Promise<EmbeddedNode> {
  checkObject('options', options);
  const { log: given = silentLog, ...settings } = options;
  const log = guarded(given);
  const config = configOf(settings);
  refuseUrl('data', config.data);
  const fewReplicas = warnOfFewReplicas(config.members.length, config.replication);
  if (fewReplicas !== undefined) log.warn({ event: 'cluster.few-replicas' }, fewReplicas);
  return embed(await runNode(config, log), config);
}

function embed(node: RunningNode, { members }: NodeConfig): EmbeddedNode {
  const connections: Promise<Kv<string>>[] = [];
  let stopping: Promise<void> | undefined;
  const checkRuns = (): void => {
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
      checkRuns();
      return node.status();
    },
    async ready({ signal } = {}) {
      for (;;) {
        checkRuns();
        const { state, reason } = await node.status();
        // The program may be the one that deletes keys.
        if (state === 'serving' || reason === FULL_DISK) return;
        await sleep(systemTimers, POLL_MS, signal).catch((cause: unknown) => {
          throw new KvError('CANCELLED', `The node is still ${state}: ${reason}`, { cause });
        });
      }
    },
    async connect(options) {
      checkRuns();
      const kv = connect({ ...options, endpoints: members.map(({ address }) => address) });
      connections.push(kv);
      return kv;
    },
    stop,
    [Symbol.asyncDispose]: stop,
  };
}

function configOf(options: Readonly<Record<string, unknown>>): NodeConfig {
  const known = SETTINGS.filter(({ name }) => !ONLY_FOR_SERVE.has(name));
  for (const option of Object.keys(options)) {
    if (!known.some(({ name }) => camelCase(name) === option))
      throw invalidArgument(option, 'is not an option of startNode');
  }
  return configFrom({
    find(setting) {
      const origin = camelCase(setting);
      const value = options[origin];
      return value === undefined || value === '' ? undefined : { value, origin };
    },
    whenMissing: () => 'missing',
    openIdentity: openIdentityFile,
    isTerminal: false,
  });
}

/** The node logs in the middle of its work, so an error of the logger must not reach it. */
function guarded(log: Log): Log {
  checkObject('log', log);
  const at = (level: 'debug' | 'info' | 'warn' | 'error') => {
    if (typeof log[level] !== 'function') throw invalidArgument('log', `lacks the method ${level}`);
    return (fields: LogFields, message: string): void => {
      try {
        log[level](fields, message);
      } catch (error) {
        process.emitWarning(`The logger of a Quorate node threw: ${String(error)}`);
      }
    };
  };
  return { debug: at('debug'), info: at('info'), warn: at('warn'), error: at('error') };
}
