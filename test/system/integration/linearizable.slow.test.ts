// Uses LINEARIZABLE commands on three real nodes, from several processes at once. kvctl exits with
// 2 for wrong usage, 3 for an absent key, 4 for a failed condition, and 6 for a held lock.
//
// `kvctl outcome` says what became of a request: `applied`, or `never` (it has not taken effect and
// never will), for which it exits with 3.
import { execFile } from 'node:child_process';
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { connect, type Kv, type KvError } from '../../../src/index.js';
import { openUnaryClient } from '../../../src/wire/client/unary-client.js';
import { eventually } from '../../support/eventually.js';
import { kvctl, startKvctl } from '../../support/kvctl.js';
import { ProcessCluster } from '../../support/process-cluster.js';
import { tempFolder } from '../../support/temp-folder.js';

const NO_FAULTS = { dropTo: [], dropFrom: [], delayMs: 0, skewMs: 0 };
const run = promisify(execFile);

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
const startOnCluster = (...args: string[]) => startKvctl(args, options());

async function setFaults(faults: Partial<typeof NO_FAULTS>): Promise<void> {
  for (const endpoint of cluster.endpoints) {
    const client = openUnaryClient(endpoint, { timeoutMs: 5_000 });
    await client.setFaults({ ...NO_FAULTS, ...faults });
    client.close();
  }
}

describe('compare-and-set', () => {
  test('is a put with a condition, and exits with 4 if the condition fails', async () => {
    const put = await onCluster('put', 'doc', 'one', '--if-absent', '-o', 'json');
    const { version, requestId } = JSON.parse(put.stdout) as Record<string, string>;
    expect(put).toMatchObject({ code: 0, stderr: '' });
    const again = await onCluster('put', 'doc', 'two', '--if-absent', '-o', 'json');
    expect(again.code).toBe(4);
    expect(JSON.parse(again.stdout)).toMatchObject({
      swapped: false,
      found: { value: 'one', version },
    });
    expect(await onCluster('put', 'doc', 'two', '--if-version', version ?? '')).toMatchObject({
      code: 0,
    });
    expect(await onCluster('cas', 'doc', 'one', 'three')).toMatchObject({
      code: 4,
      stdout: '',
      stderr: expect.stringContaining('doc holds two, version '),
    });
    expect(await onCluster('cas', 'doc', 'two', '--delete')).toMatchObject({ code: 0 });
    expect(await onCluster('get', 'doc', '--consistency', 'linearizable')).toMatchObject({
      code: 3,
    });
    expect(await onCluster('outcome', requestId ?? '')).toMatchObject({
      code: 0,
      stdout: expect.stringContaining(`applied\nversion  ${version}`),
    });
    expect(await onCluster('put', 'doc', 'x', '--if-absent', '--if-value', 'y')).toMatchObject({
      code: 2,
    });
    expect(await onCluster('cas', 'doc', 'x', 'y', '--consistency', 'ONE')).toMatchObject({
      code: 2,
    });
  });

  test('loses no increment of four concurrent processes while a node is killed', async () => {
    const script = `
      import { connect } from 'quorate';
      const kv = await connect(process.argv[1]);
      const counter = kv.counter('visits');
      for (let i = 0; i < 80; i++) await counter.add(1, { timeoutMs: 20_000 });
      console.log(await counter.get());
      await kv.close();`;
    const endpoints = cluster.endpoints.join(',');
    const counting = Promise.all(
      [1, 2, 3, 4].map(() =>
        run(process.execPath, ['--input-type=module', '-e', script, endpoints]),
      ),
    );
    await eventually(
      'the processes have begun',
      async () => (await kv.counter('visits').get()) > 20,
    );
    await cluster.node('n3').stop('SIGKILL');
    const sums = (await counting).map(({ stdout }) => Number(stdout));
    cluster.node('n3').launch();
    await cluster.ready();
    expect(Math.max(...sums)).toBe(4 * 80);
    expect(await kv.counter('visits').get()).toBe(4 * 80);
    const left = await kv.get('visits', { consistency: 'ALL' });
    expect(left).toBe('320');
  });

  test('that timed out has an outcome that kvctl later reports correctly', async () => {
    // The delay is longer than the timeout, so every outcome is unknown at first.
    const impatient = kv.with({ timeoutMs: 250 });
    await setFaults({ delayMs: 400 });
    const errors = await Promise.all(
      Array.from({ length: 8 }, (_, at) =>
        impatient.cas(`late/${at}`, { expect: 'absent' }, 'there').catch((error: unknown) => error),
      ),
    );
    // While the query itself times out, kvctl must not claim to know the outcome.
    await setFaults({ delayMs: 2_000 });
    const early = await onCluster(
      'outcome',
      (errors[0] as KvError).requestId ?? '',
      '--timeout',
      '1s',
    );
    expect(early.stderr).toContain('It may have taken effect');
    await setFaults({});
    for (const [at, error] of errors.entries()) {
      const { outcome, requestId } = error as KvError;
      expect(outcome).toBe('unknown');
      const { code, stdout } = await onCluster('outcome', requestId ?? '', '-o', 'json');
      const { result } = JSON.parse(stdout) as { result: string };
      const entry = await kv.get(`late/${at}`, { consistency: 'LINEARIZABLE' });
      expect({ result, code, entry }).toEqual(
        result === 'applied'
          ? { result, code: 0, entry: 'there' }
          : { result: 'never', code: 3, entry: undefined },
      );
    }
  });
});

describe('kvctl lock', () => {
  test('runs one command at a time, each with its own fencing token', async () => {
    const script = 'mkdir held || echo overlap; echo $QUORATE_TOKEN; sleep 0.05; rmdir held';
    const all = await Promise.all(
      [1, 2, 3, 4].map(() => onCluster('lock', 'one', '--', 'sh', '-c', script)),
    );
    for (const { code, stderr } of all) {
      expect({ code, stderr: stderr.replace(/^waiting for lock one.*\n/, '') }).toEqual({
        code: 0,
        stderr: '',
      });
    }
    const tokens = all.map(({ stdout }) => stdout.trim());
    expect(new Set(tokens).size).toBe(4);
    for (const token of tokens) expect(token).toMatch(/^[0-9a-f-]{34}$/);
  });

  test('exits with the code of its command', async () => {
    // As in a shell, 137 stands for SIGKILL, and 127 for a command that does not exist.
    const codes = ['exit 7', 'kill -9 $$'].map((line) =>
      onCluster('lock', 'x', '--', 'sh', '-c', line),
    );
    expect((await Promise.all(codes)).map(({ code }) => code)).toEqual([7, 137]);
    expect(await onCluster('lock', 'x', '--', './no-such-command')).toMatchObject({ code: 127 });
    expect(await onCluster('lock', 'x')).toMatchObject({ code: 2 });
  });

  test('passes signals on, releases the lock, and gives up waiting after --wait', async () => {
    const script = 'trap "echo told; exit 3" TERM; touch running; while :; do sleep 0.05; done';
    const holder = startOnCluster(
      'lock',
      'y',
      '--as',
      'the first',
      '--ttl',
      '1m',
      '--',
      'sh',
      '-c',
      script,
    );
    await eventually('the command runs', () => existsSync(join(folder, 'running')));
    expect(await onCluster('lock', 'y', '--wait', '300ms', '--', 'true')).toMatchObject({
      code: 6,
    });
    for (const none of ['0', '0s']) {
      const refused = { code: 6, stderr: expect.stringContaining('lock y is held by others') };
      expect(await onCluster('lock', 'y', '--wait', none, '--', 'true')).toMatchObject(refused);
    }
    const waiter = startOnCluster('lock', 'y', '--', 'echo', 'mine');
    await eventually('the waiter says that it waits', () => waiter.output.stderr.includes('\n'));
    expect(waiter.output.stderr).toMatch(
      /^waiting for lock y: held by the first since .*, expires 1 min after/,
    );
    holder.child.kill('SIGTERM');
    expect(await holder.ended).toMatchObject({ code: 3, stdout: 'told\n' });
    expect(await waiter.ended).toMatchObject({ code: 0, stdout: 'mine\n' });
  });

  test('ends its command if the lock is lost, and exits with 9', async () => {
    const script = 'trap "echo told; exit 0" TERM; touch locked; while :; do sleep 0.05; done';
    const holding = onCluster('lock', 'z', '--ttl', '1s', '--', 'sh', '-c', script);
    await eventually('the command runs', () => existsSync(join(folder, 'locked')));
    for (const id of ['n1', 'n2']) cluster.node(id).signal('SIGSTOP');
    const lost = await holding.finally(() => {
      for (const id of ['n1', 'n2']) cluster.node(id).signal('SIGCONT');
    });
    expect(lost).toMatchObject({
      code: 9,
      stdout: 'told\n',
      stderr: expect.stringContaining('lock z was not renewed within 1000 ms'),
    });
    await cluster.ready();
  });
});

describe('kvctl elect', () => {
  test('elects a new leader after the old one is killed, and at once if it resigns', async () => {
    const observer = startOnCluster('elect', 'chief', '--observe', '-o', 'raw');
    const seen = () => observer.output.stdout;
    const campaign = (as: string) => startOnCluster('elect', 'chief', '--as', as, '--ttl', '5s');
    const a = campaign('a');
    await eventually('a leads', () => seen().includes('leader\ta'));
    const [b, c] = [campaign('b'), campaign('c')];
    a.child.kill('SIGKILL');
    await eventually('another leads', () => /leader\t[bc]/.test(seen()));
    const [first, second] = seen().includes('leader\tb') ? [b, c] : [c, b];
    const next = first === b ? 'c' : 'b';
    // The observer may learn of the election before the winner does.
    await eventually('the winner knows it', () => first.output.stdout !== '');
    first.child.kill('SIGTERM');
    expect(await first.ended).toMatchObject({ code: 0 });
    await eventually('the last one leads', () => seen().includes(`leader\t${next}`));
    await eventually('the winner knows it', () => second.output.stdout !== '');
    second.child.kill('SIGINT');
    expect((await second.ended).code).toBe(0);
    observer.child.kill('SIGTERM');
    expect(await observer.ended).toMatchObject({ code: 0, stderr: '' });
    const tokens = [...seen().matchAll(/token\t(\S+)/g)].map(([, token = '']) => token);
    expect(tokens).toHaveLength(3);
    for (const [at, token] of tokens.entries()) expect(token > (tokens[at - 1] ?? '')).toBe(true);
  });
});
