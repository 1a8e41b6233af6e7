import { randomUUID } from 'node:crypto';
import { basename } from 'node:path';
import { checkoutOf } from '../../released/checkout.js';
import { ROOT } from '../../support/paths.js';
import type { Processes } from '../speed/processes.js';
import { QuorateCluster } from '../speed/quorate.js';
import { redisVersion, startRedisServers } from '../speed/redis.js';
import type { Client } from './client.js';
import { connectTo, type Target } from './connect.js';
import { peerVersion } from './peers.js';
import { postgresVersion, startPostgres } from './postgres.js';
import { ProducerProcess } from './producer.js';

export const CONTENDER_NAMES = ['quorate', 'bullmq', 'graphile', 'graphile-batched'];

export interface Choice {
  readonly contenders?: readonly string[];
  readonly beside?: readonly string[];
  readonly peers?: string;
}

interface Servers {
  readonly name: string;
  readonly kind: 'own' | 'beside' | 'peer';
  /** Of the programs other than Quorate, by name. */
  readonly versions: Readonly<Record<string, string>>;
  readonly pids: readonly number[];
  readonly target: Target;
}

/** Three servers, a client in this process, and a producer in another. */
export interface Contender extends Servers {
  readonly client: Client;
  readonly producer: ProducerProcess;
}

/** They run until this process ends. */
export async function startContenders(processes: Processes, choice: Choice): Promise<Contender[]> {
  const { peers, beside = [] } = choice;
  const names = choice.contenders ?? (peers === undefined ? ['quorate'] : CONTENDER_NAMES);
  const all: Servers[] = [];
  if (names.includes('quorate')) all.push(await startQuorate(processes));
  for (const build of beside) all.push(await startQuorate(processes, build));
  if (peers !== undefined) {
    if (names.includes('bullmq')) all.push(await startBullMq(processes, peers));
    all.push(...(await startGraphile(processes, peers, names)));
  } else if (names.some((name) => name !== 'quorate')) {
    throw new Error('BullMQ and Graphile Worker need --peers.');
  }
  return Promise.all(
    all.map(async (servers) => ({
      ...servers,
      client: await connectTo(servers.target),
      producer: await ProducerProcess.start(processes, servers.target),
    })),
  );
}

async function startQuorate(processes: Processes, beside?: string): Promise<Servers> {
  const checkout = beside === undefined ? ROOT : checkoutOf(beside);
  const cluster = await QuorateCluster.start(processes, randomUUID(), { size: 3, checkout });
  await cluster.kv.close();
  return {
    name: basename(beside ?? 'Quorate'),
    kind: beside === undefined ? 'own' : 'beside',
    versions: {},
    pids: cluster.pids,
    target: { library: 'quorate', checkout, endpoints: cluster.endpoints },
  };
}

async function startBullMq(processes: Processes, peers: string): Promise<Servers> {
  const name = redisVersion('valkey-server') === undefined ? 'Redis' : 'Valkey';
  const program = `${name.toLowerCase()}-server`;
  const version = redisVersion(program);
  if (version === undefined) throw new Error('Put valkey-server or redis-server on the PATH.');
  const versions = { BullMQ: peerVersion(peers, 'bullmq'), [name]: version };
  const { host, port, servers, client } = await startRedisServers(processes, program);
  client.destroy();
  return {
    name: 'BullMQ',
    kind: 'peer',
    versions,
    pids: servers.map(({ pid }) => pid),
    target: { library: 'bullmq', peers, connection: { host, port } },
  };
}

/** Both modes use the same servers. */
async function startGraphile(
  processes: Processes,
  peers: string,
  names: readonly string[],
): Promise<Servers[]> {
  const modes = names.filter((name) => name.startsWith('graphile'));
  if (modes.length === 0) return [];
  const PostgreSQL = postgresVersion();
  if (PostgreSQL === undefined) throw new Error("Put PostgreSQL's programs on the PATH.");
  const versions = { 'Graphile Worker': peerVersion(peers, 'graphile-worker'), PostgreSQL };
  const { connectionString, pids } = await startPostgres(processes);
  return modes.map((mode) => {
    const isBatched = mode === 'graphile-batched';
    return {
      name: isBatched ? 'Graphile Worker, batched' : 'Graphile Worker',
      kind: 'peer',
      versions,
      pids,
      target: { library: 'graphile', peers, connectionString, isBatched },
    };
  });
}
