import { Kernel } from '../../sim/world/kernel.js';
import { createSimLinker, serveNodeCall } from '../../sim/world/link-port.js';
import { Network } from '../../sim/world/network.js';
import { createSimPeer, greetingOf, isOfPeer, servePeerCall } from '../../sim/world/peer-port.js';
import { MachineClock, SimProcess } from '../../sim/world/process.js';
import { createStream } from '../../sim/world/seed.js';
import { FakeCoordinator, FakeReplica } from '../../support/fake-node.js';
import { WELCOME, type WithContractFixture, type ContractFixture } from './fixture.js';

/** Each seed gives other delays, and reorders messages differently. */
const SEEDS = 20;
const [CALLER, NODE] = [0, 1] as const;
const TEMPO = { delayMs: 2, grainMs: 0, tailChance: 0.2 };
/** What has not come about by then never will. */
const LIMIT_MS = 60_000;
const SEVERAL_SECONDS_MS = 10_000;
const UNWITNESSED = { sent: () => {}, answered: () => {} };

/** The ports as the simulation has them, on a network that delivers every message twice. */
export const inSimulation: WithContractFixture = async (act) => {
  for (let seed = 1; seed <= SEEDS; seed++) {
    const kernel = new Kernel();
    await kernel.run(() => act(createFixture(kernel, seed)));
  }
};

function createFixture(kernel: Kernel, seed: number): ContractFixture {
  const network = new Network(kernel, createStream(seed, 'network'), 2, TEMPO);
  network.duplicateChance = 1;
  const start = (name: string, host: number, originMs: number): SimProcess => {
    const clock = new MachineClock(kernel, originMs);
    return new SimProcess(kernel, name, host, clock, createStream(seed, name));
  };
  const caller = start('c1', CALLER, 1_000);
  const node = start('n1', NODE, 5_000_000);
  const coordinator = new FakeCoordinator();
  const replica = new FakeReplica();
  const validator = { coordinator, welcome: () => WELCOME, onStamp: () => {} };
  let connections = 0;
  network.listen(node, {
    greet() {
      connections++;
      return greetingOf(WELCOME, replica);
    },
    serve(call) {
      if (isOfPeer(call.body)) servePeerCall(replica, replica, node, call);
      else serveNodeCall(validator, node, call);
    },
  });
  return {
    coordinator,
    replica,
    callerClock: caller.clock,
    nodeClock: node.clock,
    get connections() {
      return connections;
    },
    openPeer: (events, bounds) =>
      createSimPeer('n1', caller, network.open(caller, NODE, 'peer', bounds), events),
    openLink: (onState, clusterIdentity, bounds) =>
      createSimLinker(network, caller, () => NODE, UNWITNESSED, bounds).open(
        'n1:1',
        onState,
        clusterIdentity,
      ),
    async until(holds) {
      const endMs = kernel.nowMs + LIMIT_MS;
      while (!holds()) {
        if (kernel.nowMs > endMs) throw new Error(`seed ${seed}: it never comes about`);
        await kernel.sleep(1);
      }
    },
    cut() {
      while (network.reset());
    },
    skipAhead: () => kernel.sleep(SEVERAL_SECONDS_MS),
  };
}
