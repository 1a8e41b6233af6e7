// Plants defects in real nodes with a preloaded script, and checks what a failed assertion does.
//
// An error's outcome is `none` if the write had no effect, and `unknown` if it may have had one.

import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, onTestFinished, test, vi } from 'vitest';
import { connect } from '../../../src/index.js';
import { built, builtUrl } from '../../support/paths.js';
import { ProcessCluster } from '../../support/process-cluster.js';
import { chaos } from '../chaos/chaos.js';
import { startLocalCluster } from '../chaos/local-cluster.js';

/**
 * The preloaded script. Each defect affects only the key with a certain name: `unpromised` skips a
 * Paxos promise, `unasked` attributes a response to the wrong replica, and the other three fail an
 * assertion in the place that they name.
 */
const DEFECTS = `
import { WriteOperation } from '${built('src/coordinator/writes/write-operation.js')}';
import { invariant } from '${built('src/core/invariant.js')}';
import { systemTimers } from '${built('src/io/ports/timers.js')}';
import { GroupCommit } from '${built('src/replica/commit/group-commit.js')}';
import { PromisedBallots } from '${built('src/replica/paxos/promised-ballots.js')}';

const is = (key, name) => Buffer.from(key).toString() === name;
const { prepare } = PromisedBallots.prototype;
PromisedBallots.prototype.prepare = function (call, ...rest) {
  return is(call.key, 'unpromised') ? undefined : prepare.call(this, call, ...rest);
};
const { onApplied } = WriteOperation.prototype;
WriteOperation.prototype.onApplied = function (slot, response) {
  onApplied.call(this, is(this.key, 'unasked') ? slot + 1 : slot, response);
};
const { apply } = GroupCommit.prototype;
GroupCommit.prototype.apply = function (call, slot) {
  const fail = () => invariant(false, 'planted');
  if (is(call.key, 'peer') && !(call instanceof WriteOperation)) fail();
  if (is(call.key, 'in a timer')) systemTimers.after(0, fail);
  if (is(call.key, 'after the sync of a task')) this.runExclusive(async () => fail).catch(() => {});
  return apply.call(this, call, slot);
};
`;

async function startWithDefects(size: number): Promise<ProcessCluster> {
  const cluster = await ProcessCluster.create(size, ['--replication', `${size}`]);
  const defects = join(cluster.folder, 'defects.mjs');
  writeFileSync(defects, DEFECTS);
  for (const node of cluster.nodes) node.env = { NODE_OPTIONS: `--import ${defects}` };
  return cluster.launch();
}

test('with planted defects, a node logs each failed assertion, and exits only if nothing handles it', async () => {
  await using cluster = await startWithDefects(1);
  const node = cluster.node();
  await using kv = await connect({ endpoints: cluster.endpoints, timeoutMs: 60_000 });

  // This failed assertion is handled: only its request fails.
  await expect(kv.put('unpromised', 'v', { consistency: 'LINEARIZABLE' })).rejects.toMatchObject({
    outcome: 'none',
    message: expect.stringContaining('a promise would be acknowledged') as string,
  });
  await expect.poll(() => node.log).toMatch(/"assertion.failed".*a promise would be acknowledged/);
  await kv.put('kept', 'v');

  // Nothing handles the next one, so the node exits.
  const caller = new AbortController();
  const unanswered = kv
    .put('unasked', 'v', { signal: caller.signal })
    .catch((error: unknown) => error);
  expect(await node.ended()).toBe(1);
  caller.abort();
  expect(await unanswered).toMatchObject({ outcome: 'unknown' });
  await expect.poll(() => node.log).toMatch(/"assertion.failed".*a replica answered a write twice/);

  await cluster.launch();
  expect(await kv.get('unpromised')).toBeUndefined();
  expect(await kv.get('kept')).toBe('v');
});

test("a planted assertion failure in a peer's call fails only that call", async () => {
  await using cluster = await startWithDefects(2);
  await using kv = await connect({ endpoints: cluster.endpoints });
  await expect(kv.put('peer', 'v')).rejects.toMatchObject({ outcome: 'unknown' });
  await expect
    .poll(() => cluster.nodes.map(({ log }) => log).join())
    .toMatch(/"assertion.failed".*planted/);
  await kv.put('kept', 'v', { consistency: 'ALL', timeoutMs: 60_000 });
});

test.each(['in a timer', 'after the sync of a task'])(
  'a planted assertion failure %s ends the node',
  async (key) => {
    await using cluster = await startWithDefects(1);
    await using kv = await connect({ endpoints: cluster.endpoints, timeoutMs: 60_000 });
    const node = cluster.node();
    const caller = new AbortController();
    const put = kv.put(key, 'v', { signal: caller.signal }).catch(() => {});
    expect(await node.ended()).toBe(1);
    caller.abort();
    await put;
    await expect.poll(() => node.log).toMatch(/"assertion.failed".*planted/);
  },
);

test('a chaos run reports a planted assertion failure that no client sees, although its node has restarted', async () => {
  const defect = `
    import { reportFailedAssertion } from '${builtUrl('src/core/invariant.js')}';
    import { Gossip } from '${builtUrl('src/maintenance/gossip/gossip.js')}';
    const { start } = Gossip.prototype;
    Gossip.prototype.start = function () {
      if (this.options.nodeId === 'n2') reportFailedAssertion('planted');
      start.call(this);
    };`;
  vi.stubEnv('NODE_OPTIONS', `--import data:text/javascript,${encodeURIComponent(defect)}`);
  onTestFinished(() => void vi.unstubAllEnvs());
  await using cluster = await startLocalCluster({ maxSkewMs: 100 });
  vi.unstubAllEnvs();
  const noFaults = { operations: 0, rounds: 0, faultMs: 0, gapMs: 0, withinMs: 0, maxSkewMs: 100 };
  const keys = { epochOperations: 500, hotKeys: 1, coolKeys: 1 };
  // The only fault is that n2 is killed. The chaos run starts it again before it checks the logs.
  const scenario = (): Promise<void> => cluster.kill(['n2']);
  const chaosOptions = { ...noFaults, seed: 1, clients: 1, thinkMs: 50, keys, scenario };
  const { problems } = await chaos(chaosOptions, cluster, new AbortController().signal, () => {});
  expect(problems).toEqual([expect.stringMatching(/^n2 failed an assertion: .*planted/)]);
});
