// Reads the exports of etcd and Consul as `kvctl import` does. The option `from` is its `--from`,
// and `chunkBytes` is the size of the pieces in which the input arrives. `readStoredEntries` gives
// "KEY = VALUE" for each entry.
//
// The exports use base64: `L2EvYg==` is "/a/b", `w7w=` is "ü", `YQ==` is "a" and `Yg==` is "b".
// `/w==` is the byte 0xff, which is not UTF-8 and so appears as U+FFFD.

import { describe, expect, test } from 'vitest';
import { buildSourceOptions } from '../../../cli/commands/import/input-options.js';
import { readInput, readStoredEntries } from './read-input.js';

const HEADER =
  '{"header":{"cluster_id":14841639068965178418,"member_id":1,"revision":5,"raft_term":2}';
const KVS =
  '"kvs":[{"key":"L2EvYg==","create_revision":2,"mod_revision":2,"version":1,"value":"w7w="},{"key":"/w==","create_revision":3,"mod_revision":3,"version":1}]';
const ETCD = `${HEADER},${KVS},"count":2}\n`;

const CONSUL = `[
\t{
\t\t"key": "app/name",
\t\t"flags": 0,
\t\t"value": "w7w="
\t},
\t{
\t\t"key": "app/",
\t\t"flags": 0,
\t\t"value": ""
\t}
]
`;

describe('an export of etcdctl', () => {
  test('is stored under its own keys, with decoded values', async () => {
    for (const chunkBytes of [300, 10_000]) {
      expect(await readStoredEntries(ETCD, { from: 'etcd', chunkBytes })).toEqual([
        '/a/b = ü',
        '\ufffd = ',
      ]);
    }
    const pretty = JSON.stringify(JSON.parse(ETCD), null, 2);
    expect(await readStoredEntries(pretty, { from: 'etcd', chunkBytes: 1_000 })).toHaveLength(2);
  });

  test('may be empty', async () => {
    const options = { from: 'etcd', chunkBytes: 1_000 } as const;
    expect(await readStoredEntries(`${HEADER}}\n`, options)).toEqual([]);
    expect(await readStoredEntries(`${HEADER},"count":0}\n`, options)).toEqual([]);
  });

  test('that lacks keys is refused, unless --array kvs says that it is a page', async () => {
    const page = `${HEADER},${KVS},"more":true,"count":9}\n`;
    for (const from of ['etcd', 'etcd-keys'] as const) {
      await expect(readInput(page, { from, chunkBytes: 1_000 })).rejects.toMatchObject({
        message: expect.stringContaining('etcd has more keys'),
        advice: expect.stringContaining('--array kvs'),
      });
      const options = await buildSourceOptions({ from, array: 'kvs' }, []);
      const entries = await readStoredEntries(page + ETCD, { ...options, chunkBytes: 1_000 });
      expect(entries).toEqual(['/a/b = ü', '\ufffd = ', '/a/b = ü', '\ufffd = ']);
      await expect(buildSourceOptions({ from, array: 'data' }, [])).rejects.toThrow('--from');
    }
  });

  test('has its leased keys marked', async () => {
    const text = `${HEADER},"kvs":[{"key":"YQ==","lease":7},{"key":"Yg=="}],"more":false,"count":2}`;
    const { records } = await readInput(text, { from: 'etcd-keys', chunkBytes: 1_000 });
    expect(records).toMatchObject([{ isLeased: true }, { isLeased: false }]);
  });

  test('may begin with keys whose values are empty', async () => {
    const keys = Array.from({ length: 50 }, () => '{"key":"YQ=="}').join();
    const text = `${HEADER},"kvs":[${keys},{"key":"Yg==","value":"Yg=="}],"count":51}`;
    const read = await readStoredEntries(text, { from: 'etcd', chunkBytes: 150 });
    expect([read.length, read.at(0), read.at(-1)]).toEqual([51, 'a = ', 'b = b']);
  });

  test('without any value is refused, unless --from etcd-keys is given', async () => {
    const text = `${HEADER},"kvs":[{"key":"YQ=="},{"key":"Yg=="}],"count":2}`;
    const inOneChunk = { chunkBytes: 1_000 };
    await expect(readInput(text, { ...inOneChunk, from: 'etcd' })).rejects.toThrow(
      'no key has a value',
    );
    expect(await readStoredEntries(text, { ...inOneChunk, from: 'etcd-keys' })).toEqual([
      'a = ',
      'b = ',
    ]);
    expect(await readStoredEntries(ETCD, { ...inOneChunk, from: 'etcd-keys' })).toEqual([
      '/a/b = ü',
      '\ufffd = ',
    ]);
  });

  test.each([
    ['[]', 'does not look like output of etcdctl'],
    // Truncated inside the array of keys, and after it.
    [ETCD.slice(0, -40), 'ends in the middle'],
    [ETCD.slice(0, -5), 'ends in the middle'],
  ])('is refused when it is %s', async (text, problem) => {
    await expect(readInput(text, { from: 'etcd', chunkBytes: 1_000 })).rejects.toThrow(problem);
  });
});

test('an export of Consul is stored under its own keys, with decoded values', async () => {
  expect(await readStoredEntries(CONSUL, { from: 'consul' })).toEqual(['app/name = ü', 'app/ = ']);
});

test('an import from Consul warns that flags are not stored, if a key has any', async () => {
  expect((await readInput(CONSUL, { from: 'consul' })).notes).toEqual([]);
  const { notes } = await readInput(CONSUL.replaceAll(': 0', ': 42'), { from: 'consul' });
  expect(notes).toEqual([expect.stringContaining('"flags" is not stored')]);
});

describe('an export of another store', () => {
  const inOneChunk = { chunkBytes: 10_000 };

  test('is recognized, so that its encoded values are not stored by mistake', async () => {
    await expect(readInput(ETCD, inOneChunk)).rejects.toThrow('an export of etcd');
    await expect(readInput(CONSUL, inOneChunk)).rejects.toThrow('an export of consul');
    await expect(readInput(CONSUL, { ...inOneChunk, key: '{key}' })).rejects.toThrow('of consul');
    const long = CONSUL.replace('w7w=', 'w7w8'.repeat(5_000));
    await expect(readInput(long, inOneChunk)).rejects.toThrow('of consul');
  });

  test('is stored without decoding if --format is given', async () => {
    expect(await readStoredEntries(CONSUL, { ...inOneChunk, format: 'json' })).toEqual([
      'app/name = w7w=',
      'app/ = ',
    ]);
  });
});
