import type { Consistency } from '../../../src/core/quorums/consistency.js';
import { onChangeStage, type ChangeStage, type Setting } from '../membership/change-stage.js';
import { separateRegions } from '../../sim/world/regions.js';

/** Plays a scene with n1 to n3 in the east, n4 to n6 in the west, and so on. Clients are in the east. */
export function inRegions(
  count: number,
  scene: (stage: ChangeStage) => Promise<void>,
  setting: Setting = {},
): Promise<void> {
  const zones = ['east', 'west', 'north'].slice(0, count).flatMap((zone) => [zone, zone, zone]);
  return onChangeStage(
    { zones, replication: zones.length, spares: 0, ...setting },
    async (stage) => {
      const { nodes } = stage.world.members;
      await stage.until(() =>
        nodes.every(({ node }) => node?.connections.others.every(({ connected }) => connected)),
      );
      separateRegions(stage.world);
      return scene(stage);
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
  stage: ChangeStage,
  consistency: Consistency,
  events: () => Promise<unknown>,
): Promise<LoadResult> {
  const { kernel } = stage.world;
  const kv = await stage.connect();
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
      await stage.sleep(50);
    }
  };
  await Promise.all([work(), events().finally(() => ended.abort())]);
  return result;
}
