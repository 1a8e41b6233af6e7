// `kvctl serve` runs one node in the foreground. It loads the configuration, sets up logging,
// signal handling and the metrics server, starts the node, and stops it gracefully on SIGTERM or
// SIGINT.

import { createRequire } from 'node:module';
import { resolve as resolvePath } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { Option } from 'commander';
import { KvError } from '../../../src/core/errors.js';
import type { Log } from '../../../src/io/ports/log.js';
import type * as NodeModule from '../../../src/node/run-node.js';
import type { NodeOptions, RunningNode } from '../../../src/node/run-node.js';
import { camelCase, SETTINGS, type NodeConfig } from '../../../src/node/settings.js';
import { toEnvironmentName, loadConfig } from './config.js';
import { resolveIntendedPath } from './config-paths.js';
import { applyRuntimeLimits, chooseCount } from './runtime-limits.js';
import { CommandFailure, EXIT } from '../../output/failure.js';
import { formatBytes } from '../../output/format.js';
import { note } from '../../output/output.js';
import type { StatusSource } from './metrics.js';
import type { MetricsServer } from '../../monitoring/metrics-server.js';
import { systemClock } from '../../../src/io/ports/clock.js';
import { memoryLimitBytes } from '../../../src/io/resources.js';
import { EventLog } from '../../../src/observe/event-log.js';
import { collectBuffersEarly } from '../../../src/io/level/native-garbage.js';
import { collectYoungBuffers } from '../../../src/io/level/young-buffers.js';
import { KvCommand } from '../../options/kv-command.js';
import { ignoreServerSignals } from '../../process/server-signals.js';
import { keepHeapSmall } from '../../process/tune-v8.js';

export function serveCommand(): KvCommand {
  const command = new KvCommand('serve', 'run one node until SIGTERM or SIGINT').option(
    '--config <file>',
    'TOML configuration file, whose keys are the option names below [env: QUORATE_CONFIG]',
  );
  for (const { name, placeholder, help } of SETTINGS) {
    const flag = placeholder === '' ? `--${name}` : `--${name} <${placeholder}>`;
    command.addOption(new Option(flag, `${help} [env: ${toEnvironmentName(name)}]`));
  }
  return command
    .details(
      `
Flags override environment variables, which override the configuration file. Relative paths in the
file are resolved against its directory.

Examples:
  # A single node, reachable only from this machine
  kvctl serve --node n1 --members n1=127.0.0.1:7101 --data ./data
  # A cluster member with TLS. When all members of a new cluster run: kvctl cluster init
  kvctl serve --identity n1.pem --data /var/lib/quorate
  # A cluster member without TLS
  kvctl serve --node n1 --members n1=10.0.0.1:7101/a,n2=10.0.0.2:7101/b,n3=10.0.0.3:7101/c --data /var/lib/quorate --insecure`,
    )
    .action(async (_options: unknown, self: KvCommand) => {
      // --identity is also a global option of kvctl, which consumes it first.
      const options = self.optsWithGlobals<Record<string, unknown>>();
      const flags = Object.fromEntries(
        SETTINGS.map(({ name }) => [name, options[camelCase(name)]]),
      );
      // That option also takes QUORATE_IDENTITY, which messages must name as the source.
      if (self.getOptionValueSourceWithGlobals('identity') === 'env') delete flags['identity'];
      const file =
        (self.getOptionValue('config') as string | undefined) ?? process.env['QUORATE_CONFIG'];
      const warnings: string[] = [];
      let config: NodeConfig;
      try {
        config = loadConfig({
          flags,
          environment: process.env,
          file,
          isTerminal: process.stderr.isTTY,
          warn: (line) => warnings.push(line),
        });
      } catch (error) {
        // There is no log yet, so print the warnings here. A misspelled variable may be why a
        // setting is missing.
        if (options['output'] === undefined) for (const line of warnings) note(`warning: ${line}`);
        throw error;
      }
      // This may start the process again with other memory limits. It returns advice if it cannot.
      const advice = await applyRuntimeLimits(
        config.memory,
        file && resolveIntendedPath({ path: file, origin: 'config' }),
      );
      if (advice !== undefined) warnings.push(advice);
      // `--zone` is a global option of kvctl that is easily mistaken for a node setting. Listing it
      // in `explicit`, the settings that the operator gave, lets the node report that it is
      // ignored.
      const zone = options['zone'] as string | undefined;
      await serve({ ...config, explicit: { ...config.explicit, zone } }, warnings);
    });
}

/**
 * Runs a node until SIGTERM or SIGINT. Startup may wait indefinitely for seed nodes, so signal
 * handling and health checks are set up before it.
 */
export async function serve(
  config: NodeConfig & Pick<NodeOptions, 'isDevelopment'>,
  warnings: readonly string[] = [],
): Promise<void> {
  // Node.js sizes its thread pool at the first asynchronous file operation, so the variable is set
  // first. In older versions of Node.js, even loading a module is such an operation. `chooseCount`
  // keeps a value that the operator has set.
  process.env['UV_THREADPOOL_SIZE'] = chooseCount('UV_THREADPOOL_SIZE', config.memory.threads);
  const stopSignal = new Promise<NodeJS.Signals>((resolve) => {
    // A second signal changes nothing: the shutdown is in progress, and takes at most `graceMs`.
    process.on('SIGTERM', resolve).on('SIGINT', resolve);
  });
  // Loaded late, so that other commands start fast.
  const { createNodeLog } = await import('../../monitoring/node-log.js');
  const unthrottledLog = createNodeLog(config);
  // `EventLog` rate-limits each kind of event.
  const log = new EventLog(unthrottledLog, systemClock);
  ignoreServerSignals((signal) => logIgnoredSignal(signal, log));
  // Warnings bypass EventLog, whose rate limit would drop all but five of them.
  for (const line of warnings) unthrottledLog.warn({ event: 'node.settings' }, line);
  logSettings(config, log);

  let node: RunningNode | undefined;
  let waitingReason = 'it is starting';
  const metrics = await startMetricsServer(
    () => node?.status() ?? Promise.resolve(waitingReason),
    config,
    log,
  );
  const stopping = new AbortController();
  const onWaiting = (reason: string) => (waitingReason = reason);
  const starting = startNode({ ...config, signal: stopping.signal, onWaiting }, log).then(
    (started) => (node = started),
  );
  // Waits for a signal, but throws if the startup fails first.
  const signal = await Promise.race([stopSignal, starting.then(() => stopSignal)]);
  log.info(
    { event: 'node.stopping', signal, graceMs: config.graceMs },
    `${signal}: stopping; requests in flight may take up to ${config.graceMs} ms`,
  );
  stopping.abort();
  // Opening a large store cannot be canceled, but it is safe to abandon, because nothing has been
  // acknowledged yet.
  await Promise.race([starting.catch(() => {}), sleep(config.graceMs, undefined, { ref: false })]);
  await node?.stop();
  metrics?.close();
  log.info({ event: 'node.stopped' }, 'stopped');
}

async function startNode(options: NodeOptions, log: Log): Promise<RunningNode> {
  const { runNode } = loadNodeModule();
  // Tune the garbage collector, so that unused buffers are freed sooner.
  collectYoungBuffers();
  if (options.memory?.isLowMemory === true) {
    collectBuffersEarly();
    keepHeapSmall();
  }
  const node = await runNode(
    { ...options, environment: process.env, ownsProcess: true },
    log,
  ).catch(throwListenError);
  const { endpoint, clusterName: cluster, clusterId } = node;
  log.info(
    { event: 'node.started', endpoint, cluster, clusterId, pid: process.pid },
    `node ${options.node} serves cluster ${cluster} at ${endpoint}`,
  );
  return node;
}

/**
 * Loads the node's code with `require`. `import` would open over a hundred modules at once, which
 * exceeds a low file descriptor limit.
 */
function loadNodeModule(): typeof NodeModule {
  const load = createRequire(import.meta.url);
  // Node.js 22.12 warns that `require` is experimental here, in lines that would break a JSON log.
  const emitWarning = process.emitWarning.bind(process);
  process.emitWarning = (...args: unknown[]) => {
    if (args[1] !== 'ExperimentalWarning') Reflect.apply(emitWarning, process, args);
  };
  try {
    return load('../../../src/node/run-node.js') as typeof NodeModule;
  } finally {
    process.emitWarning = emitWarning;
  }
}

function logSettings(config: NodeConfig, log: Log): void {
  const data = resolvePath(config.data);
  log.info({ event: 'node.settings', data }, `the data folder is ${data}`);
  const [memoryBytes, limitBytes] = [config.memory.totalBytes, memoryLimitBytes()];
  const memory = `the node may use up to ${formatBytes(memoryBytes)} of memory`;
  if (memoryBytes <= limitBytes) log.info({ event: 'node.settings', memoryBytes }, memory);
  else {
    log.warn(
      { event: 'node.settings', memoryBytes, limitBytes },
      `${memory}, but its container or machine has ${formatBytes(limitBytes)}, so it may be slowed down or killed as data grows. Lower --memory, or give it more memory`,
    );
  }
  if (config.unsafeFaults) {
    log.warn(
      { event: 'node.takes-faults' },
      'started with --unsafe-faults: anyone who can reach this node can disconnect it and change its clock',
    );
  }
}

function logIgnoredSignal(signal: NodeJS.Signals, log: Log): void {
  const advice =
    '. To rotate the log, copy and truncate its file (copytruncate). To change settings, restart the node';
  log.info(
    { event: 'node.signalled', signal },
    `${signal}: ignored${signal === 'SIGHUP' ? advice : ''}`,
  );
}

/**
 * Starts the metrics server, if a port is configured. A port that is in use aborts the node's
 * startup.
 */
async function startMetricsServer(
  status: StatusSource,
  { metricsPort, metricsHost, data, node }: NodeConfig,
  log: Log,
): Promise<MetricsServer | undefined> {
  if (metricsPort === undefined) return undefined;
  const { serveMetrics } = await import('./metrics.js');
  try {
    const metrics = await serveMetrics(metricsPort, status, metricsHost);
    log.info(
      { event: 'node.listening', port: metrics.port },
      `metrics are at http://${metricsHost}:${metrics.port}/metrics`,
    );
    return metrics;
  } catch (error) {
    // If the node is already running, its data folder is locked, and advice to use another port
    // would mislead.
    const locked = await (await import('../../../src/io/level/folder-lock.js')).findLockError(data);
    if (locked)
      throw (await import('../../../src/replica/failure.js')).toStoreKvError(locked, node);
    throw new CommandFailure(
      EXIT.error,
      'CANNOT_LISTEN',
      `metrics-port: ${(error as Error).message}`,
      'Find the process that uses the port with `ss -ltnp` and stop it, or use a different --metrics-port.',
      { cause: error },
    );
  }
}

/**
 * During startup, UNAVAILABLE means that the node cannot listen on its address. It is reported as
 * such, because the usual advice for that code would mislead.
 */
function throwListenError(cause: unknown): never {
  if (!(cause instanceof KvError) || cause.code !== 'UNAVAILABLE') throw cause;
  const message = `listen: ${cause.message}`;
  throw new CommandFailure(EXIT.error, 'CANNOT_LISTEN', message, cause.advice, { cause });
}
