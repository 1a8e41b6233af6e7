// Tests backup files and their chains in an in-memory folder, without a cluster. A *state* is the
// contents of one snapshot. A chain is a full backup and the incremental backups that build on it.

import fc from 'fast-check';
import { expect, test } from 'vitest';
import { backUp } from '../../../cli/commands/backup/backup-run.js';
import { listBackupNames, readChain, removeOldChains } from '../../../cli/commands/backup/chain.js';
import { openAllChains, openChainAt } from '../../../cli/commands/backup/inspect.js';
import { latin1ToKey, mergeKeys } from '../../../cli/commands/backup/key-merge.js';
import { parseSnapshotTime } from '../../../cli/commands/backup/restore.js';
import { findSavedAccess } from '../../../cli/commands/backup/saved-access.js';
import {
  selectPrefixes,
  readSelectedLines,
  selectKeys,
} from '../../../cli/commands/backup/selection.js';
import type { CommandFailure } from '../../../cli/output/failure.js';
import { jsonToBytes } from '../../../cli/output/byte-text.js';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { collect } from '../../support/set-access.js';
import { MemoryFolder } from './memory-folder.js';
import { toLatin1 } from '../../../src/core/bytes.js';

type State = Record<string, string>;

const START_MS = Date.parse('2026-01-01T00:00:00.500Z');
const ACCESS = {
  roles: new Map(),
  revoked: new Map([['former', { state: 'dated', atMs: START_MS } as const]]),
};
const SEEDED = { seed: 24, numRuns: 100 };

/**
 * Backs up each state, one second after the previous one, and returns the folder. Keys and values
 * are bytes as Latin-1 text. `cas` are the hashes of the CAs that the revocations are for.
 */
async function backUpStates(
  states: State[],
  {
    folder = new MemoryFolder(),
    // A new chain begins after this many files.
    fullEvery = 9,
    identity = 'a',
    fromMs = START_MS,
    hasAccess = true,
    cas = undefined as string[] | undefined,
    onChecked = (_keys: number): void => {},
  } = {},
): Promise<MemoryFolder> {
  for (const [at, state] of states.entries()) {
    const entries = Object.keys(state)
      .sort()
      .map((keyText) => {
        const value = latin1ToKey(state[keyText] as string);
        return {
          key: latin1ToKey(keyText),
          keyText,
          value,
          // The version depends only on the value, so an unchanged value has an unchanged version.
          version: {
            wallMs: 1,
            logical: 0,
            writerHi: 0,
            writerLo: hashKey(value, /* keyGroups */ false),
          },
        };
      });
    await backUp({
      folder,
      fullEvery,
      origin: { cluster: 'c', identity, prefix: '' },
      pieceCharacters: 100,
      onChecked,
      note() {},
      async onKeys() {},
      fetchAccess: async () => (hasAccess ? { ...ACCESS, cas } : undefined),
      takeSnapshot: async () => ({
        snapshotMs: fromMs + at * 1_000,
        holders: [],
        async release() {},
        async *scan(_gte, _lt, valuesAfterMs) {
          // As in a real snapshot, an incremental backup first gets the keys without their values.
          yield valuesAfterMs() === 0
            ? entries
            : entries.map((entry) => ({ ...entry, value: undefined }));
        },
      }),
    });
  }
  return folder;
}

/** Returns the state of the last backup that is not later than `atMs`. */
async function readState(folder: MemoryFolder, atMs?: number): Promise<State> {
  const lines = (await collect(readChain(await openChainAt(folder, atMs)))).flat();
  return Object.fromEntries(
    lines.map(({ latin1Key, value }) => [latin1Key, toLatin1(jsonToBytes(value) as Uint8Array)]),
  );
}

/** Yields every truncation of the bytes, and every copy with the lowest bit of one byte flipped. */
function* damagedCopies(bytes: Buffer): Generator<Buffer> {
  for (const [at, byte] of bytes.entries()) {
    yield bytes.subarray(0, at);
    yield Buffer.from(bytes).fill(byte ^ 1, at, at + 1);
  }
}

test('merging two sorted lists gives each key once and in order, however they are split into batches', () => {
  const list = fc
    .tuple(fc.subarray('abcdefgh'.split('')), fc.nat(8), fc.nat(8))
    .map(([names, a, b]) =>
      [names.slice(0, a), names.slice(a, a + b), names.slice(a + b)].map((batch) =>
        batch.map((latin1Key) => ({ latin1Key })),
      ),
    );
  return fc.assert(
    fc.asyncProperty(list, list, async (lefts, rights) => {
      const pairs = (await collect(mergeKeys(lefts, rights))).flat();
      const names = pairs.map(({ latin1Key }) => latin1Key);
      expect(names).toEqual([...new Set(names)].sort());
      expect(pairs.flatMap(({ left }) => left ?? [])).toEqual(lefts.flat());
      expect(pairs.flatMap(({ right }) => right ?? [])).toEqual(rights.flat());
    }),
    SEEDED,
  );
});

test('a folder gives back each of its snapshots, for any bytes', () => {
  const awkwardText = fc.constantFrom(
    'a',
    'b',
    '\0',
    '\n{"sha256":',
    '\u00c3\u00a4',
    '\u00ff',
    '\u00ef\u00bb\u00bf',
  );
  const state = fc.dictionary(awkwardText, fc.oneof(awkwardText, fc.uint8Array().map(toLatin1)));
  return fc.assert(
    fc.asyncProperty(fc.array(state, { maxLength: 6 }), async (states) => {
      const folder = await backUpStates(states, { fullEvery: 4 });
      for (const [at, one] of states.entries())
        expect(await readState(folder, START_MS + at * 1_000 + 999)).toEqual(one);
    }),
    SEEDED,
  );
});

test('a backup file is refused if it is truncated or changed at any byte', async () => {
  const folder = await backUpStates([{ a: '1', b: '2' }, { b: '3' }]);
  const name = (await listBackupNames(folder))[1] as string;
  const whole = folder.get(name);
  for (const bytes of [...damagedCopies(whole), Buffer.concat([whole, whole])]) {
    folder.files.set(name, bytes);
    await expect(readState(folder)).rejects.toMatchObject({ exitCode: 1 });
  }
});

test('a resumed backup is correct even if its partial file is truncated or changed at any byte', async () => {
  const state = { a: '1', b: '2' };
  const [name, whole] = [...(await backUpStates([state])).files][0] as [string, Buffer];
  for (const bytes of damagedCopies(whole)) {
    const folder = new MemoryFolder();
    folder.files.set(`${name}.1.part`, bytes);
    expect(await readState(await backUpStates([state], { folder }))).toEqual(state);
    // The backup and the marker that names the latest backup, but no partial file.
    expect(folder.files.size).toBe(2);
  }
});

test('the error names a file that is missing, swapped, from another chain or in a later format', async () => {
  const folder = await backUpStates([{ a: '1' }, { a: '2' }, { a: '2', b: '1' }]);
  const [, second = '', third = ''] = await listBackupNames(folder);
  for (const [bytes, problem] of [
    [folder.get(third), `${second} has the contents of ${third}`],
    [(await backUpStates([{ a: '1' }, { a: '3' }])).get(second), 'belongs to another chain'],
    [
      (await backUpStates([{ a: '1' }, { a: '2' }], { identity: 'b' })).get(second),
      'cluster c (b)',
    ],
    [Buffer.from('{"backup":3}\n'), 'has format 3'],
  ] as const) {
    folder.files.set(second, bytes);
    await expect(readState(folder)).rejects.toThrow(problem);
  }
  await folder.remove(second);
  await expect(readState(folder)).rejects.toThrow(`${second} is missing`);
  expect(await readState(folder, START_MS)).toEqual({ a: '1' });
});

test.each(['missing', 'truncated'])(
  'a chain with a %s file is not built on, and does not count for --keep',
  async (how) => {
    const folder = await backUpStates(
      '23456789'.split('').map((a) => ({ a })),
      { fullEvery: 3 },
    );
    const names = await listBackupNames(folder);
    // Eight backups form chains of 3, 3 and 2 files. This is the full backup of the last chain.
    const name = names[6] as string;
    if (how === 'truncated') folder.files.set(name, folder.get(name).subarray(0, -9));
    else await folder.remove(name);
    await backUpStates([{ c: '1' }], { folder, fromMs: START_MS + 9_000 });
    expect(await readState(folder)).toEqual({ c: '1' });
    const notes: string[] = [];
    await removeOldChains(folder, /* keep */ 2, (line) => notes.push(line));
    expect(notes).toEqual([expect.stringContaining(name)]);
    // The second chain is still there, because the damaged one did not count.
    expect(await readState(folder, START_MS + 5_000)).toEqual({ a: '7' });
  },
);

test.each([1, 2, 3, 4])(
  'if file %i of five is missing, a restore of its time fails instead of using an older snapshot',
  async (at) => {
    const folder = await backUpStates(
      '01234'.split('').map((a) => ({ a })),
      { fullEvery: 3 },
    );
    const name = (await listBackupNames(folder))[at] as string;
    const atMs = START_MS + at * 1_000;
    await folder.remove(name);
    await expect(readState(folder, atMs)).rejects.toThrow(`${name} is missing`);
    await backUpStates([{ a: 'new' }], { folder, fromMs: START_MS + 9_000 });
    await expect(readState(folder, atMs)).rejects.toThrow(`${name} is missing`);
    expect(await readState(folder, atMs - 1_000)).toEqual({ a: `${at - 1}` });
    expect(await readState(folder)).toEqual({ a: 'new' });
  },
);

test('a folder takes no backup of another cluster, and none that is older than its newest backup', async () => {
  const folder = await backUpStates([{ a: '1' }]);
  await expect(backUpStates([{}], { folder, identity: 'b' })).rejects.toMatchObject({
    code: 'OTHER_BACKUPS',
  });
  await expect(backUpStates([{}], { folder, fromMs: START_MS - 1_000 })).rejects.toMatchObject({
    code: 'CLOCK_DRIFT',
  });
});

test('removing old chains leaves whole chains at every step, and other files alone', async () => {
  const folder = await backUpStates(
    Array.from({ length: 7 }, (_, i) => ({ a: `${i}` })),
    { fullEvery: 3 },
  );
  folder.files.set('0-notes.txt', Buffer.alloc(0));
  const lengths: string[] = [];
  folder.remove = async (name) => {
    folder.files.delete(name);
    lengths.push((await openAllChains(folder)).chains.map(({ length }) => length).join());
  };
  expect(await removeOldChains(folder, /* keep */ 4)).toEqual([]);
  await removeOldChains(folder, /* keep */ 2);
  // The lengths of the chains after each removal. They were 3, 3 and 1.
  expect(lengths).toEqual(['2,3,1', '1,3,1', '3,1']);
  // Four backups, the notes, and the marker that names the latest backup.
  expect(folder.files.size).toBe(6);
});

test('progress is reported while a new file and the chains to keep are verified', async () => {
  const state = Object.fromEntries(Array.from({ length: 20 }, (_, i) => [`k${i}`, 'v']));
  const counts: number[] = [];
  const onChecked = (keys: number): void => void counts.push(keys);
  const folder = await backUpStates([state, state, state], { fullEvery: 1, onChecked });
  expect(counts[0]).toBeLessThan(20);
  expect(counts.at(-1)).toBe(20);
  await removeOldChains(folder, /* keep */ 2, undefined, onChecked);
  // Two chains are kept, with 20 keys each.
  expect(counts.at(-1)).toBe(40);
});

/** Three chains of three files, without the files at these positions. */
async function chainsWithout(...positions: number[]): Promise<[MemoryFolder, string[]]> {
  const states = Array.from({ length: 9 }, (_, i) => ({ a: `${i}` }));
  const folder = await backUpStates(states, { fullEvery: 3 });
  const names = await listBackupNames(folder);
  for (const at of positions) await folder.remove(names[at] as string);
  return [folder, names];
}

test.each([
  // `expired` files are deleted. `orphans` are the remaining incremental files whose chain has lost
  // its start.
  { expired: [0], orphans: [1, 2], chains: 2 },
  { expired: [0, 1], orphans: [2], chains: 2 },
  { expired: [0, 1, 2, 3], orphans: [4, 5], chains: 1 },
])(
  'a check of the folder passes if only the oldest files, $expired, were deleted',
  async (expected) => {
    const [folder, names] = await chainsWithout(...expected.expired);
    const { chains, orphans } = await openAllChains(folder);
    expect(chains).toHaveLength(expected.chains);
    expect(orphans.map(({ name }) => names.indexOf(name))).toEqual(expected.orphans);
  },
);

test.each([[[1]], [[3]], [[0, 3]], [[0, 4]], [[0, 3, 6]]])(
  'a check of the folder fails if the files %j are missing, because an older file remains',
  async (lost) => {
    const [folder, names] = await chainsWithout(...lost);
    await expect(openAllChains(folder)).rejects.toThrow(
      `${names[lost.at(-1) as number]} is missing`,
    );
  },
);

test('--at needs a valid date with a time zone, and also accepts the time in a file name', () => {
  expect(parseSnapshotTime('2026-01-01T01:00+01:00')).toBe(START_MS - 500);
  // A file name has no milliseconds, so it stands for the end of its second.
  expect(parseSnapshotTime('20260101T000000Z')).toBe(START_MS + 499);
  for (const text of ['2026-01-01T00:00', '2026-02-30T00:00Z', '2026-13-01T00:00Z', '1']) {
    expect(() => parseSnapshotTime(text)).toThrow('with a time zone');
  }
});

/** Backs up the states, and returns the lines that a restore of all keys would read. */
async function linesOf(...states: State[]) {
  const folder = await backUpStates(states);
  return (
    await collect(readSelectedLines({ ...selectPrefixes(await openChainAt(folder)), folder }))
  ).flat();
}

test('restoring an empty backup fails only if an earlier backup has keys', async () => {
  expect(await linesOf({}, {})).toEqual([]);
  await expect(linesOf({ a: '1' }, {})).rejects.toThrow('has no key');
});

test('restoring a key or prefix that a snapshot lacks fails, and names the newest snapshot that has it', async () => {
  const state = fc.dictionary(fc.constantFrom('a', 'a1', 'a2', 'b'), fc.constantFrom('1', '2'));
  const states = fc.array(state, { minLength: 1, maxLength: 7 });
  await fc.assert(
    fc.asyncProperty(states, fc.nat(6), fc.boolean(), async (all, choice, isKey) => {
      const folder = await backUpStates(all, { fullEvery: 3 });
      const at = choice % all.length;
      const chain = await openChainAt(folder, START_MS + at * 1_000);
      const selection = {
        ...(isKey ? selectKeys(chain, ['a']) : selectPrefixes(chain, ['a'])),
        folder,
      };
      const wanted = all.map((one) =>
        Object.keys(one).filter((name) => (isKey ? name === 'a' : name.startsWith('a'))),
      );
      const found = await collect(readSelectedLines(selection)).then(
        (lines) => lines.flat().map(({ latin1Key }) => latin1Key),
        (error: CommandFailure) => /--at (.*)/.exec(error.advice)?.[1] ?? 'nowhere',
      );
      // A failure's advice names the time to pass to `--at`. `nowhere` stands for advice without
      // one.
      const newest = wanted.findLastIndex(({ length }) => length > 0);
      const snapshotTime =
        newest === -1 ? 'nowhere' : new Date(START_MS + newest * 1_000).toISOString();
      expect(found).toEqual(wanted[at]?.length ? wanted[at].sort() : snapshotTime);
    }),
    SEEDED,
  );
});

test.each([
  ['a later', 0],
  ['an earlier', 1],
])('a snapshot without revocations takes them from %s file, and warns', async (_, lacking) => {
  const folder = new MemoryFolder();
  for (const at of [0, 1])
    await backUpStates([{ a: '1' }], {
      folder,
      fromMs: START_MS + at * 1_000,
      hasAccess: at !== lacking,
    });
  const chain = await openChainAt(folder, START_MS + lacking * 1_000);
  await collect(readChain(chain));
  const notes: string[] = [];
  expect(await findSavedAccess(chain, folder, (line) => void notes.push(line))).toEqual(ACCESS);
  expect(notes.join()).toContain(`using those of ${(await listBackupNames(folder))[1 - lacking]}`);
});

test.each([
  { first: ['old'], later: ['new'], merged: ['old', 'new'] },
  { first: undefined, later: ['new'], merged: undefined },
])(
  'revocations that were saved for the CAs $first and later for $later apply to the CAs $merged',
  async ({ first, later, merged }) => {
    const folder = await backUpStates([{ a: '1' }], { cas: first });
    await backUpStates([{ a: '1' }], { folder, fromMs: START_MS + 1_000, cas: later });
    const chain = await openChainAt(folder, START_MS);
    await collect(readChain(chain));
    expect(await findSavedAccess(chain, folder, () => {})).toEqual({ ...ACCESS, cas: merged });
  },
);
