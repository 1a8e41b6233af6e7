// Tests snapshots, backups and restores on a simulated cluster, with the code that kvctl runs. Some
// tests pass a `Defect` only as a hook, to observe or alter the nodes' calls and stores.
//
// `holdSnapshotVia(kv, retryForMs)` makes the replicas hold a new snapshot. `SimBackups.take` adds
// a backup to `backups.chain`, which `restoreInto` restores. A snapshot's time is 1.5 s after its
// request. `\u00ffquorate/` is the prefix of reserved keys.

import { expect, test } from 'vitest';
import { backUpToPipe } from '../../../cli/commands/backup/backup-run.js';
import { checkRestore, restoreKeys } from '../../../cli/commands/backup/restore-run.js';
import { RestoreTally } from '../../../cli/commands/backup/restore-job.js';
import { selectPrefixes, selectKeys } from '../../../cli/commands/backup/selection.js';
import { connectionOf } from '../../../src/client/connect-through.js';
import type { Kv } from '../../../src/client/api/types/kv.js';
import type { Snapshot } from '../../../src/client/keys/bulk/snapshot.js';
import { EMPTY_ACCESS, type AccessRecord } from '../../../src/core/access/access-record.js';
import { recordKey, VIEW_END } from '../../../src/replica/store/layout.js';
import { collect } from '../../support/set-access.js';
import type { Defect } from '../../sim/defects/defect.js';
import { wrapPeer, wrapStore } from '../../sim/defects/wrap.js';
import { NO_BYTES, type SimCluster } from '../../sim/world/sim-cluster.js';
import {
  contentsOf,
  holdSnapshotVia,
  buildRestoreJob,
  onQuietCluster,
  restoreInto,
} from './quiet-cluster.js';
import { SimBackups } from './sim-backups.js';

const RETRY_FOR_MS = 5_000;
const close = async (): Promise<void> => {};

/** Stores the keys k100, k101 and so on, each with the value "old". */
function putKeys(kv: Kv<string>, count: number): Promise<unknown> {
  return kv.putMany(Array.from({ length: count }, (_, i) => [`k${100 + i}`, 'old'] as const));
}

/** Returns `key=value` for each key of the snapshot. */
async function readSnapshot(snapshot: Snapshot): Promise<string[]> {
  const pages = await collect(snapshot.scan(NO_BYTES, NO_BYTES, /* valuesAfterMs */ () => 0));
  return pages
    .flat()
    .map(({ keyText, value = NO_BYTES }) => `${keyText}=${Buffer.from(value).toString()}`);
}

function countHeldSnapshots({ world }: SimCluster): unknown[] {
  return world.nodes.map(({ node }) => node?.replica.snapshots.count);
}

test('a snapshot of five nodes is unchanged by later writes, expiry, tombstone GC and a crashed node', () =>
  onQuietCluster({ nodes: 5 }, async (sim, kv) => {
    await putKeys(kv, 40);
    await kv.put('expires-before', 'v', { ttlMs: 1_000 });
    await kv.put('expires-after', 'v', { ttlMs: 2_000 });
    await sim.store(['n1', 'n2', 'n3', 'n4', 'n5'], '\u00ffquorate/probe/n1', 'reserved');
    const snapshot = await holdSnapshotVia(kv, RETRY_FOR_MS);
    const then = await readSnapshot(snapshot);
    expect([then.length, ...then.slice(0, 2)]).toEqual([41, 'expires-after=v', 'k100=old']);
    await Promise.all([kv.delete('k100'), kv.put('k101', 'new'), kv.put('later', 'v')]);
    // Long enough for the replicas to drop the tombstone.
    await sim.sleep(200_000);
    sim.machine('n2').crash(/* powerLoss */ false);
    expect(await readSnapshot(snapshot)).toEqual(then);
  }));

test('writes take no longer while a snapshot is taken and read', () =>
  onQuietCluster({}, async (sim, kv) => {
    const slowestOf = async (count: number): Promise<number> => {
      let slowestMs = 0;
      for (let i = 0; i < count; i++) {
        const beganMs = sim.world.kernel.nowMs;
        await kv.put(`k${i % 50}`, 'v');
        slowestMs = Math.max(slowestMs, sim.world.kernel.nowMs - beganMs);
        await sim.sleep(20);
      }
      return slowestMs;
    };
    const withoutMs = await slowestOf(200);
    const backups = new SimBackups(sim.world);
    void backups.take(kv);
    expect(await slowestOf(200)).toBeLessThan(2 * withoutMs);
    expect(backups.taken).toHaveLength(1);
  }));

test('a replica holds at most four snapshots, each until it is released or its client has been gone for a minute', () =>
  onQuietCluster({}, async (sim, kv) => {
    const first = await holdSnapshotVia(kv);
    for (let i = 0; i < 3; i++) await holdSnapshotVia(kv);
    await expect(holdSnapshotVia(kv)).rejects.toThrow('holds 4 snapshots, the limit');
    await first.release();
    await sim.sleep(100);
    expect(countHeldSnapshots(sim)).toEqual([3, 3, 3]);
    await expect(readSnapshot(first)).rejects.toMatchObject({ code: 'STALE' });
    await kv.close();
    await sim.sleep(61_000);
    expect(countHeldSnapshots(sim)).toEqual([0, 0, 0]);
  }));

test('a quarantined node holds no snapshot, and a minority can neither serve nor take one', () =>
  onQuietCluster({}, async (sim, kv) => {
    // Host 2 is n3. Nodes tolerate a clock error of 500 ms.
    sim.world.clockOf(2).setSkew(1_200);
    await sim.until(() => sim.node('n3').clockWatch.quarantined());
    const snapshot = await holdSnapshotVia(kv, RETRY_FOR_MS);
    expect(snapshot.holders).toEqual(['n1', 'n2']);
    sim.machine('n2').crash(/* powerLoss */ false);
    await sim.sleep(100);
    await expect(readSnapshot(snapshot)).rejects.toMatchObject({ code: 'STALE' });
    sim.machine('n3').crash(/* powerLoss */ false);
    await expect(holdSnapshotVia(kv, RETRY_FOR_MS)).rejects.toMatchObject({ code: 'NO_QUORUM' });
  }));

test('the scans of a snapshot call a failing coordinator only once, and then use the others', () =>
  onQuietCluster({}, async (_, kv) => {
    const snapshot = await holdSnapshotVia(kv, RETRY_FOR_MS);
    const failed: string[] = [];
    const [, ...broken] = connectionOf(kv).map.nodes;
    for (const { link, name } of broken) {
      link.fetchPage = async () => {
        failed.push(name);
        return { kind: 'failure', code: 'UNAVAILABLE', outcome: 'none', message: 'down' };
      };
    }
    for (let i = 0; i < 3; i++) await readSnapshot(snapshot);
    expect(failed).toEqual([...new Set(failed)]);
  }));

test('a replica sends only one large value per page of a snapshot, so that it reads none in vain', () => {
  let sent = 0;
  const defect: Defect = {
    name: 'counts entries',
    peer: (peer) =>
      wrapPeer(peer, {
        async scan(request, byMs) {
          const page = await peer.scan(request, byMs);
          if (page.kind === 'page') sent = Math.max(sent, page.entries.length);
          return page;
        },
      }),
  };
  return onQuietCluster({ defect }, async (_, kv) => {
    for (const key of 'abcd') await kv.put(key, 'v'.repeat(600_000));
    expect(await readSnapshot(await holdSnapshotVia(kv))).toHaveLength(4);
    expect(sent).toBe(1);
  });
});

test.each([1, 2])(
  'a record that is damaged on %i of 3 replicas is never just left out: a scan returns it or fails',
  (count) => {
    // On `count` replicas, every view of the store returns only this record of zeros.
    const entry = [recordKey(Buffer.from('k100')), Buffer.alloc(30)] as const;
    const cursor = (_: unknown, left = [entry]) => ({ next: async () => left.splice(0), close });
    // The damage begins only after startup, because a starting node also reads through a view.
    let isDamaged = false;
    const defect: Defect = {
      name: 'damage',
      store: (opener, { host }) =>
        host < count
          ? wrapStore(opener, (store) => ({
              view: (end) => (isDamaged ? { cursor, close } : store.view(end)),
            }))
          : opener,
    };
    return onQuietCluster({ defect }, async (_, kv) => {
      await putKeys(kv, 1);
      isDamaged = true;
      const found = await readSnapshot(await holdSnapshotVia(kv)).then(String, String);
      expect(found).toMatch(count === 1 ? /^k100=old$/ : /has a damaged record/);
    });
  },
);

test('the store views of the key index and of a snapshot end at VIEW_END, so that reads skip deleted stages', () => {
  // `VIEW_END` is the store key after all records. Each node takes a view at startup, for its key
  // index.
  const ends = new Set<Uint8Array | undefined>();
  const defect: Defect = {
    name: 'observed views',
    store: (opener) =>
      wrapStore(opener, (store) => ({
        view(end) {
          ends.add(end);
          return store.view(end);
        },
      })),
  };
  return onQuietCluster({ defect }, async (_, kv) => {
    expect([...ends]).toEqual([VIEW_END]);
    ends.clear();
    await readSnapshot(await holdSnapshotVia(kv));
    expect([...ends]).toEqual([VIEW_END]);
  });
});

test('after a restart of all nodes a backup resumes, and saves every key as of the new snapshot time', () =>
  onQuietCluster({}, async (sim, kv) => {
    await putKeys(kv, 70);
    const backups = new SimBackups(sim.world);
    let restarts = 0;
    await backups.take(kv, {
      async onKeys(keys) {
        if (keys < 50 || restarts++ > 0) return;
        await Promise.all([kv.put('k100', 'new'), kv.delete('k101')]);
        for (const node of sim.world.nodes) node.crash(/* powerLoss */ false);
        for (const node of sim.world.nodes) node.start();
        await sim.sleep(10_000);
      },
    });
    // Starting over would have fetched the first 50 values again, about 120 in all.
    expect(backups.fetched).toBeLessThan(85);
    expect(await backups.folder.listNames()).toEqual([
      expect.stringMatching(/-full\.jsonl\.gz$/),
      expect.stringMatching(/^latest-/),
    ]);
    // The backup equals the cluster, in which 69 of the 70 keys are left.
    expect(await restoreInto(kv, backups.chain)).toMatchObject({ unchanged: 69, written: 0 });
    // The next, incremental backup fetches and saves only the changed key.
    backups.fetched = 0;
    await kv.put('k150', 'new');
    await backups.take(kv);
    expect([backups.fetched, backups.chain[1]?.summary?.lines]).toEqual([1, 1]);
  }));

test('a restore refuses, keeps or replaces other data, and only under the prefix of its backup', () =>
  onQuietCluster({}, async (sim, kv) => {
    await kv.putMany(Object.entries({ 'u/a': '1', 'u/b': '2', 'u/c': '3', z: 'outside' }));
    await kv.put('u/brief', 'v', { ttlMs: 2_000 });
    const backups = new SimBackups(sim.world);
    await backups.take(kv, { origin: { cluster: 'c', identity: '', prefix: 'u/' } });
    const { chain } = backups;
    await Promise.all([kv.delete('u/a'), kv.put('u/b', 'new'), kv.put('u/d', 'new')]);
    // u/b and u/d now differ from the backup. `selectPrefixes(chain, from, to)` restores `from` under
    // `to`.
    await expect(restoreInto(kv, chain)).rejects.toThrow(
      'has 2 keys that the backup does not contain',
    );
    // With this prefix, the key u/brief would exceed the limit of 4,096 bytes.
    await expect(
      restoreInto(kv, chain, selectPrefixes(chain, ['u/'], 'x'.repeat(4_093))),
    ).rejects.toThrow('1 to 4096 bytes');
    await expect(
      restoreInto(kv, chain, { ...selectPrefixes(chain, ['u/typo'], 'u/'), onConflict: 'replace' }),
    ).rejects.toThrow('has no key under "u/typo"');
    expect(() => selectPrefixes(chain, ['z'])).toThrow('only keys that begin with "u/"');
    expect(await contentsOf(kv)).toEqual({ 'u/b': 'new', 'u/c': '3', 'u/d': 'new', z: 'outside' });
    // u/a is written, u/c is unchanged, u/b and u/d are kept, and u/brief has expired.
    expect(await restoreInto(kv, chain, { onConflict: 'keep' })).toEqual({
      written: 1,
      deleted: 0,
      unchanged: 1,
      kept: 2,
      expired: 1,
    });
    await restoreInto(kv, chain, { ...selectPrefixes(chain, ['']), onConflict: 'replace' });
    await restoreInto(kv, chain, selectPrefixes(chain, ['u/c'], 'copy'));
    expect(await contentsOf(kv)).toEqual({
      copy: '3',
      'u/a': '1',
      'u/b': '2',
      'u/c': '3',
      z: 'outside',
    });
  }));

test('a chain of several prefixes restores the keys under them, and never those between them', () =>
  onQuietCluster({}, async (sim, kv) => {
    const origin = { cluster: 'c', identity: '', prefix: ['t/a/', 't/c/'] };
    await kv.putMany(['t/a/1', 't/b/1', 't/c/1'].map((key) => [key, 'first']));
    const backups = new SimBackups(sim.world);
    await backups.take(kv, { origin });
    await kv.put('t/c/2', 'second');
    await backups.take(kv, { origin });
    const { chain } = backups;
    expect(chain.map(({ header }) => header.backup)).toEqual([2, 2]);
    await kv.putMany(['t/a/1', 't/a/2', 't/b/1', 't/c/2'].map((key) => [key, 'later']));

    expect(() => selectPrefixes(chain, ['t/a/', 't/b/'])).toThrow('begin with "t/a/" or "t/c/"');
    expect(() => selectKeys(chain, ['t/a/1', 't/b/1'])).toThrow('--key "t/b/1"');
    expect(() => selectPrefixes(chain, undefined, 'x/')).toThrow('--to replaces a single prefix');
    await expect(
      restoreInto(kv, chain, {
        ...selectPrefixes(chain, ['t/a/2', 't/c/']),
        onConflict: 'replace',
      }),
    ).rejects.toThrow('has no key under "t/a/2"');

    await restoreInto(kv, chain, { onConflict: 'replace' });
    await restoreInto(kv, chain, selectPrefixes(chain, ['t/'], 'copy/'));
    const saved = { 'a/1': 'first', 'c/1': 'first', 'c/2': 'second' };
    expect(await contentsOf(kv.namespace('t/'))).toEqual({ ...saved, 'b/1': 'later' });
    expect(await contentsOf(kv.namespace('copy/'))).toEqual(saved);
  }));

test('--replace refuses a prefix whose saved keys have all expired, also beside another prefix', () =>
  onQuietCluster({}, async (sim, kv) => {
    await Promise.all([kv.put('a/1', 'saved'), kv.put('b/1', 'saved', { ttlMs: 60_000 })]);
    const backups = new SimBackups(sim.world);
    await backups.take(kv);
    await sim.world.kernel.sleep(60_000);
    await kv.put('b/2', 'later');
    const selection = selectPrefixes(backups.chain, ['a/', 'b/']);
    await expect(
      restoreInto(kv, backups.chain, { ...selection, onConflict: 'replace' }),
    ).rejects.toThrow('--replace would delete keys instead of restoring them');
    expect(await contentsOf(kv)).toEqual({ 'a/1': 'saved', 'b/2': 'later' });
  }));

test('--replace refuses each saved prefix that has nothing to restore, and both ways out work', () =>
  onQuietCluster({}, async (sim, kv) => {
    const origin = { cluster: 'c', identity: '', prefix: ['t/a/', 't/s/', 't/typo/'] };
    await Promise.all([kv.put('t/a/1', 'saved'), kv.put('t/s/1', 'saved', { ttlMs: 60_000 })]);
    const backups = new SimBackups(sim.world);
    await backups.take(kv, { origin });
    const { chain } = backups;
    await sim.world.kernel.sleep(60_000);
    const live = { 't/a/1': 'live', 't/s/2': 'live', 't/typo/1': 'live', 'u/typo/1': 'live' };
    await kv.putMany(Object.entries(live));
    const replace = (prefixes?: string[], to?: string) =>
      restoreInto(kv, chain, { ...selectPrefixes(chain, prefixes, to), onConflict: 'replace' });

    for (const prefixes of [undefined, ['t/']])
      await expect(replace(prefixes)).rejects.toMatchObject({
        message: expect.stringMatching(/"t\/s\/1".* expired.* no keys under "t\/typo\/"/),
        advice: expect.stringMatching(/select only "t\/a\/" with --prefix.* "t\/s\/", "t\/typo\/"/),
      });
    await expect(replace(['t/'], 'u/')).rejects.toMatchObject({
      advice: expect.stringMatching(/adjust --to.* under "u\/typo\/" with kvctl del/),
    });
    expect(await contentsOf(kv)).toEqual(live);

    await replace(['t/a/']);
    expect(await contentsOf(kv)).toEqual({ ...live, 't/a/1': 'saved' });
    await Promise.all([kv.delete('t/s/2'), kv.delete('t/typo/1'), kv.put('t/a/1', 'live')]);
    expect(await replace()).toMatchObject({ written: 1, deleted: 0 });
  }));

test('--replace refuses a --key that has expired only while the cluster has that key', () =>
  onQuietCluster({}, async (sim, kv) => {
    await Promise.all([kv.put('a', 'saved'), kv.put('b', 'saved', { ttlMs: 60_000 })]);
    const backups = new SimBackups(sim.world);
    await backups.take(kv);
    await sim.world.kernel.sleep(60_000);
    await kv.putMany(Object.entries({ a: 'live', b: 'live' }));
    const selection = selectKeys(backups.chain, ['a', 'b']);
    const replace = () => restoreInto(kv, backups.chain, { ...selection, onConflict: 'replace' });
    await expect(replace()).rejects.toThrow('1 key ("b") expired after the backup');
    await kv.delete('b');
    await replace();
    expect(await contentsOf(kv)).toEqual({ a: 'saved' });
  }));

test('a restore of single keys does not touch longer keys with the same beginning, and fails if one is not in the backup', () =>
  onQuietCluster({}, async (sim, kv) => {
    await kv.putMany(Object.entries({ 'u/7': 'old', 'u/70': 'old', 'u/8': 'old' }));
    const backups = new SimBackups(sim.world);
    await backups.take(kv);
    const { chain } = backups;
    await kv.putMany(Object.entries({ 'u/7': 'new', 'u/70': 'new', 'u/700': 'new' }));
    await kv.delete('u/8');
    const replace = (keys: string[], to?: string) =>
      restoreInto(kv, chain, { ...selectKeys(chain, keys, to), onConflict: 'replace' });
    await expect(replace(['u/7', 'u/700'])).rejects.toThrow('has no key "u/700"');
    expect(await kv.get('u/7')).toBe('new');
    expect(await replace(['u/8', 'u/7'])).toMatchObject({ written: 2, deleted: 0 });
    await replace(['u/70'], 'u/');
    expect(await contentsOf(kv)).toEqual({
      'u/': 'old',
      'u/7': 'old',
      'u/70': 'new',
      'u/700': 'new',
      'u/8': 'old',
    });
  }));

test('a restore that has no key to put deletes none', () =>
  onQuietCluster({}, async (sim, kv) => {
    const backups = new SimBackups(sim.world);
    await backups.take(kv);
    const empty = backups.chain;
    await kv.put('session/1', 'v', { ttlMs: 10_000 });
    await backups.take(kv);
    await sim.sleep(10_000);
    await kv.put('session/2', 'v');
    await expect(restoreInto(kv, empty, { onConflict: 'replace' })).rejects.toThrow('has no key');
    await expect(restoreInto(kv, backups.chain, { onConflict: 'replace' })).rejects.toThrow(
      'expired',
    );
    expect(await contentsOf(kv)).toEqual({ 'session/2': 'v' });
    // If there is nothing to delete either, the restore succeeds.
    await kv.delete('session/2');
    for (const chain of [empty, backups.chain])
      expect(await restoreInto(kv, chain, { onConflict: 'replace' })).toMatchObject({ written: 0 });
  }));

test('a restore of single keys does not delete a key whose saved value has expired', () =>
  onQuietCluster({}, async (sim, kv) => {
    await kv.put('a', 'old');
    await kv.put('b', 'old', { ttlMs: 10_000 });
    const backups = new SimBackups(sim.world);
    await backups.take(kv);
    await sim.sleep(10_000);
    await kv.put('b', 'new');
    const { chain } = backups;
    await expect(
      restoreInto(kv, chain, { ...selectKeys(chain, ['a', 'b']), onConflict: 'replace' }),
    ).rejects.toThrow('1 key ("b") expired');
    expect(await kv.get('b')).toBe('new');
  }));

test.each(['keep', 'replace', 'refuse'] as const)(
  'a restored key expires at its original time if conflicts are handled by "%s"',
  (onConflict) =>
    onQuietCluster({}, async (sim, kv) => {
      const expiresAtMs = Math.floor(connectionOf(kv).wallMs()) + 30_000;
      await kv.put('session', 'v', { expiresAtMs });
      const backups = new SimBackups(sim.world);
      await backups.take(kv);
      await kv.delete('session');
      await restoreInto(kv, backups.chain, { onConflict });
      expect(await collect(kv.scan())).toMatchObject([{ value: 'v', expiresAtMs }]);
      await sim.sleep(30_000);
      expect(await kv.get('session')).toBeUndefined();
    }),
);

test('every node records the time of a completed backup, and of one without roles, but not of a failed one', () =>
  onQuietCluster({}, async (sim, kv) => {
    const backUp = async (append: () => Promise<void>, access?: AccessRecord) => {
      const snapshot = await holdSnapshotVia(kv);
      const fetchAccess = async () => access;
      const origin = { cluster: 'c', identity: '', prefix: '' };
      await backUpToPipe(
        { origin, takeSnapshot: async () => snapshot, fetchAccess, note() {}, async onKeys() {} },
        append,
      );
      return snapshot.snapshotMs;
    };
    const lastBackupWithoutRolesMs = await backUp(async () => {});
    const lastBackupMs = await backUp(async () => {}, EMPTY_ACCESS);
    await expect(backUp(() => Promise.reject(new Error('disk full')))).rejects.toThrow('disk full');
    await sim.sleep(100);
    for (const { node } of sim.world.nodes)
      expect(node?.replica.snapshots).toMatchObject({ lastBackupMs, lastBackupWithoutRolesMs });
  }));

test('a restore exits with 4 if an application writes one of its keys after the check for conflicts', () =>
  onQuietCluster({}, async (sim, kv) => {
    await kv.putMany(Object.entries({ counter: '1000', user: 'old' }));
    const backups = new SimBackups(sim.world);
    await backups.take(kv);
    await Promise.all([kv.delete('counter'), kv.delete('user')]);
    const [job, tally] = [buildRestoreJob(kv, backups.chain, {}), new RestoreTally()];
    await checkRestore(job);
    await kv.put('counter', '1');
    await expect(restoreKeys(job, tally)).rejects.toMatchObject({
      exitCode: 4,
      message: expect.stringContaining('1 key ("counter")') as unknown,
    });
    expect(tally.counts).toMatchObject({ written: 1, kept: 1 });
    expect(await contentsOf(kv)).toEqual({ counter: '1', user: 'old' });
  }));

test('a restore that is stopped has counted every key that it wrote', () =>
  onQuietCluster({}, async (sim, kv) => {
    await putKeys(kv, 60);
    const backups = new SimBackups(sim.world);
    await backups.take(kv);
    const tally = new RestoreTally();
    const job = buildRestoreJob(kv, backups.chain, {
      to: 'copy/',
      onKeys(keys = 0) {
        if (keys > 20) throw new Error('stopped');
      },
    });
    await expect(restoreKeys(job, tally)).rejects.toThrow('stopped');
    const { written } = tally.counts;
    await sim.sleep(1_000);
    expect(written).toBeGreaterThan(20);
    expect(Object.keys(await contentsOf(kv.namespace('copy/')))).toHaveLength(written);
  }));

test('a restore waits out a lost quorum, overwrites a delete whose version is in the future, and is seen by a watch', () =>
  onQuietCluster({}, async (sim, kv) => {
    await putKeys(kv, 1);
    const backups = new SimBackups(sim.world);
    await backups.take(kv);
    const other = await sim.connect();
    await other.delete('k100', {
      version: { wallMs: sim.wallMs + 400, logical: 0, writerHi: 1, writerLo: 1 },
    });
    await restoreInto(kv, backups.chain);
    expect(await kv.get('k100')).toBe('old');
    await kv.delete('k100');
    const cached = await other.cached();
    const down = sim.world.nodes.slice(1);
    for (const node of down) node.crash(/* powerLoss */ false);
    const restoring = restoreInto(kv, backups.chain);
    // The outage lasts longer than a request may take, so the restore must retry.
    await sim.sleep(8_000);
    for (const node of down) node.start();
    expect(await restoring).toMatchObject({ written: 1 });
    await sim.until(() => cached.get('k100') === 'old');
  }));

test('a snapshot can be taken after all clocks were ahead and have been set back', () =>
  onQuietCluster({}, async (sim, kv) => {
    for (const { clock } of sim.world.nodes) clock.setSkew(3_600_000);
    await sim.store(['n1', 'n2', 'n3'], 'key', 'from the future');
    for (const { clock } of sim.world.nodes) clock.setSkew(0);
    await sim.sleep(5_000);
    expect(await readSnapshot(await holdSnapshotVia(kv))).toEqual(['key=from the future']);
  }));

test('a damaged record under a reserved key fails neither a scan nor a snapshot', () =>
  onQuietCluster({ nodes: 1 }, async (sim, kv) => {
    await kv.put('key', 'value');
    await sim.store(['n1'], '\u00ffquorate/probe/n1', 'reserved');
    sim.damage('n1', '\u00ffquorate/probe/n1');
    expect(await contentsOf(kv)).toEqual({ key: 'value' });
    expect(await readSnapshot(await holdSnapshotVia(kv))).toEqual(['key=value']);
  }));
