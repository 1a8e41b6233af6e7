import { once } from 'node:events';
import { connect, createServer, type AddressInfo, type Socket } from 'node:net';
import { devNull } from 'node:os';
import type { Member } from '../core/cluster/placement.js';
import { DEFAULT_LIMITS, DEFAULT_MAX_DRIFT_MS } from '../core/limits.js';
import { DEFAULT_TIMING } from '../core/maintenance-timing.js';
import type { Clock } from '../io/ports/clock.js';
import type { Log } from '../io/ports/log.js';
import { createMemoryStoreOpener } from '../io/memory-store.js';
import { runMemoryNode, type RunningNode } from '../node/run-node.js';
import { InjectedFaults } from '../wire/links/link-faults.js';

const HOST = '127.0.0.1';
/** Faster than in production, so that a test does not wait long after a fault. */
const TEST_TIMING = { ...DEFAULT_TIMING, gossipMs: 250, antiEntropyMs: 250 };

/**
 * One in-memory node of the cluster that `startTestStore` creates. It can be killed and restarted
 * without losing its data or address.
 *
 * All addresses must be known before the first node starts, and another test could take a port that
 * was released. A TCP relay therefore holds the node's address permanently, and forwards
 * connections to the running node.
 */
export class TestNode {
  readonly #opener = createMemoryStoreOpener();
  readonly #faults = new InjectedFaults();
  readonly #relay = createServer({ noDelay: true }, (socket) => this.#forward(socket));
  readonly #sockets = new Set<Socket>();
  #stopped: Promise<void> = Promise.resolve();
  /** Undefined while the node is killed. */
  running: Promise<RunningNode> | undefined;

  constructor(
    readonly id: string,
    private readonly keyGroups: boolean,
  ) {}

  /**
   * Starts the relay on a free port, and returns the node's member entry. Node n1 is in zone z1,
   * and so on.
   */
  async listen(): Promise<Member> {
    await once(this.#relay.listen(0, HOST), 'listening');
    const { port } = this.#relay.address() as AddressInfo;
    return { id: this.id, address: `${HOST}:${port}`, zone: this.id.replace('n', 'z') };
  }

  /** Starts the node, unless it is already running. */
  start(members: readonly Member[], clock: Clock, log: Log | undefined): Promise<RunningNode> {
    const options = {
      cluster: 'test',
      node: this.id,
      members,
      replication: 3,
      keyGroups: this.keyGroups,
      maxDriftMs: DEFAULT_MAX_DRIFT_MS,
      maxValueBytes: DEFAULT_LIMITS.maxValueBytes,
      timing: TEST_TIMING,
      listen: { host: HOST, port: 0 },
      // No path exists below the null device, so code that looks for files in the data folder finds
      // none.
      data: devNull,
      graceMs: 0,
      unsafeFaults: true,
    };
    const ports = { clock, opener: this.#opener, faults: this.#faults };
    return (this.running ??= this.#stopped.then(() => runMemoryNode(options, ports, log)));
  }

  /** Drops all messages to and from these nodes, and no others. */
  cutOffFrom(ids: readonly string[]): void {
    this.#faults.settings = { ...this.#faults.settings, dropTo: ids, dropFrom: ids };
  }

  /**
   * Simulates a crash: breaks the node's connections immediately, without sending pending
   * responses, and stops it.
   */
  kill(): Promise<void> {
    for (const socket of this.#sockets) socket.destroy();
    // A failed start was reported by `start`.
    const stopping = this.running?.then((node) => node.stop(), ignore);
    this.running = undefined;
    return (this.#stopped = stopping ?? this.#stopped);
  }

  async close(): Promise<void> {
    await Promise.all([this.kill(), once(this.#relay.close(), 'close')]);
  }

  #forward(incoming: Socket): void {
    this.#sockets.add(incoming);
    incoming.on('error', ignore).on('close', () => this.#sockets.delete(incoming));
    const refuse = (): void => void incoming.destroy();
    if (this.running === undefined) refuse();
    else this.running.then(({ endpoint }) => pipeToEndpoint(incoming, endpoint), refuse);
  }
}

function pipeToEndpoint(incoming: Socket, endpoint: string): void {
  if (incoming.destroyed) return;
  const upstream = connect({ host: HOST, port: Number(endpoint.split(':')[1]), noDelay: true });
  upstream.on('error', ignore).on('close', () => incoming.destroy());
  incoming.on('close', () => upstream.destroy());
  incoming.pipe(upstream).pipe(incoming);
}

function ignore(): void {}
