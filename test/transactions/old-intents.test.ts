import { expect, test } from 'vitest';
import { Commits } from '../../src/coordinator/transactions/commits.js';
import { allPartitions } from '../../src/core/cluster/partition-set.js';
import { PARTITIONS } from '../../src/core/cluster/placement.js';
import { hash32 } from '../../src/core/records/hash.js';
import { encodeRecord } from '../../src/core/records/record.js';
import { ZERO_VERSION, type Version } from '../../src/core/records/version.js';
import { decisionKey } from '../../src/core/transactions/decision.js';
import { attemptOf, encodeIntent } from '../../src/core/transactions/intent.js';
import type { ApplyCall } from '../../src/io/peer.js';
import type { StoreView } from '../../src/io/store.js';
import { HeldMoment } from '../../src/replica/snapshots/held-moment.js';
import { recordKey } from '../../src/replica/store/layout.js';
import { NO_BYTES, onStage } from '../watch/stage.js';
import { around, beforeDecision, refusals, withoutSettling } from './interference.js';

const KEY = Buffer.from('a');

function at(wallMs: number, writerLo = 0): Version {
  return { ...ZERO_VERSION, wallMs, writerLo };
}

test('an intent in a restored folder does not bring back a key that was deleted since', () =>
  onStage(3, { horizonLagMs: 1_500, horizonEveryMs: 300 }, async (stage) => {
    const kv = await stage.connect();
    const [gate, refusing, n3] = [beforeDecision(), refusals(), stage.machine('n3')];
    const holders = () => stage.world.nodes.filter(({ disk }) => disk.holds(recordKey(KEY)));
    // The decision outlasts the key, as it does if one of its own replicas is away.
    withoutSettling();
    around(Commits, 'delete', async () => {});
    const committing = kv.transaction().put('a', 'new').commit();
    await stage.until(() => gate.isReached && holders().length === 3);
    const folder = n3.disk.backup();
    gate.open();
    await committing;
    await kv.delete('a');
    await stage.until(() => holders().length === 0);

    n3.crash(false);
    n3.disk.restore(folder);
    n3.start();
    await stage.until(() => n3.node?.replica.connected === true);
    refusing.all.add('n1 a');
    expect(await kv.get('a', { consistency: 'LINEARIZABLE' })).toBeUndefined();
  }));

test('an intent in a snapshot does not hide a write whose ballot is higher only by its writer', async () => {
  const fate = at(20);
  const intent = encodeIntent({
    decisionKey: decisionKey(KEY, at(5)),
    attempt: attemptOf(fate),
    placedAt: at(10),
    sinceMs: 5,
    write: { value: Buffer.from('transaction') },
  });
  // A read and a write of two coordinators have both gone just above the lease of the intent.
  const records = [
    { version: at(128, 100), changed: at(1), value: Buffer.from('old'), intent },
    { version: at(128, 200), value: Buffer.from('later') },
  ].map((fields) => encodeRecord(KEY, { ...fields, tombstone: false }));
  const empty = { cursor: () => ({ next: async () => [], close: async () => {} }) };
  const served = Array.from({ length: PARTITIONS }, () => true);
  const moment = new HeldMoment(200, served, () => empty as unknown as StoreView);
  const calls = records.map((record): Partial<ApplyCall> => ({
    key: KEY,
    keyHash: hash32(KEY),
    record,
  }));
  moment.beforeBatch(calls as ApplyCall[], 201);
  moment.close();
  await moment.complete([], async () => fate);

  const range = { gte: NO_BYTES, lt: NO_BYTES, reverse: false, limit: 9, maxBytes: 999 };
  const all = allPartitions();
  const { entries } = await moment.page({
    ...range,
    partitions: all,
    whole: all,
    asDigest: false,
    placementVersion: 1,
  });
  expect(entries.map(({ record }) => Buffer.from(record))).toEqual([records[1]]);
});
