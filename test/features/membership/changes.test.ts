// Membership changes in a simulated cluster. By default, n1 to n3 are members, and n4 and n5 are
// spare nodes. `sim.begin` starts a change, `sim.change` also waits for its end, and `sim.switchTo`
// holds it in its switched phase. `sim.until` and `sim.untilChangeEnds` return the virtual
// milliseconds that they waited. `sim.has` tells whether a node's disk has the key `key`, and
// `sim.serves` whether the node serves it.
import { expect, test } from 'vitest';
import { allPartitions } from '../../../src/core/cluster/partition-set.js';
import { idsOf } from '../../../src/core/members/member-list.js';
import { whyNotAtomic } from './atomic-register.js';
import { adding, withChangingCluster, removing, replacing } from './changing-cluster.js';
import { RULES } from './rules.js';

// Each rule of rules.ts has a sentence (`says`), and a scene that throws if the rule is broken.
test.each(RULES.map((rule) => [rule.says, rule] as const))('%s', async (_, rule) => {
  await expect(withChangingCluster(rule, rule.scene)).resolves.toBeUndefined();
});

test('no request fails while one node grows to three, and the first two leave', () =>
  withChangingCluster({ zones: ['a'] }, async (sim) => {
    const kv = await sim.connect();
    const done = new AbortController();
    const load = (['ONE', 'QUORUM', 'ALL', 'LINEARIZABLE'] as const).map(async (consistency) => {
      let count = 0;
      for (; !done.signal.aborted; await sim.sleep(10))
        await kv.put(consistency, String(++count), { consistency });
      expect(await kv.get(consistency)).toBe(String(count));
    });
    await sim.change(adding('n2 n3'));
    await sim.change(removing('n1'));
    await sim.change(removing('n2'), /* via */ 'n2');
    done.abort();
    await Promise.all(load);
    await sim.until(() => sim.node('n1').replica.trees.totals().records === 0);
  }));

test('a change waits for a dead member, refuses another change, and can be aborted', () =>
  withChangingCluster({}, async (sim) => {
    sim.machine('n3').crash(/* powerLoss */ true);
    const begun = await sim.begin(adding('n4'));
    await sim.sleep(5_000);
    expect(await sim.node('n2').members.progress()).toMatchObject({
      step: 'copying',
      waits: expect.arrayContaining([
        { node: 'n3', reason: 'it does not answer', silent: true },
      ]) as unknown,
    });
    expect(await sim.begin(adding('n4'), /* via */ 'n2')).toEqual(begun);
    await expect(sim.begin(adding('n5'))).rejects.toThrow(
      'another change is in progress: n4 joins',
    );
    await sim.change({ kind: 'abort', absent: [] });
    expect(idsOf(sim.list.members)).toEqual(['n1', 'n2', 'n3']);
  }));

test('one node of three goes on after a rescue, and a lost one that returns keeps its data', () =>
  withChangingCluster({}, async (sim) => {
    const kv = await sim.connect();
    const rescue = { kind: 'rescue', lost: ['n2', 'n3'], absent: [] } as const;
    await kv.put('key', 'before', { consistency: 'ALL' });
    await expect(sim.begin(rescue)).rejects.toThrow('n2 is not lost');
    for (const id of rescue.lost) sim.machine(id).crash(/* powerLoss */ false);
    await sim.sleep(3_000);
    // All 256 partitions may have lost acknowledged writes.
    expect((await sim.begin(rescue)).endangered).toHaveLength(256);
    await sim.untilChangeEnds();
    await sim.change(adding('n4 n5'));
    sim.machine('n2').start();
    await sim.sleep(5_000);
    expect(await kv.get('key')).toBe('before');
    expect(sim.serves('n2')).toBe(false);
    expect(sim.has('n2')).toBe(true);
  }));

test('a survivor that has just restarted can be rescued without waiting for the lost nodes', () =>
  withChangingCluster({}, async (sim) => {
    await (await sim.connect()).put('key', 'before', { consistency: 'ALL' });
    for (const id of ['n1', 'n2', 'n3']) sim.machine(id).crash(/* powerLoss */ false);
    sim.machine('n1').start();
    await sim.until(() => sim.machine('n1').node !== undefined);
    await sim.begin({ kind: 'rescue', lost: ['n2', 'n3'], absent: [] });
    expect(await sim.untilChangeEnds()).toBeLessThan(5_000);
    expect(await (await sim.connect()).get('key')).toBe('before');
  }));

test('a node that is added again after its replacement gets a seat of its own', () =>
  withChangingCluster({}, async (sim) => {
    await sim.change(replacing('n3', 'n4'));
    await sim.change(adding('n3'));
    expect(new Set(sim.list.members.map(({ id, seat = id }) => seat)).size).toBe(4);
  }));

test('a watch goes on without a reset while its nodes are replaced', () =>
  withChangingCluster({ antiEntropyMs: 500 }, async (sim) => {
    const kv = await sim.connect();
    const seen = new Set<string>();
    void (async () => {
      for await (const change of kv.watch({ from: 'now' }))
        seen.add(change.type === 'put' ? change.keyText : change.type);
    })();
    for (const by of ['n4', 'n5']) {
      await sim.sleep(4_000);
      // Between two long polls of the watch, there is briefly no feeder.
      expect(await sim.until(() => sim.feeders.length > 0)).toBeLessThan(50);
      const id = sim.feeders[0]?.id ?? '';
      await sim.begin(replacing(id, by), /* via */ id);
      await kv.put(`during ${by}`, '');
      await sim.untilChangeEnds();
      await kv.put(`after ${by}`, '');
      await sim.until(() => seen.has(`during ${by}`) && seen.has(`after ${by}`));
    }
    expect(seen).not.toContain('reset');
  }));

test('partitions that lack their data are filled even under the initial member list', () =>
  withChangingCluster({}, async (sim) => {
    const { replica, reconfiguration } = sim.node('n1');
    await sim.store(['n2', 'n3'], 'key', 'value');
    // Marks all partitions of n1 as lacking their data, so that n1 refuses to read them.
    await replica.memberList.recover(replica.memberList.layout, []);
    expect(
      replica.placementGate.checkPartitions(allPartitions(), /* list version */ 1, 'read'),
    ).toBeDefined();
    reconfiguration.restart();
    await sim.until(() => sim.serves('n1'));
    expect(sim.has('n1')).toBe(true);
  }));

test('scans pass over joining replicas that are not filled yet', () =>
  withChangingCluster({ zones: ['a', 'a', 'a', 'a'] }, async (sim) => {
    const kv = await sim.connect();
    await kv.put('key', 'value');
    await sim.switchTo(removing('n4'), /* misses the switch */ 'n4');
    const keys = [];
    for await (const { keyText } of kv.scan()) keys.push(keyText);
    expect(keys).toEqual(['key']);
  }));

test.each([
  // Each row: the case, the delay of the source's nth listing of its promises, and the time limit.
  ['one call of which is lost', (call: number) => (call === 0 ? 60_000 : 0), 3_000],
  ['that is slow', () => 1_500, 30_000],
])('a joining replica is filled in time from a source %s', (_, delayMsOf, withinMs) =>
  withChangingCluster({ zones: ['a'] }, async (sim) => {
    const { replica } = sim.node('n1');
    const ask = replica.callRpc.bind(replica);
    let calls = 0;
    replica.callRpc = async (kind, ...rest) => {
      if (kind === 'promises' && sim.list.before) await sim.sleep(delayMsOf(calls++));
      return ask(kind, ...rest);
    };
    await sim.begin(adding('n2'));
    expect(await sim.untilChangeEnds()).toBeLessThan(withinMs);
    expect(calls).toBe(2);
  }),
);

test('a command about a node that is leaving is refused, and not mistaken for the change in progress', () =>
  withChangingCluster({}, async (sim) => {
    sim.machine('n3').crash(/* powerLoss */ true);
    await sim.begin(removing('n3'));
    const zone = { kind: 'zone', id: 'n3', zone: 'a', absent: [] } as const;
    for (const change of [replacing('n3', 'n4'), zone])
      await expect(sim.begin(change)).rejects.toThrow('another change is in progress');
  }));

test('a change without enough voters has no effect, and names those that are missing', () =>
  withChangingCluster({}, async (sim) => {
    for (const id of ['n2', 'n3']) sim.machine(id).crash(/* powerLoss */ false);
    await expect(sim.begin(removing('n3', /* dead */ 'n3'))).rejects.toMatchObject({
      outcome: 'none',
      message: 'the change needs the votes of 2 members; no answer from n2, n3',
    });
    await expect(sim.begin({ kind: 'rescue', lost: ['n3'], absent: [] })).rejects.toThrow(
      'no answer from n2',
    );
  }));

test('the checker of atomic registers refuses a stale read, and reads that go back and forth', () => {
  const [a, b] = [
    { isWrite: true, value: 'a', beganMs: 0, endedMs: 1 },
    { isWrite: true, value: 'b', beganMs: 2, endedMs: 9 },
  ];
  // Each read is its value and its start time. The result is undefined for a valid history.
  const findViolation = (...reads: [string, number][]) =>
    whyNotAtomic([
      a,
      b,
      ...reads.map(([value, beganMs]) => ({
        isWrite: false,
        value,
        beganMs,
        endedMs: beganMs + 1,
      })),
    ]);
  expect(findViolation(['a', 3], ['b', 5])).toBeUndefined();
  expect([
    findViolation(['b', 3], ['a', 5]),
    findViolation(['a', 10]),
    findViolation(['b', 0]),
  ]).not.toContain(undefined);
});
