// Runs the commands for stopping nodes safely against real clusters. They exit with 0 for yes, 2
// for an unknown node, 4 for never, 5 for not now, and 7 if the identity lacks the right.
//
// `ok-to-stop` only checks. `prepare-stop` also announces the stop, so that nodes take turns.
// `catch-up` repairs a zone until it has all writes.

import { expect, onTestFinished, test } from 'vitest';
import { eventually } from '../../support/eventually.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { kvctl, startKvctl } from '../../support/kvctl.js';
import { ProcessCluster } from '../../support/process-cluster.js';

test('ok-to-stop refuses during a one-way cut, and waits until it has healed', async () => {
  await using cluster = await InProcessCluster.start(3, { inMemory: true });
  const ask = (words: string) =>
    kvctl(`cluster ok-to-stop --timeout 20s ${words}`, { endpoints: cluster.endpoints });
  expect((await ask('n9')).code).toBe(2);
  expect((await ask('n1 n2 --wait 1h')).code).toBe(4);
  cluster.node('n2').inject({ dropTo: ['n3'] });
  const refused = await ask('n1 --wait 100ms -o json');
  expect(refused.code).toBe(5);
  expect(JSON.parse(refused.stdout)).toMatchObject({ ok: false, answer: 'not-now', nodes: ['n1'] });

  const words = `cluster ok-to-stop n1 --wait 1m --endpoints ${cluster.endpoints.join()}`;
  const waiting = startKvctl(words);
  onTestFinished(() => void waiting.child.kill());
  await eventually('it says why it waits', () =>
    waiting.output.stderr.includes('has no two-way connection'),
  );
  cluster.node('n2').inject({ dropTo: [] });
  expect((await waiting.ended).code).toBe(0);
});

test('ok-to-stop works with the identity of a reader, and with that of a node', async () => {
  await using secure = await InProcessCluster.start(3, { tls: true });
  const reader = secure.write('reader', await secure.ca.identity('reader', 'hook'));
  for (const identity of [reader, secure.fileOf('n1')]) {
    const words = `--identity ${identity} cluster ok-to-stop n1 --wait 30s`;
    expect(await kvctl(words, { endpoints: secure.endpoints })).toMatchObject({
      code: 0,
      stdout: 'n1 can be stopped: all keys stay available at QUORUM.\n',
    });
  }
});

test('prepare-stop works with the identity of the node, and not with that of a reader', async () => {
  await using secure = await InProcessCluster.start(3, { tls: true });
  const reader = secure.write('reader', await secure.ca.identity('reader', 'hook'));
  const askAs = (identity: string) =>
    kvctl(`--identity ${identity} cluster prepare-stop ${secure.endpoints[0]}`, {
      endpoints: secure.endpoints,
    });
  expect((await askAs(secure.fileOf('n1'))).code).toBe(0);
  expect((await askAs(reader)).code).toBe(7);
});

test('catch-up fails at once with an identity that may not repair', async () => {
  await using secure = await InProcessCluster.start(3, { tls: true });
  const writer = secure.write('writer', await secure.ca.identity('writer', 'app'));
  const askAs = (identity: string) =>
    kvctl(`--identity ${identity} --timeout 20s cluster catch-up z1`, {
      endpoints: secure.endpoints,
    });
  expect((await askAs(writer)).code).toBe(7);
  expect((await askAs(secure.fileOf('n1'))).stdout).toMatch(/^z1 has caught up/);
});

test('prepare-stop holds back a second node, reports why it waits, and withdraws its announcement if it is interrupted', async () => {
  await using cluster = await ProcessCluster.start(3);
  const ask = (words: string) =>
    kvctl(`cluster prepare-stop --timeout 20s ${words}`, { endpoints: cluster.endpoints });
  expect((await ask('n9')).code).toBe(2);
  expect((await ask('n1')).stdout).toBe('n1 can be stopped: all keys stay available at QUORUM.\n');
  await cluster.node('n1').stop();
  expect(await ask('n1')).toMatchObject({
    code: 5,
    stderr: expect.stringContaining('is not running'),
  });

  const waiting = startKvctl(['cluster', 'prepare-stop', cluster.node('n2').endpoint]);
  onTestFinished(() => void waiting.child.kill());
  await eventually('it says why it waits', () =>
    waiting.output.stderr.includes('n1 does not answer'),
  );
  const why =
    'waiting to stop: QUORUM would fail for 100 % of the keys, because n1 does not answer';
  const run = (words: string) => kvctl(`--timeout 20s ${words}`, { endpoints: cluster.endpoints });
  for (const words of ['cluster status', 'doctor'])
    expect((await run(words)).stderr).toContain(`n2 is ${why}`);
  expect((await run('cluster status -o json')).stdout).toMatch(/"stopWaitReason": ?"QUORUM would/);
  expect(cluster.node('n2').log).toContain(why);
  waiting.child.kill('SIGINT');
  // 130 is the exit code after SIGINT.
  expect((await waiting.ended).code).toBe(130);
  expect((await run('cluster status')).stderr).not.toContain('waiting to stop');
  // Callers that gave up must not look like a shutdown to the next one.
  for (const id of ['n3', 'n2']) expect((await ask(`${id} --wait 0`)).code).toBe(5);
});

test('during an outage, two nodes that want to stop wait for the third to return, and then take turns', async () => {
  await using cluster = await ProcessCluster.start(3);
  await cluster.node('n3').stop();
  const drains = ['n1', 'n2'].map((id) =>
    startKvctl(`cluster prepare-stop ${cluster.node(id).endpoint} --timeout 20s`),
  );
  onTestFinished(() => drains.forEach(({ child }) => child.kill()));
  await eventually('each has seen that the other waits too', () =>
    drains.every(({ output }) => output.stderr.includes('to shut down the whole cluster anyway')),
  );
  expect(drains.map(({ child }) => child.exitCode)).toEqual([null, null]);

  cluster.node('n3').launch();
  const first = await Promise.race(drains.map(({ ended }) => ended));
  expect(first).toMatchObject({ code: 0, stdout: expect.stringContaining('stay available') });
  await eventually('the other waits for its turn', () =>
    drains.some(({ output }) => output.stderr.includes('is about to stop')),
  );
});

test('prepare-stop keeps asking a node that is slow to respond', async () => {
  await using cluster = await ProcessCluster.start(1);
  const n1 = cluster.node('n1');
  n1.signal('SIGSTOP');
  const words = ['cluster', 'prepare-stop', n1.endpoint, '--timeout', '1s'];
  const waiting = startKvctl(words);
  onTestFinished(() => void waiting.child.kill());
  await eventually('a call has timed out', () => waiting.output.stderr.includes('waiting: '));
  n1.signal('SIGCONT');
  expect((await waiting.ended).code).toBe(0);
});

test('a removal is previewed, and doctor and the log then report the layout and ignored settings', async () => {
  await using cluster = await ProcessCluster.start(3);
  const run = (words: string) => kvctl(`--timeout 20s ${words}`, { endpoints: cluster.endpoints });
  // `cluster abort` changes nothing, but fails until the new cluster accepts membership changes.
  await eventually('members can change', async () => (await run('cluster abort')).code === 0);
  // The columns are the shares of keys that are available now, without a node, and without a zone.
  expect((await run('cluster status')).stdout).toMatch(/LINEARIZABLE +any +100 % +100 % +100 %/);
  expect((await run('cluster remove n3')).stderr).toMatch(
    /LINEARIZABLE +any +100 % +100 % -> 0 %.*n3 +256 -> 0.*only 2 replicas.*n3 leaves/s,
  );
  // The command above has also carried out the removal, so n3 may stop.
  expect((await run('cluster ok-to-stop n3 --wait 30s')).code).toBe(0);
  expect((await run(`cluster prepare-stop ${cluster.node('n3').endpoint}`)).code).toBe(0);

  const n1 = cluster.node('n1');
  await n1.stop();
  // Restarts n1 with one more flag.
  n1.launch('exec "$@" --replication 5');
  await eventually('n1 has restarted', () => /cluster replication 5.*node\.started/s.test(n1.log));
  const { stdout, stderr } = await run('doctor');
  expect(stdout).toMatch(/only 2 replicas.*On n1, --replication 5 has no effect/s);
  // n2 still has the settings that the cluster was created with, which is only a note.
  expect(stderr).toMatch(/On n2, --members n3=.* n3 is not a member/);
  expect((await run('doctor --accept-layout')).stdout).not.toContain('only 2 replicas');
});
