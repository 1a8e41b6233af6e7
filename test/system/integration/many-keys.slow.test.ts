// The commands that write or delete many keys, run as people run them, on a real node.
//
// kvctl exits with 1 for a failure, 2 for wrong usage, 4 for a conflict, and 130 after SIGINT.
import { readFileSync, statSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, beforeAll, beforeEach, describe, expect, test } from 'vitest';
import { identifyInput, writeResumePoint } from '../../../cli/commands/import/resume-point.js';
import { connect, type Kv } from '../../../src/index.js';
import { contentsOf } from '../../features/backup/quiet-cluster.js';
import { eventually } from '../../support/eventually.js';
import { startKvctl } from '../../support/kvctl.js';
import { ROOT } from '../../support/paths.js';
import { ProcessCluster } from '../../support/process-cluster.js';

let cluster: ProcessCluster;
let kv: Kv<string>;

beforeAll(async () => {
  cluster = await ProcessCluster.start(1);
  kv = await connect({ endpoints: cluster.endpoints, timeoutMs: 20_000 });
});

afterAll(async () => {
  await kv.close();
  await cluster[Symbol.asyncDispose]();
});

beforeEach(async () => {
  await Promise.all(Object.keys(await contentsOf(kv)).map((key) => kv.delete(key)));
});

/** Starts kvctl with these arguments through a shell, in the folder of the test. */
function start(words: string, { endpoints } = cluster) {
  const args = ['--endpoints', endpoints.join(), '--timeout', '20s'];
  return startKvctl(args, { cwd: cluster.folder, script: `exec "$@" ${words}` });
}

function runKvctl(words: string, to = cluster) {
  return start(words, to).ended;
}

function writeJsonLines(name: string, ...records: unknown[]): void {
  writeFileSync(join(cluster.folder, name), records.map((one) => JSON.stringify(one)).join('\n'));
}

const base64 = (text: string) => Buffer.from(text).toString('base64');

async function lifetimeMs(key: string): Promise<number | undefined> {
  const entry = await kv.getEntry(key);
  return entry?.expiresAtMs && entry.expiresAtMs - entry.version.wallMs;
}

describe('--dry-run', () => {
  const BEFORE = { 'k/a': 'old', 'k/b': 'old' };
  const AFTER = { 'k/a': 'new', 'k/c': 'new' };
  const THREE_CHANGES = 'overwrite\tk/a\ndelete\tk/b\ncreate\tk/c\n';
  const TWO_DELETES = 'delete\tk/a\ndelete\tk/b\n';

  beforeAll(async () => {
    const [a, c] = Object.entries(AFTER).map(([key, value]) => ({ key, value }));
    // Three inputs that lead towards AFTER: the files `entries` and `operations`, and the backup
    // `after`. The entry `k/b` has expired, so an import skips it.
    writeJsonLines('entries', a, { key: 'k/b', value: 'late', expiresAt: '2020-01-01T00:00Z' }, c);
    writeJsonLines(
      'operations',
      { op: 'put', ...a },
      { op: 'del', key: 'k/b' },
      { op: 'put', ...c },
    );
    await kv.putMany(Object.entries(AFTER));
    await runKvctl('backup after');
  });

  test.each([
    // The command, the output of its dry run, the output of its real run, and the keys after that.
    ['restore after --replace', THREE_CHANGES, /2 written, 1 deleted/, AFTER],
    [
      'restore after --missing',
      'create\tk/c\n',
      /1 written, 0 deleted.*warning.*"k\/a"/s,
      { ...BEFORE, 'k/c': 'new' },
    ],
    [
      'restore after --key k/a --replace',
      'overwrite\tk/a\n',
      /1 written, 0 deleted/,
      { ...BEFORE, 'k/a': 'new' },
    ],
    ['batch operations', THREE_CHANGES, /2 keys written, 1 deleted/, AFTER],
    ['transact operations', THREE_CHANGES, /written +2\ndeleted +1/, AFTER],
    [
      'import entries',
      'overwrite\tk/a\ncreate\tk/c\n',
      /stored +2\n.*had expired +1/s,
      { ...BEFORE, ...AFTER },
    ],
    ['del --prefix k/', TWO_DELETES, /deleted +2/, {}],
    ['del k/a k/b', TWO_DELETES, /2 keys deleted/, {}],
  ])(
    'of kvctl %s lists the changes without making them, and the real run counts them',
    async (words, changes, counts, contents) => {
      await kv.putMany(Object.entries(BEFORE));
      expect(await runKvctl(`${words} --dry-run -o raw`)).toMatchObject({
        code: 0,
        stdout: changes,
      });
      expect(await contentsOf(kv)).toEqual(BEFORE);
      const { code, stdout, stderr } = await runKvctl(words);
      expect([code, stdout + stderr]).toEqual([0, expect.stringMatching(counts)]);
      expect(await contentsOf(kv)).toEqual(contents);
    },
  );
});

test('the dry run of an interrupted import lists what is left, and keeps its files', async () => {
  const first = { key: 'done', value: '1' };
  writeJsonLines('half', first, { key: 'left', value: '2' }, { key: 'bad' });
  const [path, rejects] = [join(cluster.folder, 'half'), join(cluster.folder, 'rejects')];
  const input = identifyInput('half', statSync(path));
  const byte = JSON.stringify(first).length + 1;
  // Pretend that an import stopped after the first record. The third has no value, and is rejected.
  writeResumePoint(`${path}.quorate-resume`, {
    input,
    plan: 'entries',
    records: 1,
    byte,
    rejected: 0,
  });
  writeFileSync(rejects, 'earlier\n');
  const words = 'import half --rejects rejects';
  expect(await runKvctl(`${words} --dry-run -o raw`)).toMatchObject({
    code: 1,
    stdout: 'create\tleft\n',
  });
  expect(readFileSync(rejects, 'utf8')).toBe('earlier\n');
  await runKvctl(words);
  expect(await contentsOf(kv)).toEqual({ left: '2' });
});

test('the dry run of a transaction that is too large fails as the transaction does', async () => {
  writeJsonLines(
    'large',
    ...['a', 'b'].map((key) => ({ op: 'put', key, value: 'x'.repeat(600_000) })),
  );
  const real = await runKvctl('transact large');
  expect([real.code, await runKvctl('transact large --dry-run')]).toEqual([2, real]);
});

test('a batch that is interrupted while it waits for input says what it has done', async () => {
  const { child, output, ended } = start('batch');
  child.stdin.write('{"op":"put","key":"a","value":"1"}\n');
  await eventually('the put is answered', async () => output.stdout !== '');
  child.kill('SIGINT');
  const { code, stderr } = await ended;
  expect([code, stderr]).toEqual([130, expect.stringContaining('1 key written, 0 deleted')]);
});

test('a restore of keys that were deleted before the backup deletes nothing, and says where they are', async () => {
  await kv.putMany(Object.entries({ 'order/1': 'a', other: 'b' }));
  await runKvctl('backup orders');
  await kv.delete('order/1');
  await runKvctl('backup orders');
  await kv.put('order/2', 'since');
  const { code, stderr } = await runKvctl('restore orders --prefix order/ --replace');
  expect([code, await kv.get('order/2')]).toEqual([2, 'since']);
  // The error names the `--at` option that selects the earlier backup.
  await runKvctl(`restore orders --prefix order/ --missing ${/--at \S+/.exec(stderr)?.[0]}`);
  expect(await kv.getMany(['order/1', 'order/2'])).toEqual(['a', 'since']);
});

test('a restore into a new cluster that programs have used says so, and what each choice costs', async () => {
  await kv.put('counter', '1000');
  await runKvctl('backup counters');
  await using newCluster = await ProcessCluster.start(1);
  await using program = await connect({ endpoints: newCluster.endpoints, timeoutMs: 20_000 });
  await program.putMany(Object.entries({ counter: '1', 'order/1': 'new' }));
  const { code, stderr } = await runKvctl('restore counters', newCluster);
  expect(code).toBe(4);
  expect(stderr).toMatch(/re-created, applications have written.*Stop the applications/s);
  expect(stderr).toContain('rolls back 1 key ("counter"), and deletes 1 key ("order/1")');
  expect(stderr).toMatch(/--missing .*does not restore 1 key \("counter"\)/);
});

describe('the command in import.md', () => {
  const page = readFileSync(join(ROOT, 'cli/import.md'), 'utf8');

  async function importAsShown(file: string, ...records: unknown[]) {
    writeJsonLines(file, ...records);
    const line = page.split('\n').find((one) => one.startsWith(`kvctl import ${file} `));
    const { code, stdout, stderr } = await runKvctl(`${line?.slice('kvctl '.length)} -o json`);
    return { code, stderr, ...(JSON.parse(stdout) as object) };
  }

  test('imports a dump of Redis', async () => {
    // In Redis, a `ttl` of -1 means no expiry, and -2 that the key has expired.
    const string = { db: 0, type: 'string', value: 'v', size: 1 };
    expect(
      await importAsShown(
        'redis.jsonl',
        { ...string, key: 'stays', ttl: -1 },
        { ...string, key: 'token', ttl: 600 },
        { ...string, key: 'gone', ttl: -2 },
        { db: 0, key: 'hash', ttl: 900, type: 'hash', value: { a: '1' }, size: 2 },
      ),
    ).toMatchObject({
      code: 0,
      stored: 3,
      expired: 1,
      stderr: expect.stringMatching(/^warning: the fields "db", "type", "size" .*\n$/) as unknown,
    });
    expect(await contentsOf(kv)).toEqual({ stays: 'v', token: 'v', hash: '{"a":"1"}' });
    const lifetimes = await Promise.all(['stays', 'token', 'hash'].map(lifetimeMs));
    expect(lifetimes).toEqual([undefined, 600_000, 900_000]);
  });

  test('imports a bulk file of Cloudflare KV', async () => {
    const expiration = Math.floor(Date.now() / 1_000) + 3_600;
    expect(
      await importAsShown('cloudflare.json', [
        { key: 'encoded', value: base64('ü'), base64: true, metadata: { a: 1 } },
        { key: 'at', value: 'v', expiration, base64: false },
        { key: 'after', value: 'v', expiration, expiration_ttl: 600 },
        { key: 'gone', value: 'v', expiration: 1_578_435_000 },
      ]),
    ).toMatchObject({
      code: 0,
      stored: 3,
      expired: 1,
      stderr: expect.stringMatching(/^warning: the field "metadata" .*\n$/) as unknown,
    });
    expect(await contentsOf(kv)).toEqual({ encoded: 'ü', at: 'v', after: 'v' });
    expect((await kv.getEntry('at'))?.expiresAtMs).toBe(expiration * 1_000);
    expect(await lifetimeMs('after')).toBe(600_000);
  });

  test('imports the exports of etcd and Consul, and that of kvctl, without a warning', async () => {
    const kvs = [{ key: base64('etcd'), version: 1, value: base64('v') }];
    const quiet = { code: 0, stored: 1, stderr: '' };
    const etcd = { header: { revision: 2 }, kvs, count: 1 };
    expect(await importAsShown('etcd.json', etcd)).toMatchObject(quiet);
    const consul = [{ key: 'consul', flags: 0, value: base64('v') }];
    expect(await importAsShown('consul.json', consul)).toMatchObject(quiet);
    expect(await contentsOf(kv)).toEqual({ etcd: 'v', consul: 'v' });
    await runKvctl('export own.csv');
    expect(await runKvctl('import own.csv')).toMatchObject({ code: 0, stderr: '' });
  });
});
