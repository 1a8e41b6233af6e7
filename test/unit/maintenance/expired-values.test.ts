import { expect, test } from 'vitest';
import { partitionOf } from '../../../src/core/cluster/placement.js';
import { hash32 } from '../../../src/core/records/hash.js';
import { isAtOrBelow } from '../../../src/core/records/horizon.js';
import { decodeRecord } from '../../../src/core/records/record.js';
import { encodeVersion } from '../../../src/core/records/version.js';
import { recordKey } from '../../../src/replica/store/layout.js';
import { onStage, type Stage } from '../../sim/world/stage.js';

const TEMPO = { horizonEveryMs: 500, horizonLagMs: 2_000 };
const KEY = 'session/1';
const KEY_BYTES = Buffer.from(KEY);
const BRIEF = { ttlMs: 1_000, consistency: 'ALL' } as const;
const HOUR_MS = 3_600_000;

function recordOn(stage: Stage, id: string): Uint8Array | undefined {
  return stage.machine(id).disk.holds(recordKey(KEY_BYTES));
}

function describe(record: Uint8Array | undefined): string {
  const fields = record && decodeRecord(record);
  if (fields === undefined) return 'nothing';
  return fields.tombstone ? 'tombstone' : Buffer.from(fields.value).toString();
}

/** What the disk of each node has for the key. */
function disks(stage: Stage): string {
  return stage.world.nodes.map(({ id }) => describe(recordOn(stage, id))).join(' ');
}

function untilDisks(stage: Stage, expected: string): Promise<number> {
  return stage.until(() => disks(stage) === expected);
}

test('an expired value is replaced while a node is down, and its older value does not return', () =>
  onStage(3, TEMPO, async (stage) => {
    const kv = await stage.connect();
    await kv.put(KEY, 'old', { consistency: 'ALL' });
    stage.machine('n3').crash(false);
    await kv.put(KEY, 'new', { ttlMs: 1_000 });
    await untilDisks(stage, 'tombstone tombstone old');
    expect(await kv.get(KEY)).toBeUndefined();
    stage.machine('n3').start();
    await untilDisks(stage, 'nothing nothing nothing');
  }));

test('a newer write that only the absent node has wins over the tombstone', () =>
  onStage(3, TEMPO, async (stage) => {
    const kv = await stage.connect();
    await kv.put(KEY, 'old', BRIEF);
    await stage.sleep(10);
    await stage.store(['n3'], KEY, 'new');
    stage.machine('n3').crash(false);
    await untilDisks(stage, 'tombstone tombstone new');
    stage.machine('n3').start();
    await untilDisks(stage, 'new new new');
    expect(await kv.get(KEY)).toBe('new');
  }));

test('a value from below the horizon keeps its tombstone, so that it is not copied back', () =>
  onStage(3, TEMPO, async (stage) => {
    const kv = await stage.connect();
    await kv.put(KEY, 'value', { ttlMs: 8_000, consistency: 'ALL' });
    const partition = partitionOf(hash32(KEY_BYTES));
    let neighbour = 0;
    while (partitionOf(hash32(Buffer.from(`${neighbour}`))) !== partition) neighbour++;
    await kv.delete(`${neighbour}`);
    await stage.sleep(5_000);
    const { committed } = stage.node('n1').replica.horizons.of(partition);
    expect(isAtOrBelow(recordOn(stage, 'n1') as Uint8Array, committed)).toBe(true);
    stage.machine('n3').crash(false);
    await stage.sleep(10_000);
    expect(disks(stage)).toBe('tombstone tombstone value');
    stage.machine('n3').start();
    await untilDisks(stage, 'nothing nothing nothing');
  }));

test.each([
  ['one other node', ['n3']],
  ['no other node', ['n2', 'n3']],
])('a node that starts with its clock ahead and reaches %s replaces no live value', (_, down) =>
  onStage(3, TEMPO, async (stage) => {
    const kv = await stage.connect();
    await kv.put(KEY, 'live', { ttlMs: HOUR_MS, consistency: 'ALL' });
    for (const id of ['n1', ...down]) stage.machine(id).crash(false);
    stage.machine('n1').clock.setSkew(2 * HOUR_MS);
    stage.machine('n1').start();
    await stage.sleep(15_000);
    expect(disks(stage)).toBe('live live live');
  }),
);

test('the tombstone of a compare-and-set remembers its outcome, and the key can be taken again', () =>
  onStage(3, TEMPO, async (stage) => {
    const kv = await stage.connect();
    stage.machine('n3').crash(false);
    await kv.cas(KEY, { expect: 'absent', ttlMs: 1_000 }, 'first');
    await untilDisks(stage, 'first first nothing');
    const readTable = () => decodeRecord(recordOn(stage, 'n1') as Uint8Array)?.dedupTable?.join();
    const table = readTable();
    await untilDisks(stage, 'tombstone tombstone nothing');
    expect(readTable() ?? 'none').toBe(table);
    await kv.cas(KEY, { expect: { value: 'first' } }, 'wrong');
    await kv.cas(KEY, { expect: 'absent' }, 'second');
    expect(await kv.get(KEY, { consistency: 'LINEARIZABLE' })).toBe('second');
  }));

test('a value whose tombstone a promise has refused is replaced by a later pass', () =>
  onStage(3, TEMPO, async (stage) => {
    await (await stage.connect()).put(KEY, 'value', BRIEF);
    stage.machine('n3').crash(false);
    const promises = ['n1', 'n2'].map((id) => stage.node(id).replica.promises);
    const ballot = encodeVersion({
      wallMs: stage.wallMs + 1,
      logical: 0,
      writerHi: 1,
      writerLo: 1,
    });
    for (const promised of promises) {
      promised.unsettled = () => [];
      promised.raise(KEY_BYTES, hash32(KEY_BYTES), ballot);
    }
    await stage.sleep(6_000);
    expect(disks(stage)).toBe('value value value');
    for (const promised of promises) promised.drop(partitionOf(hash32(KEY_BYTES)), ballot);
    await untilDisks(stage, 'tombstone tombstone value');
  }));

test('values are also replaced if a connected replica keeps the horizon from moving', () =>
  onStage(3, TEMPO, async (stage) => {
    await (await stage.connect()).put(KEY, 'value', BRIEF);
    stage.machine('n3').disk.full = true;
    await untilDisks(stage, 'tombstone tombstone value');
    expect(stage.node('n1').connections.others.every(({ connected }) => connected)).toBe(true);
  }));

test('a watch is told nothing when an expired value is replaced', () =>
  onStage(3, TEMPO, async (stage) => {
    const kv = await stage.connect();
    stage.machine('n3').crash(false);
    await kv.put(KEY, 'value', { ttlMs: 3_000 });
    const seen: string[] = [];
    for await (const change of kv.watch({ prefix: 'session/' })) {
      if (change.type !== 'put' && change.type !== 'delete') continue;
      if (seen.push(`${change.type} ${change.keyText}`) === 2) break;
      await untilDisks(stage, 'tombstone tombstone nothing');
      await kv.put('session/2', 'value');
    }
    expect(seen).toEqual(['put session/1', 'put session/2']);
  }));

test('a healthy cluster removes expired values without writing tombstones', () =>
  onStage(3, TEMPO, async (stage) => {
    const kv = await stage.connect();
    for (let i = 0; i < 50; i++) {
      await kv.put(`session/${i}`, 'value', BRIEF);
      await stage.sleep(200);
    }
    const replicas = stage.world.nodes.map(({ id }) => stage.node(id).replica);
    await stage.until(() => replicas.every(({ trees }) => trees.totals().records === 0));
    expect(stage.world.evidence().stored.filter(({ tombstone }) => tombstone)).toEqual([]);
  }));
