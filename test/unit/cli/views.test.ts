// Tests the pure functions behind the output and exit codes of several commands.

import { describe, expect, test } from 'vitest';
import { checkAllServing } from '../../../cli/admin/node-failures.js';
import { countPartitionsPerNode } from '../../../cli/commands/cluster/placement.js';
import { getFewReplicasWarning } from '../../../src/node/settings.js';
import { checkCopies } from '../../../cli/admin/gather-copies.js';
import { RateMeter } from '../../../cli/output/progress.js';
import { parseEndpointsOption } from '../../../cli/options/settings.js';
import { createPlacement } from '../../../src/core/cluster/placement.js';
import type { ExplainedReplica, NodeStatusReport } from '../../../src/wire/messages/reports.js';
import { STATUS } from '../../support/fake-node.js';

function replica(node: string, rest: Partial<ExplainedReplica>): ExplainedReplica {
  return {
    node,
    result: 'found',
    version: { wallMs: 1, logical: 0, writerHi: 0, writerLo: 0 },
    digest: 'd',
    recordBytes: 1,
    valueBytes: 1,
    tombstone: false,
    expired: false,
    hidden: false,
    reason: '',
    ...rest,
  };
}

/** Returns the exit code of `kvctl explain` for these copies of a key, or undefined for 0. */
function exitCodeFor(...replicas: ExplainedReplica[]): number | undefined {
  return checkCopies({ partition: 0, replicas, winner: '', why: '' })?.exitCode;
}

describe('the exit code of explain', () => {
  test('is 0 if all replicas are equal', () => {
    expect(exitCodeFor(replica('a', {}), replica('b', {}))).toBeUndefined();
    expect(
      exitCodeFor(replica('a', { result: 'absent' }), replica('b', { result: 'absent' })),
    ).toBeUndefined();
  });

  test('is 8 if versions or bytes differ, or if only some replicas have a visible copy of the key', () => {
    const newer = { version: { wallMs: 2, logical: 0, writerHi: 0, writerLo: 0 } };
    expect(exitCodeFor(replica('a', {}), replica('b', newer))).toBe(8);
    expect(exitCodeFor(replica('a', {}), replica('b', { digest: 'e' }))).toBe(8);
    expect(exitCodeFor(replica('a', {}), replica('b', { result: 'absent' }))).toBe(8);
    // A hidden copy is a tombstone that is about to be dropped, and counts as absent.
    expect(
      exitCodeFor(replica('a', { hidden: true }), replica('b', { result: 'absent' })),
    ).toBeUndefined();
  });

  test('comes with the advice to read at ALL only if the replicas that need it can write', () => {
    const replicas = [replica('a', {}), replica('b', { result: 'absent' })];
    const report = { partition: 0, replicas, winner: 'a', why: '' };
    const adviceWith = (node: string) =>
      checkCopies(report, [{ node, refusesWrites: true }])?.advice;
    expect(adviceWith('a')).toContain('read it at ALL');
    expect(adviceWith('b')).toMatch(/^The key cannot be repaired while b cannot write/);
  });

  test('is 5 if a replica did not answer and the others are equal', () => {
    const unreachable = replica('c', { result: 'unreachable', reason: 'down' });
    expect(exitCodeFor(replica('a', {}), replica('b', {}), unreachable)).toBe(5);
    expect(exitCodeFor(replica('a', {}), replica('b', { digest: 'e' }), unreachable)).toBe(8);
  });
});

test('the partitions that cluster placement counts per node add up to all replicas of all partitions', () => {
  const members = ['a', 'b', 'c', 'd'].map((id) => ({ id, address: `${id}:1`, zone: 'z' }));
  const shares = countPartitionsPerNode(createPlacement(members, 3));
  // Each of the 256 partitions has three replicas, of which one is the first.
  expect(shares.reduce((sum, { partitions }) => sum + partitions, 0)).toBe(3 * 256);
  expect(shares.reduce((sum, { first }) => sum + first, 0)).toBe(256);
});

// A `RateMeter` starts at 0 ms here. `update` takes the work done, in the unit of `total`, and the
// number of items. The numbers that `switchTo` and `formatLine` take are the current time.
describe('a progress line', () => {
  test('computes rate and time left only from the work of this run', () => {
    const meter = new RateMeter(
      {
        verb: 'stored',
        items: 'records',
        total: 1_000,
        startDone: 500,
        startItems: 50,
      },
      0,
    );
    // Earlier runs did 500 units and 50 records. This run does 250 units and 25 records in 10 s.
    meter.update(750, 75);
    expect(meter.formatLine(10_000)).toBe('stored 75 records (75 %), 3/s, 10 s left');
  });

  test('shows no more than 100 % if the total was estimated too low', () => {
    const meter = new RateMeter({ verb: 'copied', items: 'records', total: 100 }, 0);
    meter.update(104, 104);
    expect(meter.formatLine(104_000)).toMatch(/^copied 104 records \(100 %\), 1\/s, 0 m?s left$/);
  });

  test('measures the rate of a new kind of work from its start', () => {
    const meter = new RateMeter({ verb: 'backed up', items: 'keys' }, 0);
    meter.switchTo('checked', 8_000);
    meter.update(600);
    // The verb is the same, so the rate still counts from 8 s.
    meter.switchTo('checked', 9_000);
    expect(meter.formatLine(10_000)).toBe('checked 600 keys, 300/s');
  });

  test('shows no time left if the total is unknown', () => {
    const meter = new RateMeter({ verb: 'exported', items: 'keys', total: undefined }, 0);
    meter.update(2_000, 2_000);
    expect(meter.formatLine(2_000)).toBe('exported 2,000 keys, 1,000/s');
  });
});

describe('endpoints', () => {
  test('are a list of HOST:PORT, from which duplicates are removed', () => {
    expect(parseEndpointsOption(' a:1,[::1]:2 ,a:1,')).toEqual(['a:1', '[::1]:2']);
  });

  test.each(['', ',', 'a', 'a:0', 'a:65536', 'a:b', 'http://a:1', '::1:2'])(
    'are refused if the list is %j',
    (list) => {
      expect(() => parseEndpointsOption(list)).toThrow(/^--endpoints/);
    },
  );
});

const nodeIn = (id: string, state: NodeStatusReport['state']) => ({
  id,
  report: { ...STATUS, state },
});

test('a status exits with 5 unless every node serves', () => {
  expect(checkAllServing([nodeIn('n1', 'serving')])).toBeUndefined();
  const nodes = [nodeIn('n1', 'refilling'), nodeIn('n2', 'serving'), nodeIn('n3', 'waiting')];
  expect(checkAllServing(nodes)).toMatchObject({
    exitCode: 5,
    message: 'n1 is refilling, n3 is waiting: some requests to such a node fail',
  });
});

test.each([
  { members: 1, replication: 3, isWarned: false },
  { members: 2, replication: 3, isWarned: true },
  { members: 3, replication: 2, isWarned: true },
  { members: 3, replication: 3, isWarned: false },
  { members: 5, replication: 5, isWarned: false },
])(
  'with $members nodes and a replication factor of $replication, the warning of too few replicas is $isWarned',
  ({ members, replication, isWarned }) => {
    expect(getFewReplicasWarning(members, replication) !== undefined).toBe(isWarned);
  },
);
