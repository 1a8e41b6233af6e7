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

const ALL = ['n1', 'n2', 'n3'];
/** Replicas are compared only when a test says so, or to move the tombstone GC horizon. */
const UPKEEP = { antiEntropyMs: 1e9, horizonEveryMs: 500, horizonLagMs: 1_500 };

/** A client of `Changes` that asks the node which the test names. */
class Follower {
  values: Record<string, string> = {};
  resolvedMs = 0;
  #token: Uint8Array = NO_BYTES;

  constructor(private readonly sim: SimCluster) {}

  /** Resolves with the code of the failure, if there was one. */
  async ask(id: string, more: Partial<NodeWatch> = {}): Promise<string | undefined> {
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

/** Plays a scene with a watch that has begun on n1. */
function watching<T>(scene: (sim: SimCluster, follower: Follower) => Promise<T>): Promise<T> {
  return withSimCluster(3, UPKEEP, async (sim) => {
    const follower = new Follower(sim);
    expect(await follower.ask('n1')).toBeUndefined();
    return scene(sim, follower);
  });
}

function compare(sim: SimCluster, withinMs = 5_000): Promise<unknown> {
  return sim.node('n1').maintenance.antiEntropy.repair(sim.deadlineOn('n1', withinMs));
}

const undo: (() => void)[] = [];
afterEach(() => {
  for (const restore of undo.splice(0)) restore();
});

/** Replaces a method of a class until the test ends. */
function replace<T, K extends keyof T>(
  { prototype }: { prototype: T },
  name: K,
  wrong: (right: T[K], self: T) => T[K],
): void {
  type Method = (...args: unknown[]) => unknown;
  const right = prototype[name];
  undo.push(() => void (prototype[name] = right));
  prototype[name] = function (this: T, ...args: unknown[]) {
    return (wrong((right as Method).bind(this) as T[K], this) as Method)(...args);
  } as T[K];
}

interface Rule {
  readonly rule: string;
  readonly defect: string;
  /** Resolves with whether the watcher got what it was promised. */
  readonly scene: (sim: SimCluster, follower: Follower) => Promise<boolean>;
  readonly breakIt: (sim: SimCluster) => void;
}

/** n1 misses an acknowledged write. Law `watch-resolved` must hold after whatever `act` does. */
function missedWrite(act: (sim: SimCluster) => Promise<unknown>): Rule['scene'] {
  return async (sim, follower) => {
    await sim.store(['n2', 'n3'], 'a', 'new');
    const acknowledgedMs = sim.wallMs;
    await sim.sleep(100);
    await act(sim);
    await follower.ask('n1');
    return follower.resolvedMs < acknowledgedMs || follower.values['a'] === 'new';
  };
}

/** Law `watch-complete`: after `act` has written `a`, the watcher gets it from that node. */
function delivered(
  id: string,
  act: (sim: SimCluster, follower: Follower) => Promise<unknown>,
): Rule['scene'] {
  return async (sim, follower) => {
    await act(sim, follower);
    for (let page = 0; page < 3; page++) await follower.ask(id);
    return follower.values['a'] === 'new';
  };
}

const changeOfFeeder = delivered('n2', async (sim, follower) => {
  await compare(sim);
  await sim.store(ALL, 'b', 'first');
  await sim.store(ALL, 'a', 'new');
  await compare(sim);
  await follower.ask('n1', { limit: 1 });
  expect(await follower.ask('n2')).toBeUndefined();
});

const RULES: readonly Rule[] = [
  {
    rule: 'a comparison of some partitions resolves nothing',
    defect: 'comparisons for the tombstone GC horizon count',
    scene: missedWrite(async (sim) => {
      for (let i = 0; i < 8; i++) await sim.store(ALL, `deleted/${i}`, undefined);
      await sim.sleep(6_000);
    }),
    breakIt: (sim) =>
      replace(ExchangeQueue, 'exchange', (right) => async (peer, ...rest) => {
        const { changes } = sim.node('n1').replica;
        const beganMs = sim.deadlineOn('n1', 0);
        const result = await right(peer, ...rest);
        await changes.recordComparison(changes.epoch as Epoch, peer.nodeId, beganMs, undefined);
        return result;
      }),
  },
  {
    rule: 'a position does not outlive its epoch',
    defect: 'a page mixes two epochs',
    scene: delivered('n1', async (sim, follower) => {
      await sim.store(ALL, 'b', 'first');
      await follower.ask('n1');
      const { disk } = sim.machine('n1');
      disk.failureChance = 1;
      await sim.store(['n1'], 'b', 'perhaps');
      disk.failureChance = 0;
      await sim.until(() => sim.node('n1').replica.changes.keepRecording() !== undefined);
      await sim.store(ALL, 'a', 'new');
    }),
    breakIt: (sim) =>
      replace(Feeder, 'page', (right) => (request, ...rest) => {
        if (request.kind !== 'watch') return right(request, ...rest);
        const { clusterId, replica } = sim.node('n1');
        const scope = { ...request, clusterId };
        const cursor = decodeResumeToken(scope, request.token) as WatchCursor;
        for (const at of cursor.positions.values())
          Object.assign(at, { epoch: replica.changes.epoch?.id });
        return right({ ...request, token: encodeResumeToken(scope, cursor) }, ...rest);
      }),
  },
  {
    rule: 'a busy peer resolves nothing',
    defect: 'comparisons that ended busy count',
    scene: missedWrite((sim) => {
      for (const id of ['n2', 'n3']) sim.node(id).replica.treeRpcs.beginOwnComparison();
      return compare(sim, 200);
    }),
    breakIt: () =>
      replace(ExchangeQueue, 'exchange', (right) => async (...call) => {
        const result = await right(...call);
        return result.end === 'busy' ? { ...result, end: 'complete', reason: undefined } : result;
      }),
  },
  {
    rule: 'a token names only positions that its page has reached',
    defect: 'positions of others are told too early',
    scene: changeOfFeeder,
    breakIt: () =>
      replace(ComparisonHistory, 'findResumePosition', (right) => (id) => right(id, Infinity)),
  },
  {
    rule: 'the next node continues from the token',
    defect: 'the next node continues from now',
    scene: changeOfFeeder,
    breakIt: (sim) =>
      replace(
        Feeder,
        'page',
        (right, self) =>
          (request, ...rest) =>
            self === sim.node('n1').coordinator.feeder || request.kind !== 'watch'
              ? right(request, ...rest)
              : right({ ...request, token: NO_BYTES, fromNow: true }, ...rest),
      ),
  },
  {
    rule: 'what one disk had is not taken back when it dies',
    defect: 'changed keys are read at ONE',
    scene: delivered('n2', async (sim, follower) => {
      await compare(sim);
      await sim.store(ALL, 'a', 'old');
      await sim.store(['n1'], 'a', 'new');
      await follower.ask('n1');
      expect(follower.values).toEqual({ a: 'new' });
      sim.machine('n1').crash(true);
    }),
    breakIt: () =>
      replace(
        KeyReads,
        'readNewest',
        (right) =>
          (request, ...rest) =>
            right({ ...request, level: 'ONE' }, ...rest),
      ),
  },
  {
    rule: 'a page ends before a key that cannot be read',
    defect: 'such a key is skipped',
    scene: delivered('n1', async (sim, follower) => {
      await sim.store(ALL, 'b', 'first');
      await sim.store(['n1'], 'a', 'new');
      for (const id of ['n2', 'n3']) sim.machine(id).disk.full = true;
      await follower.ask('n1');
      expect(follower.values).toEqual({ b: 'first' });
      for (const id of ['n2', 'n3']) sim.machine(id).disk.full = false;
      await sim.sleep(3_000);
    }),
    breakIt() {
      let first: ReturnType<KeyReads['readNewest']> | undefined;
      replace(KeyReads, 'readNewest', (right) => async (...call) => {
        const answer = right(...call);
        first ??= answer;
        return (await answer) instanceof KvError ? first : answer;
      });
    },
  },
  {
    rule: 'a write that arrives as the repair of a damaged record is delivered',
    defect: 'repairs add no entry',
    scene: delivered('n1', async (sim, follower) => {
      const key = Buffer.from('a');
      await sim.store(ALL, 'a', 'old');
      await follower.ask('n1');
      sim.machine('n1').disk.flipBit((storeKey) => recordKey(key).equals(storeKey));
      const record = await sim.store(['n2', 'n3'], 'a', 'new');
      await sim.node('n1').replica.sweeper.repair(key, hashKey(key, false), record);
    }),
    breakIt: () => replace(ChangeBuffer, 'onRepaired', () => () => {}),
  },
  {
    rule: 'a write is delivered whose sync is slow',
    defect: 'entries are added before the sync',
    scene: delivered('n1', async (sim, follower) => {
      // Only the sync is slow, so that a read overtakes it.
      Object.assign(sim.world.shape.disk, { syncMs: 300 });
      await Promise.all([follower.ask('n1', { waitMs: 2_000 }), sim.store(ALL, 'a', 'new')]);
    }),
    breakIt() {
      let isEarly = false;
      replace(ChangeBuffer, 'onWritten', (right) => (winners) => right(isEarly ? winners : []));
      replace(KnownRecords, 'beforeCommit', (right, self) => (group, winners) => {
        right(group, winners);
        isEarly = true;
        self.changeBuffer?.onWritten(winners);
        isEarly = false;
      });
    },
  },
  {
    rule: 'a watch that fell behind a full buffer begins anew',
    defect: 'nobody notices that entries were overwritten',
    scene: delivered('n1', async (sim) => {
      await sim.store(ALL, 'a', 'new');
      for (let i = 0; i < 300; i++) await sim.store(['n1'], 'b', 'more');
    }),
    breakIt: () => replace(Epoch, 'hasEntriesFrom', () => () => true),
  },
];

describe.each(RULES)('$rule', ({ defect, scene, breakIt }) => {
  test('holds', async () => {
    expect(await watching(scene)).toBe(true);
  });

  test(`is seen to be broken if ${defect}`, async () => {
    letDefectPassAssertions();
    const isKept = await watching((sim, follower) => {
      breakIt(sim);
      return scene(sim, follower);
    });
    expect(isKept).toBe(false);
  });
});

describe('a feeder', () => {
  test('reads a changed key once for all who wait, and does not count them as in progress', () =>
    watching(async (sim) => {
      const followers = Array.from({ length: 50 }, () => new Follower(sim));
      for (const follower of followers) await follower.ask('n1', { fromNow: true });
      let reads = 0;
      replace(KeyReads, 'rejectUnsafeStale', (right) => (answer) => {
        reads++;
        return right(answer);
      });
      const pages = followers.map((follower) => follower.ask('n1', { waitMs: 900 }));
      expect(sim.node('n1').coordinator.counters.inFlight).toBe(0);
      await Promise.all([sim.store(ALL, 'a', 'new'), ...pages]);
      for (const { values } of followers) expect(values).toEqual({ a: 'new' });
      expect(reads).toBe(1);
    }));

  test('takes 10,000 calls, and answers them at once when it stops', () =>
    watching(async (sim, follower) => {
      const waiting = Array.from({ length: 10_000 }, () => follower.ask('n1', { waitMs: 30_000 }));
      expect(await follower.ask('n1')).toBe('OVERLOADED');
      const { wallMs } = sim;
      await sim.node('n1').coordinator.drain(5_000);
      expect(new Set(await Promise.all(waiting))).toEqual(new Set(['UNAVAILABLE']));
      expect(sim.wallMs - wallMs).toBeLessThan(10);
    }));

  test('lets watches that start at once take turns, so that replicas refuse no scan', () =>
    watching(async (sim) => {
      const pages = Array.from({ length: 300 }, () => new Follower(sim).ask('n1'));
      expect(new Set(await Promise.all(pages))).toEqual(new Set([undefined]));
    }));

  test('that loses its majority ends a long wait', () =>
    watching(async (sim, follower) => {
      const waiting = follower.ask('n1', { waitMs: 30_000 });
      for (const id of ['n2', 'n3']) sim.machine(id).crash(false);
      const { wallMs } = sim;
      expect(await waiting).toBe('NO_QUORUM');
      expect(sim.wallMs - wallMs).toBeLessThan(3_000);
    }));

  test('passes over the keys of the store itself', () =>
    watching(async (sim, follower) => {
      await sim.store(ALL, '\xffquorate/probe/n1', 'hidden');
      await sim.store(ALL, '\xffother', 'shown');
      await follower.ask('n1');
      expect(Object.values(follower.values)).toEqual(['shown']);
    }));

  test('refuses what is out of bounds, and tokens of other keys', () =>
    watching(async (_, follower) => {
      for (const wrong of [
        { waitMs: 30_001 },
        { level: 'ALL' },
        { reverse: true },
        { partitions: new Uint8Array(3) },
        { partitions: new Uint8Array(32) },
        { gte: Buffer.from('other') },
        { token: Buffer.from('no token of any watch') },
      ] as const) {
        expect(await follower.ask('n1', wrong)).toBe('INVALID_ARGUMENT');
      }
    }));

  test('names its partitions if it lacks some, and lets a client with another member list retry', () =>
    withSimCluster(4, {}, async (sim) => {
      const follower = new Follower(sim);
      expect(await follower.ask('n1')).toBe('INVALID_ARGUMENT');
      expect(await follower.ask('n1', { partitions: allPartitions() })).toBe('UNAVAILABLE');
    }));

  test('continues a watch group only for its role, in sequence, and while it is polled', () =>
    watching(async (sim) => {
      const { coordinator, replica } = sim.node('n1');
      const owner = {};
      const all = { gte: NO_BYTES, lt: NO_BYTES };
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
      const added = [range, { ...range, id: 1, epoch: 'other' }, { ...range, id: 2, position: 99 }];
      await sim.store(ALL, 'a', 'before the range joins');
      expect([await poll({ added }), await poll({ added })]).toEqual([
        [1, [1, 2]],
        [1, [1, 2]],
      ]);
      expect(await poll({ added: [{ ...range, partitions: NO_BYTES }] })).toBe('INVALID_ARGUMENT');
      expect(await poll({ sequence: 2 }, {})).toBe('STALE');
      expect(await poll({ sequence: 3 })).toBe('STALE');
      expect(await poll({ sequence: 2, removed: [0] })).toEqual([0, []]);
      expect(await poll({ sequence: 2 }, owner, [7])).toEqual([0, [7]]);
      await sim.sleep(11_000);
      expect(await poll({ sequence: 3 })).toBe('STALE');
    }));

  test('stops remembering an hour after the last watcher', () =>
    watching(async (sim) => {
      const { clock } = sim.machine('n1');
      const monotonicMs = clock.monotonicMs.bind(clock);
      clock.monotonicMs = () => monotonicMs() + 3_601_000;
      await sim.store(['n1'], 'a', 'new');
      for (const id of ALL) expect(sim.node(id).replica.changes.epoch).toBeUndefined();
    }));
});
