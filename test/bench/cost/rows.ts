import { sharedBytesCodec } from '../../../cli/commands/bench/bench-run.js';
import type * as Sdk from '../../../src/index.js';
import { putAll } from '../speed/callers.js';
import { openDeliveries, ROUTES } from '../speed/deliveries.js';
import { firstScansOf, operationOf, TIMEOUT_MS } from '../speed/quorate-store.js';
import { createRowGroups, FEW_KEYS } from '../speed/rows.js';

/** How many operations are run before and during a measurement. */
export interface Size {
  readonly warmUp: number;
  readonly measured: number;
}

/**
 * Rows of the default benchmark, with their sizes in a replay. Each warm-up lasts until the
 * row's code is optimized. No run may fill LevelDB's write buffer, because the thread that would
 * then write a table is not replayed.
 */
export const COST_ROWS: Readonly<Record<string, Size>> = {
  'get-1': { warmUp: 4_000, measured: 2_000 },
  'get-256': { warmUp: 51_200, measured: 25_600 },
  'put-1': { warmUp: 4_000, measured: 1_500 },
  'put-256': { warmUp: 51_200, measured: 12_800 },
  'linearizable-put-1': { warmUp: 4_000, measured: 1_000 },
  'commit-1': { warmUp: 3_000, measured: 800 },
  'commit-64': { warmUp: 6_400, measured: 1_920 },
  'commit-watch-1': { warmUp: 3_000, measured: 500 },
  'job-1': { warmUp: 2_000, measured: 400 },
  'consumer-1': { warmUp: 2_000, measured: 300 },
  'scan-10': { warmUp: 12_800, measured: 2_560 },
  'scan-10-uncached': { warmUp: 5_440, measured: 2_560 },
  'count-10000': { warmUp: 160, measured: 20 },
  'get-16k': { warmUp: 6_400, measured: 3_200 },
  'put-16k': { warmUp: 2_560, measured: 640 },
};

/** Runs this many operations of a row. Each caller begins one when its last one has ended. */
export type RunOperations = (count: number) => Promise<unknown>;

/** Connects this SDK to three empty nodes, and stores the keys that the row needs. */
export async function openRow(
  name: string,
  { warmUp, measured }: Size,
  sdk: typeof Sdk,
  endpoints: readonly string[],
): Promise<RunOperations> {
  const { row, ...group } = findRow(name);
  const rangeKeys = row.rangeKeys ?? 1;
  const keysByCache = { empty: (warmUp + measured + row.inFlight) * rangeKeys, full: FEW_KEYS };
  const data = { ...group, keys: row.cache ? keysByCache[row.cache] : group.keys };
  const options = { endpoints, identity: '', codec: sharedBytesCodec, timeoutMs: TIMEOUT_MS };
  const connection = await sdk.connect(options);
  const all = connection.with({ consistency: 'ALL' });
  await putAll(data, 0, (key, value) => all.put(key, value));

  const kv = connection.with({ consistency: row.level });
  const route = ROUTES[row.operation];
  let operate =
    row.cache === 'empty' ? firstScansOf(kv, data, rangeKeys) : operationOf(kv, row, data);
  if (route !== undefined)
    ({ operate } = openDeliveries(kv, route, name, data.valueBytes, sdk.json));
  return (count) => {
    let left = count;
    const call = async (_: unknown, caller: number): Promise<void> => {
      while (left-- > 0) await operate(caller);
    };
    return Promise.all(Array.from({ length: row.inFlight }, call));
  };
}

export function findRow(name: string) {
  for (const { rows, ...data } of createRowGroups(FEW_KEYS)) {
    const row = rows.find((each) => each.name === name);
    if (row !== undefined) return { row, ...data };
  }
  throw new Error(`No row is called "${name}".`);
}
