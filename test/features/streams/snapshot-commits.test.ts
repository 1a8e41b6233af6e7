// The commits of `saveSnapshot`. Concurrent saves share one, and a save starts over if the stream's
// trim point has changed or its commit was lost.

import { expect, test } from 'vitest';
import { buildFailureResponse } from '../../../src/coordinator/responses.js';
import { upTo } from '../../support/shared-store.js';
import { startClient } from '../apps/sim-client.js';
import {
  appendCommits,
  jumpToHour,
  purge,
  startHeldClient,
  withThreeNodes,
  writesKey,
} from './helpers.js';

test('saves that wait for the same stream share one commit, however many they are', () =>
  withThreeNodes(async (kv, sim) => {
    await appendCommits(kv.stream('s'), 200);
    const commits = new Set<Uint8Array>();
    let isHeld = true;
    const slow = await startClient(sim, 'saver', (call, link) => {
      if (!writesKey(call, '#snapshot')) return link.send(call);
      commits.add(call.record);
      void sim.until(() => !isHeld).then(() => link.send(call));
    });
    const save = (length: number) => slow.kv.stream('s').saveSnapshot({ state: length, length });
    const first = save(0);
    await sim.until(() => commits.size > 0);
    const others = upTo(200).map((n) => save(n + 1));
    // In virtual time, this lets all of them finish their reads.
    await sim.sleep(500);
    isHeld = false;
    await Promise.all([first, ...others]);
    expect(commits.size).toBe(2);
    expect(await kv.stream('s').loadSnapshot()).toEqual({ state: 200, length: 200 });
  }));

test('the snapshot of a deleted stream is not saved for the stream that follows its purge', () =>
  withThreeNodes(async (kv, sim) => {
    const stream = kv.stream<number, string>('s');
    await appendCommits(stream, 3);
    await stream.delete();
    const length = await stream.length();
    await jumpToHour(sim, 3);
    const slow = await startHeldClient(sim, (call) => writesKey(call, '#snapshot'));
    const saving = slow.kv.stream('s').saveSnapshot({ state: 'old', length });
    await slow.untilHeld();
    await purge(kv);
    await appendCommits(stream, length + 1);
    slow.release();
    await expect(saving).rejects.toThrow(/created again/);
    expect(await stream.loadSnapshot()).toBeUndefined();
  }));

test('a save whose commit was lost on its way is repeated', () =>
  withThreeNodes(async (kv, sim) => {
    await appendCommits(kv.stream('s'), 3);
    let lost: Uint8Array | undefined;
    const client = await startClient(sim, 'saver', (call, link) => {
      if (writesKey(call, '#snapshot')) lost ??= call.record;
      if (call.record !== lost) link.send(call);
      else call.onResponse(buildFailureResponse('INTERNAL', 'unknown', 'the connection broke'));
    });
    await client.kv.stream('s').saveSnapshot({ state: 'saved', length: 3 });
    expect(lost).toBeDefined();
    expect(await kv.stream('s').loadSnapshot()).toEqual({ state: 'saved', length: 3 });
  }));

test('a save that a trim overtakes every time ends at its timeout', () =>
  withThreeNodes(async (kv, sim) => {
    const stream = kv.stream<number, string>('s');
    await appendCommits(stream, 1_000);
    let trims = 0;
    const client = await startClient(sim, 'saver', (call, link) => {
      if (!writesKey(call, '#snapshot')) link.send(call);
      else void stream.trim({ before: ++trims }).then(() => link.send(call));
    });
    const startMs = sim.wallMs;
    await expect(
      client.kv.with({ timeoutMs: 1_000 }).stream('s').saveSnapshot({ state: 1, length: 1_000 }),
    ).rejects.toMatchObject({ outcome: 'none' });
    expect(trims).toBeGreaterThan(1);
    expect(sim.wallMs - startMs).toBeLessThan(2_000);
    expect(await stream.loadSnapshot()).toBeUndefined();
  }));
