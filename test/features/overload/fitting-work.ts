// Checks the law `work-fits`: load shedding must not reject calls that the cluster could have
// completed in time. A *mix* is a random set of bursts, with a network delay and a fault.

import type { Kv, KvError } from '../../../src/index.js';
import { upTo } from '../../support/shared-store.js';
import { createStream, type Stream } from '../../sim/world/seed.js';
import { withSimCluster, type SimCluster } from '../../sim/world/sim-cluster.js';

const TIMEOUT_MS = 5_000;
const LINEARIZABLE = { consistency: 'LINEARIZABLE' } as const;

/** `work` simulates the time that an application's callback takes. */
type Call = (kv: Kv<string>, key: string, work: () => void) => Promise<unknown>;

const increment = (value = '') => `${Number(value) + 1}`;

/** Kinds of calls, and how many of them a burst has at most. */
const KINDS: Record<string, readonly [number, Call]> = {
  get: [2_500, (kv, key) => kv.get(key)],
  put: [300, (kv, key) => kv.put(key, 'v')],
  'large put': [20, (kv, key) => kv.put(key, 'x'.repeat(1_000_000))],
  'LINEARIZABLE put': [200, (kv, key) => kv.put(key, 'v', LINEARIZABLE)],
  addition: [300, (kv, key) => kv.counter(key).add(1)],
  atomic: [200, (kv, key, work) => kv.atomic(key, (value) => (work(), increment(value)))],
  'atomic of two keys': [
    40,
    (kv, key, work) => kv.atomic([key, `${key}+`], (values) => (work(), values.map(increment))),
  ],
  transaction: [20, (kv, key) => kv.transaction().put(key, 'v').put(`${key}+`, 'v').commit()],
};

/** Calls of one kind that are made at the same time. */
interface Burst {
  readonly kind: string;
  readonly calls: number;
  readonly keys: number;
  readonly afterMs: number;
  /** How long the callbacks of the first four calls take. The other callbacks take no time. */
  readonly slowMs: number;
}

export interface Mix {
  readonly bursts: readonly Burst[];
  /** The delay in each direction between the client and the nodes. */
  readonly delayMs: number;
  /** A fault affects two of five nodes, n4 and n5, so that some keys have no majority. */
  readonly fault: 'none' | 'killed' | 'frozen';
  /** The number of commits on keys without a majority, which are made before all other calls. */
  readonly withoutMajority: number;
}

export function drawMix(seed: number): Mix {
  const stream = createStream(seed, 'mix');
  return {
    bursts: upTo(2 + stream.below(3)).map(() => drawBurst(stream)),
    delayMs: stream.pick([0, 0, 5, 20]),
    fault: stream.pick(['none', 'none', 'killed', 'frozen']),
    withoutMajority: stream.pick([10, 70]),
  };
}

function drawBurst(stream: Stream): Burst {
  const [kind, [max]] = stream.pick(Object.entries(KINDS));
  return {
    kind,
    calls: Math.ceil(max * stream.pick([0.1, 1])),
    keys: stream.pick([1, 10, max]),
    afterMs: stream.pick([0, 0, 100, 1_200]),
    slowMs: stream.pick([0, 0, 30, 400]),
  };
}

/**
 * First makes the bursts one after another, with a long timeout. If they need most of a timeout or
 * more, the work does not fit, and the result is undefined. Otherwise makes the bursts again,
 * overlapping as the mix says, and returns the failures, of which there must be none.
 */
export async function findFailures(mix: Mix): Promise<string[] | undefined> {
  const inOrderMs = await withMixedLoad(mix, async (kv, sim, play) => {
    const beganMs = sim.wallMs;
    for (const burst of mix.bursts) await play(kv.with({ timeoutMs: 60_000 }), burst);
    return sim.wallMs - beganMs;
  });
  if (inOrderMs > 0.8 * TIMEOUT_MS) return undefined;
  return withMixedLoad(mix, async (kv, sim, play) => {
    const lost = mix.fault === 'none' ? [] : pickKeys(kv, 'lost', mix.withoutMajority, false);
    const withoutMajority = lost.map((key) =>
      kv.transaction().put(key, 'v').commit().catch(String),
    );
    const failures = await Promise.all(
      mix.bursts.map((burst) => sim.sleep(burst.afterMs).then(() => play(kv, burst))),
    );
    await Promise.all(withoutMajority);
    return [...new Set(failures.flat())];
  });
}

type Play = (kv: Kv<string>, burst: Burst) => Promise<string[]>;

function withMixedLoad<T>(
  { bursts, delayMs, fault }: Mix,
  scene: (kv: Kv<string>, sim: SimCluster, play: Play) => Promise<T>,
): Promise<T> {
  const nodes = fault === 'none' ? 3 : 5;
  return withSimCluster(nodes, {}, async (sim) => {
    const { world } = sim;
    for (const node of upTo(nodes)) {
      world.network.delay(nodes, node, delayMs);
      world.network.delay(node, nodes, delayMs);
    }
    const connection = await sim.connect();
    for (const node of world.nodes.slice(3))
      if (fault === 'killed') node.crash(false);
      else node.pause();
    const play: Play = async (kv, burst) => {
      const [, call] = KINDS[burst.kind] as [number, Call];
      const keys = pickKeys(kv, `${bursts.indexOf(burst)}`, burst.keys, true);
      const ends = upTo(burst.calls).map((n) => {
        const work = () => blockEventLoop(sim, n < 4 ? burst.slowMs : 0);
        return call(kv, keys[n % keys.length] as string, work).then(
          () => [],
          (error: KvError) => [`${burst.kind}: ${error.code}`],
        );
      });
      return (await Promise.all(ends)).flat();
    };
    return scene(connection.with({ timeoutMs: TIMEOUT_MS }), sim, play);
  });
}

/**
 * Simulates a slow callback. The nodes' clocks advance too, so that no version is in their future.
 */
function blockEventLoop({ world }: SimCluster, forMs: number): void {
  if (forMs > 0) for (const host of world.hosts()) world.clockOf(host).skip(forMs);
}

/**
 * Returns `count` keys that do or do not have a majority without n4 and n5. If they do, so does
 * each key with `+` appended, which calls on two keys use.
 */
export function pickKeys(
  kv: Kv<string>,
  prefix: string,
  count: number,
  hasMajority: boolean,
): string[] {
  const isServed = (key: string) => kv.preferenceOf(key).filter((id) => id >= 'n4').length < 2;
  const keys: string[] = [];
  for (let n = 0; keys.length < count; n++) {
    const key = `${prefix}/${n}`;
    if (hasMajority ? isServed(key) && isServed(`${key}+`) : !isServed(key)) keys.push(key);
  }
  return keys;
}
