// Makes the calls of the web console's page against a real console and three nodes. The tests in
// the last block run while n3 is cut off, and build on each other.
//
// `ui.call(name, input)` makes one call. A write names the value that the user has `seen`, and is
// refused if the key has changed since. `via` is the coordinator, where an empty string lets the
// console choose.

import fc from 'fast-check';
import { afterAll, beforeAll, describe, expect, test, vi } from 'vitest';
import { StalenessProbe } from '../../../cli/admin/staleness.js';
import { readEvents, type EventCache } from '../../../cli/admin/node-events.js';
import { fetchClusterStatus, withNode } from '../../../cli/admin/node-reports.js';
import type { KeyPage, SeenValue } from '../../../cli/ui/api.js';
import type { StalenessResult } from '../../../cli/admin/view-types.js';
import { ClusterPoller } from '../../../cli/ui/cluster-poller.js';
import { listKeys } from '../../../cli/ui/key-list.js';
import { putKey } from '../../../cli/ui/key-requests.js';
import {
  fromDisplayKey,
  KEY_TEXT_PATTERN,
  decodeKeyText,
  encodeKeyText,
  toDisplayKey,
} from '../../../cli/ui/key-text.js';
import { ExplainOperation } from '../../../src/coordinator/reads/explain-operation.js';
import { partitionOf } from '../../../src/core/cluster/placement.js';
import type { Consistency } from '../../../src/core/quorums/consistency.js';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { connect, type Kv } from '../../../src/index.js';
import { eventually } from '../../support/eventually.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { kvctl } from '../../support/kvctl.js';
import { openConsole, type ConsoleClient } from './console-client.js';

const PATIENT = { timeout: 30_000 };

let cluster: InProcessCluster;
let ui: ConsoleClient;
let kv: Kv<string>;

beforeAll(async () => {
  cluster = await InProcessCluster.start(3, { inMemory: true });
  ui = await openConsole(cluster.settings);
  kv = await connect({ endpoints: cluster.endpoints, consistency: 'ALL', timeoutMs: 20_000 });
});

afterAll(async () => {
  await kv.close();
  await ui[Symbol.asyncDispose]();
  await cluster[Symbol.asyncDispose]();
});

const put = (key: string, value: string, seen: SeenValue, level: Consistency, via = '') =>
  ui.call('put', { key, seen, level, via, base64: btoa(value), ttl: '' });
const list = (prefix: string, from = '') => ui.call('keys', { prefix, from, via: '' });

async function pagesOf(prefix: string): Promise<KeyPage[]> {
  const pages = [await list(prefix)];
  for (let next; (next = pages.at(-1)?.next);) pages.push(await list(prefix, next));
  return pages;
}

test('every key survives a round trip through its percent-encoded text', () => {
  const law = fc.property(fc.uint8Array(), (key) => {
    expect(encodeKeyText(key)).toMatch(KEY_TEXT_PATTERN);
    expect(decodeKeyText(encodeKeyText(key))).toEqual(key);
  });
  fc.assert(law, { seed: 1 });
});

test('every key survives a round trip through its displayed form, in which ordinary text is unchanged', () => {
  const parts = [
    '\\',
    'x',
    '5c',
    'F',
    '%',
    'é',
    '😀',
    '\n',
    '\u202e',
    [0xff],
    [0xc3],
    [0xed, 0xa0, 0x80],
  ];
  const law = fc.property(fc.array(fc.constantFrom(...parts)), (some) => {
    const key = encodeKeyText(Buffer.concat(some.map((part) => Buffer.from(part))));
    expect(fromDisplayKey(toDisplayKey(key))).toBe(key);
  });
  fc.assert(law, { seed: 1, numRuns: 500 });
  expect(toDisplayKey(encodeKeyText(Buffer.from([...Buffer.from('é 5% a\\b\n'), 0xff])))).toBe(
    'é 5% a\\b\\x0a\\xff',
  );
});

test.each([
  ['a b', 'a b'],
  [' a  b ', '\\x20a\\x20\\x20b\\x20'],
  ['a /b/ c', 'a\\x20/b/\\x20c'],
  ['a\u00a0b\u200b', 'a\\xc2\\xa0b\\xe2\\x80\\x8b'],
])(
  'the key %j is displayed with escapes only for blanks that could be overlooked',
  (name, shown) => {
    const key = encodeKeyText(Buffer.from(name));
    expect([toDisplayKey(key), fromDisplayKey(shown)]).toEqual([shown, key]);
  },
);

test('the pages of a prefix show each key and each folder once, in order', async () => {
  const names = Array.from({ length: 120 }, (_, at) => String(100 + at));
  const folders = names.slice(0, 20);
  // Each folder has more keys than the 50 rows of a page.
  const inFolders = folders.flatMap((name) => names.slice(0, 55).map((key) => `${name}/${key}`));
  await kv.putMany([...names, ...inFolders].map((key) => [`list/${key}`, '']));
  await kv.put('list0', 'beyond the prefix');
  const pages = await pagesOf('list/');
  expect(pages.flatMap(({ rows }) => rows.map(({ key }) => key.slice(5)))).toEqual(
    [...names, ...folders.map((name) => `${name}/`)].sort(),
  );
  expect(Math.max(...pages.map(({ rows }) => rows.length))).toBe(50);
});

test('the pages of a prefix continue past a long run of deleted keys', async () => {
  const gone = Array.from({ length: 1_000 }, (_, at) => `gone/b${at}`);
  await kv.putMany([
    ['gone/a', ''],
    ['gone/c', ''],
  ]);
  await Promise.all(gone.map((key) => kv.delete(key)));
  const poller = new ClusterPoller(cluster.settings);
  const page = (from = '') =>
    listKeys(poller, { prefix: 'gone/', from, via: '' }, /* maxScans */ 1);
  const pages = [await page()];
  for (let next; pages.length < 50 && (next = pages.at(-1)?.next);) pages.push(await page(next));
  expect(pages.length).toBeGreaterThan(1);
  expect(pages.flatMap(({ rows }) => rows.map(({ key }) => key.slice(5)))).toEqual(['a', 'c']);
});

test('saving a value keeps its expiry time, unless the user enters a new one', async () => {
  const key = 'brief';
  const readStored = () => ui.call('value', { key, node: 'n1' });
  // Saves with `ttl` as the user's input, and returns the stored expiry. `expiresAtMs` overrides
  // the expiry that was seen.
  const save = async (ttl: string, expiresAtMs?: number) => {
    const { base64, ...seen } = await readStored();
    const was = { ...seen, ...(expiresAtMs && { expiresAtMs }) };
    await ui.call('put', { key, seen: was, base64, ttl, level: 'ALL', via: '' });
    return (await readStored()).expiresAtMs;
  };
  await kv.put(key, 'x', { ttlMs: 3_600_000 });
  const soonMs = Date.now() + 600_000;
  expect(Math.abs(((await save('', soonMs)) ?? 0) - soonMs)).toBeLessThan(30_000);
  await expect(save('', Date.now() - 1)).rejects.toThrow('expired since you loaded it');
  expect(await save('1d')).toBeGreaterThan(Date.now() + 3_600_000);
  expect(await save('never')).toBeUndefined();
});

test('a value that expires while it is edited can be saved at LINEARIZABLE', async () => {
  await kv.put('over', 'x', { ttlMs: 500 });
  await eventually('it has expired', async () => (await kv.get('over')) === undefined);
  const { version } = await ui.call('value', { key: 'over', node: 'n1' });
  const seen = { found: true, version };
  expect(await put('over', 'y', seen, 'LINEARIZABLE')).not.toHaveProperty('failure');
});

test('a second read of the log continues after the last cached line, and repeats no line', async () => {
  const status = await fetchClusterStatus(cluster.settings);
  const known: EventCache = new Map();
  const first = await readEvents(cluster.settings, status, known);
  const second = await readEvents(cluster.settings, status, known);
  expect(second).toEqual(expect.arrayContaining(first));
  expect(new Set(second.map(({ node, sequence }) => `${node} ${sequence}`)).size).toBe(
    second.length,
  );
  const { events } = await withNode(cluster.endpoints[0] ?? '', cluster.settings, (node) =>
    node.events(/* after sequence */ 1),
  );
  expect(events[0]?.sequence).toBe(2);
});

describe.each(['ONE', 'ALL', 'LINEARIZABLE'] as const)('at %s', (level) => {
  test('a write replaces only the version that was seen', async () => {
    const key = `seen/${level}`;
    const readSeen = async () => {
      const { version } = await ui.call('value', { key, node: 'n1' });
      return { found: true, version };
    };
    const conflict = { code: 'CONFLICT', outcome: 'none' };
    await kv.put(key, 'first');
    await expect(put(key, 'blind', { found: false }, level)).rejects.toMatchObject(conflict);
    const seen = await readSeen();
    await kv.put(key, 'second');
    await expect(put(key, 'late', seen, level)).rejects.toMatchObject(conflict);
    await expect(ui.call('delete', { key, seen, level, via: '' })).rejects.toMatchObject(conflict);
    expect(await kv.get(key)).toBe('second');
    expect(await put(key, 'third', await readSeen(), level)).not.toHaveProperty('failure');
    expect(await kv.get(key)).toBe('third');
    expect(await put(key, 'fourth', await readSeen(), level)).not.toHaveProperty('failure');
    expect(await kv.get(key)).toBe('fourth');
  });
});

test('a receipt has the latency of each replica, and its trace includes all nodes', async () => {
  const { receipt, traceId = '' } = await put('timed', 'x', { found: false }, 'ALL');
  const timed = { result: 'ok', tookMs: expect.any(Number) as number };
  expect(receipt?.replicas).toEqual(['n1', 'n2', 'n3'].map((node) => ({ node, ...timed })));
  const { rows } = await ui.call('trace', { id: traceId });
  expect(new Set(rows.map(({ node }) => node)).size).toBe(3);
});

test('bench --staleness finds no stale read where the levels overlap, and leaves no key', async () => {
  const { code, stdout } = await kvctl('bench --staleness --seconds 1 --prefix p/ -o json', {
    endpoints: cluster.endpoints,
  });
  expect(code).toBe(0);
  const { pairs } = JSON.parse(stdout) as StalenessResult;
  // A pair of levels overlaps if each read must reach a replica of each write. `after` has the
  // reads at each delay.
  const mayBeStale = pairs.filter(({ overlaps }) => !overlaps);
  expect(mayBeStale.map(({ write, read }) => `${write} ${read}`)).toEqual([
    'ONE ONE',
    'ONE QUORUM',
    'ONE LINEARIZABLE',
    'QUORUM ONE',
    'LINEARIZABLE ONE',
  ]);
  const promised = pairs.filter(({ overlaps }) => overlaps).flatMap(({ after }) => after);
  expect(promised.filter(({ stale }) => stale > 0)).toEqual([]);
  expect(await kv.scan({ prefix: 'p/' })[Symbol.asyncIterator]().next()).toMatchObject({
    done: true,
  });
  // --staleness takes no --rate.
  expect(await kvctl('bench --staleness --rate 5', { endpoints: cluster.endpoints })).toMatchObject(
    {
      code: 2,
    },
  );
});

describe('while n3 is cut off', () => {
  beforeAll(() => {
    cluster.node('n3').inject({ dropTo: ['n1', 'n2'], dropFrom: ['n1', 'n2'] });
    for (const node of cluster.nodes.slice(0, 2)) node.inject({ dropTo: ['n3'], dropFrom: ['n3'] });
  });

  test('the next overview already shows the network partition, as one finding', async () => {
    // Any call that changes something makes the console discard its cached status.
    await ui.call('stopProbe', {});
    // An open console shows its previous reports if a node is slow to answer. A new one has none.
    await using fresh = await openConsole(cluster.settings);
    const { verdict, findings, nodes } = await fresh.call('cluster', {});
    expect(verdict).toContain('2 of 3 replicas');
    expect(findings.filter(({ fails }) => fails)).toMatchObject([
      {
        sentence: 'n3 is cut off from n1 and n2.',
        advice: expect.stringContaining('injected') as string,
      },
    ]);
    expect(nodes.map(({ links }) => Object.keys(links))).toEqual([['n2'], ['n1'], []]);
    expect(nodes[2]?.faults).toEqual(['cut off from n1 and n2']);
  });

  test('the copies of both sides are shown, and their partition differs', async () => {
    const { version } = await put('split', 'majority', { found: false }, 'QUORUM', 'n1');
    await expect(put('split', 'blind', { found: false }, 'ONE', 'n3')).rejects.toThrow('exists');
    await put('split', 'minority', { found: true, version: version?.text }, 'ONE', 'n3');
    // A copy that is read late is shown as unknown, until the page asks again.
    await expect
      .poll(() => ui.call('copies', { key: 'split' }), PATIENT)
      .toMatchObject({
        differ: true,
        why: 'The highest version wins: the value on n3.',
        copies: [{ wins: false }, { wins: false }, { wins: true, node: 'n3' }],
      });
    const partition = partitionOf(hashKey(Buffer.from('split'), /* keyGroups */ false));
    await expect
      .poll(async () => (await ui.call('cluster', {})).partitions[partition], PATIENT)
      .toMatchObject({ state: 'differs', groups: [['n1', 'n2'], ['n3']], notCompared: [] });
  });

  test('a machine that pauses while the copies are read causes no error', async () => {
    vi.spyOn(ExplainOperation.prototype, 'start').mockImplementationOnce(function (
      this: ExplainOperation,
    ) {
      // Blocks the whole process for 700 ms, just as the node begins to read the copies.
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 700);
      vi.restoreAllMocks();
      this.start();
    });
    const { copies } = await ui.call('copies', { key: 'split' });
    expect(copies.map(({ node }) => node)).toEqual(['n1', 'n2', 'n3']);
  });

  test('a write over an unseen value is refused even if the console reaches only a replica that lacks the value', async () => {
    await put('hidden', 'theirs', { found: false }, 'QUORUM', 'n1');
    const poller = new ClusterPoller(cluster.settings);
    const status = await poller.poll();
    // Pretend that only n3, which lacks the value, responds to the console.
    const nodes = status.nodes.map((node) =>
      node.id === 'n3' ? node : { ...node, report: undefined },
    );
    poller.recentStatus = () => Promise.resolve({ ...status, nodes });
    const blind = { key: 'hidden', seen: { found: false }, base64: '', ttl: '' };
    await expect(putKey(poller, { ...blind, level: 'QUORUM', via: 'n1' })).rejects.toThrow(
      'exists',
    );
  });

  test('the staleness probe finds stale reads at ONE, counts failed requests, and deletes its keys', async () => {
    for (const node of cluster.nodes) {
      const isNoticed = async () =>
        (await node.status()).peers.some(({ state }) => state !== 'connected');
      await eventually('the cut is noticed', isNoticed);
    }
    const probe = new StalenessProbe(
      cluster.settings,
      await fetchClusterStatus(cluster.settings),
      'q/',
      /* seconds */ 60,
    );
    const running = probe.run();
    const pair = (write: Consistency) => probe.result().pairs.find((each) => each.write === write);
    await expect.poll(() => pair('ONE')?.after.some(({ stale }) => stale > 0), PATIENT).toBe(true);
    await expect.poll(() => pair('ALL')?.errors, PATIENT).toHaveProperty('NO_QUORUM');
    probe.stop();
    await running;
    for (const via of ['n1', 'n3']) {
      expect(await ui.call('keys', { prefix: 'q/', from: '', via })).toMatchObject({
        via,
        rows: [],
      });
    }
  });
});
