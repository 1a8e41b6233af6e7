import { once } from 'node:events';
import { connect, createServer, type AddressInfo, type Socket } from 'node:net';
import { devNull } from 'node:os';
import type { Member } from '../core/cluster/placement.js';
import { DEFAULT_LIMITS, DEFAULT_MAX_DRIFT_MS } from '../core/limits.js';
import { DEFAULT_TEMPO } from '../core/tempo.js';
import type { Clock } from '../io/ports/clock.js';
import type { Log } from '../io/ports/log.js';
import { memoryStoreOpener } from '../io/memory-store.js';
import { runNode, type RunningNode } from '../node/run-node.js';
import { InjectedFaults } from '../wire/links/link-faults.js';

const HOST = '127.0.0.1';
/** Faster than in production, so that a test does not wait long after a fault. */
const TEMPO = { ...DEFAULT_TEMPO, gossipMs: 250, antiEntropyMs: 250 };

/**
 * A node of a test store.
 *
 * All addresses must be known before the first node starts, and a port that is let go may be taken
 * by another test. So a relay holds the node's address throughout, and passes connections on.
 */
export class TestNode {
  readonly #opener = memoryStoreOpener();
  readonly #faults = new InjectedFaults();
  readonly #relay = createServer({ noDelay: true }, (socket) => this.#passOn(socket));
  readonly #sockets = new Set<Socket>();
  #stopped: Promise<void> = Promise.resolve();
  /** Undefined while the node is killed. */
  running: Promise<RunningNode> | undefined;

  constructor(readonly id: string) {}

  /** Takes a free port. */
  async listen(): Promise<Member> {
    await once(this.#relay.listen(0, HOST), 'listening');
    const { port } = this.#relay.address() as AddressInfo;
    return { id: this.id, address: `${HOST}:${port}`, zone: this.id.replace('n', 'z') };
  }

  /** Does nothing if the node runs. */
  start(members: readonly Member[], clock: Clock, log: Log | undefined): Promise<RunningNode> {
    const options = {
      cluster: 'test',
      node: this.id,
      members,
      replication: 3,
      maxDriftMs: DEFAULT_MAX_DRIFT_MS,
      maxValueBytes: DEFAULT_LIMITS.maxValueBytes,
      tempo: TEMPO,
      listen: { host: HOST, port: 0 },
      // No path lies below this one, so whatever looks for files finds none.
      data: devNull,
      graceMs: 0,
      unsafeFaults: true,
      replaced: { clock, opener: this.#opener, faults: this.#faults },
    };
    return (this.running ??= this.#stopped.then(() => runNode(options, log)));
  }

  /** Drops all messages to and from these nodes, and no others. */
  cutOffFrom(ids: readonly string[]): void {
    this.#faults.settings = { ...this.#faults.settings, dropTo: ids, dropFrom: ids };
  }

  /** Breaks its connections at once, without the answers that are due. */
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

  #passOn(outer: Socket): void {
    this.#sockets.add(outer);
    outer.on('error', ignore).on('close', () => this.#sockets.delete(outer));
    const refuse = (): void => void outer.destroy();
    if (this.running === undefined) refuse();
    else this.running.then(({ endpoint }) => join(outer, endpoint), refuse);
  }
}

function join(outer: Socket, endpoint: string): void {
  if (outer.destroyed) return;
  const inner = connect({ host: HOST, port: Number(endpoint.split(':')[1]), noDelay: true });
  inner.on('error', ignore).on('close', () => outer.destroy());
  outer.on('close', () => inner.destroy());
  outer.pipe(inner).pipe(outer);
}

function ignore(): void {}
