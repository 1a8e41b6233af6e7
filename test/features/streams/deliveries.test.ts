import { describe, expect, test, vi } from 'vitest';
import { connectionOf } from '../../../src/client/connect-through.js';
import { viewOf } from '../../../src/client/keys/view.js';
import { CommitLog } from '../../../src/client/patterns/streams/commit-log.js';
import { readRecord } from '../../../src/client/transactions/multi-key.js';
import type { ConsumedEvent, TransactionContext } from '../../../src/index.js';
import { startClient } from '../apps/sim-client.js';
import { fill, holding, scene, untilLag } from './helpers.js';

const CHECKPOINT = 'stream/s/#consumer/c';

async function apply({ event }: ConsumedEvent<unknown>, tx: TransactionContext<string>) {
  tx.put('model', `${(await tx.get('model')) ?? ''}${event as string}`);
}

test.each([
  ['apply', 'scan get put get commit', 'scan get commit'],
  ['handle', 'scan get put get put put', 'scan get put put'],
])('a turn of %s reads its checkpoint once', (kind, first, later) =>
  scene(async (kv, sim) => {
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
      await fill(kv.stream('s'), 2);
      await sim.sleep(500);
      expect(requests.toSorted()).toEqual(expected.split(' ').toSorted());
    }
    expect(await consumer.status()).toMatchObject({ lag: 0 });
  })(),
);

test.each(['nothing', 'an earlier commit', 'an earlier life'])(
  'a scan that was answered before the checkpoint, and found %s, repeats no event',
  (found) =>
    scene(async (kv, sim) => {
      const stream = kv.stream('s');
      const log = new CommitLog(viewOf(kv), 's');
      await stream.append(['x', 'y', 'z']);
      const ofEarlierLife = await log.get(0);
      await stream.delete();
      await stream.append(['a']);
      const earlier = await log.get(0);
      await stream.append(['b']);
      const onError = vi.fn();
      await using consumer = stream.consume('c', { apply, onError });
      await sim.sleep(5_000);
      using findLast = vi.spyOn(CommitLog.prototype, 'findLast');
      const stale = { 'an earlier commit': earlier, 'an earlier life': ofEarlierLife }[found];
      findLast.mockResolvedValueOnce(stale);
      // An append would take the mocked result itself.
      await kv.put('stream/s/#at/0000000000000002', '{"events":["c"]}');
      await sim.until(() => findLast.mock.calls.length > 0);
      await untilLag(sim, consumer);
      expect([await kv.get('model'), onError.mock.calls]).toEqual(['abc', []]);
    })(),
);

test(
  'apply has no effect if the checkpoint has moved since its turn read it',
  scene(async (kv, sim) => {
    await kv.stream('s').append(['a']);
    const slow = await holding(sim, ({ kind, key }) => {
      return kind === 'get' && Buffer.from(key).includes('#at/');
    });
    await using late = slow.kv.streams('').consume('c', { apply });
    await slow.untilHeld();
    await using other = kv.stream('s').consume('c', { apply });
    await untilLag(sim, other);
    slow.release();
    await kv.stream('s').append(['b']);
    await sim.sleep(1_000);
    await untilLag(sim, late);
    expect(await kv.get('model')).toBe('ab');
  }),
);

describe('handle', () => {
  test(
    'is not repeated if its checkpoint was only rewritten meanwhile',
    scene(async (kv, sim) => {
      await fill(kv.stream('s'), 2);
      const handle = vi.fn(async () => kv.put(CHECKPOINT, (await kv.get(CHECKPOINT)) as string));
      await using consumer = kv.stream('s').consume('c', { handle });
      await untilLag(sim, consumer);
      expect(handle).toHaveBeenCalledTimes(2);
    }),
  );

  test(
    'does not fill the deduplication table of its checkpoint',
    scene(async (kv, sim) => {
      await fill(kv.stream('s'), 60);
      await using consumer = kv.stream('s').consume('c', { handle() {} });
      await untilLag(sim, consumer);
      const { connection, linearizablePlan } = viewOf(kv);
      const record = await readRecord(connection, Buffer.from(CHECKPOINT), linearizablePlan);
      expect(record?.dedupTable?.length).toBeLessThan(200);
    }),
  );
});
