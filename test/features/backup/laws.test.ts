import { expect, test } from 'vitest';
import type { Kv } from '../../../src/client/api/types/kv.js';
import type { Entry } from '../../../src/client/api/types/options.js';
import { compareRecords, versionOf } from '../../../src/core/records/record.js';
import { formatVersion, parseVersion, type Version } from '../../../src/core/records/version.js';
import { isChangedAfter } from '../../../src/core/scans/snapshot-time.js';
import type { ApplyCall } from '../../../src/io/messages/peer.js';
import type { Store, StoreView } from '../../../src/io/ports/store.js';
import type { Node } from '../../../src/node/create-node.js';
import type { HistoryEntry } from '../../sim/clients/history.js';
import type { SimProcess } from '../../sim/world/process.js';
import { wrapPeer, wrapStore } from '../../sim/defects/wrap.js';
import type { SimCluster } from '../../sim/world/sim-cluster.js';
import { letDefectPassAssertions } from '../../support/assertions.js';
import { onQuietCluster } from './quiet-cluster.js';
import { SimBackups, type BackupDefect } from './sim-backups.js';
import { lawsOf, type Law } from '../../sim/check/laws.js';
import { toLatin1 } from '../../../src/core/bytes.js';

type Wraps = Omit<BackupDefect, 'name'>;
type Scanned = Entry<Uint8Array | undefined>;

/** Two backups, with every kind of write that they could get wrong. */
async function play(sim: SimCluster, kv: Kv<string>, backups: SimBackups): Promise<HistoryEntry[]> {
  const { kernel, nodes } = sim.world;
  const history: HistoryEntry[] = [];
  const record = (
    process: string,
    key: string,
    value: string | undefined,
    version: Version,
  ): void => {
    const index = history.length;
    const times = {
      index,
      call: index,
      return: index,
      callMs: kernel.nowMs,
      returnMs: kernel.nowMs,
    };
    const what = value === undefined ? { op: 'delete' as const } : { op: 'put' as const, value };
    history.push({
      ...times,
      ...what,
      process,
      key,
      level: 'QUORUM',
      zone: '',
      status: 'ok',
      version: formatVersion(version),
    });
  };
  const put = async (process: string, key: string, wallMs = sim.wallMs): Promise<void> => {
    const value = sim.world.nextToken();
    const version = { wallMs, logical: history.length, writerHi: 7, writerLo: 7 };
    await kv.put(key, value, { version });
    record(process, key, value, version);
  };
  for (const key of ['deleted', 'overwritten', 'very-late']) await put('setup', key);
  for (const { id } of nodes) {
    const others = nodes.map((node) => node.id).filter((other) => other !== id);
    record('setup', `not-on-${id}`, 'v', versionOf(await sim.store(others, `not-on-${id}`, 'v')));
  }

  const snapshotMs = sim.wallMs + 1_500;
  const first = backups.take(kv, { onHeld: () => put('ahead', 'overwritten') });
  await sim.sleep(500);
  await put('behind', 'cause');
  await sim.sleep(1_100);
  await put('ahead', 'beaten');
  await put('behind', 'beaten', snapshotMs - 50);
  await put('behind', 'effect', snapshotMs - 40);
  await first;

  await put('retrying', 'very-late', snapshotMs - 10);
  record('ahead', 'deleted', undefined, (await kv.delete('deleted')).version);
  let holds = 0;
  await backups.take(kv, {
    async onHeld() {
      if (holds++ > 0) return;
      await put('ahead', 'overwritten');
      for (const { id, disk, node } of nodes) {
        disk.full = true;
        await sim.store([id], 'fails', undefined);
        disk.full = false;
        await sim.until(() => node?.replica.problem === undefined);
      }
    },
  });
  return history;
}

async function brokenLaws(wraps: Wraps): Promise<string[]> {
  const defect = { name: 'of backups', ...wraps };
  const judge = await onQuietCluster({ defect }, async (sim, kv) => {
    const backups = new SimBackups(sim.world, defect);
    const history = await play(sim, kv, backups);
    return () => backups.judge(history, sim.world.evidence());
  });
  return lawsOf(await judge());
}

function onHold({ replica }: Node, see: (snapshotMs: number) => void): void {
  const ask = replica.callRpc.bind(replica);
  replica.callRpc = (kind, request, deadlineMs) => {
    if ('isNew' in request && 'snapshotMs' in request) see(request.snapshotMs);
    return ask(kind, request, deadlineMs);
  };
}

/** Snapshots see only the calls that `sees` lets through. */
function hiding(
  sees: (call: ApplyCall, now: { snapshotMs: number; wallMs: number; wins: boolean }) => boolean,
): Wraps {
  return {
    node(node, { clock }) {
      const { snapshots } = node.replica;
      const beforeBatch = snapshots.beforeBatch.bind(snapshots);
      const newest = new Map<string, Uint8Array>();
      let snapshotMs = 0;
      onHold(node, (ms) => void (snapshotMs = ms));
      snapshots.beforeBatch = (group) => {
        const calls = group.accepted().filter((call) => {
          const wins =
            compareRecords(call.record, newest.get(toLatin1(call.key)) ?? call.record) >= 0;
          if (wins) newest.set(toLatin1(call.key), call.record);
          return sees(call, { snapshotMs, wallMs: clock.wallMs(), wins });
        });
        beforeBatch({ accepted: () => calls });
      };
    },
  };
}

/** Replaces each view. `early` was taken at the hold; `open` returns the store that is open now. */
function viewing(view: (early: StoreView, open: () => Store) => StoreView): Wraps {
  const stores = new Map<SimProcess, Store>();
  const early = new Map<SimProcess, StoreView | undefined>();
  return {
    node: (node, process) => onHold(node, () => early.set(process, stores.get(process)?.view())),
    store: (opener, process) =>
      wrapStore(opener, (store) => {
        stores.set(process, store);
        return {
          view() {
            // A replica also walks a view whenever it opens its store, and no hold precedes that.
            const taken = early.get(process) ?? store.view();
            early.delete(process);
            return view(taken, () => stores.get(process) as Store);
          },
        };
      }),
  };
}

function afterReopening(): Wraps {
  const wraps = viewing((_, open) => {
    const [store, view] = [open(), open().view()];
    return { ...view, cursor: (range) => (open() === store ? view : open()).cursor(range) };
  });
  return { ...wraps, node: ({ replica }) => void (replica.snapshots.releaseAll = () => {}) };
}

function oneShort(): Wraps {
  const nodes = new Map<SimProcess, Node>();
  return {
    node: (node, process) => void nodes.set(process, node),
    peer: (peer, process) =>
      wrapPeer(peer, { scan: (...call) => (nodes.get(process) as Node).replica.scan(...call) }),
  };
}

/** A backup takes for each key what `choose` makes of its entries in this snapshot and the first. */
function choosing(choose: (now?: Scanned, before?: Scanned) => Scanned | undefined): Wraps {
  let first: Map<string, Scanned> | undefined;
  return {
    snapshot: (held) => ({
      ...held,
      async *scan(...range) {
        const now = new Map<string, Scanned>();
        for await (const page of held.scan(...range))
          for (const one of page) now.set(one.keyText, one);
        const before = (first ??= now);
        const keys = [...new Set([...now.keys(), ...before.keys()])].sort();
        yield keys.flatMap((key) => choose(now.get(key), before.get(key)) ?? []);
      },
    }),
  };
}

const OLD_STAMPS: Wraps = {
  target(kv, lines) {
    const target = kv.with({});
    target.put = async (key, value) => {
      const line = lines.find(({ name }) => name === toLatin1(key as Uint8Array));
      const { version } = await kv.put(key, value, { version: parseVersion(line?.version ?? '') });
      return { version };
    };
    return target;
  },
};

test('backups keep all laws with late, beaten and missed writes, and with failing disks', async () => {
  expect(await brokenLaws({})).toEqual([]);
});

test.each<[defect: string, laws: Law[], wraps: Wraps]>([
  [
    'the view is taken as soon as the hold comes',
    ['snapshot-complete', 'snapshot-causal'],
    viewing((early) => early),
  ],
  [
    'no late records are kept',
    ['snapshot-complete'],
    hiding(({ record }, { snapshotMs }) => isChangedAfter(record, snapshotMs)),
  ],
  [
    'only late records that win on disk are kept',
    ['snapshot-complete', 'snapshot-causal'],
    hiding((_, { wins }) => wins),
  ],
  [
    'a replica closes when its clock shows the moment',
    ['snapshot-complete'],
    hiding((_, now) => now.wallMs <= now.snapshotMs),
  ],
  [
    'a page is filled from live records',
    ['snapshot-not-later'],
    viewing((early, open) => ({ ...early, cursor: (range) => open().cursor(range) })),
  ],
  ['a reopened store goes on with a new view', ['snapshot-not-later'], afterReopening()],
  ['one replica short of a majority is enough', ['snapshot-complete'], oneShort()],
  [
    'increments go by version alone',
    ['backup-chain'],
    choosing((now, before) => (now && !now.value ? before : now)),
  ],
  [
    'deletes are left out',
    ['backup-chain', 'restore-equal'],
    choosing((now, before) => now ?? before),
  ],
  ['the older file of a chain decides', ['backup-chain'], { chain: (chain) => chain.toReversed() }],
  ['a restore keeps the old stamps', ['restore-equal'], OLD_STAMPS],
])('if %s, these laws are broken: %j', async (_, laws, wraps) => {
  letDefectPassAssertions();
  expect(await brokenLaws(wraps)).toEqual(expect.arrayContaining(laws));
});
