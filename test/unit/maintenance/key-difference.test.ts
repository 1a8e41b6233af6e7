// `findKeyDifferences` compares the key lists of two replicas, `own` and `theirs`. A difference
// `wouldBeRejected` if the side that needs the record would refuse it because of its horizon.

import { describe, expect, test } from 'vitest';
import { encodeVersion } from '../../../src/core/records/version.js';
import {
  findKeyDifferences,
  type ListedKeys,
} from '../../../src/maintenance/anti-entropy/key-difference.js';
import { bytes, recordAt, versionAt } from '../coordinator/fixture.js';

const KEY = bytes('k');
const value = (atMs: number) => recordAt('k', '', atMs);
const tombstone = (atMs: number) => recordAt('k', '', atMs, { tombstone: true });

/** Returns the key list of a replica with this horizon, and with no record or one for KEY. */
function list(horizonMs: number, ...headers: Uint8Array[]): ListedKeys {
  const committed = encodeVersion(versionAt(horizonMs));
  return { keys: headers.map(() => KEY), headers, corrupt: [], committed };
}

describe.each(['own', 'theirs'] as const)('with the newer record on the side "%s"', (winner) => {
  const compare = (newer: ListedKeys, older: ListedKeys) =>
    winner === 'own'
      ? findKeyDifferences(newer, older, /* keyGroups */ false)
      : findKeyDifferences(older, newer, /* keyGroups */ false);

  test.each([
    ['a live value below the horizon that the other side lacks', value(5), []],
    ['a tombstone above the horizon that the other side lacks', tombstone(11), []],
    ['a tombstone below the horizon that replaces a value', tombstone(5), [value(4)]],
  ])('%s is a difference', (_, header, older) => {
    expect(compare(list(10, header), list(10, ...older)).keys).toMatchObject([
      { key: KEY, winner, header, olderHeader: older[0], wouldBeRejected: false },
    ]);
  });

  test('a tombstone that the other side has dropped is no difference', () => {
    expect(compare(list(0, tombstone(10)), list(10)).keys).toEqual([]);
  });

  test('a later horizon rejects only the records at or below it', () => {
    expect(compare(list(0, value(10)), list(10)).keys).toMatchObject([{ wouldBeRejected: true }]);
    expect(compare(list(0, value(11)), list(10)).keys).toMatchObject([{ wouldBeRejected: false }]);
  });

  test('a key that the other side cannot read is reported instead of compared', () => {
    expect(compare(list(0, value(5)), { ...list(0), corrupt: [KEY] })).toEqual({
      keys: [],
      corrupt: [KEY],
    });
  });
});
