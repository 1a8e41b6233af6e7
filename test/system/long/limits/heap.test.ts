import { createInterface } from 'node:readline';
import { expect, onTestFinished, test } from 'vitest';
import { MIN_MEMORY_BYTES, planMemory } from '../../../../src/core/memory-plan.js';
import { connect } from '../../../../src/index.js';
import { v1 } from '../../../../src/wire/messages/messages.js';
import { KV_SERVICE } from '../../../../src/wire/messages/services.js';
import { ProcessCluster } from '../../../support/process-cluster.js';
import { asMessage, RawConnection, statusOf } from '../../../support/raw-calls.js';
import { countResults, MIB, times, waitUntilIdle } from './fixture.js';

const VALUE = 'v'.repeat(900);

async function sendUnaryPuts(endpoint: string, count: number): Promise<void> {
  using connection = new RawConnection(endpoint);
  const request = asMessage(v1.PutRequest.encode({ key: Buffer.from('unary') }).finish());
  const put = () => connection.call(KV_SERVICE.put.path, { 'grpc-timeout': '15S' }).end(request);
  await Promise.all(times(count, () => statusOf(put())));
}

async function drain(items: AsyncIterable<unknown>): Promise<void> {
  for await (const _ of items);
}

test('under every kind of overload at once, live objects fill less than half of the smallest heap', async () => {
  await using cluster = await ProcessCluster.create(3, [`--memory=${MIN_MEMORY_BYTES}`]);
  const liveMib: number[] = [];
  for (const node of cluster.nodes) {
    node.nodeOptions = ['--trace-gc'];
    const input = node.launch('exec "$@" >&2').stderr as NodeJS.ReadableStream;
    createInterface({ input }).on('line', (line) => {
      // V8 traces a full collection as "Mark-Compact BEFORE -> AFTER", in MiB.
      const afterFullCollection = /Mark-Compact.*?-> ([\d.]+)/.exec(line);
      if (afterFullCollection) liveMib.push(Number(afterFullCollection[1]));
    });
  }
  await cluster.ready();
  const options = { endpoints: cluster.endpoints, timeoutMs: 15_000, connectTimeoutMs: 60_000 };
  const clients = await Promise.all(times(32, () => connect(options)));
  onTestFinished(async () => void (await Promise.all(clients.map((kv) => kv.close()))));

  // A frozen replica also fills the queues between nodes.
  cluster.node('n3').signal('SIGSTOP');
  // The counts are arbitrary, and together far more than the nodes can admit.
  const watching = new AbortController();
  const watches = countResults(
    clients.flatMap((kv, client) =>
      times(500, (n) => drain(kv.watch({ prefix: `${client}/${n}/`, signal: watching.signal }))),
    ),
  );
  const calls = clients.flatMap((kv, client) => [
    ...times(1_000, (n) => kv.put(`${client}/${n}/plain`, VALUE)),
    ...times(500, (n) => kv.put(`${client}/${n}/paxos`, VALUE, { consistency: 'LINEARIZABLE' })),
    ...times(200, () => drain(kv.scan({ limit: 1_000 }))),
    ...times(100, (n) =>
      times(32, (key) => `${client}/${n}/${key}`)
        .reduce((transaction, key) => transaction.put(key, 'v'), kv.transaction())
        .commit(),
    ),
    sendUnaryPuts(cluster.node('n1').endpoint, 300),
  ]);
  // Waits for all calls. They may fail, but only with a KvError.
  await countResults(calls);
  watching.abort();
  await watches;
  cluster.node('n3').signal('SIGCONT');

  await waitUntilIdle(cluster.endpoints);
  // An idle node has about 30 MiB of live objects, so more than 50 MiB shows that the load arrived.
  expect(Math.max(...liveMib)).toBeGreaterThan(50);
  expect(Math.max(...liveMib)).toBeLessThan(planMemory(MIN_MEMORY_BYTES).oldSpaceBytes / MIB / 2);
});
