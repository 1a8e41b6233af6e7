import { expect, test, vi } from 'vitest';
import { hash32 } from '../../../src/core/records/hash.js';
import type { Peer } from '../../../src/io/messages/peer.js';
import type { HeldKey } from '../../../src/replica/commit/held-key.js';
import { recordKey } from '../../../src/replica/store/layout.js';
import { DEFAULT_CHANNEL_BOUNDS } from '../../../src/wire/channel/call-table.js';
import { adding, KEY, onChangeStage, type ChangeStage } from './change-stage.js';

const PAGE_MS = 50;

/** Makes n1 send one record a page, slowly. Returns the times at which it is asked for pages. */
async function slowPages(stage: ChangeStage, pages: number): Promise<number[]> {
  for (let at = 0; at < pages; at++) await stage.store(['n1'], `key ${at}`, '');
  const { replica } = stage.node('n1');
  const scan = replica.scan.bind(replica);
  const askedMs: number[] = [];
  replica.scan = async (request, deadlineMs) => {
    askedMs.push(stage.wallMs);
    await stage.sleep(PAGE_MS);
    return scan({ ...request, limit: 1 }, deadlineMs);
  };
  return askedMs;
}

test('copying ahead rests when requests come to its source, and no longer when they end', () =>
  onChangeStage({ zones: ['a'], spares: 1 }, async (stage) => {
    const askedMs = await slowPages(stage, 100);
    const gapMs = (): number => (askedMs.at(-1) ?? 0) - (askedMs.at(-2) ?? 0);
    const kv = await stage.connect();
    await stage.begin(adding('n2'));
    await stage.until(() => askedMs.length > 2);
    for (let reads = 0; reads < 40; reads++) await kv.get('key 0').then(() => stage.sleep(50));
    expect(gapMs()).toBeGreaterThan(5 * PAGE_MS);
    await stage.sleep(2_500);
    expect(gapMs()).toBeLessThan(2 * PAGE_MS);
    expect(stage.list.next).toBeDefined();
  }));

/** Begins to add n2 to n1, and holds up the switch and every pass of copying after the first. */
async function afterFirstPass(stage: ChangeStage): Promise<void> {
  const { transfer } = stage.node('n2').reconfiguration;
  const copyAhead = transfer.copyAhead.bind(transfer);
  let isCopied = false;
  transfer.copyAhead = async (...args) => {
    isCopied ||= args[0].list.next !== undefined && (await copyAhead(...args)) === undefined;
    return args[0].list.next && { blocked: 'the scene holds it up' };
  };
  await stage.begin(adding('n2'));
  await stage.until(() => isCopied);
}

const heldBy = (stage: ChangeStage, id: string) => stage.machine(id).disk.holds(recordKey(KEY));

test('a joining node is sent what is written, so that the switch finds nothing left to copy', () =>
  onChangeStage({ zones: ['a'], spares: 1 }, async (stage) => {
    const kv = await stage.connect();
    await kv.put('key', 'before');
    await afterFirstPass(stage);
    await kv.put('key', 'after');
    await stage.sleep(10);
    expect(heldBy(stage, 'n2')).toEqual(heldBy(stage, 'n1'));
    expect(stage.serves('n2')).toBe(false);
  }));

test('a partition stays empty until its pages come', () =>
  onChangeStage({ zones: ['a'], spares: 1 }, async (stage) => {
    const kv = await stage.connect();
    await afterFirstPass(stage);
    await kv.put('key', 'after');
    await stage.sleep(10);
    expect(stage.has('n2')).toBe(false);
  }));

test('records for a joining node that does not answer leave most of its channel to requests', () =>
  onChangeStage({ zones: ['a'], spares: 1 }, async (stage) => {
    await afterFirstPass(stage);
    const { replica, reconfiguration } = stage.node('n1');
    const apply = vi.spyOn(reconfiguration['ports'].peerOf('n2') as Peer, 'apply');
    apply.mockReturnValue();
    const held: HeldKey = {
      key: KEY,
      storeKey: recordKey(KEY),
      keyHash: hash32(KEY),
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
