// Tests the layout of the cluster status that kvctl prints. It has four tables (`HEADERS`) and then
// a paragraph on fault tolerance, separated by empty lines. `STATUS` is a sample report, which
// supplies the values that `member` does not set, such as the clock offset of -12.5 ms.

import { describe, expect, test } from 'vitest';
import type { ClusterStatus } from '../../../cli/admin/cluster-status.js';
import type { NodeReport } from '../../../cli/admin/node-reports.js';
import { formatRepairRound } from '../../../cli/admin/repair-view.js';
import { RAW_STATUS_COLUMNS, renderStatus } from '../../../cli/commands/cluster/status.js';
import { formatBytes, formatCount } from '../../../cli/output/format.js';
import type { NodeStatusReport } from '../../../src/wire/messages/reports.js';
import { STATUS } from '../../support/fake-node.js';

const IDS = Array.from({ length: 9 }, (_, at) => `quorate-${at}`);
const FEATURES = ['finalize', 'member-list', 'transactions', 'nine-replicas', 'access', 'watches'];
const addressOf = (id: string) => `${id}.quorate.default.svc:7101`;

/** A member with very wide values. Adding its index `at` makes the values of each row distinct. */
function member(id: string, at: number, changes: Partial<NodeStatusReport> = {}): NodeReport {
  const others = IDS.filter((other) => other !== id);
  const report: NodeStatusReport = {
    ...STATUS,
    nodeId: id,
    state: 'serving',
    release: '0.10.0',
    faults: [],
    uptimeMs: (47 * 60 + 50 + at) * 60_000,
    writes: 1e9 + at,
    reads: 2e9 + at,
    repairs: 3e9 + at,
    shed: 4e9 + at,
    inFlight: 1_000 + at,
    storeBytes: (900 + at) * 2 ** 30,
    memoryBytes: (10 + at) * 2 ** 30,
    contents: { keys: 5e9 + at, tombstones: 0, liveBytes: 700 * 2 ** 30, deadBytes: 2 ** 37 },
    members: [],
    peers: others.flatMap((nodeId) =>
      STATUS.peers.map((peer) => ({ ...peer, nodeId, state: 'connected' as const })),
    ),
    hints: { ...STATUS.hints, owed: others.map((target) => ({ target, keys: 6e9 + at })) },
    repair: {
      ...STATUS.repair,
      partitionsDiffering: 200 + at,
      corruptKeys: 0,
      rounds: others.map((peer, index) => ({
        peer,
        // The results of comparisons with peers. `mended` is shown as "repaired".
        result: (['equal', 'mended', 'incomplete', 'never'] as const)[index % 4] ?? 'never',
        reason: `no response from ${addressOf(peer)} within 5 s`,
        agoMs: 3_599_000,
        durationMs: 1,
        keys: 7e9 + at,
        bytes: 2 ** 39,
      })),
    },
    upgrade: { knows: FEATURES, needs: [], final: [], pending: ['finalize'] },
    ...changes,
  };
  const [address, zone] = [addressOf(id), `eu-central-1${'abc'[at % 3]}`];
  const measured = { roundTripMs: 10 + at, clockOffsetMs: report.offsetMs };
  return { id, address, zone, endpoint: address, report, ...measured, reason: '' };
}

/** Renders the status, and checks its width. */
function render(nodes: readonly NodeReport[]): string {
  const cluster = {
    members: nodes,
    clusterId: '0',
    replicationFactor: 3,
  } as unknown as ClusterStatus['cluster'];
  const text = renderStatus({ cluster, nodes });
  expect(text.split('\n').filter((line) => line.length > 100)).toEqual([]);
  return text;
}

const splitColumns = (line = '') => line.split(/ {2,}/);
const headersOf = (text: string) =>
  text.match(/^NODE .*/gm)?.map((line) => splitColumns(line).join());
const rowsOf = (text: string, id: string) => text.split('\n').filter((row) => row.startsWith(id));

const HEADERS = [
  'NODE,ADDRESS,ZONE,STATE,UP,PEERS,RELEASE',
  'NODE,RTT,OFFSET,WRITES,READS,REPAIRS,SHED,IN FLIGHT',
  'NODE,KEYS,STORE,LIVE,DEAD,MEMORY',
  'NODE,PENDING HINTS,DIFFERING,REPAIRED,LAST COMPARED',
];

describe('the status of nine Kubernetes nodes fits 100 columns', () => {
  const nodes = IDS.map((id, at) => member(id, at));

  test('and shows every value', () => {
    const text = render(nodes);
    expect(headersOf(text)).toEqual(HEADERS);
    const [header = '', ...lines] = text.split('\n\n')[3]?.split('\n') ?? [];
    const repairRows = lines.join('\n').split(/\n(?=\S)/);
    // Returns the lines of one node's entry in the repair table, between two column titles.
    const readColumn = (at: number, from: string, to?: string) =>
      (repairRows[at] ?? '')
        .split('\n')
        .map((line) => line.slice(header.indexOf(from), to ? header.indexOf(to) : undefined).trim())
        .filter(Boolean);
    for (const [at, { id, address, zone, report }] of nodes.entries()) {
      const counts = [1e9, 2e9, 3e9, 4e9, 1_000].map((count) => formatCount(count + at));
      // The store, the live bytes, the dead bytes and the memory, in GiB.
      const sizes = [900 + at, 700, 128, 10 + at].map((size) => formatBytes(size * 2 ** 30));
      expect(rowsOf(text, id).slice(0, 3).map(splitColumns)).toEqual([
        [id, address, zone, 'serving', `47h${50 + at}m`, '8/8', '0.10.0'],
        [id, `${10 + at}.0 ms`, '-12.5 ms', ...counts],
        [id, formatCount(5e9 + at), ...sizes],
      ]);
      expect(readColumn(at, 'PENDING', 'DIFFERING')).toEqual(
        report?.hints.owed.map(({ target }) => `${formatCount(6e9 + at)} to ${target}`),
      );
      expect(readColumn(at, 'DIFFERING', 'LAST').flatMap(splitColumns)).toEqual([
        String(200 + at),
        // Two of the eight comparisons have repaired 512 GiB each.
        '1.0 TiB',
      ]);
      expect(readColumn(at, 'LAST').join(' ')).toBe(
        report?.repair.rounds.map(formatRepairRound).join(' '),
      );
    }
    const tolerance = text.split('\n\n')[4];
    for (const { zone } of nodes) expect(tolerance).toContain(zone);
    for (const feature of FEATURES) expect(text).toContain(feature);
    expect(text).toContain('`kvctl cluster finalize`');
  });

  test('and keeps the same tables when a node is down', () => {
    const text = render(nodes.with(8, { ...member('quorate-8', 8), report: undefined }));
    expect(headersOf(text)).toEqual(HEADERS);
    expect(text).toMatch(/^quorate-8 .* unreachable /m);
    expect(text.replaceAll(/\s+/g, ' ')).toContain(
      `Features supported by ${IDS.slice(0, 8).join(', ')}: `,
    );
  });

  test('and omits the comparisons between nodes of different cells', () => {
    const text = render(
      nodes.map((node, at) => ({ ...node, seat: `cell:${1 + Math.floor(at / 3)}` })),
    );
    const comparisons = text.split('\n\n').find((table) => table.includes('LAST COMPARED'));
    // Each of the nine nodes shows the two other members of its cell.
    expect(comparisons?.match(/ quorate-\d (equal|repaired|incomplete|never)/g)).toHaveLength(
      9 * 2,
    );
  });

  test('and continues in further tables when the values are even wider', () => {
    const wide = { state: 'quarantined', writes: 999e9, reads: 998e9 } as const;
    const text = render(nodes.with(0, member('quorate-0', 0, { ...wide, faults: ['x'] })));
    expect(rowsOf(text, 'quorate-0').flatMap(splitColumns)).toEqual(
      expect.arrayContaining(['quarantined, faults', '0.10.0', '999,000,000,000', '1,000']),
    );
  });
});

test('the raw status keeps its columns and their order, which scripts rely on', () => {
  expect(RAW_STATUS_COLUMNS.map((column) => column.cell(member('quorate-0', 0))).join('|')).toBe(
    'quorate-0|quorate-0.quorate.default.svc:7101|eu-central-1a|serving|47 h 50 min|10.0 ms|-12.5 ms|2|1,000,000,000|2,000,000,000|3,000,000,000|4,000,000,000|1,000|900.0 GiB|10.0 GiB|8/8',
  );
});
