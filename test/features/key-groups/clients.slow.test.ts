// Key groups on real node processes. All keys are in the group `{42}`, and `kv.preferenceOf` lists
// the replicas of a key.
import { expect, onTestFinished, test, vi } from 'vitest';
import { connect } from '../../../src/index.js';
import { systemPorts } from '../../../src/io/ports/system-ports.js';
import { call, UnaryCaller } from '../../../src/wire/client/unary-calls.js';
import { KV_SERVICE } from '../../../src/wire/messages/services.js';
import { eventually } from '../../support/eventually.js';
import { Gateway } from '../../support/gateway.js';
import { startKvctl } from '../../support/kvctl.js';
import { freePorts } from '../../support/ports.js';
import { ProcessCluster } from '../../support/process-cluster.js';
import { WatchRecorder } from '../watch/watch-recorder.js';

const TIMEOUT_MS = 20_000;

test('HTTP and gRPC clients can use a key group while the cell that does not store it is down', async () => {
  await using cluster = await ProcessCluster.start(6, ['--key-groups', '--cells']);
  await using kv = await connect({ endpoints: cluster.endpoints, timeoutMs: TIMEOUT_MS });
  await using gateway = await Gateway.start(cluster.endpoints);
  const replicas = kv.preferenceOf('{42}');
  for (const node of cluster.nodes) if (!replicas.includes(node.id)) await node.stop('SIGKILL');

  const group = encodeURIComponent('{42}');
  using watch = await gateway.watch(`prefix=${group}`);
  // Each call adds 1. The second call repeats the first idempotency key, so it must add nothing.
  for (const value of [1, 1, 2, 3, 4, 5, 6]) {
    const headers = { 'idempotency-key': `{42}${value}` };
    expect((await gateway.call(`POST /v1/counters/${group}visits`, { headers })).json).toEqual({
      value,
    });
  }
  await eventually('the watch has the sum', () => watch.events.some(({ value }) => value === '6'));
  expect((await gateway.call(`GET /v1/keys?prefix=${group}`)).text).toContain('{42}visits');

  // A plain gRPC watch of the group finds the counter too.
  const { endpoint } = cluster.node(replicas[0]);
  const caller = new UnaryCaller({ ...systemPorts, endpoint }, TIMEOUT_MS);
  const page = call(
    caller,
    KV_SERVICE.changes,
    { prefix: Buffer.from('{42}') },
    /* outcome of a failure */ 'none',
  );
  expect((await page.finally(() => caller.close())).changes).toHaveLength(1);
});

test('watches continue when kvctl dev is restarted with key groups, and again without', async () => {
  using warn = vi.spyOn(process, 'emitWarning').mockImplementation(() => {});
  const [port] = await freePorts(1);
  let dev = startKvctl(`dev --port ${port}`);
  const stopDev = async (): Promise<void> => {
    dev.child.kill();
    await dev.ended;
  };
  onTestFinished(stopDev);
  await using kv = await connect({
    endpoints: `127.0.0.1:${port}`,
    timeoutMs: TIMEOUT_MS,
    connectTimeoutMs: TIMEOUT_MS,
  });
  const watches = [{ key: '{42}a' }, { prefix: '{42}' }].map(
    (range) => new WatchRecorder(kv.watch(range)),
  );
  const putAndSee = async (value: string): Promise<void> => {
    await kv.put('{42}a', value);
    await eventually(`the watches see ${value}`, () =>
      watches.every(({ lines }) => lines.at(-1) === `{42}a=${value}`),
    );
  };
  await putAndSee('first');
  for (const flags of [['--key-groups'], []]) {
    const { id } = kv.cluster();
    await stopDev();
    dev = startKvctl(['dev', '--port', `${port}`, ...flags]);
    await eventually('the client uses the new cluster', () => kv.cluster().id !== id);
    // The first value may arrive with the watch's new scan, and the second arrives with a poll.
    await putAndSee('scanned');
    await putAndSee('polled');
  }
  // The SDK warns once for each replacement of the cluster.
  expect(warn).toHaveBeenCalledTimes(2);
});
