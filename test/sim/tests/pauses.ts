// The setup for the law `no-pause`: one caller makes requests steadily while one of three nodes has
// a fault, and each request is timed.

import { connectThrough } from '../../../src/client/connect-through.js';
import type { Kv } from '../../../src/client/api/types/kv.js';
import { computeCoordinatorOrder } from '../../../src/client/connection/discovery/coordinator-order.js';
import { createPlacement } from '../../../src/core/cluster/placement.js';
import { DEFAULT_TIMING } from '../../../src/core/maintenance-timing.js';
import type { Violation } from '../check/evidence.js';
import type { Defect } from '../defects/defect.js';
import { createSimLinker } from '../world/linker.js';
import type { SimNode } from '../world/node.js';
import { SimProcess } from '../world/process.js';
import { createStream } from '../world/seed.js';
import { drawShape } from '../world/shape.js';
import { Trace } from '../world/trace.js';
import { World } from '../world/world.js';

/** The hosts of the two clients. The nodes are on hosts 0 to 2. */
export const CALLER = 3;
export const WRITER = 4;
const KEYS = Array.from({ length: 12 }, (_, i) => `key/${i}`);
/** So long that no timeout can be what ends a pause. */
const TIMEOUT_MS = 60_000;
const THINK_MS = 20;
/**
 * The time before a watch's fault. A watch can move only to a node that its feeder has compared.
 */
const WATCH_HEALTHY_MS = 3_000;

function eachWay(node: SimNode, hosts: number[], act: (from: number, to: number) => void): void {
  for (const host of hosts.filter((other) => other !== node.host)) {
    act(node.host, host);
    act(host, node.host);
  }
}

const cutFrom = (hosts: number[]) => (world: World, node: SimNode) =>
  eachWay(node, hosts, (from, to) => world.network.cut(from, to));
const slowedTo = (hosts: number[]) => (world: World, node: SimNode) =>
  eachWay(node, hosts, (from, to) => world.network.delay(from, to, 100));

/** The faults that make one node stop responding. Only a kill closes connections. */
export const SILENCES = {
  killed: (_: World, node: SimNode) => node.crash(false),
  frozen: (_: World, node: SimNode) => node.pause(),
  'cut off': cutFrom([0, 1, 2, CALLER, WRITER]),
  'cut off from the client': cutFrom([CALLER]),
  'cut off from its peers': cutFrom([0, 1, 2]),
  'unable to write to its disk': (_: World, node: SimNode) => void (node.disk.hangs = 'writes'),
  'unable to use its disk': (_: World, node: SimNode) => void (node.disk.hangs = 'everything'),
};

/** Round trips that take 200 ms longer. */
export const SLOWDOWNS = {
  slowed: slowedTo([0, 1, 2, CALLER, WRITER]),
  'slowed towards its peers': slowedTo([0, 1, 2]),
};

const FAULTS = { ...SILENCES, ...SLOWDOWNS, well: () => {} };

export type Fault = keyof typeof FAULTS;

/** Sets a caller up, and returns the function that makes its next request. */
type Caller = (
  kv: Kv<string>,
  scene: Scene,
) => Promise<(key: string, index: number) => Promise<unknown>>;

/** Each kind of request, and the longest that it may take. */
export const KINDS = {
  put: { boundMs: 150, caller: async (kv) => (key) => kv.put(key, 'v') },
  get: { boundMs: 150, caller: async (kv) => (key) => kv.get(key) },
  batch: { boundMs: 150, caller: async (kv) => () => kv.putMany(KEYS.map((key) => [key, 'v'])) },
  'scan page': {
    boundMs: 150,
    caller: async (kv) => () => kv.scan({ prefix: 'key/' })[Symbol.asyncIterator]().next(),
  },
  'LINEARIZABLE get': {
    boundMs: 300,
    caller: async (kv) => (key) => kv.get(key, { consistency: 'LINEARIZABLE' }),
  },
  'LINEARIZABLE put': {
    boundMs: 300,
    caller: async (kv) => (key) => kv.put(key, 'v', { consistency: 'LINEARIZABLE' }),
  },
  addition: { boundMs: 300, caller: async (kv) => (key) => kv.counter(`sum/${key}`).add(1) },
  transaction: {
    boundMs: 600,
    caller: async (kv) => (key, index) => kv.atomic([key, 'other'], () => [`${index}`, `${index}`]),
  },
  snapshot: { boundMs: 600, caller: async (kv) => (key) => kv.snapshot([key, 'other']) },
  lock: {
    boundMs: 600,
    caller: async (kv) => async (key) => (await kv.lock(`lock/${key}`)).release(),
  },
  'first request': {
    boundMs: 300,
    caller: async (_, scene) => async (key) => {
      const kv = await scene.connect(CALLER);
      await kv.put(key, 'v');
      await kv.close();
    },
  },
  // The writer has a connection of its own, so that it tells the watcher nothing about the node.
  watch: {
    boundMs: 1_000,
    async caller(kv, scene) {
      const writer = await scene.connect(WRITER);
      const changes = kv.watch({ prefix: 'key/' })[Symbol.asyncIterator]();
      return async (key, index) => {
        await writer.put(key, `${index}`);
        for (;;) {
          const { value: change } = await changes.next();
          if (change.type === 'put' && change.value === `${index}`) return;
        }
      };
    },
  },
} satisfies Record<string, { readonly boundMs: number; readonly caller: Caller }>;

export type Kind = keyof typeof KINDS;

/** Three nodes in one data center, with the background work of production. */
export class Scene {
  readonly world: World;
  /** The client process of each connection, in the order of connecting. */
  readonly processes: SimProcess[] = [];

  constructor(seed: number, defect?: Defect) {
    const shape = {
      ...drawShape({ seed, nodes: 3, clients: 2 }),
      replication: 3,
      hasAccess: false,
      skewMs: 0,
      driftRate: 0,
      tempo: { delayMs: 0.3, grainMs: 0, tailChance: 0 },
      disk: { syncMs: 1, readMs: 0.1, walkMs: 0.5, openMs: 20 },
      upkeep: DEFAULT_TIMING,
    };
    this.world = new World(shape, new Trace(0), [], defect);
  }

  /** Starts the nodes, and runs `body` in virtual time. */
  async play<T>(body: (kv: Kv<string>) => Promise<T>): Promise<T> {
    const { kernel, nodes } = this.world;
    let result!: T;
    await kernel.run(async () => {
      for (const node of nodes) node.start();
      while (
        !nodes.every(({ node }) => node?.replica.features.report.final.includes('transactions'))
      )
        await kernel.sleep(50);
      const kv = await this.connect(CALLER);
      for (const key of KEYS) await kv.put(key, 'v');
      result = await body(kv);
    });
    return result;
  }

  connect(host: number): Promise<Kv<string>> {
    const { world } = this;
    const name = `c${this.processes.length + 1}`;
    const stream = createStream(world.shape.seed, name);
    const process = new SimProcess(world.kernel, name, host, world.clockOf(host), stream);
    this.processes.push(process);
    const sound = createSimLinker(world, process);
    const linker = world.defect?.linker?.(sound, process) ?? sound;
    const endpoints = stream.shuffled(world.shape.members).map(({ address }) => address);
    const { clock, timers, random } = process;
    return connectThrough({ endpoints, timeoutMs: TIMEOUT_MS }, { clock, timers, random, linker });
  }
}

export interface PauseOptions {
  readonly kind: Kind;
  readonly fault: Fault;
  /** The node that has the fault: 0 is the preferred coordinator, 1 and 2 are those that follow. */
  readonly node: number;
  readonly seed?: number;
  readonly faultMs?: number;
  readonly defect?: Defect;
}

export interface Timed {
  /** When the request began, counted from the fault. Negative before it. */
  readonly atMs: number;
  readonly tookMs: number;
  readonly error?: unknown;
}

/** The requests of one steady caller, before and during a fault. */
export function timeRequests(options: PauseOptions): Promise<Timed[]> {
  const { kind, fault, node, seed = 1, faultMs = 2_000 } = options;
  const scene = new Scene(seed, options.defect);
  const { world } = scene;
  const { kernel } = world;
  return scene.play(async (kv) => {
    const request = await (KINDS[kind].caller as Caller)(kv, scene);
    const stream = createStream(seed, 'caller');
    const healthyMs = (kind === 'watch' ? WATCH_HEALTHY_MS : 500) + stream.between(0, THINK_MS);
    const faultAtMs = kernel.nowMs + healthyMs;
    const [order] = computeCoordinatorOrder(createPlacement(world.shape.members, 3));
    const victim = world.nodes[order?.[node] as number] as SimNode;
    kernel.schedule(healthyMs, undefined, () => FAULTS[fault](world, victim));
    const timed: Timed[] = [];
    for (let index = 0; kernel.nowMs < faultAtMs + faultMs; index++) {
      const beganMs = kernel.nowMs;
      const error = await Promise.race([
        request(stream.pick(KEYS), index).then(
          () => undefined,
          (failure: unknown) => failure,
        ),
        kernel.sleep(10_000),
      ]);
      timed.push({ atMs: beganMs - faultAtMs, tookMs: kernel.nowMs - beganMs, error });
      await kernel.sleep(stream.between(0, THINK_MS));
    }
    return timed;
  });
}

/** Law `no-pause`. While one of three nodes is silent, no request fails or exceeds its bound. */
export function checkPauses(kind: Kind, timed: readonly Timed[]): Violation[] {
  return timed
    .filter(({ tookMs, error }) => error !== undefined || tookMs > KINDS[kind].boundMs)
    .map(({ atMs, tookMs, error = 'no error' }) => ({
      law: 'no-pause',
      key: '',
      problem: `a ${kind}, ${Math.round(atMs)} ms after the fault, took ${Math.round(tookMs)} ms: ${String(error)}`,
      entries: [],
    }));
}

/** The p99 before the fault, and from one second after it began. */
export function p99sOf(timed: readonly Timed[]): { healthyMs: number; faultyMs: number } {
  const p99 = (some: readonly Timed[]) =>
    some.map(({ tookMs }) => tookMs).sort((a, b) => a - b)[Math.floor(some.length * 0.99)] ??
    Infinity;
  return {
    healthyMs: p99(timed.filter(({ atMs, tookMs }) => atMs + tookMs < 0)),
    faultyMs: p99(timed.filter(({ atMs }) => atMs >= 1_000)),
  };
}
