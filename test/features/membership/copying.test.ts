import { expect, test, vi } from 'vitest';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { countPartitions } from '../../../src/core/cluster/partition-set.js';
import { PARTITIONS } from '../../../src/core/cluster/placement.js';
import type { Peer } from '../../../src/io/messages/peer.js';
import type { GroupKeyState } from '../../../src/replica/commit/group-key-state.js';
import { recordKey } from '../../../src/replica/store/layout.js';
import { DEFAULT_CHANNEL_BOUNDS } from '../../../src/wire/channel/call-table.js';
import { adding, KEY, withChangingCluster, type ChangingCluster } from './changing-cluster.js';

const PAGE_MS = 50;

/** Makes n1 send one record a page, slowly. Returns the times at which it is asked for pages. */
async function slowPages(sim: ChangingCluster, pages: number): Promise<number[]> {
  for (let at = 0; at < pages; at++) await sim.store(['n1'], `key ${at}`, '');
  const { replica } = sim.node('n1');
  const scan = replica.scan.bind(replica);
  const askedMs: number[] = [];
  replica.scan = async (request, deadlineMs) => {
    askedMs.push(sim.wallMs);
    await sim.sleep(PAGE_MS);
    return scan({ ...request, limit: 1 }, deadlineMs);
  };
  return askedMs;
}

test('copying ahead rests when requests come to its source, and no longer when they end', () =>
  withChangingCluster({ zones: ['a'], spares: 1 }, async (sim) => {
    const askedMs = await slowPages(sim, 100);
    const gapMs = (): number => (askedMs.at(-1) ?? 0) - (askedMs.at(-2) ?? 0);
    const kv = await sim.connect();
    await sim.begin(adding('n2'));
    await sim.until(() => askedMs.length > 2);
    for (let reads = 0; reads < 40; reads++) await kv.get('key 0').then(() => sim.sleep(50));
    expect(gapMs()).toBeGreaterThan(5 * PAGE_MS);
    await sim.sleep(2_500);
    expect(gapMs()).toBeLessThan(2 * PAGE_MS);
    expect(sim.list.next).toBeDefined();
  }));

test('only the first pass of copying ahead scans its source, although partitions are empty', () =>
  withChangingCluster({ zones: ['a'], spares: 1 }, async (sim) => {
    const askedMs = await slowPages(sim, 40);
    const { transfer } = sim.node('n2').reconfiguration;
    const copyAhead = transfer.copyAhead.bind(transfer);
    const pagesByPass: number[] = [];
    transfer.copyAhead = async (...args) => {
      const blocked = await copyAhead(...args);
      if (args[0].list.next === undefined || blocked !== undefined) return blocked;
      pagesByPass.push(askedMs.splice(0).length);
      if (pagesByPass.length === 1) await sim.store(['n1'], 'key', 'new');
      else expect(sim.has('n2')).toBe(true);
      return undefined;
    };
    await sim.change(adding('n2'));
    expect(pagesByPass[0]).toBeGreaterThanOrEqual(40);
    expect(pagesByPass[1]).toBe(0);
  }));

/** Begins to add n2 to n1, and holds up the switch and every pass of copying after the first. */
async function afterFirstPass(sim: ChangingCluster): Promise<void> {
  const { transfer } = sim.node('n2').reconfiguration;
  const copyAhead = transfer.copyAhead.bind(transfer);
  let isCopied = false;
  transfer.copyAhead = async (...args) => {
    isCopied ||= args[0].list.next !== undefined && (await copyAhead(...args)) === undefined;
    return args[0].list.next && { blocked: 'the scene holds it up' };
  };
  await sim.begin(adding('n2'));
  await sim.until(() => isCopied);
}

const heldBy = (sim: ChangingCluster, id: string) => sim.machine(id).disk.holds(recordKey(KEY));

test('a joining node is sent what is written, so that the switch finds nothing left to copy', () =>
  withChangingCluster({ zones: ['a'], spares: 1 }, async (sim) => {
    const kv = await sim.connect();
    await kv.put('key', 'before');
    await afterFirstPass(sim);
    await kv.put('key', 'after');
    await sim.sleep(10);
    expect(heldBy(sim, 'n2')).toEqual(heldBy(sim, 'n1'));
    expect(sim.serves('n2')).toBe(false);
  }));

test('a joining node offers its partitions to watches only once it has copied them', () =>
  withChangingCluster({ zones: ['a'], spares: 1 }, async (sim) => {
    const countServed = (id: string) =>
      countPartitions(sim.node(id).replica.changes.servedPartitions);
    await sim.begin(adding('n2'));
    expect([countServed('n1'), countServed('n2')]).toEqual([PARTITIONS, 0]);
    await sim.over();
    expect(countServed('n2')).toBe(PARTITIONS);
  }));

test('a partition stays empty until its pages come', () =>
  withChangingCluster({ zones: ['a'], spares: 1 }, async (sim) => {
    const kv = await sim.connect();
    await afterFirstPass(sim);
    await kv.put('key', 'after');
    await sim.sleep(10);
    expect(sim.has('n2')).toBe(false);
  }));

test('records for a joining node that does not answer leave most of its channel to requests', () =>
  withChangingCluster({ zones: ['a'], spares: 1 }, async (sim) => {
    await afterFirstPass(sim);
    const { replica, reconfiguration } = sim.node('n1');
    const apply = vi.spyOn(reconfiguration['ports'].peerOf('n2') as Peer, 'apply');
    apply.mockReturnValue();
    const held: GroupKeyState = {
      key: KEY,
      keyHash: hashKey(KEY, false),
      next: undefined,
      stored: undefined,
      failure: undefined,
      winner: new Uint8Array(50),
    };
    const { calls } = DEFAULT_CHANNEL_BOUNDS;
    for (const send of replica.changes.listeners) send(Array.from({ length: calls }, () => held));
    expect(apply).toHaveBeenCalled();
    expect(apply.mock.calls.length).toBeLessThanOrEqual(calls / 4);

    const sent = apply.mock.calls.splice(0);
    for (const [call, slot] of sent) call.onApplied(slot, { kind: 'applied' });
    for (const send of replica.changes.listeners) send(Array.from({ length: calls }, () => held));
    expect(apply.mock.calls.length).toBe(sent.length);
  }));
