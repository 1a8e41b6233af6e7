import type { Consistency } from '../../../src/core/quorums/consistency.js';
import {
  withChangingCluster,
  type ChangingCluster,
  type Setting,
} from '../membership/changing-cluster.js';
import { separateRegions } from '../../sim/world/regions.js';

/** Plays a scene with n1 to n3 in the east, n4 to n6 in the west, and so on. Clients are in the east. */
export function inRegions(
  count: number,
  scene: (sim: ChangingCluster) => Promise<void>,
  setting: Setting = {},
): Promise<void> {
  const zones = ['east', 'west', 'north'].slice(0, count).flatMap((zone) => [zone, zone, zone]);
  return withChangingCluster(
    { zones, replication: zones.length, spares: 0, ...setting },
    async (sim) => {
      const { nodes } = sim.world.members;
      await sim.until(() =>
        nodes.every(({ node }) => node?.connections.others.every(({ connected }) => connected)),
      );
      separateRegions(sim.world);
      return scene(sim);
    },
  );
}

interface LoadResult {
  /** Requests that failed, and reads that missed the preceding write. */
  readonly problems: string[];
  /** In virtual time. */
  slowestMs: number;
}

/** Puts, gets and scans from the east for as long as `events` takes. */
export async function underLoad(
  sim: ChangingCluster,
  consistency: Consistency,
  events: () => Promise<unknown>,
): Promise<LoadResult> {
  const { kernel } = sim.world;
  const kv = await sim.connect();
  const options = { consistency, zone: 'east' };
  const result: LoadResult = { problems: [], slowestMs: 0 };
  const measure = async <T>(request: Promise<T>): Promise<T> => {
    const startedMs = kernel.nowMs;
    const answer = await request;
    result.slowestMs = Math.max(result.slowestMs, kernel.nowMs - startedMs);
    return answer;
  };
  const scan = async (prefix: string): Promise<string | undefined> => {
    for await (const { value } of kv.scan({ prefix, ...options })) return value;
    return undefined;
  };
  const writeAndRead = async (key: string, value: string): Promise<void> => {
    await measure(kv.put(key, value, options));
    const found = [await measure(kv.get(key, options)), await measure(scan(key))];
    if (consistency !== 'LOCAL_ONE' && found.some((one) => one !== value))
      throw new Error(`wrote ${value} to ${key}, and read ${found.join()}`);
  };
  const ended = new AbortController();
  const work = async (): Promise<void> => {
    for (let turn = 0; !ended.signal.aborted; turn++) {
      await writeAndRead(`${consistency}/${turn % 50}/`, String(turn)).catch((error: unknown) =>
        result.problems.push(String(error)),
      );
      await sim.sleep(50);
    }
  };
  await Promise.all([work(), events().finally(() => ended.abort())]);
  return result;
}
