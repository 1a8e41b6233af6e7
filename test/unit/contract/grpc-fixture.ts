import { once } from 'node:events';
import { connect, createServer, type AddressInfo, type Socket } from 'node:net';
import { systemClock } from '../../../src/io/ports/clock.js';
import { systemRandom } from '../../../src/io/ports/random.js';
import { systemTimers, type Timers } from '../../../src/io/ports/timers.js';
import { startFakeNode, until } from '../../support/fake-node.js';
import { CLUSTER_IDENTITY, createOpeners, type WithContractFixture } from './fixture.js';

/**
 * Runs a contract test with the production ports: gRPC over the loopback interface. The connections
 * pass through a TCP relay, so that the test can cut them.
 */
export const overGrpc: WithContractFixture = async (act) => {
  const node = await startFakeNode({ clusterIdentity: CLUSTER_IDENTITY });
  const relay = await startRelay(node.server.port);
  const timers = new SkippingTimers();
  const { openPeer, openLink } = createOpeners(
    { clock: systemClock, timers, random: systemRandom },
    relay.endpoint,
  );
  const opened: { close(graceMs: number): Promise<void> }[] = [];
  const closeAtEnd = <T extends { close(graceMs: number): Promise<void> }>(peerOrLink: T): T => {
    opened.push(peerOrLink);
    return peerOrLink;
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
      openPeer: (...args) => closeAtEnd(openPeer(...args)),
      openLink: (...args) => closeAtEnd(openLink(...args)),
      until,
      cut: () => relay.cut(),
      async skipAhead() {
        timers.skip();
      },
    });
  } finally {
    for (const peerOrLink of opened) await peerOrLink.close(0);
    relay.close();
    await node.server.close(0);
  }
};

const LONG_TIMER_MS = 3_000;

/** Real timers, except that `skip` fires all long timers at once. */
class SkippingTimers implements Timers {
  readonly #long = new Set<() => void>();

  after(delayMs: number, action: () => void): () => void {
    if (delayMs < LONG_TIMER_MS) return systemTimers.after(delayMs, action);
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

/** Starts a TCP relay to a local port, which counts its connections and can cut them. */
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
