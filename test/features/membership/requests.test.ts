// Single steps of membership changes. Each test starts a simulated cluster, and replaces some of a
// node's methods to reach a case that a whole change rarely produces.
//
// By default, n1 to n3 are members, and n4 and n5 are spare nodes. `sim.begin` starts a change, and
// `sim.change` also waits for its end. A step of a change returns undefined when it is done, or
// `{ blocked: reason }`. In the status, `obstacle` is that reason.

import { describe, expect, test, vi } from 'vitest';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { KvError } from '../../../src/core/errors.js';
import { Layout } from '../../../src/core/members/layout.js';
import { planMemberChange } from '../../../src/core/members/member-change.js';
import {
  EVERY_PARTITION,
  idsOf,
  MAX_MEMBERS,
  advanceChange,
  type MemberList,
} from '../../../src/core/members/member-list.js';
import { decodeRecord, encodeRecord } from '../../../src/core/records/record.js';
import { successorOf, ZERO_VERSION } from '../../../src/core/records/version.js';
import { Bootstrap } from '../../../src/maintenance/bootstrap/bootstrap.js';
import { buildCopyCall } from '../../../src/maintenance/bootstrap/rebuild.js';
import { refused } from '../../../src/replica/failure.js';
import type { IntroducedPeer } from '../../../src/replica/membership/introduced-peer.js';
import { recordLog } from '../../support/recorded-log.js';
import { around } from '../transactions/interference.js';
import {
  adding,
  KEY,
  withChangingCluster,
  removing,
  replacing,
  replicating,
  type ChangingCluster,
} from './changing-cluster.js';

const ONE_AND_A_SPARE = { zones: ['a'], spares: 1 };
const THREE_NODES = { spares: 0 };
const HELD_UP = { blocked: 'the test holds it up' };

/** The peer through which the node `on` calls the node `id`. */
const peerOn = (sim: ChangingCluster, on: string, id: string) =>
  sim.node(on).connections.introduced.get(id) as IntroducedPeer;

/**
 * Builds the layout that the cluster would have after switching from n3 to n4, without changing the
 * cluster. It keeps placement version 1, so that the nodes accept the calls that it routes.
 */
function buildSwitchedLayout(sim: ChangingCluster): Layout {
  const planned = planMemberChange(new Layout(sim.list), replacing('n3', 'n4'), '');
  const switched = new Layout(advanceChange(planned as MemberList));
  Object.assign(switched.placement, { version: 1 });
  return switched;
}

describe('a request for a change', () => {
  test('as a dry run returns the plan and changes nothing', () =>
    withChangingCluster(THREE_NODES, async (sim) => {
      const { members } = sim.node('n1');
      expect(
        await members.request(removing('n3'), sim.deadlineOn('n1'), /* dryRun */ true),
      ).toMatchObject({
        listVersion: 2,
        change: 'n3 leaves',
        again: false,
        endangered: [],
        planned: { members: [{ id: 'n1' }, { id: 'n2' }] },
      });
      expect(members.status()).toEqual({
        listVersion: 1,
        members: 3,
        partitionsArriving: 0,
        change: '',
        obstacle: '',
      });
      expect(await members.request(removing('n3'), sim.deadlineOn('n1'))).not.toHaveProperty(
        'planned',
      );
    }));

  test('is refused before the upgrade is finalized', () =>
    withChangingCluster(THREE_NODES, async (sim) => {
      const { features } = sim.node('n1').replica;
      Object.defineProperty(features, 'report', { value: { ...features.report, final: [] } });
      await expect(sim.begin(removing('n3'))).rejects.toMatchObject({
        code: 'NOT_SUPPORTED',
        message: expect.stringContaining('only once the cluster is finalized'),
        advice: expect.stringContaining('kvctl cluster finalize'),
      });
    }));

  test('is refused with the reason if one of its nodes cannot take part', () =>
    withChangingCluster(ONE_AND_A_SPARE, async (sim) => {
      await expect(sim.begin(adding('n2'), /* via */ 'n2')).rejects.toThrow(
        'n2: it is not a member',
      );
      await expect(sim.begin(adding('n9'))).rejects.toThrow('n9 has not announced itself');
      for (const change of [
        removing('n9'),
        replicating(2, /* dead */ 'n9'),
        { kind: 'rescue', lost: ['n9'], absent: [] } as const,
      ])
        await expect(sim.begin(change)).rejects.toThrow('"n9" is not one of the members');
      await expect(sim.begin({ kind: 'rescue', lost: ['n1'], absent: [] })).rejects.toThrow(
        'n1 is not lost',
      );

      const report = sim.node('n2').reconfiguration.report();
      const reply = { kind: 'reply', clusterIdentity: '', version: 1, report } as const;
      const sync = vi.spyOn(sim.node('n1').reconfiguration.exchange, 'sync');
      for (const [reason, answer] of [
        ['busy', refused('OVERLOADED', 'busy')],
        ['it does not accept the member list', { ...reply, version: 0 }],
        ['its clock is wrong', { ...reply, report: { ...report, isQuarantined: true } }],
      ] as const) {
        sync.mockResolvedValue(answer);
        await expect(sim.begin(adding('n2'))).rejects.toThrow(`n2 cannot join: ${reason}`);
      }
      // A joining node gets the zone that it reports, unless the operator gives one.
      sync.mockResolvedValue({ ...reply, report: { ...report, zone: 'certified' } });
      for (const zone of ['', 'given']) {
        const { planned } = await sim
          .node('n1')
          .members.begin(adding('n2', zone), Infinity, /* dryRun */ true);
        expect(planned?.members[1]?.zone).toBe(zone || 'certified');
      }
      sim.machine('n2').crash(/* powerLoss */ false);
      await expect(sim.begin(adding('n2'))).rejects.toThrow(
        /cannot join: .* refused the connection/,
      );

      // A node that is still starting is accepted once it listens.
      void sim.sleep(2_500).then(() => sim.machine('n2').start());
      const { planned } = await sim
        .node('n1')
        .members.begin(adding('n2'), Infinity, /* dryRun */ true);
      expect(planned?.members).toHaveLength(2);
    }));

  test('that wins no ballot is repeated, and ends before its deadline with an unknown outcome', () =>
    withChangingCluster(THREE_NODES, async (sim) => {
      const propose = vi
        .spyOn(sim.node('n1').reconfiguration.ballots, 'propose')
        .mockResolvedValue();
      const deadlineMs = sim.deadlineOn('n1');
      await expect(sim.begin(removing('n3'))).rejects.toMatchObject({
        code: 'NO_QUORUM',
        outcome: 'unknown',
      });
      // `deadlineOn` with an offset of 0 is the node's current time.
      expect(sim.deadlineOn('n1', 0)).toBeLessThan(deadlineMs);
      // The request has 5 seconds, and pauses for about 100 ms after each ballot.
      const expectedBallots = 5_000 / 100;
      expect(propose.mock.calls.length / expectedBallots).toBeCloseTo(1, 0);
    }));

  test('that removes a dead node during another change must be repeated later', () =>
    withChangingCluster({}, async (sim) => {
      sim.machine('n3').crash(/* powerLoss */ false);
      await sim.begin(adding('n4'));
      expect(await sim.begin(removing('n3', /* dead */ 'n3'))).toMatchObject({
        again: true,
        listVersion: 3,
      });
    }));
});

describe('a node', () => {
  test('logs each list, and closes its connection to a member that has left', () =>
    withChangingCluster(THREE_NODES, async (sim) => {
      const { reconfiguration, connections, members } = sim.node('n1');
      const log = recordLog();
      Object.assign(reconfiguration.ports, { log });
      const close = vi.spyOn(peerOn(sim, 'n1', 'n3'), 'close');
      const stop = vi.spyOn(connections.gossip, 'stop');
      await sim.change(removing('n3'));
      expect(log.lines).toEqual(
        ['2 (planned): n3 leaves', '3 (switched): n3 leaves', '4: n1, n2'].map(
          (text) => `members.changed: member list ${text}`,
        ),
      );
      expect([connections.ids, close.mock.calls.length, stop.mock.calls.length]).toEqual([
        ['n2'],
        1,
        1,
      ]);
      expect(['n2', 'n3'].map((id) => connections.sharedWith(id).some(Boolean))).toEqual([
        true,
        false,
      ]);
      // False means that the connections already match the list.
      expect(connections.syncWithMemberList()).toBe(false);
      expect((await members.progress()).members.map(({ address }) => address)).toEqual(
        ['n1', 'n2'].map((id) => connections.addressOf(id)),
      );
    }));

  test('reports its record counts, and why it is not ready for the switch', () =>
    withChangingCluster(ONE_AND_A_SPARE, async (sim) => {
      await sim.store(['n1'], 'key', '');
      sim.node('n1').reconfiguration.transfer.copyAhead = async () => HELD_UP;
      await sim.begin(adding('n2'));
      const { reconfiguration, replica, members } = sim.node('n2');
      await sim.until(() => sim.has('n2') && reconfiguration.report().waitReason === '');
      expect(sim.node('n1').reconfiguration.report()).toMatchObject({
        held: 1,
        copied: 0,
        waitReason: HELD_UP.blocked,
      });
      expect(reconfiguration.report()).toMatchObject({ held: 0, copied: 1 });
      // Adds one more problem to n2, and returns the reason that its status then shows.
      const reasonAfterSetting = (owner: object, name: string, value: unknown): string => {
        Object.defineProperty(owner, name, { value });
        return members.status().obstacle;
      };
      expect(reasonAfterSetting(replica, 'isFull', true)).toBe('');
      expect(reasonAfterSetting(replica.trees, 'ready', false)).toContain('hash trees');
      expect(reasonAfterSetting(replica, 'problem', 'bad disk')).toBe('bad disk');
      expect(reasonAfterSetting(reconfiguration.ports, 'isQuarantined', () => true)).toContain(
        'clock',
      );
      reconfiguration.restart();
      expect(members.status().obstacle).toContain('too full');
      expect(reasonAfterSetting(replica, 'corruptKeys', [{}])).toContain('damaged');
    }));

  test('retries a step that keeps failing, and logs the failure only once', () =>
    withChangingCluster(THREE_NODES, async (sim) => {
      const { ports, finalSync } = sim.node('n1').reconfiguration;
      const log = recordLog();
      Object.assign(ports, { log });
      const error = new Error('broken');
      vi.spyOn(finalSync, 'run').mockRejectedValueOnce(error).mockRejectedValueOnce(error);
      await sim.change(removing('n3'));
      expect(log.lines.filter((line) => line.startsWith('task.failed'))).toHaveLength(1);
    }));

  test('in its final sync waits only for the former replicas that it has not compared yet', () =>
    withChangingCluster({}, async (sim) => {
      const { exchange, finalSync, ports } = sim.node('n1').reconfiguration;
      const switched = buildSwitchedLayout(sim);
      const reports = await exchange.collectReports(ports.replica.memberList.layout, ['n2']);
      exchange.collectReports = async () => reports;
      const { signal } = new AbortController();
      const blocked = 'it has yet to compare its records with n3';
      expect(await finalSync.run(switched, signal)).toEqual({ blocked });
      peerOn(sim, 'n1', 'n2').callRpc = async () => refused('UNAVAILABLE', 'down');
      expect(await finalSync.run(switched, signal)).toEqual({ blocked });
      // A new signal starts a new final sync, which must compare n2 again.
      expect((await finalSync.run(switched, new AbortController().signal))?.blocked).toContain(
        'n2, n3',
      );
    }));

  test('exchanges lists if their versions differ, or if it waits to be added', () =>
    withChangingCluster({}, async (sim) => {
      await sim.until(() => idsOf(sim.node('n4').replica.memberList.layout.nodes).includes('n2'));
      const countSyncs = (id: string, ahead: number): number => {
        const { reconfiguration, replica } = sim.node(id);
        const sync = vi.spyOn(reconfiguration.exchange, 'sync').mockClear();
        reconfiguration.onListVersion('n2', replica.memberList.layout.list.version + ahead);
        return sync.mock.calls.length;
      };
      // The second argument is how far the list of n2 is ahead. n4 is the node that waits to be
      // added.
      expect([countSyncs('n1', 0), countSyncs('n1', 1), countSyncs('n4', 0)]).toEqual([0, 1, 1]);
    }));

  test('takes neither a list nor a ballot from another cluster', () =>
    withChangingCluster(THREE_NODES, async (sim) => {
      const { replica } = sim.node('n1');
      for (const clusterIdentity of ['other', '']) {
        const request = {
          clusterIdentity,
          version: 1,
          list: { ...sim.list, version: 2 },
          ballot: '',
        };
        expect(await replica.callRpc('list-vote', request, Infinity)).toMatchObject({
          version: 1,
          list: undefined,
          votes: undefined,
        });
      }
    }));

  test('remembers a bounded number of joining nodes, for ten seconds', () =>
    withChangingCluster({ zones: ['a'], spares: 0 }, async (sim) => {
      const { replica, reconfiguration } = sim.node('n1');
      const announce = async (from: string, joinAddress = 'first:1') => {
        await replica.callRpc(
          'member-list',
          { clusterIdentity: '', version: 0, from, joinAddress },
          Infinity,
        );
        return reconfiguration.exchange.joinAddressOf(from);
      };
      for (let at = 0; at < MAX_MEMBERS; at++) await announce(`new${at}`);
      expect([await announce('late'), await announce('new0', 'moved:1')]).toEqual([
        undefined,
        'moved:1',
      ]);
      await sim.sleep(10_001);
      expect(await announce('late')).toBe('first:1');
    }));

  test('announces finalized features to its peers, and refuses those that are too old', () =>
    withChangingCluster(THREE_NODES, async (sim) => {
      const { features } = sim.node('n1').replica;
      const tooOld = refused('NOT_SUPPORTED', 'too old');
      const announce = vi.spyOn(peerOn(sim, 'n1', 'n2'), 'announce');
      const refuse = vi.spyOn(peerOn(sim, 'n1', 'n3'), 'refuse');
      features.checkPeerFeatures = (id) => (id === 'n3' ? tooOld : undefined);
      features.onChange();
      // One call each: `announce()` and `refuse(tooOld)`.
      expect([announce.mock.calls, refuse.mock.calls]).toEqual([[[]], [[tooOld]]]);
    }));

  test('that is refused as a duplicate reacts only once a majority of the members refuses it', () =>
    withChangingCluster(THREE_NODES, async (sim) => {
      const reactedTo: string[] = [];
      around(Bootstrap, 'onRefused', (_, [id]) => void reactedTo.push(id));
      for (const id of ['n2', 'n3']) peerOn(sim, 'n1', id).refuse(refused('LOCKED', 'a copy'));
      // The refusal of n3 is the second, which completes the majority.
      expect(reactedTo).toEqual(['n3']);
    }));

  test('that has no member list yet deletes nothing', () =>
    withChangingCluster({ zones: ['a'], spares: 0 }, async (sim) => {
      const { replica, reconfiguration } = sim.node('n1');
      const purge = vi.spyOn(reconfiguration.transfer, 'purge');
      const layout = new Layout({ ...sim.list, version: 0, moved: EVERY_PARTITION.map(() => 0) });
      Object.defineProperties(replica.memberList, {
        layout: { value: layout },
        mayHaveChanged: { value: true },
      });
      reconfiguration.changed();
      await sim.sleep(100);
      expect(purge).not.toHaveBeenCalled();
    }));
});

test('a peer that turns out to have an older member list is sent the current list, only once', () =>
  withChangingCluster(THREE_NODES, async (sim) => {
    const { reconfiguration } = sim.node('n1');
    const { raw } = peerOn(sim, 'n1', 'n2');
    const behind = {
      kind: 'reply',
      clusterIdentity: '',
      version: 0,
      report: reconfiguration.report(),
    } as const;
    const ask = vi.spyOn(raw, 'callRpc').mockResolvedValue(behind);
    await reconfiguration.exchange.sync(raw);
    expect(ask.mock.calls.map((call) => call[1])).toMatchObject([
      { list: undefined },
      { list: { version: 1 } },
    ]);
  }));

test('copying ahead is repeated until a pass is no longer clearly shorter than the last', () =>
  withChangingCluster(ONE_AND_A_SPARE, async (sim) => {
    // The second pass takes half as long as the first, but the third is hardly shorter.
    const passesMs = [2_000, 1_000, 900];
    const wereFirst: boolean[] = [];
    sim.node('n2').reconfiguration.transfer.copyAhead = async ({ list }, _, isFirst) => {
      if (list.next === undefined) return undefined;
      const passMs = passesMs.shift();
      wereFirst.push(isFirst);
      await sim.sleep(passMs ?? 0);
      return undefined;
    };
    await sim.change(adding('n2'));
    expect(wereFirst).toEqual([true, false, false]);
  }));

test('a node does not rejoin until its cluster identity and its index are on disk', () =>
  withChangingCluster(THREE_NODES, async (sim) => {
    const { reconfiguration, replica } = sim.node('n1');
    const rejoin = () => reconfiguration.rejoin(new AbortController().signal);
    vi.spyOn(reconfiguration.ballots, 'findNewest').mockResolvedValue(undefined);
    vi.spyOn(replica.clusterIdentity, 'persist').mockRejectedValueOnce(
      new KvError('STORE_FAILED', 'identity'),
    );
    vi.spyOn(replica.sweeper, 'rebuild').mockRejectedValueOnce(
      new KvError('STORE_FAILED', 'index'),
    );
    expect([await rejoin(), await rejoin(), await rejoin()]).toEqual([
      { blocked: 'identity' },
      { blocked: 'index' },
      undefined,
    ]);
  }));

test.each([
  ['does not settle a key whose refused copy has arrived meanwhile', true],
  ['settles a key whose copy was refused because of a promise', false],
])('the final sync %s', (_, hasArrived) =>
  withChangingCluster(THREE_NODES, async (sim) => {
    const { finalSync, exchange, ports } = sim.node('n1').reconfiguration;
    const { replica } = ports;
    await sim.store(['n3'], 'key', 'value');
    const reports = await exchange.collectReports(replica.memberList.layout);
    exchange.collectReports = async () => reports;
    const apply = replica.apply.bind(replica);
    // n1 refuses each copied record. With `hasArrived`, it stores the record first, as another
    // writer might.
    replica.apply = (call, slot) => {
      const { key, keyHash, record, deadlineMs } = call;
      const onApplied = () => call.onApplied(slot, refused('REFUSED', 'below a promise'));
      if (hasArrived)
        apply(
          buildCopyCall(key, keyHash, record, { deadlineMs, placementVersion: 1, onApplied }),
          slot,
        );
      else queueMicrotask(onApplied);
    };
    const settled: Uint8Array[] = [];
    Object.assign(ports, { settle: async (key: Uint8Array) => void settled.push(key) });
    const blocked = await finalSync.run(buildSwitchedLayout(sim), new AbortController().signal);
    expect([blocked === undefined, settled]).toEqual([hasArrived, hasArrived ? [] : [KEY]]);
  }),
);

test('the final sync takes over only the write that it has compared, which is below its ballot', () =>
  withChangingCluster(THREE_NODES, async (sim) => {
    const { finalSync, exchange, ports } = sim.node('n1').reconfiguration;
    const { replica } = ports;
    const fields = decodeRecord(await sim.store(['n3'], 'key', 'missed'))!;
    const version = successorOf(fields.version);
    const record = encodeRecord(KEY, { ...fields, version, changed: ZERO_VERSION });
    const call = { deadlineMs: sim.deadlineOn('n1'), placementVersion: 1, onApplied() {} };
    replica.apply(buildCopyCall(KEY, hashKey(KEY, false), record, call), 0);
    await sim.sleep(100);
    const reports = await exchange.collectReports(replica.memberList.layout);
    exchange.collectReports = async () => reports;
    // n3 is still a replica, and gets a newer write after the comparison.
    const read = replica.read.bind(replica);
    replica.read = (...given) => void sim.store(['n3'], 'key', 'newer').then(() => read(...given));
    const settle = vi.fn();
    Object.assign(ports, { settle });
    expect(
      await finalSync.run(buildSwitchedLayout(sim), new AbortController().signal),
    ).toBeDefined();
    expect(settle).not.toHaveBeenCalled();
  }));
