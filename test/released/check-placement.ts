import { execFileSync } from 'node:child_process';
import { connect } from 'quorate';
import { expect } from 'vitest';
import { InProcessCluster } from '../support/in-process-cluster.js';
import { PATIENT } from '../support/patient.js';
import { contentsOf, keyOfLine, readOneByOne } from './contents.js';
import { untilReadyWithoutRebuild } from './folder-suite.js';
import { GROUPS, KEYS_PER_GROUP, ZONES, type PlacementFlag } from './placements.js';
import { pathOfReleased, readReleased, type Release } from './releases.js';

/** Runs today's nodes on the folders of a cluster that `release` created with `flag`. */
export async function checkPlacement(release: Release, flag: PlacementFlag): Promise<void> {
  const expected = readReleased(release, `${flag}.txt`).trimEnd().split('\n');
  await using cluster = await InProcessCluster.create(ZONES.length, { zones: ZONES });
  execFileSync('tar', ['-C', cluster.folder, '-xzf', pathOfReleased(release, `${flag}.tar.gz`)]);
  await Promise.all(cluster.nodes.map((node) => node.start({ cluster: 'quorate', [flag]: true })));
  await untilReadyWithoutRebuild(cluster);

  const endpoints = cluster.endpoints.join();
  const keys = expected.map(keyOfLine);
  // A read at ONE repairs nothing, so it misses a key that is looked for on another node.
  expect(await readOneByOne(endpoints, keys, 'ONE')).toEqual(expected);
  expect(await readOneByOne(endpoints, keys, 'ALL')).toEqual(expected);
  expect(await contentsOf(endpoints)).toEqual(expected);

  await using kv = await connect({ endpoints, ...PATIENT });
  for (const group of GROUPS) {
    await kv.transaction(async (tx) => tx.put(`${group}item/new`, `${await tx.get('plain/0')}`));
    expect(await kv.count(`${group}item/`)).toBe(KEYS_PER_GROUP + 1);
    const stream = kv.stream<string>(`${group}events`);
    await stream.append(['shipped'], { expected: 2 });
    expect(await stream.length()).toBe(3);
  }
}
