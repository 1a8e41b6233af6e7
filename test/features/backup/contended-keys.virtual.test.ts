// Clients on three coordinators compete for hot keys with compare-and-sets, while snapshots are
// taken. Some attempts reach one replica just before the snapshot time, and then fail.

import { expect, test } from 'vitest';
import type { Kv } from '../../../src/client/api/types/kv.js';
import type { KvError } from '../../../src/core/errors.js';
import { compareVersions, type Version } from '../../../src/core/records/version.js';
import { collect } from '../../support/set-access.js';
import { NO_BYTES, type SimCluster } from '../../sim/world/sim-cluster.js';
import { connectOnlyTo } from '../guarantees/requests.js';
import { holdSnapshotVia, onQuietCluster } from './quiet-cluster.js';

const KEYS = Array.from({ length: 40 }, (_, at) => `hot/${at}`);
const SNAPSHOTS = 12;
/** The contention lasts this long on either side of the snapshot time. */
const CONTENTION_MS = 60;
/** How far ahead a new snapshot's time is. */
const MARGIN_MS = 1_500;

/** The version of each value whose compare-and-set has succeeded, by key. */
type Swapped = Map<string, Map<string, Version>>;

async function compete(sim: SimCluster, clients: Kv<string>[], swapped: Swapped): Promise<void> {
  const endMs = sim.wallMs + 2 * CONTENTION_MS;
  const swapUntilEnd = async (kv: Kv<string>, client: number, key: string): Promise<void> => {
    await sim.sleep((KEYS.indexOf(key) * (client + 1) * 0.37) % 5);
    let version = (await kv.getEntry(key))?.version;
    while (sim.wallMs < endMs) {
      const value = `${client} at ${sim.world.kernel.nowMs}`;
      const result = await kv.cas(key, { expect: version ? { version } : 'absent' }, value);
      version = result.swapped ? result.version : result.found?.version;
      if (result.swapped) swapped.get(key)?.set(value, result.version);
    }
  };
  await Promise.all(clients.flatMap((kv, at) => KEYS.map((key) => swapUntilEnd(kv, at, key))));
}

test.each([3, 2])(
  'with %i nodes up, a snapshot has the last successful change, and never a failed one',
  (count) =>
    onQuietCluster({}, async (sim, kv) => {
      if (count === 2) sim.machine('n3').crash(/* powerLoss */ true);
      const clients = [];
      for (const id of ['n1', 'n2', 'n3'].slice(0, count))
        clients.push((await connectOnlyTo(sim, id)).kv);
      const swapped: Swapped = new Map(KEYS.map((key) => [key, new Map<string, Version>()]));
      const [wrong, lost]: [string[], string[]] = [[], []];
      for (let taken = 0; taken < SNAPSHOTS; taken++) {
        const holding = holdSnapshotVia(kv);
        await sim.sleep(MARGIN_MS - CONTENTION_MS);
        await compete(sim, clients, swapped);
        const snapshot = await holding;
        const pages = await collect(snapshot.scan(NO_BYTES, NO_BYTES, () => 0)).catch(
          (error: KvError) => void lost.push(error.message),
        );
        for (const { keyText, value = NO_BYTES } of pages?.flat() ?? []) {
          const changes = [...(swapped.get(keyText) ?? [])].sort((a, b) =>
            compareVersions(a[1], b[1]),
          );
          const [expected] =
            changes.findLast(([, { wallMs }]) => wallMs <= snapshot.snapshotMs) ?? [];
          const found = Buffer.from(value).toString();
          if (found !== expected) wrong.push(`${keyText} is '${found}' instead of '${expected}'`);
        }
        expect(pages?.flat() ?? KEYS).toHaveLength(KEYS.length);
        await snapshot.release();
      }
      expect({ wrong, lost }).toEqual({ wrong: [], lost: [] });
    }),
);
