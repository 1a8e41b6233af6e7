import { Revocations } from '../../../src/core/access/revocations.js';
import { createNode, type Node } from '../../../src/node/create-node.js';
import { silentLog, type Log } from '../../../src/io/ports/log.js';
import type { Defect } from '../defects/defect.js';
import type { SimDisk } from './disk.js';
import type { Kernel } from './kernel.js';
import { serveNodeCall } from './link-port.js';
import type { Network } from './network.js';
import { askSimSeed, createSimPeer, greetingOf, isOfPeer, servePeerCall } from './peer-port.js';
import { SimProcess, type MachineClock } from './process.js';
import type { Stream } from './seed.js';
import { KNOWN_FEATURES } from '../../../src/io/messages/link.js';
import type { Peer } from '../../../src/io/messages/peer.js';
import type { NodeSettings } from '../../../src/maintenance/node-ports.js';
import type { Channel } from './channel.js';
import { wrapCoordinator } from '../defects/wrap.js';

/** The pause before another attempt to start a node that failed to start. */
const START_AGAIN_MS = 500;
/** Some 300 entries, so that watchers which fall behind are forgotten. */
const CHANGE_BUFFER_BYTES = 16 * 1024;

/** A machine that runs a node. Its disk and clock outlive the node's processes. */
export interface MachineParts {
  readonly kernel: Kernel;
  readonly network: Network;
  readonly disk: SimDisk;
  readonly clock: MachineClock;
  readonly random: Stream;
  readonly host: number;
  readonly identity: NodeSettings;
  readonly hasAccess?: boolean;
  readonly hostOf: (address: string) => number | undefined;
  readonly defect: Defect | undefined;
  /** Sees every stamp that the node gives to a write that came without one. */
  readonly onStamp: (version: string) => void;
}

export class SimNode {
  readonly id: string;
  readonly parts: MachineParts;
  /** Undefined while it is down. */
  process: SimProcess | undefined;
  /** Undefined while it is down or starting. */
  node: Node | undefined;
  /** The features of the release with which it starts next. */
  knows = KNOWN_FEATURES;
  /** What its seeds tell it at its next start. */
  seeded: Partial<NodeSettings> = {};
  /** What it starts on in place of its disk. Change it only while the node is down. */
  standIn: SimDisk | undefined;
  /** The error of the last start that failed. */
  startFailure: unknown;
  #incarnations = 0;
  /** Whether it is meant to run, whatever it does now. */
  #wanted = false;

  constructor(parts: MachineParts) {
    this.id = parts.identity.node;
    this.parts = parts;
  }

  get disk(): SimDisk {
    return this.parts.disk;
  }

  get clock(): MachineClock {
    return this.parts.clock;
  }

  get host(): number {
    return this.parts.host;
  }

  /** Starts a process, and another one when the first cannot open the disk. */
  start(): void {
    this.#wanted = true;
    if (this.process !== undefined) return;
    const { kernel, clock, random } = this.parts;
    this.#incarnations++;
    const process = new SimProcess(kernel, this.id, this.host, clock, random);
    this.process = process;
    process.say(`starts for the ${this.#incarnations}. time`);
    void this.#run(process);
  }

  async #run(process: SimProcess): Promise<void> {
    let node: Node;
    try {
      node = await createNode(
        { ...this.parts.identity, ...this.seeded, knows: this.knows },
        this.#portsOf(process),
      );
    } catch (error) {
      if (!process.alive) return;
      this.startFailure = error;
      process.say(`cannot start: ${String(error)}`);
      this.#kill(process, false);
      this.parts.kernel.schedule(START_AGAIN_MS, undefined, () => {
        if (this.#wanted) this.start();
      });
      return;
    }
    if (process.alive) this.#serve(process, node);
  }

  /** Kills the process. With `power`, unsynced writes and outgoing messages are lost too. */
  crash(power: boolean): void {
    this.#wanted = false;
    if (this.process === undefined) return;
    this.process.say(power ? 'loses power' : 'is killed');
    this.#kill(this.process, power);
  }

  #kill(process: SimProcess, power: boolean): void {
    process.kill(power);
    this.process = undefined;
    this.node = undefined;
    (this.standIn ?? this.disk).crash(power);
    this.parts.network.died(process);
  }

  /** Stops the node gracefully. */
  stop(graceMs: number): void {
    const { process, node } = this;
    if (process === undefined || node === undefined) return;
    this.#wanted = false;
    this.node = undefined;
    process.say('is stopping');
    void this.#end(process, node, graceMs);
  }

  async #end(process: SimProcess, node: Node, graceMs: number): Promise<void> {
    try {
      await node.stop(graceMs);
    } catch (error) {
      process.say(`cannot stop cleanly: ${String(error)}`);
    }
    if (!process.alive) return;
    process.say('has stopped');
    this.#kill(process, false);
    if (this.#wanted) this.start();
  }

  pause(): void {
    if (this.process === undefined) return;
    this.process.say('is paused');
    this.process.pause();
    this.parts.network.paused(this.process);
  }

  resume(): void {
    this.process?.resume();
  }

  #portsOf(process: SimProcess): Parameters<typeof createNode>[1] {
    const { network, clock, random, disk, hostOf, defect } = this.parts;
    const opener = (this.standIn ?? disk).opener(process);
    const channels = new Map<Peer, Channel>();
    const hostAt = (address: string): number => {
      const host = hostOf(address);
      if (host === undefined) throw new Error(`no machine has the address ${address}`);
      return host;
    };
    return {
      clock,
      timers: process.timers,
      random,
      log: logOf(process),
      ...(defect?.observer && { observer: defect.observer(process) }),
      revocations: this.parts.hasAccess === true ? new Revocations() : undefined,
      opener: defect?.store?.(opener, process) ?? opener,
      peerTo: (member, events) => {
        const channel = network.open(process, hostAt(member.address), 'peer');
        const sound = createSimPeer(member.id, process, channel, events);
        const peer = defect?.peer?.(sound, process) ?? sound;
        channels.set(peer, channel);
        return peer;
      },
      release: (peer) => void channels.get(peer)?.close(0),
      onMoved(nodeId, address) {
        for (const [peer, channel] of channels)
          if (peer.nodeId === nodeId) channel.moveTo(hostAt(address));
      },
      askSeed: (address, deadlineMs) =>
        askSimSeed(this.id, process, network.open(process, hostAt(address), 'seed'), deadlineMs),
    };
  }

  #serve(process: SimProcess, node: Node): void {
    this.node = node;
    const { network, defect, onStamp } = this.parts;
    node.replica.changes.bytes = CHANGE_BUFFER_BYTES;
    defect?.node?.(node, process);
    // On the wire, a release ignores the fields that it does not know.
    const { knows } = node.replica.features;
    const ignored = knows.includes('add') ? {} : { add: 0, inTurn: false, openMs: 0 };
    const own = knows.includes('add-with-ttl')
      ? node.requests
      : wrapCoordinator(node.requests, () => ({ options: { ...ignored, addWithTtl: 0 } }));
    const coordinator = defect?.coordinator?.(own, process) ?? own;
    const replica = defect?.replica?.(node.replica, process) ?? node.replica;
    const servingNode = {
      coordinator,
      welcome: () => node.buildWelcome(),
      onStamp,
    };
    network.listen(process, {
      greet: () => greetingOf(node.buildWelcome(), node.replica),
      serve: (call) => {
        if (isOfPeer(call.body)) servePeerCall(replica, node.replica, process, call);
        else serveNodeCall(servingNode, process, call);
      },
    });
    process.say('serves');
  }
}

/** A node's log becomes part of the readable trace. */
function logOf(process: SimProcess): Log {
  if (!process.kernel.trace.textual) return silentLog;
  const say = (fields: object, message: string) => {
    process.say(`log: ${message} ${JSON.stringify(fields, (_, value: unknown) => plain(value))}`);
  };
  return { debug: say, info: say, warn: say, error: say };
}

function plain(value: unknown): unknown {
  return value instanceof Error ? value.message : value;
}
