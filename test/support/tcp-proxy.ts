import { once } from 'node:events';
import { connect, createServer, type AddressInfo, type Socket } from 'node:net';
import { setTimeout as sleep } from 'node:timers/promises';

/** One connection through the proxy. */
interface Flow {
  readonly target: string;
  readonly sockets: readonly Socket[];
  isForgotten: boolean;
}

/**
 * A TCP load balancer on 127.0.0.1 that can delay bytes, silently drop them, or freeze a target.
 */
export class TcpProxy implements Disposable {
  endpoint = '';
  /** The connections that it has accepted. */
  dials = 0;
  /** The delay of bytes on their way to a target. */
  requestDelayMs = 0;
  /** The delay of bytes on their way back. */
  responseDelayMs = 0;
  readonly #flows = new Set<Flow>();
  readonly #frozen = new Set<string>();
  readonly #server = createServer({ noDelay: true }, (near) => this.#accept(near));

  /** New connections go to the `targets` in turn. */
  private constructor(public targets: readonly string[]) {}

  /** Listens on `port`, or on any free port. */
  static async start(targets: readonly string[], port = 0): Promise<TcpProxy> {
    const proxy = new TcpProxy(targets);
    await once(proxy.#server.listen(port, '127.0.0.1'), 'listening');
    proxy.endpoint = `127.0.0.1:${(proxy.#server.address() as AddressInfo).port}`;
    return proxy;
  }

  /** Connections that neither side has closed. */
  get open(): number {
    return this.#flows.size;
  }

  /**
   * Swallows all bytes of the present connections from now on, as a NAT that has forgotten them.
   */
  forget(): void {
    for (const flow of this.#flows) flow.isForgotten = true;
  }

  /** Connections to the target are still accepted, but their bytes wait until `thaw`. */
  freeze(target: string): void {
    this.#frozen.add(target);
    for (const flow of this.#flows)
      if (flow.target === target) for (const socket of flow.sockets) socket.pause();
  }

  thaw(): void {
    this.#frozen.clear();
    for (const { sockets } of this.#flows) for (const socket of sockets) socket.resume();
  }

  [Symbol.dispose](): void {
    this.#server.close();
    for (const { sockets } of this.#flows) for (const socket of sockets) socket.destroy();
  }

  #accept(near: Socket): void {
    const target = this.targets[this.dials++ % this.targets.length] ?? '';
    const far = connect({ host: '127.0.0.1', port: Number(target.split(':')[1]), noDelay: true });
    const flow: Flow = { target, sockets: [near, far], isForgotten: false };
    this.#flows.add(flow);
    this.#pass(flow, near, far, () => this.requestDelayMs);
    this.#pass(flow, far, near, () => this.responseDelayMs);
    if (this.#frozen.has(target)) this.freeze(target);
  }

  #pass(flow: Flow, from: Socket, to: Socket, delayMs: () => number): void {
    // Actions keep their order, also when the delay changes between them.
    let previous: Promise<unknown> = Promise.resolve();
    const later = (action: () => void): void => {
      previous = Promise.all([previous, delayMs() > 0 && sleep(delayMs())]).then(action);
    };
    from.on('error', () => {});
    from.on('data', (bytes) => flow.isForgotten || later(() => to.write(bytes)));
    from.on('close', () => {
      if (flow.isForgotten && from !== flow.sockets[0]) return;
      this.#flows.delete(flow);
      later(() => to.destroySoon());
    });
  }
}
