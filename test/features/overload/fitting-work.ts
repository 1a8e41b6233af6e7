import type { Kv, KvError } from '../../../src/index.js';
import { upTo } from '../../support/shared-store.js';
import { createStream, type Stream } from '../../sim/world/seed.js';
import { withSimCluster, type SimCluster } from '../../sim/world/sim-cluster.js';

const TIMEOUT_MS = 5_000;
const LINEARIZABLE = { consistency: 'LINEARIZABLE' } as const;

/** `work` stands for the time that a function of the user takes. */
type Call = (kv: Kv<string>, key: string, work: () => void) => Promise<unknown>;

const longer = (value = '') => `${Number(value) + 1}`;

/** Kinds of calls, and how many of them a burst has at most. */
const KINDS: Record<string, readonly [number, Call]> = {
  get: [2_500, (kv, key) => kv.get(key)],
  put: [300, (kv, key) => kv.put(key, 'v')],
  'large put': [20, (kv, key) => kv.put(key, 'x'.repeat(1_000_000))],
  'LINEARIZABLE put': [200, (kv, key) => kv.put(key, 'v', LINEARIZABLE)],
  addition: [300, (kv, key) => kv.counter(key).add(1)],
  atomic: [200, (kv, key, work) => kv.atomic(key, (value) => (work(), longer(value)))],
  'atomic of two keys': [
    40,
    (kv, key, work) => kv.atomic([key, `${key}+`], (values) => (work(), values.map(longer))),
  ],
  transaction: [20, (kv, key) => kv.transaction().put(key, 'v').put(`${key}+`, 'v').commit()],
};

/** Calls of one kind that are made at the same moment. */
interface Burst {
  readonly kind: string;
  readonly calls: number;
  readonly keys: number;
  readonly afterMs: number;
  /** How long the functions of the first four calls take; those of the others take no time. */
  readonly slowMs: number;
}

export interface Mix {
  readonly bursts: readonly Burst[];
  /** Added to each way between the client and the nodes. */
  readonly delayMs: number;
  /** Two of five nodes, so that some keys have no majority. */
  readonly fault: 'none' | 'killed' | 'frozen';
  /** Commits on such keys, which are made before all other calls. */
  readonly hopeless: number;
}

export function drawMix(seed: number): Mix {
  const stream = createStream(seed, 'mix');
  return {
    bursts: upTo(2 + stream.below(3)).map(() => drawBurst(stream)),
    delayMs: stream.pick([0, 0, 5, 20]),
    fault: stream.pick(['none', 'none', 'killed', 'frozen']),
    hopeless: stream.pick([10, 70]),
  };
}

function drawBurst(stream: Stream): Burst {
  const [kind, [most]] = stream.pick(Object.entries(KINDS));
  return {
    kind,
    calls: Math.ceil(most * stream.pick([0.1, 1])),
    keys: stream.pick([1, 10, most]),
    afterMs: stream.pick([0, 0, 100, 1_200]),
    slowMs: stream.pick([0, 0, 30, 400]),
  };
}

/**
 * Law `work-fits`. The bursts are first made one after the other, with time to spare. If that takes
 * less than a timeout, they are made again as the mix says, and then no call may fail. Resolves with
 * the failures; with undefined if the work does not fit.
 */
export async function failuresOf(mix: Mix): Promise<string[] | undefined> {
  const inOrderMs = await withMixedLoad(mix, async (kv, sim, play) => {
    const beganMs = sim.wallMs;
    for (const burst of mix.bursts) await play(kv.with({ timeoutMs: 60_000 }), burst);
    return sim.wallMs - beganMs;
  });
  if (inOrderMs > 0.8 * TIMEOUT_MS) return undefined;
  return withMixedLoad(mix, async (kv, sim, play) => {
    const lost = mix.fault === 'none' ? [] : keysOf(kv, 'lost', mix.hopeless, false);
    const hopeless = lost.map((key) => kv.transaction().put(key, 'v').commit().catch(String));
    const failures = await Promise.all(
      mix.bursts.map((burst) => sim.sleep(burst.afterMs).then(() => play(kv, burst))),
    );
    await Promise.all(hopeless);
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
      const keys = keysOf(kv, `${bursts.indexOf(burst)}`, burst.keys, true);
      const ends = upTo(burst.calls).map((n) => {
        const work = () => busy(sim, n < 4 ? burst.slowMs : 0);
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

/** The clock of the client jumps, and those of the nodes with it, so that no stamp is ahead. */
function busy({ world }: SimCluster, forMs: number): void {
  if (forMs > 0) for (const host of world.hosts()) world.clockOf(host).skip(forMs);
}

/** Keys that have a majority without n4 and n5, and so has each with a `+`; or keys that have none. */
export function keysOf(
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
