// Shows that the simulation's laws of snapshots and backups detect real faults. One fixed scenario
// passes all laws on the real code. It then runs once for each planted defect, which wraps a part
// of a node or of kvctl, and must break the laws that are listed with it.
//
// A *late record* has a version up to the snapshot time, but arrives after the replica has taken
// its view of the store. See src/replica/snapshots/README.md.
//
// The laws: a snapshot has every write up to its time (`snapshot-complete`), no later write
// (`snapshot-not-later`), and no write without those that preceded it (`snapshot-causal`). A chain
// of files equals its snapshot (`backup-chain`), and a restore reproduces it (`restore-equal`).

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

type DefectHooks = Omit<BackupDefect, 'name'>;
type Scanned = Entry<Uint8Array | undefined>;

/**
 * Takes two backups, amid every kind of write that they could get wrong. Returns the history of the
 * writes. The simulated clients are named for their clocks: `ahead` and `behind`. Each key is
 * named for what happens to it. `onHeld` runs once the replicas hold a backup's snapshot.
 */
async function runScenario(
  sim: SimCluster,
  kv: Kv<string>,
  backups: SimBackups,
): Promise<HistoryEntry[]> {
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
    // One key that this node has missed, so that no single replica has all keys.
    const others = nodes.map((node) => node.id).filter((other) => other !== id);
    record('setup', `not-on-${id}`, 'v', versionOf(await sim.store(others, `not-on-${id}`, 'v')));
  }

  // The cluster chooses a snapshot time that is three times the maximum drift of 500 ms ahead.
  const snapshotMs = sim.wallMs + 1_500;
  const first = backups.take(kv, { onHeld: () => put('ahead', 'overwritten') });
  await sim.sleep(500);
  await put('behind', 'cause');
  await sim.sleep(1_100);
  // The snapshot time has passed. The puts of `behind` are late records, and the first of them is
  // shadowed on disk.
  await put('ahead', 'beaten');
  await put('behind', 'beaten', snapshotMs - 50);
  await put('behind', 'effect', snapshotMs - 40);
  await first;

  // This write arrives after the first backup, but with an earlier version. The second backup must
  // save it.
  await put('retrying', 'very-late', snapshotMs - 10);
  record('ahead', 'deleted', undefined, (await kv.delete('deleted')).version);
  let holds = 0;
  await backups.take(kv, {
    async onHeld() {
      if (holds++ > 0) return;
      await put('ahead', 'overwritten');
      // A failed write makes each replica reopen its store, which must discard the snapshot.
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

/** Runs the scenario with these wrappers, and returns the laws that it breaks. */
async function brokenLaws(hooks: DefectHooks): Promise<string[]> {
  const defect = { name: 'of backups', ...hooks };
  const judge = await onQuietCluster({ defect }, async (sim, kv) => {
    const backups = new SimBackups(sim.world, defect);
    const history = await runScenario(sim, kv, backups);
    return () => backups.judge(history, sim.world.evidence());
  });
  return lawsOf(await judge());
}

/** Calls `see` with the snapshot time whenever the node is asked to hold a new snapshot. */
function onHold({ replica }: Node, see: (snapshotMs: number) => void): void {
  const ask = replica.callRpc.bind(replica);
  replica.callRpc = (kind, request, deadlineMs) => {
    if ('isNew' in request && 'snapshotMs' in request) see(request.snapshotMs);
    return ask(kind, request, deadlineMs);
  };
}

/** Defect: snapshots learn only of the writes for which `sees` returns true. */
function hideWrites(
  sees: (call: ApplyCall, now: { snapshotMs: number; wallMs: number; wins: boolean }) => boolean,
): DefectHooks {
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

/**
 * Defect: replaces the view of each snapshot. `early` is a view that was taken when the snapshot
 * was requested, and `open` returns the store that is open now.
 */
function replaceViews(view: (early: StoreView, open: () => Store) => StoreView): DefectHooks {
  const stores = new Map<SimProcess, Store>();
  const early = new Map<SimProcess, StoreView | undefined>();
  return {
    node: (node, process) => onHold(node, () => early.set(process, stores.get(process)?.view())),
    store: (opener, process) =>
      wrapStore(opener, (store) => {
        stores.set(process, store);
        return {
          view() {
            // A replica also takes a view whenever it opens its store. That view has no `early`
            // one.
            const taken = early.get(process) ?? store.view();
            early.delete(process);
            return view(taken, () => stores.get(process) as Store);
          },
        };
      }),
  };
}

/** Defect: a snapshot survives the reopening of the store, and reads the new store from then on. */
function surviveReopening(): DefectHooks {
  const hooks = replaceViews((_, open) => {
    const [store, view] = [open(), open().view()];
    return { ...view, cursor: (range) => (open() === store ? view : open()).cursor(range) };
  });
  return { ...hooks, node: ({ replica }) => void (replica.snapshots.releaseAll = () => {}) };
}

/** Defect: a coordinator sends every scan to its own replica, so it reads less than a majority. */
function scanOwnReplicaOnly(): DefectHooks {
  const nodes = new Map<SimProcess, Node>();
  return {
    node: (node, process) => void nodes.set(process, node),
    peer: (peer, process) =>
      wrapPeer(peer, { scan: (...call) => (nodes.get(process) as Node).replica.scan(...call) }),
  };
}

/**
 * Defect: for each key, a backup saves what `choose` returns, given the key's entries in this
 * snapshot (`now`) and in the first snapshot (`before`).
 */
function chooseEntries(
  choose: (now?: Scanned, before?: Scanned) => Scanned | undefined,
): DefectHooks {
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

/** Defect: a restore writes each value with its saved version, which later writes shadow. */
const RESTORE_OLD_VERSIONS: DefectHooks = {
  target(kv, lines) {
    const target = kv.with({});
    target.put = async (key, value) => {
      const line = lines.find(({ latin1Key }) => latin1Key === toLatin1(key as Uint8Array));
      const { version } = await kv.put(key, value, { version: parseVersion(line?.version ?? '') });
      return { version };
    };
    return target;
  },
};

test('without a defect, backups keep all laws despite late, shadowed and missed writes, and failing disks', async () => {
  expect(await brokenLaws({})).toEqual([]);
});

test.each<[defect: string, laws: Law[], hooks: DefectHooks]>([
  [
    'the view is taken as soon as the snapshot is requested',
    ['snapshot-complete', 'snapshot-causal'],
    replaceViews((early) => early),
  ],
  [
    'no late records are kept',
    ['snapshot-complete'],
    hideWrites(({ record }, { snapshotMs }) => isChangedAfter(record, snapshotMs)),
  ],
  [
    'only late records that win on disk are kept',
    ['snapshot-complete', 'snapshot-causal'],
    hideWrites((_, { wins }) => wins),
  ],
  [
    'a replica closes the snapshot as soon as its clock shows the snapshot time',
    ['snapshot-complete'],
    hideWrites((_, now) => now.wallMs <= now.snapshotMs),
  ],
  [
    'a page is filled from live records',
    ['snapshot-not-later'],
    replaceViews((early, open) => ({ ...early, cursor: (range) => open().cursor(range) })),
  ],
  ['a reopened store goes on with a new view', ['snapshot-not-later'], surviveReopening()],
  ['one replica short of a majority is enough', ['snapshot-complete'], scanOwnReplicaOnly()],
  [
    'an increment skips a key whose version is older than the previous snapshot',
    ['backup-chain'],
    chooseEntries((now, before) => (now && !now.value ? before : now)),
  ],
  [
    'deletes are left out',
    ['backup-chain', 'restore-equal'],
    chooseEntries((now, before) => now ?? before),
  ],
  ['the older file of a chain decides', ['backup-chain'], { chain: (chain) => chain.toReversed() }],
  ['a restore keeps the saved versions', ['restore-equal'], RESTORE_OLD_VERSIONS],
])('with the planted defect "%s", the checks %j fail', async (_, laws, hooks) => {
  letDefectPassAssertions();
  expect(await brokenLaws(hooks)).toEqual(expect.arrayContaining(laws));
});
