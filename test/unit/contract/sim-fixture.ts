import { DEFAULT_LIMITS } from '../../../src/core/limits.js';
import { SMALL_MEMORY } from '../../../src/core/memory-plan.js';
import { NO_SIZES } from '../../support/record-sizes.js';
import { silentLog } from '../../../src/io/ports/log.js';
import { createDialer } from '../../sim/world/connection.js';
import { Kernel } from '../../sim/world/kernel.js';
import { Network } from '../../sim/world/network.js';
import { SimServer } from '../../sim/world/server.js';
import { MachineClock, SimProcess } from '../../sim/world/process.js';
import { createStream } from '../../sim/world/seed.js';
import { FakeCoordinator, FakeReplica } from '../../support/fake-node.js';
import {
  createOpeners,
  WELCOME,
  type WithContractFixture,
  type ContractFixture,
} from './fixture.js';

/** Each seed gives other delays, and reorders messages differently. */
const SEEDS = 20;
const [CALLER, NODE] = [0, 1] as const;
const NETWORK_DELAYS = { delayMs: 2, grainMs: 0, tailChance: 0.2 };
/** `until` fails the test after this much virtual time. */
const WAIT_LIMIT_MS = 60_000;
const SEVERAL_SECONDS_MS = 10_000;

/**
 * Runs a contract test once for each seed, with the simulated ports. The network splits frames into
 * pieces.
 */
export const inSimulation: WithContractFixture = async (act) => {
  for (let seed = 1; seed <= SEEDS; seed++) {
    const kernel = new Kernel();
    await kernel.run(() => act(createFixture(kernel, seed)));
  }
};

function createFixture(kernel: Kernel, seed: number): ContractFixture {
  const network = new Network(kernel, createStream(seed, 'network'), 2, NETWORK_DELAYS);
  network.splitChance = 0.5;
  const start = (name: string, host: number, originMs: number): SimProcess => {
    const clock = new MachineClock(kernel, originMs);
    return new SimProcess(kernel, name, host, clock, createStream(seed, name));
  };
  // The clocks begin far apart, so a deadline that is sent unconverted fails the tests.
  const caller = start('c1', CALLER, 1_000);
  const node = start('n1', NODE, 5_000_000);
  const coordinator = new FakeCoordinator();
  const replica = new FakeReplica();
  network.listen(
    new SimServer(network, node, {
      backend: coordinator,
      replica,
      sender: replica,
      welcome: () => WELCOME,
      needs: () => [],
      limits: DEFAULT_LIMITS,
      memory: SMALL_MEMORY,
      sizes: NO_SIZES,
      links: [],
      isListed: () => true,
      log: silentLog,
    }),
  );
  let connections = 0;
  const dialer = createDialer(network, caller, () => {
    connections++;
    return NODE;
  });
  const { clock, timers, random } = caller;
  return {
    coordinator,
    replica,
    callerClock: caller.clock,
    nodeClock: node.clock,
    get connections() {
      return connections;
    },
    ...createOpeners({ clock, timers, random, dialer }, 'n1:1'),
    async until(condition) {
      const endMs = kernel.nowMs + WAIT_LIMIT_MS;
      while (!condition()) {
        if (kernel.nowMs > endMs) throw new Error(`seed ${seed}: the condition never became true`);
        await kernel.sleep(1);
      }
    },
    cut() {
      while (network.reset());
    },
    skipAhead: () => kernel.sleep(SEVERAL_SECONDS_MS),
  };
}
