import { spawnSync } from 'node:child_process';
import { mkdtempSync } from 'node:fs';
import { join } from 'node:path';
import { createClient, RESP_TYPES } from '@redis/client';
import { isListening } from '../../../cluster/node-process.js';
import { eventually } from '../../support/eventually.js';
import { freePorts } from '../../support/ports.js';
import { keyOf, mustExist, putAll, runCallers } from './callers.js';
import { below, someValue } from './draws.js';
import type { Processes } from './processes.js';
import type { Store } from './task.js';

const HOST = '127.0.0.1';

export const HOW_TO_GET_REDIS = 'Redis is left out. On Debian: apt-get install redis-server';

/** Undefined if Redis is not on the PATH. */
export function redisVersion(program = 'redis-server'): string | undefined {
  const { status, stdout } = spawnSync(program, ['--version'], { encoding: 'utf8' });
  return status === 0 ? /v=(\S+)/.exec(stdout)?.[1] : undefined;
}

/**
 * A primary and two replicas, with a client of the primary. All three sync their log before they
 * answer, but a write waits only for the primary: it is not yet on a replica.
 */
export async function startRedisServers(processes: Processes, program = 'redis-server') {
  const ports = await freePorts(3);
  const port = ports[0] as number;
  const servers = ports.map((own) => {
    const settings = {
      bind: HOST,
      port: own,
      dir: mkdtempSync(join(processes.folder, 'redis-')),
      appendonly: 'yes',
      appendfsync: 'always',
      'repl-diskless-sync-delay': 0,
      // Redis is spared snapshots and rewrites of its log.
      save: '',
      'auto-aof-rewrite-percentage': 0,
    };
    const args = Object.entries(settings).flatMap(([flag, value]) => [`--${flag}`, `${value}`]);
    if (own !== port) args.push('--replicaof', HOST, `${port}`);
    return processes.launch('Redis', program, args, { stdio: 'ignore' });
  });
  await eventually('Redis listens', () => isListening({ host: HOST, port }));
  const client = await createClient({
    socket: { host: HOST, port },
    // The default timeout costs the client a timer for each command.
    commandOptions: { timeout: 0 },
  })
    // The end of a server is reported by `processes`.
    .on('error', () => {})
    .connect();
  await eventually('Redis has two replicas', async () => {
    return (await client.info('replication')).match(/state=online/g)?.length === 2;
  });
  return { host: HOST, port, servers, client };
}

/** Puts and gets, which ask only the primary. */
export async function startRedis(processes: Processes): Promise<Store> {
  const { servers, client } = await startRedisServers(processes);
  const binary = client.withTypeMapping({ [RESP_TYPES.BLOB_STRING]: Buffer });
  return {
    name: 'Redis',
    pids: servers.map(({ pid }) => pid),
    clientPid: process.pid,
    load: (data, from) => putAll(data, from, (key, value) => client.set(key, value)),
    run: ({ operation, inFlight }, { keys, valueBytes }, durationMs) =>
      runCallers(inFlight, durationMs, () =>
        operation === 'get' || (operation === 'mix' && below(2) === 0)
          ? binary.get(keyOf(below(keys))).then(mustExist)
          : client.set(keyOf(below(keys)), someValue(valueBytes)),
      ),
    async stop() {
      client.destroy();
      await Promise.all(servers.map((server) => processes.stop(server, 'SIGKILL')));
    },
  };
}
