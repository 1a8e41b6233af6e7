// Runs the built kvctl as people do, on three real nodes, and checks its output and exit codes: 1
// for a failure, 2 for wrong usage, 3 for an absent key, and 5 for an unavailable node.
//
// Exit code 130 follows SIGINT. An error's `outcome` is `none` if nothing was written, and
// `unknown` if something may have been.
import { once } from 'node:events';
import { existsSync, readFileSync, writeFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, test, vi } from 'vitest';
import { runCommand } from '../../../cli/run-command.js';
import { connect, type Kv } from '../../../src/index.js';
import { eventually } from '../../support/eventually.js';
import { kvctl, KVCTL, startKvctl, type KvctlResult } from '../../support/kvctl.js';
import { freePorts } from '../../support/ports.js';
import { ProcessCluster } from '../../support/process-cluster.js';
import { tempFolder } from '../../support/temp-folder.js';

const CITY_KEY = 'city/{country}/{name}/{lat},{lng}';

let cluster: ProcessCluster;
let folder: string;
let kv: Kv<string>;

beforeAll(async () => {
  folder = tempFolder();
  cluster = await ProcessCluster.start(3);
  kv = await connect({ endpoints: cluster.endpoints });
});

afterAll(async () => {
  await kv.close();
  await cluster[Symbol.asyncDispose]();
});

const options = () => ({ cwd: folder, endpoints: cluster.endpoints });
const onCluster = (...args: string[]) => kvctl(args, options());
const withInput = (input: string | Buffer, ...args: string[]) =>
  kvctl(args, { ...options(), input });

async function stdoutBytesOf(...args: string[]): Promise<Buffer> {
  const { stdout } = await kvctl(args, { ...options(), encoding: 'hex' });
  return Buffer.from(stdout, 'hex');
}

/** Runs kvctl in this process, which is faster. The command must read no input. */
async function inProcess(args: readonly string[]): Promise<KvctlResult> {
  const written = { stdout: '', stderr: '' };
  for (const stream of ['stdout', 'stderr'] as const) {
    vi.spyOn(process[stream], 'write').mockImplementation((text) => {
      written[stream] += String(text);
      return true;
    });
  }
  vi.stubEnv('KVCTL_ENDPOINTS', cluster.endpoints.join(','));
  try {
    await runCommand([process.execPath, KVCTL, ...args]);
    return { code: Number(process.exitCode ?? 0), ...written };
  } finally {
    process.exitCode = undefined;
    vi.restoreAllMocks();
    vi.unstubAllEnvs();
  }
}

/** Runs a bash script that may call kvctl. */
function inBash(script: string): Promise<KvctlResult> {
  const SCRIPT = `kvctl_command=("$@"); kvctl() { "\${kvctl_command[@]}" "$@"; }\n${script}`;
  return kvctl([], { ...options(), env: { SCRIPT }, script: 'exec bash -c "$SCRIPT" bash "$@"' });
}

async function stdoutOfBash(script: string): Promise<string> {
  return (await inBash(script)).stdout;
}

function file(name: string): string {
  return join(folder, name);
}

describe('keys', () => {
  test('are put, got and deleted, with only data on stdout', async () => {
    expect(await onCluster('put', 'greeting', 'hello')).toMatchObject({ code: 0, stderr: '' });
    expect(await onCluster('get', 'greeting')).toMatchObject({
      code: 0,
      stdout: 'hello',
      stderr: '',
    });
    expect(await onCluster('del', 'greeting')).toMatchObject({ code: 0, stderr: '' });
    expect(await onCluster('get', 'greeting')).toMatchObject({
      code: 3,
      stdout: '',
      stderr: expect.stringContaining('greeting is absent'),
    });
  });

  test('have their version in machine output, and a receipt with --receipt', async () => {
    const put = await onCluster('put', 'machine', 'made', '-o', 'json', '--consistency', 'all');
    const { version } = JSON.parse(put.stdout) as { version: string };
    const get = await onCluster('get', 'machine', '--receipt', '-o', 'jsonl');
    expect(JSON.parse(get.stdout)).toMatchObject({
      key: 'machine',
      found: true,
      value: 'made',
      version,
      receipt: {
        needed: 2,
        replicas: expect.arrayContaining([{ node: 'n1' }].map(objectContaining)),
      },
    });
    expect((await onCluster('get', 'machine', '--with-version')).stdout).toBe(`${version}\tmade`);
  });

  test('may contain any bytes, and so may their values', async () => {
    const value = Buffer.from([0, 255, 10, 13, 195]);
    expect((await withInput(value, 'put', '00ff', '--key-hex')).code).toBe(0);
    expect(await stdoutBytesOf('get', '0x00FF', '--key-hex')).toEqual(value);
    const json = await onCluster('get', '00ff', '--key-hex', '-o', 'json');
    expect(JSON.parse(json.stdout)).toMatchObject({
      key: { base64: 'AP8=' },
      value: { base64: value.toString('base64') },
    });
    writeFileSync(file('value.bin'), value);
    expect((await onCluster('put', 'from-file', '--file', 'value.bin')).code).toBe(0);
    expect(await stdoutBytesOf('get', 'from-file')).toEqual(value);
  });

  test('are scanned in both directions, by prefix or range', async () => {
    await kv.putMany(['s/a', 's/b', 's/c', 't'].map((key) => [key, `value of ${key}`] as const));
    const keys = async (...args: string[]) =>
      (await onCluster('scan', ...args, '--keys-only', '-o', 'raw')).stdout.trim().split('\n');
    expect(await keys('s/')).toEqual(['s/a', 's/b', 's/c']);
    expect(await keys('--from', 's/b', '--to', 't')).toEqual(['s/b', 's/c']);
    expect(await keys('--prefix', 's/', '--reverse', '--limit', '2')).toEqual(['s/c', 's/b']);
    expect((await onCluster('scan', 's/', '--limit', '1', '-o', 'raw')).stdout).toBe(
      's/a\tvalue of s/a\n',
    );
    expect((await onCluster('scan', 's/')).stdout).toMatch(
      /^KEY +VALUE +VERSION\ns\/a +value of s\/a/,
    );
    expect(JSON.parse((await onCluster('scan', 'nothing/', '-o', 'json')).stdout)).toEqual([]);
  });

  test('are counted, listed and measured by prefix', async () => {
    await kv.putMany(['l/a\n', 'l/b/1', 'l/b/2', 'l/c:d/3'].map((key) => [key, '12345'] as const));
    const printed = async (...args: string[]) => (await onCluster(...args)).stdout;
    expect(await printed('count', 'l/')).toBe('4\n');
    expect(await printed('count', '6c2f62', '--key-hex', '-o', 'jsonl')).toBe('{"count":2}\n');
    expect(await printed('ls', 'l/')).toBe('l/a\\n\nl/b/\nl/c:d/\n');
    expect(JSON.parse(await printed('ls', 'l/c', '--delimiter', ':', '-o', 'json'))).toEqual([
      { type: 'prefix', name: 'l/c:' },
    ]);
    // Each line has the number of keys, the bytes of their keys and values, and the prefix.
    expect(await printed('du', 'l/', '-o', 'raw')).toBe('2\t20\tl/b/\n1\t12\tl/c:d/\n4\t41\tl/\n');
    expect(await printed('du', 'l/z')).toMatch(/^ +KEYS +SIZE +PREFIX\n +0 +0 B +\(total\)\n$/);
    expect((await onCluster('ls', '--delimiter', '')).code).toBe(2);
  });

  test('are read and written in batches, with one answer per line', async () => {
    const lines = [
      '{"op":"put","key":"batch/a","value":"1"}',
      'not json',
      '{"op":"get","key":"batch/none"}',
      '{"op":"put","key":"","value":"1"}',
    ];
    const { code, stdout } = await withInput(lines.join('\n'), 'batch');
    expect(code).toBe(1);
    expect(
      stdout
        .trim()
        .split('\n')
        .map((line) => JSON.parse(line) as unknown),
    ).toMatchObject([
      { ok: true, op: 'put', key: 'batch/a' },
      { ok: false, line: 2, error: { code: 'USAGE' } },
      { ok: true, op: 'get', found: false },
      { ok: false, error: { code: 'INVALID_ARGUMENT', outcome: 'none' } },
    ]);
    expect(await kv.get('batch/a')).toBe('1');
    const array = '[\n{"op":"put","key":"batch/b","value":"1"},\n{"op":"get","key":"batch/a"}\n]';
    const answers = (await withInput(array, 'batch')).stdout.trim().split('\n');
    expect(answers.map((line) => JSON.parse(line) as unknown)).toMatchObject([
      { ok: true, op: 'put', key: 'batch/b' },
      { ok: true, op: 'get', key: 'batch/a', value: '1' },
    ]);
    expect(await withInput('[]\n', 'batch')).toMatchObject({ code: 0, stdout: '' });
  });
});

describe('a value', () => {
  test('can be piped in, and is refused if it is missing', async () => {
    await kv.put('piped', 'before');
    for (const nothing of ['</dev/null', '<&-']) {
      expect(await stdoutOfBash(`kvctl put piped ${nothing} || echo $?`)).toBe('2\n');
    }
    expect(await stdoutOfBash(': | kvctl put piped || echo $?')).toBe('2\n');
    expect(await kv.get('piped')).toBe('before');
    expect(await onCluster('put', 'piped')).toMatchObject({
      code: 2,
      stderr: expect.stringContaining("'' for an empty one"),
    });
    expect((await withInput('sent', 'put', 'piped')).code).toBe(0);
    expect(await kv.get('piped')).toBe('sent');
    writeFileSync(file('value.txt'), 'redirected');
    await stdoutOfBash('kvctl put piped < value.txt; printf sent | kvctl put piped/2');
    expect(await kv.getMany(['piped', 'piped/2'])).toEqual(['redirected', 'sent']);
    await stdoutOfBash('kvctl put piped -; kvctl put piped/2 ""');
    expect(await kv.getMany(['piped', 'piped/2'])).toEqual(['', '']);
  });

  test.skipIf(process.platform !== 'linux')(
    'is never taken from the list that a shell loop reads',
    async () => {
      writeFileSync(file('list'), 'a 1\nb\nc 3\n');
      // The line `b` has no value. kvctl must fail, instead of reading the rest of the list.
      const loop = 'while read key value; do kvctl put list/$key $value >&2 || echo $key; done';
      for (const script of [`${loop} < list`, `cat list | ${loop}`]) {
        expect(await stdoutOfBash(script)).toBe('b\n');
        expect(await kv.getMany(['list/a', 'list/b', 'list/c'])).toEqual(['1', undefined, '3']);
      }
    },
  );

  test('that begins with - must follow --', async () => {
    const refused = { code: 2, stdout: '', stderr: expect.stringContaining('goes after --') };
    for (const word of ['-Xmx512m', '-V', '--version', '-o']) {
      expect(await onCluster('put', 'dash', word)).toMatchObject(refused);
    }
    expect(await onCluster('cert', 'init', 'p', '--kubernetes')).toMatchObject({
      code: 2,
      stderr: expect.not.stringContaining('goes after --'),
    });
    expect((await onCluster('put', 'dash', '--', '-V')).code).toBe(0);
    expect(await kv.get('dash')).toBe('-V');
    expect((await onCluster('-V')).stdout).toMatch(/^\d+\.\d+\.\d+\n$/);
  });

  test.skipIf(process.platform === 'win32')(
    'on the command line must be UTF-8, and so must a key',
    async () => {
      // Node.js decodes the invalid byte as U+FFFD, so a careless `del` would delete this key.
      await kv.put('n/\ufffd', 'stays');
      const refusals = "kvctl del $'n/\\xe9' 2>&1; kvctl put n $'\\xe9' 2>&1";
      expect(await stdoutOfBash(refusals)).toMatch(/is not UTF-8.*--key-hex.*is not UTF-8/s);
      expect(await kv.get('n/\ufffd')).toBe('stays');
    },
  );
});

describe('values that expire', () => {
  test('are shown with the time of expiry by all commands', async () => {
    const put = await onCluster('put', 'ttl/long', 'v', '--ttl', '1h', '-o', 'json');
    const { writtenAt, expiresAt } = JSON.parse(put.stdout) as Record<string, string>;
    expect(Date.parse(expiresAt as string) - Date.parse(writtenAt as string)).toBe(3_600_000);
    const got = await onCluster('get', 'ttl/long', '-o', 'json');
    expect(JSON.parse(got.stdout)).toMatchObject({ value: 'v', expiresAt });
    await onCluster('put', 'ttl/stays', 'w');
    const table = (await onCluster('scan', 'ttl/', '--keys-only')).stdout.split('\n');
    expect(table[0]).toMatch(/^KEY +VERSION +EXPIRES AT$/);
    expect(table[1]).toMatch(new RegExp(`^ttl/long .* ${expiresAt}$`));
    expect(table[2]).toMatch(/^ttl\/stays .* -$/);
    expect((await onCluster('explain', 'ttl/long')).stdout).toContain(
      `found, expires ${expiresAt}`,
    );

    const exported = (await onCluster('export', '--prefix', 'ttl/')).stdout;
    await onCluster('del', 'ttl/long', 'ttl/stays');
    expect((await withInput(exported, 'import')).code).toBe(0);
    const restored = await onCluster('scan', 'ttl/', '-o', 'jsonl');
    const lines = restored.stdout.trim().split('\n');
    expect(lines.map((line) => JSON.parse(line) as unknown)).toMatchObject([
      { key: 'ttl/long', value: 'v', expiresAt },
      { key: 'ttl/stays', value: 'w' },
    ]);
    expect(lines[1]).not.toContain('expiresAt');
  });

  test('are absent after they have expired, and are then not imported', async () => {
    const put = await onCluster('put', 'brief/a', 'v', '--ttl', '1s', '-o', 'json');
    const { expiresAt } = JSON.parse(put.stdout) as { expiresAt: string };
    await withInput('{"op":"put","key":"brief/b","value":"v","ttl":"1s"}', 'batch');
    const brief = ['brief/a', 'brief/b'];
    await eventually('both have expired', async () =>
      (await kv.getMany(brief)).every((value) => value === undefined),
    );
    expect(await onCluster('get', 'brief/a')).toMatchObject({ code: 3, stdout: '' });
    expect((await onCluster('scan', 'brief/', '--keys-only', '-o', 'raw')).stdout).toBe('');
    const explained = await onCluster('explain', 'brief/a');
    expect(explained.stdout).toContain(`found, expired ${expiresAt}`);
    expect(explained.stdout).toContain('a value that has expired, so the key is absent');

    const lines = [
      `{"key":"brief/a","value":"v","expiresAt":"${expiresAt}"}`,
      '{"key":"brief/c","value":"v","ttl":"1h"}',
    ];
    const imported = await withInput(lines.join('\n'), 'import', '-o', 'json');
    expect(imported.code).toBe(0);
    expect(JSON.parse(imported.stdout)).toMatchObject({ stored: 1, expired: 1, rejected: 0 });
    expect(await kv.get('brief/a')).toBeUndefined();
    await kv.put('brief/a', 'written later');
    expect(await kv.get('brief/a')).toBe('written later');
  });
});

describe('del --prefix', () => {
  test('deletes all keys with that prefix, and no others', async () => {
    // Enough keys for several pages of a scan.
    const keys = Array.from({ length: 2_100 }, (_, at) => `gone/${at}`);
    await kv.putMany([...keys, 'gone', 'gone0'].map((key) => [key, 'v'] as const));
    const { code, stdout } = await onCluster('del', '--prefix', 'gone/', '-o', 'json');
    expect({ code, view: JSON.parse(stdout) as unknown }).toEqual({
      code: 0,
      view: { deleted: keys.length },
    });
    const left = (await onCluster('scan', 'gone', '--keys-only', '-o', 'raw')).stdout;
    expect(left).toBe('gone\ngone0\n');
    const linearizable = ['--prefix', 'gone', '--consistency', 'LINEARIZABLE'];
    expect(await onCluster('del', ...linearizable)).toMatchObject({
      code: 0,
      stdout: 'deleted  2\n',
    });
  });
});

describe('an error', () => {
  test.each([
    [['get'], "missing required argument 'key'"],
    [['gte', 'x'], 'Did you mean get?'],
    [['queue', 'pause'], "unknown command 'pause' [USAGE]\n  See --help."],
    [['set', 'x', 'y'], "unknown command 'set' [USAGE]\n  The command is: kvctl put KEY VALUE"],
    [['cluster', 'health'], 'kvctl cluster status'],
    [['del'], "missing required argument 'keys'"],
    [['del', '--prefix', ''], 'every key'],
    [['del', 'x', '--prefix', 'y'], 'cannot be combined with keys'],
    [['get', 'x', '--consistency', 'MOST'], 'Allowed choices are ONE, TWO'],
    [['get', 'x', '--timeout', '5'], 'a positive duration with a unit'],
    [['get', 'x', '--endpoints', 'nowhere'], '"nowhere" is not HOST:PORT'],
    [['get', ''], 'key: '],
    [['get', 'x', '--consistency', 'LOCAL_ONE'], 'zone: '],
    [['get', 'zz', '--key-hex'], 'hexadecimal'],
    [['import', 'x.json', '--key', '{'], '--key: '],
    [['put', 'x', 'y', '--file', 'z'], 'VALUE cannot be combined with --file'],
    [['put', 'x', 'y', '--ttl', '30'], 'a duration from 1ms to 3650d'],
  ] as const)('in the arguments %j gives exit code 2, and says %j', async (args, message) => {
    const { code, stdout, stderr } = await inProcess(args);
    expect({ code, stdout }).toEqual({ code: 2, stdout: '' });
    expect(stderr).toContain(message);
  });

  test('in usage has the same machine output as other errors', async () => {
    const { code, stderr } = await onCluster('get', 'x', '--bogus', '-o', 'json');
    expect(code).toBe(2);
    const { error } = JSON.parse(stderr) as { error: unknown };
    expect(error).toMatchObject({ code: 'USAGE', message: "unknown option '--bogus'" });
  });

  test('from an unreachable cluster gives exit code 5, and says whether a write may have taken effect', async () => {
    const [port] = await freePorts(1);
    const endpoints = ['--endpoints', `127.0.0.1:${port}`, '--timeout', '1s'];
    const { code, stderr } = await onCluster('put', 'a', 'b', '-o', 'json', ...endpoints);
    expect(code).toBe(5);
    expect(JSON.parse(stderr)).toMatchObject({ error: { code: 'UNAVAILABLE', outcome: 'none' } });
    expect((await onCluster('cluster', 'status', ...endpoints)).code).toBe(5);
  });

  test('has no colors in a pipe, and help goes to stdout', async () => {
    // In CI too, where color libraries would otherwise color pipes.
    const inCi = { ...options(), env: { CI: 'true' } };
    const { stderr } = await kvctl(['get', 'x', '--consistency', 'MOST'], inCi);
    const { code, stdout } = await kvctl(['import', '--help'], inCi);
    expect(code).toBe(0);
    expect(stdout).toContain("kvctl import cities.json --key 'city/{country}");
    expect(stdout + stderr).not.toContain('\u001b');
    expect(stdout).toContain('--consistency');
    expect((await onCluster('serve', '--help')).stdout).not.toContain('--consistency');
  });

  test('about one of several keys names that key, and how many were not tried', async () => {
    const { code, stdout, stderr } = await onCluster('del', 'first', '', 'third', '-o', 'raw');
    expect(code).toBe(2);
    expect(stdout.trim().split('\n')).toHaveLength(1);
    expect(stderr).toContain('key 2 of 3, ""; 1 after it not attempted: key: must not be empty');
  });

  test.skipIf(process.platform !== 'linux')('while writing the output is reported', async () => {
    await kv.put('full', 'disk');
    const script = '"$@" > /dev/full';
    expect(await kvctl('get full', { ...options(), script })).toMatchObject({
      code: 1,
      stderr: expect.stringContaining('[ENOSPC]'),
    });
  });

  test('is not reported if the reader has closed the pipe', async () => {
    await kv.putMany(
      Array.from({ length: 2_000 }, (_, i) => [`pipe/${i}`, 'x'.repeat(1_000)] as const),
    );
    const { child, ended } = startKvctl(['scan', 'pipe/', '-o', 'raw'], options());
    child.stdin.end();
    await once(child.stdout, 'data');
    child.stdout.destroy();
    expect(await ended).toMatchObject({ code: 0, stderr: '' });
  });
});

describe('in import and export,', () => {
  const require = createRequire(import.meta.url);
  let cities: Record<string, string>[];

  beforeAll(() => {
    const all = require('cities.json/cities.json') as Record<string, string>[];
    // A sample of every 40th city keeps the test short.
    cities = all.filter((_, at) => at % 40 === 0);
  });

  test('no record is lost while a node is killed and restarted', async () => {
    const victim = cluster.node('n2');
    const half = Math.floor(cities.length / 2);
    const texts = cities.map((city) => JSON.stringify(city));
    const { child, ended } = startKvctl(
      ['import', '--key', CITY_KEY, '-o', 'json', '--concurrency', '64'],
      options(),
    );
    child.stdin.write(`[${texts.slice(0, half).join(',\n')},`);
    // The comma after the last record tells the import that the record is complete.
    await eventually('half of the cities stored', async () => {
      return (await kv.get(keyOfCity(cities[half - 1]))) !== undefined;
    });
    await victim.stop('SIGKILL');
    child.stdin.end(`${texts.slice(half).join(',\n')}]`);
    const { code, stdout } = await ended;
    victim.launch();
    await cluster.ready();
    expect(code).toBe(0);
    expect(JSON.parse(stdout)).toMatchObject({
      stored: cities.length,
      rejected: 0,
      duplicates: 0,
    });

    const exported = await onCluster('export', '--prefix', 'city/', '--values', 'out.json');
    expect(exported.code).toBe(0);
    const back = JSON.parse(readFileSync(file('out.json'), 'utf8')) as Record<string, string>[];
    expect(back.map(keyOfCity).sort()).toEqual(cities.map(keyOfCity).sort());
    const byKey = new Map(back.map((city) => [keyOfCity(city), city]));
    for (const city of cities) expect(byKey.get(keyOfCity(city))).toEqual(city);
  });

  test.each([
    ['{"op":"get","key":"stopped"}', 'none'],
    ['{"op":"del","key":"stopped"}', 'unknown'],
  ])('a batch that is interrupted after %s has the outcome %s', async (line, outcome) => {
    const { child, output, ended } = startKvctl('batch -o json', options());
    child.stdin.write(`${line}\n${line}\n`);
    await eventually('a line has run', () => output.stdout !== '');
    child.kill('SIGINT');
    expect((await ended).stderr).toContain(`"outcome":"${outcome}"`);
  });

  test('an interrupted import continues where it stopped', async () => {
    const lines = Array.from({ length: 100 }, (_, i) => `{"id":${i}}\n`);
    const args = ['import', '--key', 'resume/{id}', '--resume-file', 'resume', '-o', 'json'];
    const first = startKvctl(args, options());
    first.child.stdin.write(lines.slice(0, 60).join(''));
    await eventually('60 records stored', async () => (await kv.get('resume/59')) !== undefined);
    first.child.kill('SIGINT');
    const interrupted = await first.ended;
    expect(interrupted.code).toBe(130);
    expect(interrupted.stderr).toContain('"outcome":"unknown"');
    expect(interrupted.stderr).toContain('run the same command again');
    const { records } = JSON.parse(readFileSync(file('resume'), 'utf8')) as { records: number };
    expect(records).toBeGreaterThan(0);
    expect(records).toBeLessThanOrEqual(60);

    const second = await withInput(lines.join(''), ...args);
    expect(second.code).toBe(0);
    expect(JSON.parse(second.stdout)).toMatchObject({
      resumedAfter: records,
      stored: 100 - records,
    });
    expect(existsSync(file('resume'))).toBe(false);
    const ids = Array.from({ length: 100 }, (_, i) => `resume/${i}`);
    expect((await kv.getMany(ids)).filter((value) => value === undefined)).toEqual([]);
  });

  test('invalid records are rejected with their lines, and the others are stored', async () => {
    writeFileSync(
      file('mixed.csv'),
      `id,name\n1,a\n2\n3,${'x'.repeat(1_100_000)}\n1,again\n,nameless\n`,
    );
    const plan = ['--key', 'mixed/{id}', '--value', 'name', '--rejects', 'rejects'];
    plan.push('--allow-duplicates', '--allow-empty-fields');
    const { code, stdout, stderr } = await onCluster('import', 'mixed.csv', ...plan, '-o', 'json');
    expect(code).toBe(1);
    expect(JSON.parse(stdout)).toMatchObject({ stored: 3, rejected: 2, duplicates: 1 });
    expect(stderr).toContain('rejected: line 3: ');
    const rejects = readFileSync(file('rejects'), 'utf8').trim().split('\n');
    expect(rejects.map((line) => JSON.parse(line) as unknown)).toEqual([
      { line: 3, reason: expect.stringContaining('is not CSV') as string, text: '2' },
      {
        line: 4,
        reason: expect.stringContaining('value: 1100000 bytes') as string,
        text: expect.any(String) as string,
      },
    ]);
    expect(await kv.getMany(['mixed/1', 'mixed/3', 'mixed/'])).toEqual([
      'again',
      undefined,
      'nameless',
    ]);
  });

  test('the error for a truncated input names the line', async () => {
    expect(await withInput('[{"id":1},{"id"', 'import', '--key', 'broken/{id}')).toMatchObject({
      code: 1,
      stderr: expect.stringContaining('line 1: the input ends in the middle of a JSON value'),
    });
  });

  test('import reads what export writes, for any bytes', async () => {
    await kv.put('moved/a', 'text');
    await withInput(Buffer.from([255, 0]), 'put', 'moved/b');
    const exported = await onCluster('export', '--prefix', 'moved/');
    await onCluster('del', 'moved/a', 'moved/b');
    expect((await withInput(exported.stdout, 'import')).code).toBe(0);
    expect(await kv.get('moved/a')).toBe('text');
    expect(await stdoutBytesOf('get', 'moved/b')).toEqual(Buffer.from([255, 0]));
  });

  test('nothing is stored from a file of unknown encoding, and the error names the option that helps', async () => {
    const rows = Array.from({ length: 20_000 }, (_, at) => `${at};x`).join('\r\n');
    writeFileSync(file('umlaut.csv'), Buffer.from(`Nr;Ort\r\n${rows}\r\nz;Z\u00fcrich`, 'latin1'));
    const plan = ['import', 'umlaut.csv', '--key', 'ort/{nr}', '--value', 'Ort', '--ttl', '1h'];
    const refused = await onCluster(...plan);
    expect(refused).toMatchObject({ code: 1, stdout: '' });
    expect(refused.stderr).toContain('Nothing was stored.');
    expect(refused.stderr).toContain('line 20002 is not utf-8');
    expect(refused.stderr).toContain('--encoding windows-1252');
    expect((await onCluster('scan', 'ort/', '--keys-only', '-o', 'raw')).stdout).toBe('');
    expect((await onCluster(...plan, '--encoding', 'windows-1252')).code).toBe(0);
    expect(await kv.getMany(['ort/0', 'ort/z'])).toEqual(['x', 'Zürich']);
  });

  test('records before a syntax error in an array are stored, and the message says so', async () => {
    const { code, stderr } = await withInput('[{"id":1},\n{"id":2},]', 'import', '--key', 'f/{id}');
    expect(code).toBe(1);
    expect(stderr).toContain('Stored before the error: 2 records');
    expect(stderr).toContain('line 2: the JSON is invalid');
    expect(await kv.getMany(['f/1', 'f/2'])).toEqual(['{"id":1}', '{"id":2}']);
  });

  test('CSV for Excel begins with a byte order mark', async () => {
    await onCluster('put', 'sheet/1', '{"name":"Zoë","price":"1,50"}');
    const sheet = ['export', '--prefix', 'sheet/', '--values', '--bom', '--separator', ';'];
    const { stdout } = await onCluster(...sheet, '--format', 'csv');
    expect(stdout).toBe('\ufeffname;price\nZoë;"1,50"\n');
    expect(await onCluster(...sheet)).toMatchObject({ code: 2 });
  });

  test('a failed export leaves no file', async () => {
    await kv.put('unsayable/a', 'no json');
    const { code, stderr } = await onCluster(
      'export',
      '--prefix',
      'unsayable/',
      '--values',
      'none.json',
    );
    expect(code).toBe(1);
    expect(stderr).toContain('the value of unsayable/a is not JSON');
    expect(existsSync(file('none.json'))).toBe(false);
  });
});

describe('kvctl', () => {
  test('shows the members, the placement and the clocks of the cluster', async () => {
    const members = JSON.parse(
      (await onCluster('cluster', 'members', '-o', 'json')).stdout,
    ) as object[];
    expect(members).toMatchObject([{ id: 'n1' }, { id: 'n2' }, { id: 'n3' }]);
    const placed = await onCluster('cluster', 'placement', '--key', 'a', '-o', 'json');
    expect(JSON.parse(placed.stdout)).toMatchObject({ preference: kv.preferenceOf('a') });
    const clocks = JSON.parse((await onCluster('clock', '-o', 'json')).stdout) as object[];
    expect(clocks).toMatchObject(
      ['n1', 'n2', 'n3'].map((id) => ({ id, reachable: true, quarantined: false })),
    );
    expect((await onCluster('node', 'status', 'n2')).stdout).toMatch(/^node +n2 at /);
  });

  test('explain shows all copies of a key, and which of them win', async () => {
    await kv.put('explained', 'value', { consistency: 'ALL' });
    const { code, stdout } = await onCluster('explain', 'explained', '-o', 'json');
    expect(code).toBe(0);
    const { replicas, winners } = JSON.parse(stdout) as { replicas: object[]; winners: string[] };
    expect(replicas).toHaveLength(3);
    expect(replicas[0]).toMatchObject({ result: 'found', valueBytes: 5, tombstone: false });
    expect(winners.sort()).toEqual(['n1', 'n2', 'n3']);
    const throughN2 = ['explain', 'explained', '--endpoints', cluster.node('n2').endpoint];
    expect((await onCluster(...throughN2)).stdout).toMatch(
      /^explained {2}partition \d+, as n2 sees it\n/,
    );
    expect(JSON.parse((await onCluster(...throughN2, '-o', 'json')).stdout)).toHaveProperty(
      'seenBy',
      'n2',
    );
  });

  test('names a node that cannot be reached, and shows the others', async () => {
    const victim = cluster.node('n3');
    await victim.stop('SIGKILL');
    const { code, stdout, stderr } = await onCluster('cluster', 'status');
    expect(code).toBe(5);
    expect(stdout).toMatch(/^n3 .* unreachable /m);
    expect(stdout).toMatch(/^n1 .* serving /m);
    expect(stderr).toContain('1 of 3 nodes did not answer: n3');
    expect((await onCluster('explain', 'explained')).code).toBe(5);
    expect((await onCluster('put', 'still', 'here')).code).toBe(0);
    expect(
      (await onCluster('put', 'not', 'all', '--consistency', 'ALL', '--timeout', '1s')).code,
    ).toBe(5);
    victim.launch();
    await cluster.ready();
    // The other nodes may not have reconnected yet.
    await expect
      .poll(async () => (await onCluster('cluster', 'status')).code, { timeout: 30_000 })
      .toBe(0);
  });

  test('bench measures the cluster, and compares it with a bare echo server', async () => {
    // YCSB's workload F mixes reads and read-modify-writes.
    const smallRun = ['--records', '50', '--operations', '200', '--in-flight', '16'];
    const { code, stdout } = await onCluster(
      'bench',
      '--workload',
      'F',
      ...smallRun,
      '--warmup',
      '1ms',
      '--echo',
      '-o',
      'json',
    );
    expect(code).toBe(0);
    const result = JSON.parse(stdout) as {
      operations: number;
      errors: object;
      latencies: Record<string, { count: number; p99Ms: number }>;
      echo: { perSecond: number };
    };
    expect(result).toMatchObject({ operations: 200, errors: {} });
    expect(result.latencies['read']?.count).toBeGreaterThan(0);
    expect(result.latencies['modify']?.p99Ms).toBeGreaterThan(0);
    expect(result.echo.perSecond).toBeGreaterThan(0);
  });
});

describe.skipIf(process.platform === 'win32')('completion', () => {
  test('in bash never runs a part of the typed command', async () => {
    const { stdout: script } = await onCluster('completion', 'bash');
    const asked = `
      ${script}
      COMP_WORDS=(kvctl get '$(touch ran)' --consistency = LO); COMP_CWORD=5
      _kvctl
      printf '%s ' "\${COMPREPLY[@]}"`;
    expect(await inBash(asked)).toMatchObject({
      code: 0,
      stdout: 'LOCAL_ONE LOCAL_QUORUM ',
      stderr: '',
    });
    expect(existsSync(file('ran'))).toBe(false);
  });
});

function keyOfCity(city: Record<string, string> | undefined): string {
  return `city/${city?.['country']}/${city?.['name']}/${city?.['lat']},${city?.['lng']}`;
}

function objectContaining(shape: object): unknown {
  return expect.objectContaining(shape);
}
