// Tests the tables, summaries and exit codes of `kvctl verify`, `repair`, `cluster status` and
// `cluster members`, on constructed reports.
//
// `STATUS` is a sample report of a node. It owes 3 hints to the unreachable n2, and has 1 differing
// partition.

import { describe, expect, test } from 'vitest';
import { buildMemberColumns, buildMemberRows } from '../../../cli/commands/cluster/members.js';
import { checkRepairComplete, summarizeRepair } from '../../../cli/commands/repair/repair.js';
import type { RepairRow } from '../../../cli/admin/repair-all.js';
import {
  summarizeVerification,
  checkVerification,
  toVerificationJson,
  type Verification,
} from '../../../cli/commands/repair/verify.js';
import type { NodeReport } from '../../../cli/admin/node-reports.js';
import { renderTable } from '../../../cli/output/output.js';
import {
  listRepairNotes,
  REPAIR_COLUMNS,
  formatRepairRound,
} from '../../../cli/admin/repair-view.js';
import { COPY_COLUMNS, buildCopyRows } from '../../../cli/output/replica-copies.js';
import type {
  GossipStatusReport,
  DifferenceReport,
  RepairRoundReport,
  ExplainedReplica,
  NodeStatusReport,
} from '../../../src/wire/messages/reports.js';
import { STATUS } from '../../support/fake-node.js';

function copy(
  node: string,
  wallMs: number,
  rest: Partial<ExplainedReplica> = {},
): ExplainedReplica {
  return {
    node,
    result: 'found',
    version: { wallMs, logical: 0, writerHi: 0, writerLo: 1 },
    digest: '00112233aabbccdd',
    recordBytes: 0,
    valueBytes: 0,
    tombstone: false,
    expired: false,
    hidden: false,
    reason: '',
    ...rest,
  };
}

function nothing(node: string): ExplainedReplica {
  const { version: _, ...rest } = copy(node, 0, { result: 'absent', digest: '' });
  return rest;
}

const DIFFERENCE: DifferenceReport = {
  partition: 17,
  key: Buffer.from('user/42'),
  replicas: [
    copy('n1', 1_700_000_000_000),
    copy('n2', 1_700_000_000_500, { tombstone: true }),
    nothing('n3'),
  ],
};

function verification(changes: Partial<Verification['summary']> = {}): Verification {
  return {
    summary: {
      partitions: 256,
      compared: 256,
      differingPartitions: 0,
      differing: 0,
      uncompared: [],
      durationMs: 1_200,
      ...changes,
    },
    differences: [],
  };
}

describe('verify', () => {
  test('shows the copies of each differing key, and the key only once', () => {
    expect(renderTable(COPY_COLUMNS, buildCopyRows(DIFFERENCE))).toBe(
      [
        'KEY      PARTITION  REPLICA  HOLDS             WRITTEN AT                VERSION                             DIGEST',
        'user/42         17  n1       older value       2023-11-14T22:13:20.000Z  018bcfe56800-0000-0000000000000001  00112233aabbccdd',
        '                    n2       newest tombstone  2023-11-14T22:13:20.500Z  018bcfe569f4-0000-0000000000000001  00112233aabbccdd',
        '                    n3       nothing           -                         -                                   -',
        '',
      ].join('\n'),
    );
  });

  test('marks all copies of the newest record, and shows which copies could not be read', () => {
    const replicas = [
      copy('n1', 5),
      copy('n2', 5),
      copy('n3', 0, { result: 'failed', reason: 'R' }),
    ];
    const rows = buildCopyRows({ ...DIFFERENCE, replicas });
    expect(renderTable(COPY_COLUMNS, rows)).toMatch(
      /newest value.*\n.*newest value.*\n.*failed: R/,
    );
  });

  test('exits with 0 if all replicas are equal, 8 if some differ, 5 if not all could be compared', () => {
    const withNodeDown = { compared: 200, uncompared: [{ node: 'n3', reason: 'it is down' }] };
    expect(checkVerification(verification())).toBeUndefined();
    expect(checkVerification(verification({ differing: 1 }))?.exitCode).toBe(8);
    expect(checkVerification(verification({ differing: 1, ...withNodeDown }))?.exitCode).toBe(8);
    expect(checkVerification(verification(withNodeDown))?.exitCode).toBe(5);
    expect(toVerificationJson(verification()).equal).toBe(true);
    expect(toVerificationJson(verification(withNodeDown)).equal).toBe(false);
  });

  test('sums up the result in a sentence', () => {
    expect(summarizeVerification(verification())).toEqual([
      'All replicas of all keys are equal. Compared in 1 s.',
    ]);
    const uncompared = [{ node: 'n3', reason: 'it is down' }];
    expect(summarizeVerification(verification({ compared: 200, uncompared }))).toEqual([
      'Incomplete: 56 of 256 partitions have a replica that was not compared. No difference was found among the others. Compared in 1 s.',
      'n3 was not compared: it is down',
    ]);
    expect(checkVerification(verification({ compared: 200, uncompared }))?.message).toBe(
      'n3 could not be compared',
    );
    const found = verification({ differing: 1_201, differingPartitions: 2 });
    expect(summarizeVerification({ ...found, differences: [DIFFERENCE] })[0]).toBe(
      '1,201 keys in 2 of 256 partitions differ. 1,200 of them are not shown; --limit shows more. Compared in 1 s.',
    );
  });

  test('has the same content in machine output', () => {
    const found = verification({ differing: 1, differingPartitions: 1 });
    expect(toVerificationJson({ ...found, differences: [DIFFERENCE] })).toEqual({
      equal: false,
      partitions: 256,
      compared: 256,
      differingPartitions: 1,
      differingKeys: 1,
      durationMs: 1_200,
      uncompared: [],
      differences: [
        {
          partition: 17,
          key: 'user/42',
          replicas: [
            {
              node: 'n1',
              result: 'found',
              version: '018bcfe56800-0000-0000000000000001',
              writtenAt: '2023-11-14T22:13:20.000Z',
              digest: '00112233aabbccdd',
              tombstone: false,
              hidden: false,
            },
            {
              node: 'n2',
              result: 'found',
              version: '018bcfe569f4-0000-0000000000000001',
              writtenAt: '2023-11-14T22:13:20.500Z',
              digest: '00112233aabbccdd',
              tombstone: true,
              hidden: false,
            },
            { node: 'n3', result: 'absent' },
          ],
        },
      ],
    });
  });
});

/** One comparison, which copied `pulled` records in 2 KiB. A `reason` makes it incomplete. */
function repaired(node: string, peer: string, pulled: number, reason = ''): RepairRow {
  const complete = reason === '';
  const counts = { partitions: 1, differing: pulled, pulled, pushed: 0, left: 0, bytes: 2_048 };
  return { node, unreachable: false, peer, complete, reason, ...counts, durationMs: 5 };
}

describe('repair', () => {
  test('succeeds if all comparisons were complete', () => {
    const rows = [repaired('n1', 'n2', 3), repaired('n2', 'n1', 0)];
    expect(checkRepairComplete(rows)).toBeUndefined();
    expect(summarizeRepair(rows)).toBe('Repaired: 3 records were copied, with 4.0 KiB of traffic.');
    expect(summarizeRepair([repaired('n1', 'n2', 0)])).toBe(
      'Nothing differed, so there was nothing to repair.',
    );
  });

  test('succeeds if one node of each pair could compare both', () => {
    const rows = [repaired('n1', 'n2', 0, 'n2 has just started'), repaired('n2', 'n1', 3)];
    expect(checkRepairComplete(rows)).toBeUndefined();
    expect(summarizeRepair(rows)).toMatch(/^Repaired: 3 records/);
  });

  test('exits with 5, and names each pair that could not be compared once', () => {
    const rows: RepairRow[] = [
      repaired('n1', 'n2', 1, 'it went away'),
      { node: 'n2', unreachable: true, reason: 'down' },
      repaired('n1', 'n3', 0, 'it is cut off'),
      repaired('n3', 'n1', 0, 'it is cut off'),
    ];
    expect(checkRepairComplete(rows)).toMatchObject({
      exitCode: 5,
      message: 'could not be compared: n2, n1 with n3',
    });
    expect(summarizeRepair(rows)).toMatch(/^Partly repaired: 1 record was copied/);
  });
});

/** A node's status. Without a `report`, the node is down. */
function member(id: string, report: Partial<NodeStatusReport> | undefined): NodeReport {
  return {
    id,
    address: `${id}:1`,
    zone: 'z',
    endpoint: `${id}:1`,
    report: report && { ...STATUS, nodeId: id, ...report },
    roundTripMs: 1,
    reason: report === undefined ? 'down' : '',
  };
}

const ROUND: RepairRoundReport = {
  peer: 'n2',
  result: 'equal',
  reason: '',
  agoMs: 3_000,
  durationMs: 1,
  keys: 0,
  bytes: 400,
};

describe('the status of repair', () => {
  test('describes the last comparison in a few words', () => {
    expect(formatRepairRound({ ...ROUND, result: 'never' })).toBe('n2 never');
    expect(formatRepairRound(ROUND)).toBe('n2 equal 3 s ago');
    // `mended` is the protocol's word for repaired.
    expect(formatRepairRound({ ...ROUND, result: 'mended', keys: 1, bytes: 2_048 })).toBe(
      'n2 repaired 1 key (2.0 KiB) 3 s ago',
    );
    expect(formatRepairRound({ ...ROUND, result: 'incomplete', reason: 'it went away' })).toBe(
      'n2 incomplete 3 s ago: it went away',
    );
    expect(formatRepairRound({ ...ROUND, result: 'incomplete', reason: 'n2: it is cut off' })).toBe(
      'n2 incomplete 3 s ago: it is cut off',
    );
  });

  test('has a row for each node, with dashes for a node that did not answer', () => {
    const repair = { ...STATUS.repair, rounds: [ROUND], bytes: 4_096 };
    const nodes = [
      member('n1', { repair }),
      member('n2', {
        repair: { ...repair, treesReady: false },
        hints: { ...STATUS.hints, owed: [] },
      }),
      member('n3', undefined),
    ];
    expect(renderTable(REPAIR_COLUMNS, nodes)).toBe(
      [
        'NODE  PENDING HINTS   DIFFERING  REPAIRED  LAST COMPARED',
        'n1    3 to n2                 1   4.0 KiB  n2 equal 3 s ago',
        'n2    none           rebuilding   4.0 KiB  n2 equal 3 s ago',
        'n3    -                       -         -  -',
        '',
      ].join('\n'),
    );
  });

  test('explains problems in sentences', () => {
    const repair = { ...STATUS.repair, treesReady: false, corruptKeys: 1 };
    expect(listRepairNotes(member('n1', { repair }))).toEqual([
      'n1 is rebuilding its hash trees, and cannot be compared with others until that is done',
      'n1 has damaged records for 1 key (checksum mismatch). Start all replicas, and wait for the repair. Only if the records are still damaged after that, discard them with `kvctl repair --node n1 --accept-loss`',
      'n1 has 3 pending hints for n2, and will deliver them once n2 is reachable again',
    ]);
    expect(listRepairNotes(member('n1', undefined))).toEqual([]);
    const undamaged = { ...STATUS.repair, corruptKeys: 0 };
    const peers = STATUS.peers.map((peer) => ({ ...peer, state: 'connected' as const }));
    const members = [gossipEntry('n2', 'alive')];
    expect(listRepairNotes(member('n1', { repair: undamaged, peers, members }))).toEqual([
      'n1 has 3 pending hints for n2, and is delivering them now',
    ]);
  });
});

function gossipEntry(nodeId: string, status: GossipStatusReport['status']): GossipStatusReport {
  return { nodeId, address: `${nodeId}:1`, status, generation: 1, forMs: 65_000 };
}

describe('the rows of cluster members', () => {
  test('have a column for the gossip state that each node reports', () => {
    const rows = buildMemberRows([
      member('n1', { members: [gossipEntry('n2', 'alive'), gossipEntry('n3', 'dead')] }),
      member('n2', { members: [gossipEntry('n1', 'alive'), gossipEntry('n3', 'suspect')] }),
      member('n3', undefined),
    ]);
    expect(renderTable(buildMemberColumns(rows), rows)).toBe(
      [
        'NODE  ADDRESS  ZONE  BY n1           BY n2              BY n3',
        'n1    n1:1     z     -               alive              ?',
        'n2    n2:1     z     alive           -                  ?',
        'n3    n3:1     z     dead 1 min 5 s  suspect 1 min 5 s  -',
        '',
      ].join('\n'),
    );
  });

  test('of a large cluster have one column, which names the nodes that disagree with most others', () => {
    const ids = Array.from({ length: 12 }, (_, at) => `n${at + 1}`);
    const rows = buildMemberRows(
      ids.map((id) =>
        member(id, { members: ids.map((of) => gossipEntry(of, id === 'n7' ? 'dead' : 'alive')) }),
      ),
    );
    expect(renderTable(buildMemberColumns(rows), rows).split('\n')[1]).toBe(
      'n1    n1:1     z     alive by 10, dead by 1 (n7)',
    );
  });
});
