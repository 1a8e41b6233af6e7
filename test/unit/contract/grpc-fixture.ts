import { once } from 'node:events';
import { connect, createServer, type AddressInfo, type Socket } from 'node:net';
import { systemClock } from '../../../src/io/ports/clock.js';
import { systemRandom } from '../../../src/io/ports/random.js';
import { systemTimers, type Timers } from '../../../src/io/ports/timers.js';
import { startFakeNode, until } from '../../support/fake-node.js';
import { CLUSTER_IDENTITY, createOpeners, type WithContractFixture } from './fixture.js';

/** The ports as they are in production: gRPC, on this machine alone. */
export const overGrpc: WithContractFixture = async (act) => {
  const node = await startFakeNode({ clusterIdentity: CLUSTER_IDENTITY });
  const relay = await startRelay(node.server.port);
  const timers = new SkippingTimers();
  const { openPeer, openLink } = createOpeners(
    { clock: systemClock, timers, random: systemRandom },
    relay.endpoint,
  );
  const opened: { close(graceMs: number): Promise<void> }[] = [];
  const closedAtEnd = <T extends { close(graceMs: number): Promise<void> }>(one: T): T => {
    opened.push(one);
    return one;
  };
  try {
    await act({
      coordinator: node.coordinator,
      replica: node.replica,
      callerClock: systemClock,
      nodeClock: systemClock,
      get connections() {
        return relay.connections;
      },
      openPeer: (...args) => closedAtEnd(openPeer(...args)),
      openLink: (...args) => closedAtEnd(openLink(...args)),
      until,
      cut: () => relay.cut(),
      async skipAhead() {
        timers.skip();
      },
    });
  } finally {
    for (const one of opened) await one.close(0);
    relay.close();
    await node.server.close(0);
  }
};

/** Waits of several seconds end when the test says so, or when their time has come. */
class SkippingTimers implements Timers {
  readonly #long = new Set<() => void>();

  after(delayMs: number, action: () => void): () => void {
    if (delayMs < 3_000) return systemTimers.after(delayMs, action);
    const fire = (): void => {
      cancel();
      action();
    };
    const cancelTimer = systemTimers.after(delayMs, fire);
    const cancel = (): void => {
      cancelTimer();
      this.#long.delete(fire);
    };
    this.#long.add(fire);
    return cancel;
  }

  every(intervalMs: number, action: () => void): () => void {
    return systemTimers.every(intervalMs, action);
  }

  turn(action: () => void): void {
    systemTimers.turn(action);
  }

  afterCallback(action: () => void): void {
    systemTimers.afterCallback(action);
  }

  skip(): void {
    // A timer that fires may set a new one, which is not skipped.
    const waiting = [...this.#long];
    for (const fire of waiting) fire();
  }
}

/** Passes connections on to `port` of this machine until they are cut. */
async function startRelay(port: number) {
  const sockets = new Set<Socket>();
  let connections = 0;
  const server = createServer((caller) => {
    connections++;
    const node = connect(port, '127.0.0.1');
    for (const socket of [caller, node]) {
      sockets.add(socket);
      socket.setNoDelay(true);
      socket.on('error', () => {});
      socket.on('close', () => {
        sockets.delete(socket);
        caller.destroy();
        node.destroy();
      });
    }
    caller.pipe(node).pipe(caller);
  });
  server.listen(0, '127.0.0.1');
  await once(server, 'listening');
  const cut = (): void => {
    for (const socket of sockets) socket.destroy();
  };
  return {
    endpoint: `127.0.0.1:${(server.address() as AddressInfo).port}`,
    get connections() {
      return connections;
    },
    cut,
    close() {
      server.close();
      cut();
    },
  };
}
