// What anti-entropy does with the result of a comparison: totals, log lines, and the next peer. A
// comparison ends as `complete`, `busy` (the peer is comparing with another node), `late` (its
// deadline passed), `stopped` or `failed`. A `reason` on a complete one means that it skipped
// unreadable data.

import { describe, expect, test, vi } from 'vitest';
import { emptyPartitionSet } from '../../../src/core/cluster/partition-set.js';
import { DEFAULT_TIMING } from '../../../src/core/maintenance-timing.js';
import type { Peer } from '../../../src/io/messages/peer.js';
import { AntiEntropy } from '../../../src/maintenance/anti-entropy/anti-entropy.js';
import { HintCatchUpTracker } from '../../../src/maintenance/anti-entropy/hint-catch-up-tracker.js';
import { ExchangeQueue } from '../../../src/maintenance/anti-entropy/exchange-queue.js';
import type { ExchangeResult } from '../../../src/maintenance/anti-entropy/exchange.js';
import type { ChangeBuffer } from '../../../src/replica/commit/change-buffer.js';
import { recordLog } from '../../support/recorded-log.js';
import { seededRandom } from '../../support/seeded-random.js';
import { createVirtualTime } from '../../support/virtual-time.js';
import { ALL_PARTITIONS } from './three-replicas.js';

const EQUAL: ExchangeResult = {
  end: 'complete',
  reason: undefined,
  partitionsLeft: 0,
  differences: [],
  durationMs: 4,
  requests: 1,
  bytesSent: 10,
  bytesReceived: 20,
  recordBytes: 0,
};

/**
 * Anti-entropy whose exchanges return scripted results. The peer n9 shares no partition.
 * `repair(result)` runs an operator's repair, whose first exchange returns `result`.
 */
function createScripted(ids = ['n2', 'n9']) {
  const time = createVirtualTime(0);
  const { clock, timers } = time;
  const peers = ids.map((nodeId) => ({ nodeId, connected: true }) as Peer);
  const exchangeQueue = new ExchangeQueue({
    keyGroups: false,
    clock,
    timers,
    self: {} as Peer,
    placementVersion: () => 1,
    markBusy: () => () => {},
  });
  const exchange = vi.spyOn(exchangeQueue, 'exchange').mockResolvedValue(EQUAL);
  const changes = {
    watchedEpoch: undefined as object | undefined,
    recordComparison: vi.fn<() => void>(),
  };
  const log = recordLog();
  const antiEntropy = new AntiEntropy({
    exchangeQueue,
    clock,
    timers,
    log,
    changes: changes as unknown as ChangeBuffer,
    peers: () => peers,
    sharedWith: (id) => (id === 'n9' ? emptyPartitionSet() : ALL_PARTITIONS),
    timing: { ...DEFAULT_TIMING, antiEntropyMs: 1_000 },
    random: { ...seededRandom(1), fraction: () => 0.5 },
    serving: () => true,
    busy: () => false,
    isCatchingUp: () => false,
  });
  const repair = (result: Partial<ExchangeResult>) => {
    exchange.mockResolvedValueOnce({ ...EQUAL, ...result });
    return antiEntropy.repair(Infinity);
  };
  const listCompared = () => exchange.mock.calls.map(([{ nodeId }]) => nodeId).join(' ');
  return { time, exchangeQueue, exchange, changes, log, antiEntropy, repair, listCompared };
}

describe('the result of a comparison', () => {
  test('is added to the totals, and logged only if records were copied', async () => {
    const { antiEntropy, repair, log } = createScripted();
    const found = {
      partition: 0,
      differing: 3,
      pulled: 1,
      pushed: 2,
      rejected: 0,
      corrupt: 0,
      notPushed: 0,
      belowHorizon: 0,
    };
    await repair({});
    await repair({ differences: [found, found], recordBytes: 7 });
    expect(antiEntropy.totals).toEqual({
      rounds: 2,
      pulled: 2,
      pushed: 4,
      bytesSent: 20,
      bytesReceived: 40,
      bytesRepaired: 7,
    });
    expect(antiEntropy.peers).toMatchObject([
      { differing: 6, bytes: 30 },
      { endedWallMs: undefined },
    ]);
    expect(log.lines).toEqual(['repair.done: repaired: 6 keys differed from n2']);
  });

  test('lowers the count of differing partitions only if it is complete', async () => {
    const { antiEntropy, repair, log } = createScripted();
    await repair({ partitionsLeft: 5, reason: 'bad disk' });
    await repair({ partitionsLeft: 2, end: 'late', reason: 'slow' });
    expect([antiEntropy.peers[0]?.partitionsDiffering, antiEntropy.totals.rounds]).toEqual([5, 1]);
    await repair({ partitionsLeft: 1 });
    expect(antiEntropy.peers[0]?.partitionsDiffering).toBe(1);
    expect(log.lines).toEqual(['repair.incomplete: comparing with n2 skipped some data: bad disk']);
  });

  test.each(['busy', 'stopped'] as const)(
    '"%s" restores the status that the peer had before the comparison',
    async (end) => {
      const { antiEntropy, exchange, time } = createScripted();
      const before = antiEntropy.peers;
      exchange.mockImplementation(async (_peer, _partitions, { onProgress }) => {
        onProgress?.({ partitions: 5, done: 2, copied: 0, bytes: 0 });
        return { ...EQUAL, end };
      });
      void antiEntropy.repair(Infinity);
      // While the comparison runs, the status shows its progress: 5 partitions, less 2 that are
      // done.
      expect(antiEntropy.peers[0]?.partitionsDiffering).toBe(3);
      await time.runReady();
      expect(antiEntropy.peers).toEqual(before);
    },
  );

  test('is passed on to watches only if full digests were compared and no difference remains', async () => {
    const { repair, changes, exchange } = createScripted();
    await repair({});
    // A watch starts. From now on, comparisons use full digests (`exact`).
    changes.watchedEpoch = {};
    await repair({ partitionsLeft: 1 });
    await repair({ reason: 'bad disk' });
    expect(changes.recordComparison).not.toHaveBeenCalled();
    await repair({});
    expect(changes.recordComparison).toHaveBeenCalledOnce();
    expect(exchange.mock.calls.map((call) => call[2].exact)).toEqual([undefined, true, true, true]);
  });
});

describe('the order of comparisons', () => {
  test('follows the ids, alternating with peers that have just connected', async () => {
    const { antiEntropy, time, exchange, listCompared } = createScripted([
      'n3',
      'n9',
      'n2',
      'n5',
      'n4',
    ]);
    antiEntropy.start();
    for (const id of ['n9', 'n5', 'n4']) antiEntropy.onConnected(id);
    await time.advance(1_000);
    // n5 and n4 have just connected. The regular order is n2, n3, n4, n5.
    expect(listCompared()).toBe('n5 n2 n4');
    await time.until(() => exchange.mock.calls.length === 7, 10_000);
    expect(listCompared()).toBe('n5 n2 n4 n3 n4 n5 n2');
  });

  test.each([
    ['busy', 'n2 n2'],
    ['late', 'n2 n2'],
    ['failed', 'n2'],
  ] as const)(
    'after the result "%s", continues as "%s", retrying only a busy or timed-out peer',
    async (end, compared) => {
      const { antiEntropy, time, exchange, listCompared } = createScripted(['n2', 'n3']);
      exchange.mockResolvedValueOnce({ ...EQUAL, end });
      antiEntropy.start();
      // The first comparison starts after 1,000 ms, and a retry follows within another 180 ms.
      await time.advance(1_170);
      expect(listCompared()).toBe('n2');
      await time.advance(10);
      expect(listCompared()).toBe(compared);
    },
  );
});

test('a queued comparison starts with an aborted signal if its caller or the node has stopped', async () => {
  const { exchangeQueue } = createScripted();
  const isAborted = (caller?: AbortSignal) =>
    exchangeQueue.enqueue(async (_, signal) => signal.aborted, caller);
  expect([await isAborted(), await isAborted(AbortSignal.abort())]).toEqual([false, true]);
  await exchangeQueue.stop();
  expect(await isAborted()).toBe(true);
});

test('a node stops counting as catching up after two seconds without progress, until its hints are gone', async () => {
  const time = createVirtualTime();
  let pendingHints = 5;
  const catchUp = new HintCatchUpTracker(time.clock, () => pendingHints);
  catchUp.isCatchingUp('n2');
  await time.advance(2_000);
  // Still 5 hints, so no progress. Then none. Then new hints, which start a new catch-up.
  const states = [5, 0, 9].map((count) => ((pendingHints = count), catchUp.isCatchingUp('n2')));
  expect(states).toEqual([false, false, true]);
});
