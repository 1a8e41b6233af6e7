import fc from 'fast-check';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { StalenessProbe } from '../../cli/bench/staleness.js';
import { reportNodes } from '../../cli/output/node-reports.js';
import type { KeyPage, Seen, Staleness } from '../../cli/ui/api.js';
import { ClusterWatch } from '../../cli/ui/cluster-watch.js';
import { listKeys } from '../../cli/ui/key-list.js';
import { putKey } from '../../cli/ui/key-requests.js';
import { KEY_TEXT, keyBytes, keyText } from '../../cli/ui/key-text.js';
import { partitionOf } from '../../src/core/cluster/placement.js';
import type { Consistency } from '../../src/core/quorums/consistency.js';
import { hash32 } from '../../src/core/records/hash.js';
import { connect, type Kv } from '../../src/index.js';
import { eventually } from '../integration/processes.js';
import { kvctl, startStage, type Stage } from '../observe/stage.js';
import { openConsole, type ConsoleClient } from './console-client.js';

const PATIENT = { timeout: 30_000 };

let stage: Stage;
let ui: ConsoleClient;
let kv: Kv<string>;

beforeAll(async () => {
  stage = await startStage();
  ui = await openConsole(stage.settings);
  kv = await connect({ endpoints: stage.endpoints, consistency: 'ALL', timeoutMs: 20_000 });
});

afterAll(async () => {
  await kv.close();
  await ui[Symbol.asyncDispose]();
  await stage[Symbol.asyncDispose]();
});

const put = (key: string, value: string, seen: Seen, level: Consistency, via = '') =>
  ui.call('put', { key, seen, level, via, base64: btoa(value), ttl: '' });
const list = (prefix: string, from = '') => ui.call('keys', { prefix, from, via: '' });

const links = async () =>
  (await ui.call('cluster', {})).nodes.map((node) => Object.keys(node.links));

async function pagesOf(prefix: string): Promise<KeyPage[]> {
  const pages = [await list(prefix)];
  for (let next; (next = pages.at(-1)?.next);) pages.push(await list(prefix, next));
  return pages;
}

test('every key has one text, which leads back to it', () => {
  const law = fc.property(fc.uint8Array(), (key) => {
    expect(keyText(key)).toMatch(KEY_TEXT);
    expect(keyBytes(keyText(key))).toEqual(key);
  });
  fc.assert(law, { seed: 1 });
});

test('the pages of a prefix show each key and each folder once, in order', async () => {
  const names = Array.from({ length: 120 }, (_, at) => String(100 + at));
  const folders = names.slice(0, 20);
  const inFolders = folders.flatMap((name) => names.slice(0, 55).map((key) => `${name}/${key}`));
  await kv.putMany([...names, ...inFolders].map((key) => [`list/${key}`, '']));
  await kv.put('list0', 'beyond the prefix');
  const pages = await pagesOf('list/');
  expect(pages.flatMap(({ rows }) => rows.map(({ label }) => label))).toEqual(
    [...names, ...folders.map((name) => `${name}/`)].sort(),
  );
  expect(Math.max(...pages.map(({ rows }) => rows.length))).toBe(50);
});

test('the pages lead past a long run of deleted keys', async () => {
  const gone = Array.from({ length: 1_000 }, (_, at) => `gone/b${at}`);
  await kv.putMany([
    ['gone/a', ''],
    ['gone/c', ''],
  ]);
  await Promise.all(gone.map((key) => kv.delete(key)));
  const watch = new ClusterWatch(stage.settings);
  const page = (from = '') => listKeys(watch, { prefix: 'gone/', from, via: '' }, 1);
  const pages = [await page()];
  for (let next; pages.length < 50 && (next = pages.at(-1)?.next);) pages.push(await page(next));
  expect(pages.length).toBeGreaterThan(1);
  expect(pages.flatMap(({ rows }) => rows.map(({ label }) => label))).toEqual(['a', 'c']);
});

test('a value comes with its own expiry, which the editor keeps', async () => {
  await kv.put('brief', 'x', { ttlMs: 3_600_000 });
  const { expiresAtMs } = await ui.call('value', { key: 'brief', node: 'n1' });
  expect(expiresAtMs).toBeGreaterThan(Date.now());
});

describe.each(['ONE', 'ALL', 'LINEARIZABLE'] as const)('at %s', (level) => {
  test('a write replaces only the version that was seen', async () => {
    const key = `seen/${level}`;
    const look = async () => {
      const { version } = await ui.call('value', { key, node: 'n1' });
      return { found: true, version };
    };
    const conflict = { code: 'CONFLICT', outcome: 'none' };
    await kv.put(key, 'first');
    await expect(put(key, 'blind', { found: false }, level)).rejects.toMatchObject(conflict);
    const seen = await look();
    await kv.put(key, 'second');
    await expect(put(key, 'late', seen, level)).rejects.toMatchObject(conflict);
    await expect(ui.call('delete', { key, seen, level, via: '' })).rejects.toMatchObject(conflict);
    expect(await kv.get(key)).toBe('second');
    expect(await put(key, 'third', await look(), level)).not.toHaveProperty('failure');
    expect(await kv.get(key)).toBe('third');
    expect(await put(key, 'fourth', await look(), level)).not.toHaveProperty('failure');
    expect(await kv.get(key)).toBe('fourth');
  });
});

test('a receipt tells how fast each replica was, and its trace spans all nodes', async () => {
  const { receipt, traceId = '' } = await put('timed', 'x', { found: false }, 'ALL');
  const timed = { result: 'ok', tookMs: expect.any(Number) as number };
  expect(receipt?.replicas).toEqual(['n1', 'n2', 'n3'].map((node) => ({ node, ...timed })));
  const { rows } = await ui.call('trace', { id: traceId });
  expect(new Set(rows.map(({ node }) => node)).size).toBe(3);
});

test('bench --staleness finds no stale read where the levels overlap, and leaves no key', async () => {
  const { code, stdout } = await kvctl(
    stage.endpoints,
    'bench --staleness --seconds 1 --prefix p/ -o json',
  );
  expect(code).toBe(0);
  const { pairs } = JSON.parse(stdout) as Staleness;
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
  expect(await kvctl(stage.endpoints, 'bench --staleness --rate 5')).toMatchObject({ code: 2 });
});

describe('while n3 is cut off', () => {
  beforeAll(async () => {
    stage.nodes[2].inject({ dropTo: ['n1', 'n2'], dropFrom: ['n1', 'n2'] });
    await eventually('the cut is noticed', async () => (await links()).join(' ') === 'n2 n1 ');
  });

  test('the copies of both sides are shown, and their partition differs', async () => {
    const { version } = await put('split', 'majority', { found: false }, 'QUORUM', 'n1');
    await expect(put('split', 'blind', { found: false }, 'ONE', 'n3')).rejects.toThrow('exists');
    await put('split', 'minority', { found: true, version: version?.text }, 'ONE', 'n3');
    expect(await ui.call('copies', { key: 'split' })).toMatchObject({
      differ: true,
      why: 'The highest version wins: the value.',
      copies: [{ wins: false }, { wins: false }, { wins: true, node: 'n3' }],
    });
    const partition = partitionOf(hash32(Buffer.from('split')));
    await expect
      .poll(async () => (await ui.call('cluster', {})).partitions[partition], PATIENT)
      .toEqual({ state: 'differs', groups: [['n1', 'n2'], ['n3']], silent: [] });
  });

  test('a write is refused also if only a replica that is behind answers the console', async () => {
    await put('hidden', 'theirs', { found: false }, 'QUORUM', 'n1');
    const watch = new ClusterWatch(stage.settings);
    const look = await watch.look();
    const nodes = look.nodes.map((node) =>
      node.id === 'n3' ? node : { ...node, report: undefined },
    );
    watch.recent = () => Promise.resolve({ ...look, nodes });
    const blind = { key: 'hidden', seen: { found: false }, base64: '', ttl: '' };
    await expect(putKey(watch, { ...blind, level: 'QUORUM', via: 'n1' })).rejects.toThrow('exists');
  });

  test('the probe finds stale reads at ONE, and counts what fails', async () => {
    const probe = new StalenessProbe(stage.settings, await reportNodes(stage.settings), 'q/', 60);
    const running = probe.run();
    const pair = (write: Consistency) => probe.result().pairs.find((each) => each.write === write);
    await expect.poll(() => pair('ONE')?.after.some(({ stale }) => stale > 0), PATIENT).toBe(true);
    await expect.poll(() => pair('ALL')?.errors, PATIENT).toHaveProperty('NO_QUORUM');
    probe.stop();
    await running;
    for (const via of ['n1', 'n3']) {
      expect(await ui.call('keys', { prefix: 'q/', from: '', via })).toEqual({ via, rows: [] });
    }
  });
});
