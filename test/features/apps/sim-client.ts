// Clients and faults for tests that run the SDK against a simulated cluster, in virtual time.

import { connectThrough, type createClientThrough } from '../../../src/client/connect-through.js';
import type { Kv } from '../../../src/index.js';
import type { Link, NodeCall } from '../../../src/io/messages/link.js';
import type { SystemPorts } from '../../../src/io/ports/system-ports.js';
import { createSimLinker } from '../../sim/world/linker.js';
import { SimProcess } from '../../sim/world/process.js';
import { createStream, type Stream } from '../../sim/world/seed.js';
import { wrapLinker } from '../../sim/defects/wrap.js';
import type { SimCluster } from '../../sim/world/sim-cluster.js';

export type Time = Pick<SystemPorts, 'clock' | 'timers'>;

export interface Client {
  readonly kv: Kv<string>;
  readonly process: SimProcess;
}

/**
 * Starts a client in a simulated process of its own, which a test can pause or kill. Its calls go
 * through `send`, which may drop, delay or change them. `timeOf` can replace its clock and timers,
 * and `through` selects `connect` or `createClient`.
 */
export async function startClient(
  { world }: SimCluster,
  name: string,
  send: (call: NodeCall, link: Link) => void = (call, link) => link.send(call),
  host = world.shape.nodes,
  timeOf = (time: Time) => time,
  through: typeof connectThrough | typeof createClientThrough = connectThrough,
): Promise<Client> {
  const process = new SimProcess(
    world.kernel,
    name,
    host,
    world.clockOf(host),
    createStream(1, name),
  );
  const plainLinker = createSimLinker(world, process);
  const { random } = process;
  const { clock, timers } = timeOf(process);
  const endpoints = world.shape.members.map(({ address }) => address);
  const linker = wrapLinker(plainLinker, send);
  return { kv: await through({ endpoints }, { clock, timers, random, linker }), process };
}

/** Cuts off the connections from `sim.connect`. Returns a function that restores their link. */
export function cutLink({ world }: SimCluster): () => void {
  const clients = world.shape.nodes;
  for (let host = 0; host < clients; host++) {
    world.network.cut(clients, host);
    world.network.cut(host, clients);
  }
  return () => world.network.heal();
}

/** Kills, pauses or cuts off the client or a node. Returns a function that ends the fault. */
export function injectRandomFault(
  { world }: SimCluster,
  random: Stream,
  { process }: Client,
  replaceClient: () => Promise<void>,
): () => unknown {
  const node = random.pick(world.nodes);
  switch (random.below(5)) {
    case 0:
      process.kill(random.chance(0.5));
      return replaceClient;
    case 1:
      process.pause();
      return () => process.resume();
    case 2:
      node.crash(random.chance(0.5));
      return () => node.start();
    case 3:
      node.pause();
      return () => node.resume();
    default:
      world.network.cut(node.host, process.host);
      return () => world.network.heal();
  }
}

/** The options of a job claim whose caller reserves no memory for the job's data. */
export const REMOTE_WORKER = {
  worker: 'remote',
  reserve: () => {},
  release: () => {},
  onError: () => {},
};
