// Tests the node's side of a watch, without the SDK. Each of `RULES` has a scenario in which the
// rule must hold, and a planted defect with which the same scenario must fail.
//
// A feeder reads the keys that its change buffer lists. Because it may have missed a write, it
// advances the resolved timestamp only after an anti-entropy comparison with other replicas.
// `sim.store(ids, key, value)` writes directly to the named replicas only, and `undefined` as the
// value stores a tombstone. The error `STALE` means that the node cannot continue from the watch's
// position, so the watch must start over.

import { afterEach, describe, expect, test } from 'vitest';
import { Feeder } from '../../../src/coordinator/watch/feeder.js';
import { KeyReads } from '../../../src/coordinator/watch/key-reads.js';
import { allPartitions } from '../../../src/core/cluster/partition-set.js';
import { KvError } from '../../../src/core/errors.js';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { decodeRecord } from '../../../src/core/records/record.js';
import { ComparisonHistory } from '../../../src/core/watch/comparison-history.js';
import { Epoch } from '../../../src/core/watch/epoch.js';
import {
  decodeResumeToken,
  encodeResumeToken,
  type WatchCursor,
} from '../../../src/core/watch/resume-token.js';
import type { GroupUpdate, NodeWatch } from '../../../src/io/messages/link.js';
import { ExchangeQueue } from '../../../src/maintenance/anti-entropy/exchange-queue.js';
import { ChangeBuffer } from '../../../src/replica/commit/change-buffer.js';
import { KnownRecords } from '../../../src/replica/commit/known-records.js';
import { recordKey } from '../../../src/replica/store/layout.js';
import { NO_BYTES, withSimCluster, type SimCluster } from '../../sim/world/sim-cluster.js';
import { letDefectPassAssertions } from '../../support/assertions.js';

const HOUR_MS = 3_600_000;
const ALL = ['n1', 'n2', 'n3'];
/** Replicas are compared only when a test says so, or to move the tombstone GC horizon. */
const TIMING = { antiEntropyMs: 1e9, horizonEveryMs: 500, horizonLagMs: 1_500 };

/** A minimal watch of all keys. Each poll goes to the node that the test names. */
class RawWatch {
  values: Record<string, string> = {};
  resolvedMs = 0;
  #token: Uint8Array = NO_BYTES;

  constructor(private readonly sim: SimCluster) {}

  /**
   * Fetches and applies the next page from node `id`. Returns the error code, if the poll fails.
   */
  async poll(id: string, more: Partial<NodeWatch> = {}): Promise<string | undefined> {
    const watch = { kind: 'watch', fromNow: false, waitMs: 0, partitions: NO_BYTES } as const;
    const range = { gte: NO_BYTES, lt: NO_BYTES, reverse: false, limit: 1_000, keysOnly: false };
    const call = { level: 'QUORUM', zone: '', timeoutMs: 0, traceparent: NO_BYTES } as const;
    const request = { ...range, ...call, token: this.#token, ...watch, ...more };
    const page = await this.sim
      .node(id)
      .coordinator.page(request, this.sim.deadlineOn(id, 5_000 + request.waitMs));
    if (page.kind === 'failure') {
      if (page.code === 'STALE') this.#token = NO_BYTES;
      return page.code;
    }
    if (page.reset === true) this.values = {};
    for (const { key, record } of page.entries) {
      this.values[Buffer.from(key).toString()] = Buffer.from(
        decodeRecord(record)?.value ?? [],
      ).toString();
    }
    this.#token = page.token;
    this.resolvedMs = page.resolvedMs ?? 0;
    return undefined;
  }
}

/** Runs `scene` on three nodes, with a watch that has fetched its first page from n1. */
function withWatchOnN1<T>(scene: (sim: SimCluster, watcher: RawWatch) => Promise<T>): Promise<T> {
  return withSimCluster(3, TIMING, async (sim) => {
    const watcher = new RawWatch(sim);
    expect(await watcher.poll('n1')).toBeUndefined();
    return scene(sim, watcher);
  });
}

/** Runs anti-entropy on n1, which lets its watches advance their resolved timestamps. */
function compareReplicas(sim: SimCluster, withinMs = 5_000): Promise<unknown> {
  return sim.node('n1').maintenance.antiEntropy.repair(sim.deadlineOn('n1', withinMs));
}

const undo: (() => void)[] = [];
afterEach(() => {
  for (const restore of undo.splice(0)) restore();
});

/** Replaces a method of a class until the test ends. */
function replaceMethod<T, K extends keyof T>(
  { prototype }: { prototype: T },
  name: K,
  replacement: (original: T[K], self: T) => T[K],
): void {
  type Method = (...args: unknown[]) => unknown;
  const original = prototype[name];
  undo.push(() => void (prototype[name] = original));
  prototype[name] = function (this: T, ...args: unknown[]) {
    return (replacement((original as Method).bind(this) as T[K], this) as Method)(...args);
  } as T[K];
}

interface Rule {
  readonly rule: string;
  readonly defect: string;
  /** Resolves with whether the watcher got what it was promised. */
  readonly scene: (sim: SimCluster, watcher: RawWatch) => Promise<boolean>;
  readonly plantDefect: (sim: SimCluster) => void;
}

/**
 * A scenario in which n1 misses an acknowledged write, and `act` runs. It succeeds if the watch on
 * n1 then has the write, or a resolved timestamp from before the write.
 */
function missedWrite(act: (sim: SimCluster) => Promise<unknown>): Rule['scene'] {
  return async (sim, watcher) => {
    await sim.store(['n2', 'n3'], 'a', 'new');
    const acknowledgedMs = sim.wallMs;
    await sim.sleep(100);
    await act(sim);
    await watcher.poll('n1');
    return watcher.resolvedMs < acknowledgedMs || watcher.values['a'] === 'new';
  };
}

/**
 * A scenario that succeeds if, after `act` has written `a`, node `id` delivers it within three
 * pages.
 */
function delivered(
  id: string,
  act: (sim: SimCluster, watcher: RawWatch) => Promise<unknown>,
): Rule['scene'] {
  return async (sim, watcher) => {
    await act(sim, watcher);
    for (let page = 0; page < 3; page++) await watcher.poll(id);
    return watcher.values['a'] === 'new';
  };
}

/** The watch gets only the first of two changes from n1, and then continues on n2. */
const deliveredAfterFailover = delivered('n2', async (sim, watcher) => {
  await compareReplicas(sim);
  await sim.store(ALL, 'b', 'first');
  await sim.store(ALL, 'a', 'new');
  await compareReplicas(sim);
  await watcher.poll('n1', { limit: 1 });
  expect(await watcher.poll('n2')).toBeUndefined();
});

const RULES: readonly Rule[] = [
  {
    rule: 'a comparison of only some partitions does not advance the resolved timestamp',
    defect: 'comparisons for the horizon count',
    scene: missedWrite(async (sim) => {
      // These tombstones make tombstone GC compare their partitions, but no others.
      for (let i = 0; i < 8; i++) await sim.store(ALL, `deleted/${i}`, undefined);
      await sim.sleep(6_000);
    }),
    plantDefect: (sim) =>
      replaceMethod(ExchangeQueue, 'exchange', (original) => async (peer, ...rest) => {
        const { changes } = sim.node('n1').replica;
        const beganMs = sim.deadlineOn('n1', 0);
        const result = await original(peer, ...rest);
        await changes.recordComparison(changes.epoch as Epoch, peer.nodeId, beganMs, undefined);
        return result;
      }),
  },
  {
    rule: 'a buffer position is not used after its epoch has ended',
    defect: 'a page mixes two epochs',
    scene: delivered('n1', async (sim, watcher) => {
      await sim.store(ALL, 'b', 'first');
      await watcher.poll('n1');
      // A failed disk write ends the epoch. Then wait until a new epoch has begun.
      const { disk } = sim.machine('n1');
      disk.failureChance = 1;
      await sim.store(['n1'], 'b', 'perhaps');
      disk.failureChance = 0;
      await sim.until(() => sim.node('n1').replica.changes.keepRecording() !== undefined);
      await sim.store(ALL, 'a', 'new');
    }),
    plantDefect: (sim) =>
      replaceMethod(Feeder, 'page', (original) => (request, ...rest) => {
        if (request.kind !== 'watch') return original(request, ...rest);
        const { clusterId, replica } = sim.node('n1');
        const scope = { ...request, clusterId };
        const cursor = decodeResumeToken(scope, request.token) as WatchCursor;
        for (const at of cursor.positions.values())
          Object.assign(at, { epoch: replica.changes.epoch?.id });
        return original({ ...request, token: encodeResumeToken(scope, cursor) }, ...rest);
      }),
  },
  {
    rule: 'a comparison that a busy peer declined does not advance the resolved timestamp',
    defect: 'declined comparisons count',
    scene: missedWrite((sim) => {
      // A node that runs a comparison of its own declines others as busy.
      for (const id of ['n2', 'n3']) sim.node(id).replica.treeRpcs.beginOwnComparison();
      return compareReplicas(sim, /* withinMs */ 200);
    }),
    plantDefect: () =>
      replaceMethod(ExchangeQueue, 'exchange', (original) => async (...call) => {
        const result = await original(...call);
        return result.end === 'busy' ? { ...result, end: 'complete', reason: undefined } : result;
      }),
  },
  {
    rule: 'a resume token has only positions that its page has reached',
    defect: 'the positions of other replicas are reported too early',
    scene: deliveredAfterFailover,
    plantDefect: () =>
      replaceMethod(
        ComparisonHistory,
        'findResumePosition',
        (original) => (id) => original(id, Infinity),
      ),
  },
  {
    rule: 'the next node continues from the token',
    defect: 'the next node continues from now',
    scene: deliveredAfterFailover,
    plantDefect: (sim) =>
      replaceMethod(
        Feeder,
        'page',
        (original, self) =>
          (request, ...rest) =>
            self === sim.node('n1').coordinator.feeder || request.kind !== 'watch'
              ? original(request, ...rest)
              : original({ ...request, token: NO_BYTES, fromNow: true }, ...rest),
      ),
  },
  {
    rule: 'a delivered write survives the loss of the only replica that had it',
    defect: 'changed keys are read at ONE',
    scene: delivered('n2', async (sim, watcher) => {
      await compareReplicas(sim);
      await sim.store(ALL, 'a', 'old');
      await sim.store(['n1'], 'a', 'new');
      await watcher.poll('n1');
      expect(watcher.values).toEqual({ a: 'new' });
      sim.machine('n1').crash(/* powerLoss */ true);
    }),
    plantDefect: () =>
      replaceMethod(
        KeyReads,
        'readNewest',
        (original) =>
          (request, ...rest) =>
            original({ ...request, level: 'ONE' }, ...rest),
      ),
  },
  {
    rule: 'a page ends before a key that cannot be read',
    defect: 'an unreadable key is skipped',
    scene: delivered('n1', async (sim, watcher) => {
      await sim.store(ALL, 'b', 'first');
      await sim.store(['n1'], 'a', 'new');
      // Only n1 has `a`. A QUORUM read must first repair it on a second replica, whose disk is
      // full.
      for (const id of ['n2', 'n3']) sim.machine(id).disk.full = true;
      await watcher.poll('n1');
      expect(watcher.values).toEqual({ b: 'first' });
      for (const id of ['n2', 'n3']) sim.machine(id).disk.full = false;
      await sim.sleep(3_000);
    }),
    plantDefect() {
      let first: ReturnType<KeyReads['readNewest']> | undefined;
      replaceMethod(KeyReads, 'readNewest', (original) => async (...call) => {
        const response = original(...call);
        first ??= response;
        return (await response) instanceof KvError ? first : response;
      });
    },
  },
  {
    rule: 'a write that arrives as the repair of a damaged record is delivered',
    defect: 'repairs bypass the change buffer',
    scene: delivered('n1', async (sim, watcher) => {
      const key = Buffer.from('a');
      await sim.store(ALL, 'a', 'old');
      await watcher.poll('n1');
      sim.machine('n1').disk.flipBit((storeKey) => recordKey(key).equals(storeKey));
      const record = await sim.store(['n2', 'n3'], 'a', 'new');
      await sim.node('n1').replica.sweeper.repair(key, hashKey(key, /* keyGroups */ false), record);
    }),
    plantDefect: () => replaceMethod(ChangeBuffer, 'onRepaired', () => () => {}),
  },
  {
    rule: 'a write is delivered even if its disk sync is slow',
    defect: 'a change enters the buffer before its sync',
    scene: delivered('n1', async (sim, watcher) => {
      // Only the sync is slow, so that a read overtakes it.
      Object.assign(sim.world.shape.disk, { syncMs: 300 });
      await Promise.all([watcher.poll('n1', { waitMs: 2_000 }), sim.store(ALL, 'a', 'new')]);
    }),
    plantDefect() {
      let isEarly = false;
      replaceMethod(
        ChangeBuffer,
        'onWritten',
        (original) => (winners) => original(isEarly ? winners : []),
      );
      replaceMethod(KnownRecords, 'beforeCommit', (original, self) => (group, winners) => {
        original(group, winners);
        isEarly = true;
        self.changeBuffer?.onWritten(winners);
        isEarly = false;
      });
    },
  },
  {
    rule: 'a watch resets if the change buffer has overwritten its position',
    defect: 'overwritten entries go unnoticed',
    scene: delivered('n1', async (sim) => {
      await sim.store(ALL, 'a', 'new');
      // Enough changes to fill the simulation's small change buffer.
      for (let i = 0; i < 300; i++) await sim.store(['n1'], 'b', 'more');
    }),
    plantDefect: () => replaceMethod(Epoch, 'hasEntriesFrom', () => () => true),
  },
];

describe.each(RULES)('the rules of a feeder:', ({ rule, defect, scene, plantDefect }) => {
  test(rule, async () => {
    expect(await withWatchOnN1(scene)).toBe(true);
  });

  test(`with the planted defect that ${defect}, the scenario fails`, async () => {
    // Turn off the product's own assertions, so that the scenario must detect the defect.
    letDefectPassAssertions();
    const isKept = await withWatchOnN1((sim, watcher) => {
      plantDefect(sim);
      return scene(sim, watcher);
    });
    expect(isKept).toBe(false);
  });
});

describe('a feeder', () => {
  test('reads a changed key once for all waiting polls, and does not count those polls as in flight', () =>
    withWatchOnN1(async (sim) => {
      const watchers = Array.from({ length: 50 }, () => new RawWatch(sim));
      for (const watcher of watchers) await watcher.poll('n1', { fromNow: true });
      let reads = 0;
      // This method runs once for each read, so it serves as a counter.
      replaceMethod(KeyReads, 'rejectUnsafeStale', (original) => (response) => {
        reads++;
        return original(response);
      });
      const pages = watchers.map((watcher) => watcher.poll('n1', { waitMs: 900 }));
      expect(sim.node('n1').coordinator.counters.inFlight).toBe(0);
      await Promise.all([sim.store(ALL, 'a', 'new'), ...pages]);
      for (const { values } of watchers) expect(values).toEqual({ a: 'new' });
      expect(reads).toBe(1);
    }));

  test('accepts at most 10,000 polls, and responds to them at once when it stops', () =>
    withWatchOnN1(async (sim, watcher) => {
      const waiting = Array.from({ length: 10_000 }, () => watcher.poll('n1', { waitMs: 30_000 }));
      expect(await watcher.poll('n1')).toBe('OVERLOADED');
      const { wallMs } = sim;
      await sim.node('n1').coordinator.drain(5_000);
      expect(new Set(await Promise.all(waiting))).toEqual(new Set(['UNAVAILABLE']));
      expect(sim.wallMs - wallMs).toBeLessThan(10);
    }));

  test('lets watches that start together take turns, so that replicas reject no scan', () =>
    withWatchOnN1(async (sim) => {
      const pages = Array.from({ length: 300 }, () => new RawWatch(sim).poll('n1'));
      // No poll returns an error code.
      expect(new Set(await Promise.all(pages))).toEqual(new Set([undefined]));
    }));

  test('that loses its majority fails a long poll within 3 s', () =>
    withWatchOnN1(async (sim, watcher) => {
      const waiting = watcher.poll('n1', { waitMs: 30_000 });
      for (const id of ['n2', 'n3']) sim.machine(id).crash(/* powerLoss */ false);
      const { wallMs } = sim;
      expect(await waiting).toBe('NO_QUORUM');
      expect(sim.wallMs - wallMs).toBeLessThan(3_000);
    }));

  test('does not deliver reserved keys', () =>
    withWatchOnN1(async (sim, watcher) => {
      // Only keys that begin with `\xffquorate/` are reserved.
      await sim.store(ALL, '\xffquorate/probe/n1', 'hidden');
      await sim.store(ALL, '\xffother', 'shown');
      await watcher.poll('n1');
      expect(Object.values(watcher.values)).toEqual(['shown']);
    }));

  test('rejects invalid requests, and resume tokens of other key ranges', () =>
    withWatchOnN1(async (_, watcher) => {
      for (const invalid of [
        { waitMs: 30_001 },
        { level: 'ALL' },
        { reverse: true },
        // A set of partitions is a bitmap of 32 bytes. The first is too short, the second empty.
        { partitions: new Uint8Array(3) },
        { partitions: new Uint8Array(32) },
        { gte: Buffer.from('other') },
        { token: Buffer.from('no token of any watch') },
      ] as const) {
        expect(await watcher.poll('n1', invalid)).toBe('INVALID_ARGUMENT');
      }
    }));

  test('that lacks some partitions rejects a poll for all keys, with a retryable error if the poll lists the partitions', () =>
    withSimCluster(4, {}, async (sim) => {
      const watcher = new RawWatch(sim);
      expect(await watcher.poll('n1')).toBe('INVALID_ARGUMENT');
      expect(await watcher.poll('n1', { partitions: allPartitions() })).toBe('UNAVAILABLE');
    }));

  test('continues a watch group only for the same role, in sequence, and while the group is polled', () =>
    withWatchOnN1(async (sim) => {
      const { coordinator, replica } = sim.node('n1');
      // The caller's role, which the feeder compares by identity.
      const owner = {};
      const all = { gte: NO_BYTES, lt: NO_BYTES };
      // Returns the number of entries and the ids of the refused ranges, or an error code.
      // `forbidden` lists the ranges that the access check has rejected.
      const poll = async (update: Partial<GroupUpdate>, role = owner, forbidden: number[] = []) => {
        const group = {
          id: 'g',
          sequence: 1,
          position: 0,
          added: [],
          removed: [],
          interrupt: false,
          ...update,
        };
        const call = { level: 'QUORUM', zone: '', timeoutMs: 0, traceparent: NO_BYTES } as const;
        const range = { ...all, reverse: false, limit: 9, keysOnly: false, token: NO_BYTES };
        const request = { kind: 'group-poll', ...call, ...range, waitMs: 0, group, role } as const;
        const page = await coordinator.page({ ...request, forbidden }, sim.deadlineOn('n1'));
        return page.kind === 'page' ? [page.entries.length, page.group?.refused] : page.code;
      };
      const epoch = replica.changes.epoch?.id ?? '';
      const range = { ...all, id: 0, partitions: allPartitions(), epoch, position: 0 };
      // The ranges 1 and 2 must be refused: their epoch or position does not exist.
      const added = [range, { ...range, id: 1, epoch: 'other' }, { ...range, id: 2, position: 99 }];
      await sim.store(ALL, 'a', 'before the range joins');
      // A repeated poll gets the same result.
      expect([await poll({ added }), await poll({ added })]).toEqual([
        [1, [1, 2]],
        [1, [1, 2]],
      ]);
      expect(await poll({ added: [{ ...range, partitions: NO_BYTES }] })).toBe('INVALID_ARGUMENT');
      expect(await poll({ sequence: 2 }, /* another role */ {})).toBe('STALE');
      // This poll skips the sequence number 2.
      expect(await poll({ sequence: 3 })).toBe('STALE');
      expect(await poll({ sequence: 2, removed: [0] })).toEqual([0, []]);
      expect(await poll({ sequence: 2 }, owner, [7])).toEqual([0, [7]]);
      // A feeder drops a group that has not been polled for 10 s.
      await sim.sleep(11_000);
      expect(await poll({ sequence: 3 })).toBe('STALE');
    }));

  test('stops recording changes an hour after the last poll', () =>
    withWatchOnN1(async (sim) => {
      const { clock } = sim.machine('n1');
      const monotonicMs = clock.monotonicMs.bind(clock);
      clock.monotonicMs = () => monotonicMs() + HOUR_MS + 1_000;
      await sim.store(['n1'], 'a', 'new');
      for (const id of ALL) expect(sim.node(id).replica.changes.epoch).toBeUndefined();
    }));
});
