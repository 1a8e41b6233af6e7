import {
  copyFileSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  renameSync,
  rmSync,
  writeFileSync,
} from 'node:fs';
import { join } from 'node:path';
import { afterAll, beforeAll, beforeEach, describe, expect, test } from 'vitest';
import { deleteByPrefix } from '../../../cli/commands/keys/del.js';
import { bytesCodec } from '../../../src/client/api/codecs/codec.js';
import { connect, json, type Kv, type KvError } from '../../../src/index.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { ROOT } from '../../support/paths.js';
import { contentsOf } from '../backup/quiet-cluster.js';
import { adviceIn, shell } from './operator.js';

// Some messages advise a step that overwrites, expires or deletes keys or files. Each test provokes
// such a message, extracts the step from its text (`adviceIn`), takes that step, and checks that it
// changes only what the message says. The tests share one node, which is emptied before each.
//
// `run` executes a shell command, and `succeed` also requires the exit code 0. Both return all
// output.

let cluster: InProcessCluster;
let kv: Kv<string>;

beforeAll(async () => {
  cluster = await InProcessCluster.start(1, { inMemory: true });
  kv = await connect({ endpoints: cluster.endpoints, timeoutMs: 20_000 });
  // The output of etcdctl 3.4 for a real server.
  copyFileSync(join(ROOT, 'test/features/advice/etcd-export.txt'), pathOf('etcd.json'));
});

afterAll(async () => {
  await kv.close();
  await cluster[Symbol.asyncDispose]();
});

beforeEach(async () => {
  await Promise.all(Object.keys(await contentsOf(kv)).map((key) => kv.delete(key)));
});

const pathOf = (name: string) => join(cluster.folder, name);
const run = (line: string) => shell(cluster, line);
const putAll = (entries: Record<string, string>) => kv.putMany(Object.entries(entries));

async function succeed(line: string): Promise<string> {
  const { code, text } = await run(line);
  expect(code, text).toBe(0);
  return text;
}

function writeJsonLines(name: string, ...records: unknown[]): void {
  writeFileSync(pathOf(name), records.map((one) => JSON.stringify(one)).join('\n'));
}

/** The TTL in seconds of each key that has one. */
async function readTtls(): Promise<Record<string, number>> {
  const found: Record<string, number> = {};
  for await (const { keyText, expiresAtMs, version } of kv.scan())
    if (expiresAtMs !== undefined)
      found[keyText] = Math.round((expiresAtMs - version.wallMs) / 1_000);
  return found;
}

/** Maps every key of `entries` to the same TTL, for a comparison with the stored TTLs. */
const withTtl = (entries: object, value: number) =>
  Object.fromEntries(Object.keys(entries).map((key) => [key, value]));

describe('an import from etcd', () => {
  const IMPORT = 'kvctl import etcd.json --from etcd';
  // The keys in etcd.json, without and with an etcd lease.
  const PERMANENT = { '/config/a': '1', '/config/b': '2', '/config/empty': '', '/was-leased': 'v' };
  const LEASED = {
    '/lock/x': '',
    '/service/api': '10.0.0.3',
    '/service/db': '10.0.0.2',
    '/service/web': '10.0.0.1',
  };

  test('can keep the leased keys forever, and expire only those later, which undoes no later write', async () => {
    const { text } = await run(IMPORT);
    await succeed(`${IMPORT} ${adviceIn(text, /(\S+) to keep them forever/)}`);
    expect([await contentsOf(kv), await readTtls()]).toEqual([{ ...PERMANENT, ...LEASED }, {}]);
    const repair = `${IMPORT} --lease-ttl 10m --only-leased`;
    await putAll({ '/config/a': 'changed', '/service/db': 'moved' });
    await kv.put('/service/api', LEASED['/service/api'], { ttlMs: 900_000 });
    await Promise.all(['/config/b', '/lock/x'].map((key) => kv.delete(key)));
    const before = await contentsOf(kv);

    expect(await succeed(`${repair} --dry-run -o raw`)).toMatch(
      /^overwrite\t\/service\/web\n[A-Z]/,
    );
    expect(await readTtls()).toEqual({ '/service/api': 900 });
    // Of the eight keys in the export, only /service/web is leased and unchanged.
    expect(await succeed(repair)).toMatch(/stored +1\n.*skipped +7\n/s);
    expect(await contentsOf(kv)).toEqual(before);
    expect(await readTtls()).toEqual({ '/service/api': 900, '/service/web': 600 });
  });

  test.each([
    // The advised option, and the keys and the TTLs that the import then leaves.
    [/--lease-ttl \w+/, { ...PERMANENT, ...LEASED }, withTtl(LEASED, 600)],
    [/--skip-leased/, PERMANENT, {}],
  ])(
    'stores nothing, and advises %s to expire only the leased keys or none',
    async (option, keys, expiring) => {
      const { code, text } = await run(IMPORT);
      expect([code, await contentsOf(kv)]).toEqual([1, {}]);
      expect(await succeed(`${IMPORT} ${adviceIn(text, option)}`)).not.toContain('warning');
      expect([await contentsOf(kv), await readTtls()]).toEqual([keys, expiring]);
    },
  );

  test.each([
    [
      '--ttl 1h',
      /^warning: --ttl applies to all keys/m,
      withTtl({ ...PERMANENT, ...LEASED }, 3_600),
    ],
    [
      '--ttl 1h --lease-ttl 1m',
      /^warning: --ttl applies to all keys/m,
      { ...withTtl(PERMANENT, 3_600), ...withTtl(LEASED, 60) },
    ],
  ])('warns that %s expires the permanent keys too', async (options, warning, expiring) => {
    const text = await succeed(`${IMPORT} ${options}`);
    expect(text).toMatch(warning);
    expect(text).not.toContain('not expire');
    expect(await readTtls()).toEqual(expiring);
    await succeed(
      `${IMPORT} ${options.replace(`${adviceIn(text, /again without (--ttl)/)} 1h`, '--ignore-expiry')}`,
    );
    expect(Object.keys(await readTtls()).filter((key) => key in PERMANENT)).toEqual([]);
  });

  test.each([
    '--from consul --skip-leased',
    '--lease-ttl 1m',
    '--from etcd --only-leased',
    '--from etcd --only-leased --lease-ttl 1m --ttl 1m',
    '--from etcd --skip-leased --lease-ttl 1m',
  ])('refuses the options %s, and stores nothing', async (options) => {
    expect(await run(`kvctl import etcd.json ${options}`)).toMatchObject({ code: 2 });
    expect(await contentsOf(kv)).toEqual({});
  });

  test('that has only keys overwrites nothing, until the operator confirms that all values are empty', async () => {
    await putAll({ a: 'old', other: 'stays' });
    writeJsonLines('keys.json', { header: { revision: 2 }, kvs: [{ key: 'YQ==' }], count: 1 });
    const { text } = await run('kvctl import keys.json --from etcd');
    expect(await kv.get('a')).toBe('old');
    await succeed(`kvctl import keys.json ${adviceIn(text, /really empty, import with (.*)\./)}`);
    expect(await contentsOf(kv)).toEqual({ a: '', other: 'stays' });
  });
});

describe('an import from another source', () => {
  const REDIS = "kvctl import redis.jsonl --key '{key}' --value value";

  beforeAll(() => {
    const records = [
      { key: 'stays', ttl: -1, type: 'string', value: 'v' },
      { key: 'token', ttl: 600, type: 'string', value: 'v' },
    ];
    writeJsonLines('redis.jsonl', ...records);
  });

  test('advises an option for the flags of Consul that keeps the imported values', async () => {
    writeJsonLines('consul.json', [{ key: 'app/name', flags: 42, value: 'aGk=' }]);
    const text = await succeed('kvctl import consul.json --from consul');
    await succeed(`kvctl import consul.json ${adviceIn(text, /(--format .*) in place of --from/)}`);
    expect(await contentsOf(kv)).toEqual({ 'app/name': 'hi', 'consul-flags/app/name': '42' });
  });

  test('advises an expiry field that spares permanent keys', async () => {
    const { code, text } = await run(REDIS);
    expect([code, await contentsOf(kv)]).toEqual([1, {}]);
    const option = adviceIn(text, /--ttl-field \S+/);
    await succeed(`${REDIS} ${option}`);
    expect([await contentsOf(kv), await readTtls()]).toEqual([
      { stays: 'v', token: 'v' },
      { token: 600 },
    ]);
  });

  test('advises storing whole records, and says that it overwrites', async () => {
    const text = await succeed(`${REDIS} --ttl-field ttl:s`);
    const option = adviceIn(text, /leave out (--\w+).*overwrites/);
    await succeed(`${REDIS.replace(`${option} value`, '')} --ttl-field ttl:s`);
    expect(JSON.parse((await kv.get('stays')) ?? '')).toMatchObject({ type: 'string', value: 'v' });
    expect(await readTtls()).toEqual({ token: 600 });
  });

  test('warns that --ttl also applies to the keys that the source marks as permanent', async () => {
    expect(await succeed(`${REDIS} --ttl-field ttl:s --ttl 1h`)).toContain(
      '--ttl applies to all keys',
    );
    expect(await readTtls()).toEqual({ stays: 3_600, token: 600 });
    expect(await succeed(`${REDIS} --ttl 1h --ignore-expiry`)).toContain(
      '--ttl applies to all keys',
    );
    writeJsonLines('plain.jsonl', { id: 1 });
    expect(await succeed("kvctl import plain.jsonl --key '{id}' --ttl 1h")).not.toContain(
      'warning',
    );
  });

  test.each([
    ['short.csv', 'id,name\n1\n', /give (--pad-rows)/, '{"id":"1","name":""}'],
    ['title.csv', 'Users\n\nid\n1\n', /give (--skip-lines \d+)/, '{"id":"1"}'],
    ['bare.csv', '1,Ada\n', /as in (--columns \S+)\./, '{"id":"1","name":"Ada"}'],
    ['page.json', '{"all users": [\n{"id": 1}\n]}', /give (--array .*)/, '{"id":1}'],
    ['ids.json', '{"1": {"a": 1}, "2": {}}', /give (--keyed-by \w+)/, '{"a":1}'],
  ])('names the option that %s needs', async (name, content, option, value) => {
    writeFileSync(pathOf(name), content);
    const command = `kvctl import ${name} --key 'user/{{{id}}}'`;
    const { code, text } = await run(command);
    await succeed(`${command} ${adviceIn(text, option)} --dry-run`);
    expect([code, await contentsOf(kv)]).toEqual([1, {}]);
    await succeed(`${command} ${adviceIn(text, option)}`);
    expect(await contentsOf(kv)).toMatchObject({ 'user/{1}': value });
  });

  test.each([
    // The template, the second row, which stops the import, and the keys after the advice.
    ['u/{id}', '1,b,', { 'u/1': 'b' }],
    ['u/{id}', ',b,', { 'u/1': 'a', 'u/': 'b' }],
    ['u/{id}', '2,b,60', { 'u/1': 'a', 'u/2': 'b' }],
    ['{{id}}/{id}', '2,b,', { '{id}/1': 'a', '{id}/2': 'b' }],
  ])('with %s stops at the row %s, and names the flag that accepts it', async (key, row, keys) => {
    writeFileSync(pathOf('rows.csv'), `id,name,ttl\n1,a,\n${row}\n`);
    const command = `kvctl import --key '${key}' --value name`;
    const { code, text } = await run(`${command} rows.csv`);
    expect([code, await contentsOf(kv)]).toEqual([1, {}]);
    expect(text).toContain('Nothing was stored.');
    expect(await run(`${command} rows.csv --dry-run`)).toMatchObject({ code: 1 });

    const piped = await run(`cat rows.csv | ${command}`);
    const stored = Object.values(await contentsOf(kv));
    expect([piped.code, stored]).toEqual([1, key === 'u/{id}' ? ['a'] : []]);
    expect(piped.text).toMatch(stored.length > 0 ? 'before the error: 1 record.' : 'Nothing was');

    await succeed(`${command} rows.csv ${adviceIn(text, /give (--[a-z-]+)\.$/m)}`);
    expect([await contentsOf(kv), await readTtls()]).toEqual([keys, {}]);
  });

  test('keeps the expiries of an export whose keys it renames, with the advised option', async () => {
    await kv.put('a', 'v', { ttlMs: 600_000 });
    await succeed('kvctl export renamed.jsonl');
    const command = "kvctl import renamed.jsonl --key 'new/{key}' --value value";
    await succeed(
      `${command} ${adviceIn((await run(command)).text, /give (--expires-field \w+)/)}`,
    );
    expect((await kv.getEntry('new/a'))?.expiresAtMs).toBe((await kv.getEntry('a'))?.expiresAtMs);
  });

  test.each([
    ['{"id":1}\n{"id":2}\n{"id":1}\n', 'is also that of a record on line 1'],
    ['{"id":1}\n', 'does not end where the resume file says'],
  ])('that resumes after two records of a pipe fails for the input %j', async (input, problem) => {
    const point = { format: 1, plan: '--key {id}', records: 2, byte: 18, rejected: 0 };
    writeJsonLines('resume', { ...point, input: { path: '-', bytes: 0, modifiedMs: 0 } });
    writeFileSync(pathOf('piped'), input);
    const { code, text } = await run("cat piped | kvctl import --key '{id}' --resume-file resume");
    expect([code, text, await contentsOf(kv)]).toEqual([1, expect.stringContaining(problem), {}]);
  });

  test('advises --restart for a resume file that does not fit, and says that it overwrites', async () => {
    writeJsonLines('entries.jsonl', { key: 'a', value: 'imported' });
    writeFileSync(pathOf('entries.jsonl.quorate-resume'), 'damaged');
    await putAll({ a: 'changed', other: 'stays' });
    const { text } = await run('kvctl import entries.jsonl');
    await succeed(`kvctl import entries.jsonl ${adviceIn(text, /(--restart).*overwrites/)}`);
    expect(await contentsOf(kv)).toEqual({ a: 'imported', other: 'stays' });
  });
});

describe('a restore over other data', () => {
  const SAVED = { 'k/a': 'saved', 'k/b': 'saved' };
  const LATER = { 'k/a': 'later', 'k/new': 'later', other: 'later' };

  beforeAll(async () => {
    await putAll(SAVED);
    await succeed('kvctl backup saved --prefix k/');
  });

  beforeEach(() => putAll(LATER));

  test.each([
    [
      /(--replace) +rolls back 1 key \("k\/a"\), and deletes 1 key \("k\/new"\)/,
      { ...SAVED, other: 'later' },
    ],
    [/(--missing) +keeps the existing keys/, { ...SAVED, ...LATER }],
    [
      /(--to PREFIX) +restores under another prefix/,
      { ...LATER, PREFIXa: 'saved', PREFIXb: 'saved' },
    ],
  ])('offers options that each do what they say, such as %s', async (option, contents) => {
    const { text } = await run('kvctl restore saved');
    await succeed(`kvctl restore saved ${adviceIn(text, option)}`);
    expect(await contentsOf(kv)).toEqual(contents);
  });

  test('with --missing advises a way to set a key back without deleting any other key', async () => {
    const text = await succeed('kvctl restore saved --missing');
    const key = adviceIn(text, /a different value for 1 key \("(.*?)"\)/);
    const options = adviceIn(text, /a different value.*?((?:--key KEY )?--replace)/);
    await succeed(`kvctl restore saved ${options.replace('KEY', key)}`);
    expect(await contentsOf(kv)).toEqual({ ...LATER, ...SAVED });
  });
});

test('a del --prefix that was interrupted deletes the rest when repeated, and no other key', async () => {
  // One key more than `del --prefix` deletes in one batch.
  await kv.putMany(Array.from({ length: 1_001 }, (_, i) => [`k/${i}`, 'v'] as const));
  await putAll({ k0: 'stays' });
  const stopped = deleteByPrefix(
    kv.withCodec(bytesCodec),
    [Buffer.from('k/')],
    AbortSignal.abort('SIGINT'),
  );
  await expect(stopped).rejects.toMatchObject({
    advice: 'Run the same command again to delete the rest.',
  });
  await succeed('kvctl del --prefix k/');
  expect(await contentsOf(kv)).toEqual({ k0: 'stays' });
});

test('a backup succeeds once a file from a later time is moved away, and restores all keys', async () => {
  await putAll({ a: '1' });
  await succeed('kvctl backup future');
  const name = readdirSync(pathOf('future')).find((entry) => entry.endsWith('.gz')) ?? '';
  // A file name begins with its year, so this moves the backup a thousand years ahead.
  renameSync(pathOf(`future/${name}`), pathOf(`future/3${name.slice(1)}`));
  await putAll({ b: '2' });
  const { text } = await run('kvctl backup future --full');
  const file = adviceIn(text, /(\S+) is dated in the future.*move that file out of the folder/s);
  renameSync(pathOf(`future/${file}`), pathOf(file));
  await succeed('kvctl backup future');
  await succeed('kvctl del a b && kvctl restore future');
  expect(await contentsOf(kv)).toEqual({ a: '1', b: '2' });
});

test('a watch whose --resume names an unrelated file advises using a new file, and leaves the unrelated one unchanged', async () => {
  writeFileSync(pathOf('notes.txt'), 'mine');
  await putAll({ a: '1' });
  // The exit code 42 shows that the watch has run its command.
  const watch = "kvctl watch --all --exec 'exit 42'";
  const { text } = await run(`${watch} --resume notes.txt`);
  const option = adviceIn(text, /name a new file with (--\w+)/);
  expect(await run(`${watch} ${option} new.token`)).toMatchObject({ code: 42 });
  expect(readFileSync(pathOf('notes.txt'), 'utf8')).toBe('mine');
});

test('a value that cannot be decoded can be deleted by the key in the error, which deletes no other key', async () => {
  await putAll({ 'user/1': '{', 'user/10': '1' });
  const users = kv.namespace('user/').withCodec(json());
  const error = (await users.get('1').catch((thrown: unknown) => thrown)) as KvError;
  expect(error.advice).toContain('delete its value');
  await succeed(`kvctl del ${adviceIn(error.message, /\(key (".*")\)/)}`);
  expect(await contentsOf(kv)).toEqual({ 'user/10': '1' });
});

test('the keys that an unreadable saga run names can be deleted without harm to another run', async () => {
  const saga = kv.namespace('shop/').saga('buy', [{ name: 'pay', run: async () => 'paid' }]);
  await saga.run('10', 0);
  const others = await contentsOf(kv);
  // Run 1 gets invalid JSON in both of its keys. The name of run 10 has the same beginning.
  await putAll({ 'shop/saga/buy/run/1': '{', 'shop/saga/buy/open/1': '{' });
  const { advice } = (await saga.run('1', 0).catch((thrown: unknown) => thrown)) as KvError;
  const keys = adviceIn(advice, /delete the keys (\S+ and \S+),/).replace(' and ', ' ');
  await succeed(`kvctl del ${keys}`);
  expect(await contentsOf(kv)).toEqual(others);
});

test('the files that cert renew names can be removed or renewed without harm to the others', async () => {
  const members = 'n1=127.0.0.1:1/a,n2=127.0.0.1:2/b';
  await succeed(
    `kvctl cert init prod --members ${members} && kvctl cert init other --members ${members}`,
  );
  const files = () =>
    Object.fromEntries(
      readdirSync(pathOf('prod')).map((name) => [
        name,
        readFileSync(pathOf(`prod/${name}`), 'utf8'),
      ]),
    );
  const before = files();
  // `cert add` refuses a name that exists, and advises renewing it.
  const exists = await run('kvctl cert add admin --role admin --in prod');
  await succeed(`${adviceIn(exists.text, /kvctl cert renew .*/)} --offline`);
  const changed = Object.entries(files()).filter(([name, text]) => text !== before[name]);
  expect(changed.map(([name]) => name).filter((name) => !name.startsWith('ca'))).toEqual([
    'admin.pem',
  ]);

  // `cert renew --all` refuses a file of another CA, and advises moving it away.
  const renew = 'kvctl cert renew --all --offline --in prod';
  copyFileSync(pathOf('other/admin.pem'), pathOf('prod/foreign.pem'));
  const foreign = adviceIn((await run(renew)).text, /(prod\/\S+\.pem).*Move that file out/s);
  mkdirSync(pathOf('away'));
  renameSync(pathOf(foreign), pathOf('away/foreign.pem'));

  // With only n1 as a member, it advises deleting the file of n2.
  const text = await succeed('kvctl cert renew --members n1=127.0.0.1:1/a --offline --in prod');
  rmSync(pathOf(`prod/${adviceIn(text, /skipped (\w+):.*Delete its file/)}.pem`));
  expect((await succeed(renew)).match(/\w+\.pem/g)?.sort()).toEqual(['admin.pem', 'n1.pem']);
});
