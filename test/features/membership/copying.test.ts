// How a joining node gets its data before the switch ("copying ahead"). In each test, n2 joins the
// single node n1. It copies in passes: the first scans n1, and later passes fetch what has changed.
//
// The switch is the phase in which requests start to go to n2. `copyAhead` runs one pass, and
// returns undefined, or the reason why it is blocked. `list.next` is set only while a change is
// planned and has not switched yet. `sim.has` tells whether a node's disk has the key `key`.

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

/**
 * Stores `pages` records on n1, and makes n1 return one record per page, after `PAGE_MS`. Returns a
 * list that collects the time of each request for a page.
 */
async function slowDownPages(sim: ChangingCluster, pages: number): Promise<number[]> {
  for (let at = 0; at < pages; at++) await sim.store(['n1'], `key ${at}`, '');
  const { replica } = sim.node('n1');
  const scan = replica.scan.bind(replica);
  const requestTimesMs: number[] = [];
  replica.scan = async (request, deadlineMs) => {
    requestTimesMs.push(sim.wallMs);
    await sim.sleep(PAGE_MS);
    return scan({ ...request, limit: 1 }, deadlineMs);
  };
  return requestTimesMs;
}

test('copying ahead pauses between pages only while its source is serving clients', () =>
  withChangingCluster({ zones: ['a'], spares: 1 }, async (sim) => {
    const requestTimesMs = await slowDownPages(sim, 100);
    const gapMs = (): number => (requestTimesMs.at(-1) ?? 0) - (requestTimesMs.at(-2) ?? 0);
    const kv = await sim.connect();
    await sim.begin(adding('n2'));
    await sim.until(() => requestTimesMs.length > 2);
    // Two seconds of client reads, followed by a time without any.
    for (let reads = 0; reads < 40; reads++) await kv.get('key 0').then(() => sim.sleep(50));
    expect(gapMs()).toBeGreaterThan(5 * PAGE_MS);
    await sim.sleep(2_500);
    expect(gapMs()).toBeLessThan(2 * PAGE_MS);
    // The copy is still running, so the gaps were measured during it.
    expect(sim.list.next).toBeDefined();
  }));

test('only the first pass of copying ahead scans its source, even if some partitions are still empty', () =>
  withChangingCluster({ zones: ['a'], spares: 1 }, async (sim) => {
    const requestTimesMs = await slowDownPages(sim, 40);
    const { transfer } = sim.node('n2').reconfiguration;
    const copyAhead = transfer.copyAhead.bind(transfer);
    const pagesByPass: number[] = [];
    transfer.copyAhead = async (...args) => {
      const blocked = await copyAhead(...args);
      if (args[0].list.next === undefined || blocked !== undefined) return blocked;
      pagesByPass.push(requestTimesMs.splice(0).length);
      if (pagesByPass.length === 1) await sim.store(['n1'], 'key', 'new');
      else expect(sim.has('n2')).toBe(true);
      return undefined;
    };
    await sim.change(adding('n2'));
    expect(pagesByPass[0]).toBeGreaterThanOrEqual(40);
    expect(pagesByPass[1]).toBe(0);
  }));

/** Starts to add n2, and resolves after its first pass. Later passes and the switch are blocked. */
async function joinUntilFirstPass(sim: ChangingCluster): Promise<void> {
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

/** The record of the key `key` on a node's disk. */
const heldBy = (sim: ChangingCluster, id: string) => sim.machine(id).disk.holds(recordKey(KEY));

test('new writes are forwarded to a joining node, so that little is left to copy at the switch', () =>
  withChangingCluster({ zones: ['a'], spares: 1 }, async (sim) => {
    const kv = await sim.connect();
    await kv.put('key', 'before');
    await joinUntilFirstPass(sim);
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
    await sim.untilChangeEnds();
    expect(countServed('n2')).toBe(PARTITIONS);
  }));

// Unlike in the test of forwarding above, the key does not exist yet during the first pass.
test('a joining node ignores a forwarded write for a partition of which it has copied nothing yet', () =>
  withChangingCluster({ zones: ['a'], spares: 1 }, async (sim) => {
    const kv = await sim.connect();
    await joinUntilFirstPass(sim);
    await kv.put('key', 'after');
    await sim.sleep(10);
    expect(sim.has('n2')).toBe(false);
  }));

test('writes that are forwarded to a silent joining node use at most a quarter of its channel', () =>
  withChangingCluster({ zones: ['a'], spares: 1 }, async (sim) => {
    await joinUntilFirstPass(sim);
    const { replica, reconfiguration } = sim.node('n1');
    const apply = vi.spyOn(reconfiguration['ports'].peerOf('n2') as Peer, 'apply');
    apply.mockReturnValue();
    const committed: GroupKeyState = {
      key: KEY,
      keyHash: hashKey(KEY, /* keyGroups */ false),
      next: undefined,
      stored: undefined,
      failure: undefined,
      // An arbitrary record.
      winner: new Uint8Array(50),
    };
    // Report enough committed writes to fill the whole channel.
    const { calls } = DEFAULT_CHANNEL_BOUNDS;
    for (const send of replica.changes.listeners)
      send(Array.from({ length: calls }, () => committed));
    expect(apply).toHaveBeenCalled();
    expect(apply.mock.calls.length).toBeLessThanOrEqual(calls / 4);

    // Once n2 has responded, as many writes can be forwarded again.
    const sent = apply.mock.calls.splice(0);
    for (const [call, slot] of sent) call.onApplied(slot, { kind: 'applied' });
    for (const send of replica.changes.listeners)
      send(Array.from({ length: calls }, () => committed));
    expect(apply.mock.calls.length).toBe(sent.length);
  }));
