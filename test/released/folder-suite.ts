import { execFileSync } from 'node:child_process';
import { join } from 'node:path';
import { Level } from 'level';
import { connect } from 'quorate';
import { afterAll, beforeAll, expect, test } from 'vitest';
import { openUnaryClient } from '../../src/wire/client/unary-client.js';
import { eventually } from '../support/eventually.js';
import { InProcessCluster } from '../support/in-process-cluster.js';
import { PATIENT } from '../support/patient.js';
import { untilReady } from '../support/readiness.js';
import { contentsOf, keyOfLine, readOneByOne } from './contents.js';
import { LATEST, pathOfReleased, readReleased, type Release } from './releases.js';

/** The key of an abandoned round, which may or may not have taken effect. */
const UNKNOWN_KEY = Buffer.from('given-up').toString('hex');

/** The folder format and the record flags that the latest release can read. */
const LATEST_FOLDER_FORMAT = 5;
const LATEST_RECORD_FLAGS = 0b111111;

/** Waits until the nodes are ready, and fails if one of them had to be rebuilt. */
export async function untilReadyWithoutRebuild(cluster: InProcessCluster): Promise<void> {
  const states: string[] = [];
  const recorded = cluster.nodes.map((node) => ({
    id: node.id,
    async status() {
      const report = await node.status();
      states.push(report.state);
      return report;
    },
  }));
  await untilReady(recorded);
  expect(states).not.toContain('refilling');
}

/** Defines the tests of one release's data folders. They are steps, which share one cluster. */
export function testFoldersOf(release: Release): void {
  const expected = readReleased(release, 'contents.txt').trimEnd().split('\n');
  let cluster: InProcessCluster;
  let endpoints: string;

  async function startAll(): Promise<void> {
    await Promise.all(cluster.nodes.map((node) => node.start({ cluster: 'quorate' })));
  }

  async function stopAll(): Promise<void> {
    await Promise.all(cluster.nodes.map((node) => node.stop()));
  }

  beforeAll(async () => {
    cluster = await InProcessCluster.create(3);
    execFileSync('tar', ['-C', cluster.folder, '-xzf', pathOfReleased(release, 'folders.tar.gz')]);
    endpoints = cluster.endpoints.join();
    await startAll();
  });

  afterAll(() => cluster[Symbol.asyncDispose]());

  test('open without a rebuild', async () => {
    await untilReadyWithoutRebuild(cluster);
  });

  test('return the recorded contents to a scan, and to gets at QUORUM and ALL', async () => {
    const found = await contentsOf(endpoints);
    expect(found.filter((line) => !line.startsWith(UNKNOWN_KEY))).toEqual(expected);
    const keys = expected.map(keyOfLine);
    expect(await readOneByOne(endpoints, keys, 'QUORUM')).toEqual(expected);
    expect(await readOneByOne(endpoints, keys, 'ALL')).toEqual(expected);
  });

  test('converge, including the writes that were pending as hints', async () => {
    const client = openUnaryClient(endpoints.split(',')[0] ?? '', { timeoutMs: 40_000 });
    await eventually('nothing differs', async () => {
      const watch = { onProgress: () => {}, onDifference: () => {} };
      const { compared, partitions, differing } = await client.verify(watch);
      return compared === partitions && differing === 0;
    });
    client.close();
  });

  test('accept new writes', async () => {
    await using kv = await connect({ endpoints, ...PATIENT });
    expect(await kv.counter('linearizable/count').add()).toBe(11);
    const entry = await kv.getEntry('linearizable/3', { consistency: 'LINEARIZABLE' });
    expect(entry?.value).toBe('3');
    const expect3 = { version: entry?.version as NonNullable<typeof entry>['version'] };
    expect(await kv.cas('linearizable/3', { expect: expect3 }, 'on')).toMatchObject({
      swapped: true,
    });
    await (await kv.lock('released')).release();
    await kv.put('given-up', 'decided', { consistency: 'LINEARIZABLE' });
    await kv.put('deleted-early/1', 'back');
    await kv.delete('plain/1');
    expect(await kv.getMany(['given-up', 'deleted-early/1', 'plain/1'])).toEqual([
      'decided',
      'back',
      undefined,
    ]);
  });

  // The latest release must be able to open them again.
  if (release === LATEST)
    test('keep their folder format and record flags', async () => {
      await stopAll();
      for (const { id } of cluster.nodes) {
        const store = new Level<Uint8Array, Uint8Array>(join(cluster.folder, id), {
          keyEncoding: 'view',
          valueEncoding: 'view',
        });
        const format = await store.get(Buffer.from('\u0001format', 'latin1'));
        expect(Buffer.from(format ?? []).readUIntBE(4, 6)).toBe(LATEST_FOLDER_FORMAT);
        for await (const [key, value] of store.iterator({
          gte: Uint8Array.of(2),
          lt: Uint8Array.of(3),
        })) {
          const unknown = (value[8] as number) & ~LATEST_RECORD_FLAGS;
          expect({ key, unknown }).toEqual({ key, unknown: 0 });
        }
        await store.close();
      }
      await startAll();
      await untilReadyWithoutRebuild(cluster);
    });

  test('keep their contents after the upgrade is finalized and the nodes restart', async () => {
    const lasting = expected.filter((line) => Buffer.from(keyOfLine(line)).includes('plain/'));
    const before = await readOneByOne(endpoints, lasting.map(keyOfLine), 'ALL');
    const client = openUnaryClient(endpoints.split(',')[0] ?? '', { timeoutMs: 30_000 });
    expect((await client.finalize([])).includes('finalize')).toBe(release === '0.1.0');
    client.close();
    await stopAll();
    await startAll();
    await untilReadyWithoutRebuild(cluster);
    for (const node of cluster.nodes)
      expect((await node.status()).upgrade?.final).toContain('finalize');
    expect(before.length).toBeGreaterThan(10);
    expect(await readOneByOne(endpoints, lasting.map(keyOfLine), 'ALL')).toEqual(before);
  });
}
