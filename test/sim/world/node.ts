import type { Coordinator } from '../../../src/coordinator/request.js';
import type { ByteLimits } from '../../../src/core/byte-budget.js';
import { KvError } from '../../../src/core/errors.js';
import { sleep } from '../../../src/io/ports/timers.js';
import { DEFAULT_LIMITS } from '../../../src/core/limits.js';
import { SMALL_MEMORY } from '../../../src/core/memory-plan.js';
import {
  CLOSE_GRACE_MS,
  createPeerLinks,
  describeCluster,
} from '../../../src/node/connect-peers.js';
import { Revocations } from '../../../src/core/access/revocations.js';
import { createNode, type Node } from '../../../src/node/create-node.js';
import { silentLog, type Log } from '../../../src/io/ports/log.js';
import type { Defect } from '../defects/defect.js';
import type { SimDisk } from './disk.js';
import type { Kernel } from './kernel.js';
import { createDialer, type HostOf } from './connection.js';
import type { Network } from './network.js';
import { SimServer } from './server.js';
import { SimProcess, type MachineClock } from './process.js';
import type { Stream } from './seed.js';
import { KNOWN_FEATURES, type PageResponse } from '../../../src/io/messages/link.js';
import type { Peer } from '../../../src/io/messages/peer.js';
import type { NodeSettings } from '../../../src/maintenance/node-ports.js';
import { wrapCoordinator } from '../defects/wrap.js';
import { NO_OBSERVER } from '../../support/no-observer.js';
import { NO_FAULTS } from '../../../src/wire/links/link-faults.js';

/** The pause before another attempt to start a node that failed to start. */
const START_AGAIN_MS = 500;
const INIT_TIMEOUT_MS = 10_000;
const INIT_AGAIN_MS = 10;
/** Only about 300 entries, so that watches which fall behind are reset. */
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
  /** Whether an operator runs `kvctl cluster init` against this node, until it has worked once. */
  readonly getsInit?: boolean;
  readonly hostOf: HostOf;
  /** Default: those of a small node. */
  readonly channelLimits?: ByteLimits | undefined;
  readonly defect: Defect | undefined;
  /** Sees every stamp that the node gives to a write that came without one. */
  readonly onStamp: (version: string) => void;
}

type PeerLinks = ReturnType<typeof createPeerLinks>;

/** Runs the real node on a simulated machine, and starts, stops, freezes or kills its process. */
export class SimNode {
  readonly id: string;
  readonly parts: MachineParts;
  /** Undefined while it is down. */
  process: SimProcess | undefined;
  /** Undefined while it is down or starting. */
  node: Node | undefined;
  /**
   * The server and the coordinator behind it. Set from the end of a start until the process dies.
   */
  server: SimServer | undefined;
  coordinator: Coordinator | undefined;
  /** The links of its latest process. */
  links: PeerLinks | undefined;
  /** For each resolved timestamp given to a watch, the most that this node's clock was ahead. */
  readonly clockErrorsMs = new Map<number, number>();
  /** The features of the release with which it starts next. */
  knows = KNOWN_FEATURES;
  /** Overrides settings at the next start, as information from seed nodes would. */
  seeded: Partial<NodeSettings> = {};
  /** A disk to start on instead of the node's own. Change it only while the node is down. */
  standIn: SimDisk | undefined;
  /** The error of the last start that failed. */
  startFailure: unknown;
  #starts = 0;
  #isInitialized = false;
  /** Whether the node should run. If so, it is started again after a failed start or a stop. */
  #shouldRun = false;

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

  /** Starts a process, and keeps retrying if the node fails to start. */
  start(): void {
    this.#shouldRun = true;
    if (this.process !== undefined) return;
    const { kernel, clock, random } = this.parts;
    this.#starts++;
    const process = new SimProcess(kernel, this.id, this.host, clock, random);
    this.process = process;
    process.say(`starts for the ${this.#starts}. time`);
    void this.#run(process);
  }

  async #run(process: SimProcess): Promise<void> {
    const settings = { ...this.parts.identity, ...this.seeded, knows: this.knows };
    let node: Node | undefined;
    const links = this.#createLinks(process, settings, () => node);
    this.links = links;
    try {
      node = await createNode(settings, this.#portsOf(process, links));
    } catch (error) {
      if (!process.alive) return;
      this.startFailure = error;
      process.say(`cannot start: ${String(error)}`);
      this.#kill(process, false);
      this.parts.kernel.schedule(START_AGAIN_MS, undefined, () => {
        if (this.#shouldRun) this.start();
      });
      return;
    }
    if (!process.alive) return;
    this.#serve(process, node, links);
    if (this.parts.getsInit === true) await this.#initialize(process, node);
  }

  /** Has the operator run `kvctl cluster init` again after the next start. Needs `getsInit`. */
  repeatInit(): void {
    this.#isInitialized = false;
  }

  async #initialize({ clock, timers }: SimProcess, node: Node): Promise<void> {
    while (!this.#isInitialized) {
      try {
        await node.init.initialize(clock.monotonicMs() + INIT_TIMEOUT_MS);
        this.#isInitialized = true;
      } catch (error) {
        if (!(error instanceof KvError)) throw error;
        if (error.code === 'REFUSED') this.#isInitialized = true;
        else await sleep(timers, INIT_AGAIN_MS);
      }
    }
  }

  /** Kills the process. With `powerLoss`, unsynced writes and outgoing messages are lost too. */
  crash(powerLoss: boolean): void {
    this.#shouldRun = false;
    if (this.process === undefined) return;
    this.process.say(powerLoss ? 'loses power' : 'is killed');
    this.#kill(this.process, powerLoss);
  }

  #kill(process: SimProcess, powerLoss: boolean): void {
    process.kill(powerLoss);
    this.process = undefined;
    this.node = this.server = this.coordinator = undefined;
    (this.standIn ?? this.disk).crash(powerLoss);
  }

  /** Stops the node gracefully, in the order of `node/run-node.ts`. */
  stop(graceMs: number): void {
    const { process, node } = this;
    if (process === undefined || node === undefined) return;
    this.#shouldRun = false;
    this.node = undefined;
    process.say('is stopping');
    void this.#end(process, node, graceMs);
  }

  async #end(process: SimProcess, node: Node, graceMs: number): Promise<void> {
    const { server, links } = this;
    try {
      await node.coordinator.drain(graceMs);
      await server?.close(Math.min(graceMs, CLOSE_GRACE_MS));
      await links?.close();
      await node.stop(0);
    } catch (error) {
      process.say(`cannot stop cleanly: ${String(error)}`);
    }
    if (!process.alive) return;
    process.say('has stopped');
    this.#kill(process, false);
    if (this.#shouldRun) this.start();
  }

  pause(): void {
    if (this.process === undefined) return;
    this.process.say('is paused');
    this.process.pause();
  }

  resume(): void {
    this.process?.resume();
  }

  #createLinks(
    process: SimProcess,
    settings: NodeSettings,
    getNode: () => Node | undefined,
  ): PeerLinks {
    const { network, hostOf } = this.parts;
    const { clock, timers, random } = process;
    const facts = describeCluster(settings, getNode);
    const dialer = createDialer(network, process, hostOf);
    const shared = {
      clock,
      timers,
      random,
      dialer,
      maxBackoffMs: network.maxBackoffMs,
      facts,
      limits: DEFAULT_LIMITS,
      selfId: this.id,
      faults: NO_FAULTS,
    };
    return createPeerLinks(shared, undefined, logOf(process));
  }

  #portsOf(process: SimProcess, links: PeerLinks): Parameters<typeof createNode>[1] {
    const { network, clock, random, disk, defect } = this.parts;
    const opener = (this.standIn ?? disk).opener(process);
    const linksByPeer = new Map<Peer, Peer>();
    return {
      clock,
      timers: process.timers,
      random,
      log: logOf(process),
      observer: defect?.observer?.(process) ?? NO_OBSERVER,
      onList: () => {},
      trustTokens: { issue: () => 'TOKEN', discard() {} },
      revocations: this.parts.hasAccess === true ? new Revocations() : undefined,
      opener: defect?.store?.(opener, process) ?? opener,
      ...links.ports,
      peerTo(...args) {
        const link = links.ports.peerTo(...args);
        const apply = link.apply.bind(link);
        link.apply = (call, slot) => {
          network.deliveries.onSent({ process, endpoint: link.address }, call.record);
          apply(call, slot);
        };
        const peer = defect?.peer?.(link, process) ?? link;
        linksByPeer.set(peer, link);
        return peer;
      },
      release: (peer) => links.ports.release(linksByPeer.get(peer) as Peer),
    };
  }

  #serve(process: SimProcess, node: Node, links: PeerLinks): void {
    this.node = node;
    const { network, defect, channelLimits = SMALL_MEMORY } = this.parts;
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
    this.coordinator = coordinator;
    this.server = new SimServer(network, process, {
      backend: {
        execute: (operation) => coordinator.execute(operation),
        cancel: (operation) => coordinator.cancel(operation),
        stamp: () => coordinator.stamp(),
        page: async (...args) => this.#recordClockError(await coordinator.page(...args)),
      },
      replica,
      sender: node.replica,
      links: links.all,
      welcome: () => node.buildWelcome(),
      needs: () => node.replica.features.needs,
      isListed: (nodeId) => node.replica.memberList.layout.has(nodeId),
      limits: DEFAULT_LIMITS,
      memory: channelLimits,
      sizes: node.replica.index,
      log: logOf(process),
      defect,
    });
    network.listen(this.server);
    process.say('serves');
  }

  #recordClockError(page: PageResponse): PageResponse {
    if (page.kind === 'page' && page.resolvedMs) {
      const earlierMs = this.clockErrorsMs.get(page.resolvedMs) ?? -Infinity;
      this.clockErrorsMs.set(page.resolvedMs, Math.max(earlierMs, this.clock.skewMs));
    }
    return page;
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
