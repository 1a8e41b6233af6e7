// A consumer's delivery reads the checkpoint and the stream's last commit concurrently, and then
// writes the checkpoint without reading it again. These tests check that this saves requests, and
// that an outdated read repeats no event.
//
// Each append stores its events as one *commit*, under `stream/NAME/#at/POSITION`.
// `appendCommits(stream, 2)` makes one append of two events. `waitForLag` waits until a consumer
// has caught up. `startHeldClient` starts a client whose matching calls are held until `release`.

import { describe, expect, test, vi } from 'vitest';
import { connectionOf } from '../../../src/client/connect-through.js';
import { viewOf } from '../../../src/client/keys/view.js';
import { CommitLog } from '../../../src/client/patterns/streams/commit-log.js';
import { readRecord } from '../../../src/client/transactions/reads.js';
import type { ConsumedEvent, TransactionContext } from '../../../src/index.js';
import { startClient } from '../apps/sim-client.js';
import { appendCommits, startHeldClient, withThreeNodes, waitForLag } from './helpers.js';

const CHECKPOINT = 'stream/s/#consumer/c';

/** Appends each event to the key `model`, which so shows every event that was applied, in order. */
async function appendToModel({ event }: ConsumedEvent<unknown>, tx: TransactionContext<string>) {
  tx.put('model', `${(await tx.get('model')) ?? ''}${event as string}`);
}

test.each([
  // The first delivery also creates the checkpoint (put), and rereads the last commit (get).
  // Here, `commit` is a transaction's request. `handle` puts the checkpoint once for each event.
  { kind: 'apply', first: 'scan get put get commit', later: 'scan get commit' },
  { kind: 'handle', first: 'scan get put get put put', later: 'scan get put put' },
])('a delivery of two events to $kind reads the checkpoint once', ({ kind, first, later }) =>
  withThreeNodes(async (kv, sim) => {
    const requests: string[] = [];
    const client = await startClient(sim, 'c', (call, link) => {
      if (Buffer.from(call.key).includes('stream/s/#')) requests.push(call.kind);
      link.send(call);
    });
    for (const { link } of connectionOf(client.kv).map.nodes) {
      const fetchPage = link.fetchPage.bind(link);
      link.fetchPage = (request, signal) => {
        if (request.kind === 'scan') requests.push('scan');
        return fetchPage(request, signal);
      };
    }
    await using consumer = client.kv.streams('').consume('c', { [kind]: () => {} });
    await sim.sleep(5_000);
    for (const expected of [first, later]) {
      requests.length = 0;
      await appendCommits(kv.stream('s'), 2);
      await sim.sleep(500);
      expect(requests.toSorted()).toEqual(expected.split(' ').toSorted());
    }
    expect(await consumer.status()).toMatchObject({ lag: 0 });
  }),
);

test.each(['nothing', 'an earlier commit', 'a commit of a deleted stream'])(
  'no event is repeated if an outdated scan for the last commit finds %s',
  (found) =>
    withThreeNodes(async (kv, sim) => {
      const stream = kv.stream('s');
      const log = new CommitLog(viewOf(kv), 's');
      await stream.append(['x', 'y', 'z']);
      const ofDeletedStream = await log.get(0);
      await kv.deletePrefix('stream/s/#');
      await stream.append(['a']);
      const earlier = await log.get(0);
      await stream.append(['b']);
      const onError = vi.fn();
      await using consumer = stream.consume('c', { apply: appendToModel, onError });
      await sim.sleep(5_000);
      using findEnd = vi.spyOn(CommitLog.prototype, 'findEnd');
      const stale = {
        'an earlier commit': earlier,
        'a commit of a deleted stream': ofDeletedStream,
      }[found];
      findEnd.mockResolvedValueOnce(stale);
      // Write the commit directly, because an append would use up the mocked result.
      await kv.put('stream/s/#at/0000000000000002', '{"events":["c"]}');
      await sim.until(() => findEnd.mock.calls.length > 0);
      await waitForLag(sim, consumer);
      expect([await kv.get('model'), onError.mock.calls]).toEqual(['abc', []]);
    }),
);

test('apply has no effect if another instance has moved the checkpoint since it was read', () =>
  withThreeNodes(async (kv, sim) => {
    await kv.stream('s').append(['a']);
    // Holds the delivery after it has read the checkpoint, while it rereads the last commit.
    const slow = await startHeldClient(sim, ({ kind, key }) => {
      return kind === 'get' && Buffer.from(key).includes('#at/');
    });
    await using late = slow.kv.streams('').consume('c', { apply: appendToModel });
    await slow.untilHeld();
    await using other = kv.stream('s').consume('c', { apply: appendToModel });
    await waitForLag(sim, other);
    slow.release();
    await kv.stream('s').append(['b']);
    await sim.sleep(1_000);
    await waitForLag(sim, late);
    expect(await kv.get('model')).toBe('ab');
  }));

describe('handle', () => {
  test('is not repeated if its checkpoint was only rewritten meanwhile', () =>
    withThreeNodes(async (kv, sim) => {
      await appendCommits(kv.stream('s'), 2);
      const handle = vi.fn(async () => kv.put(CHECKPOINT, (await kv.get(CHECKPOINT)) as string));
      await using consumer = kv.stream('s').consume('c', { handle });
      await waitForLag(sim, consumer);
      expect(handle).toHaveBeenCalledTimes(2);
    }));

  test('does not fill the deduplication table of its checkpoint', () =>
    withThreeNodes(async (kv, sim) => {
      await appendCommits(kv.stream('s'), 60);
      await using consumer = kv.stream('s').consume('c', { handle() {} });
      await waitForLag(sim, consumer);
      const { connection, linearizablePlan } = viewOf(kv);
      const record = await readRecord(connection, Buffer.from(CHECKPOINT), linearizablePlan);
      // The size in bytes. An entry for each of the 60 checkpoint writes would take more.
      expect(record?.dedupTable?.length).toBeLessThan(200);
    }));
});
