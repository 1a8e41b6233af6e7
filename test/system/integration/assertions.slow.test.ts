import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { connect } from '../../../src/index.js';
import { built } from '../../support/paths.js';
import { ProcessCluster } from '../../support/process-cluster.js';

/** Each defect affects one key. */
const DEFECTS = `
import { WriteOperation } from '${built('src/coordinator/write-operation.js')}';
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
`;

test('a node logs each failed assertion, and exits only if nothing handles it', async () => {
  await using cluster = await ProcessCluster.create(1);
  const node = cluster.node();
  const defects = join(cluster.folder, 'defects.mjs');
  writeFileSync(defects, DEFECTS);
  node.launch(`NODE_OPTIONS='--import ${defects}' exec "$@"`);
  await cluster.ready();
  await using kv = await connect({ endpoints: cluster.endpoints, timeoutMs: 60_000 });

  await expect(kv.put('unpromised', 'v', { consistency: 'LINEARIZABLE' })).rejects.toMatchObject({
    outcome: 'none',
    message: expect.stringContaining('a promise would be acknowledged') as string,
  });
  await expect.poll(() => node.log).toMatch(/"assertion.failed".*a promise would be acknowledged/);
  await kv.put('kept', 'v');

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
