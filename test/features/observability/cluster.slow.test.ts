// Traces, metrics and the diagnostic commands of kvctl, on three nodes in this process that export
// their spans to a fake OTLP collector.
//
// A *trouble* is the code of a finding of `kvctl doctor`.

import { Client, credentials, Metadata } from '@grpc/grpc-js';
import { context, propagation, trace } from '@opentelemetry/api';
import {
  InMemorySpanExporter,
  NodeTracerProvider,
  SimpleSpanProcessor,
} from '@opentelemetry/sdk-trace-node';
import { afterAll, beforeAll, expect, onTestFinished, test } from 'vitest';
import { diagnose } from '../../../cli/commands/diagnose/doctor.js';
import { collectFindings } from '../../../cli/admin/findings/findings.js';
import { queryAllNodesSettled } from '../../../cli/admin/cluster-status.js';
import { fetchClusterStatus } from '../../../cli/admin/node-reports.js';
import { formatNodeMetrics } from '../../../cli/commands/serve/metrics.js';
import { asBuffer } from '../../../src/core/bytes.js';
import { connect, type Kv } from '../../../src/index.js';
import type { UnaryClient } from '../../../src/wire/client/unary-client.js';
import { v1 } from '../../../src/wire/messages/messages.js';
import type { LoadStatus, NodeStatusReport } from '../../../src/wire/messages/reports.js';
import { passThrough, KV_SERVICE } from '../../../src/wire/messages/services.js';
import { IdentitySource } from '../../../src/wire/tls/identity-source.js';
import { eventually } from '../../support/eventually.js';
import { days } from '../../support/identities.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { kvctl } from '../../support/kvctl.js';
import { settingsFor } from '../../support/unary-calls.js';
import { startCollector } from './collector.js';

let collector: Awaited<ReturnType<typeof startCollector>>;
let cluster: InProcessCluster;
let kv: Kv<string>;

beforeAll(async () => {
  collector = await startCollector();
  cluster = await InProcessCluster.start(3, {
    inMemory: true,
    flags: { 'otlp-endpoint': collector.url },
  });
  kv = await connect({
    endpoints: cluster.endpoints,
    trace,
    consistency: 'ALL',
    timeoutMs: 30_000,
    connectTimeoutMs: 30_000,
  });
});

afterAll(async () => {
  await kv.close();
  await cluster[Symbol.asyncDispose]();
  collector[Symbol.dispose]();
});

const run = (words: string) => kvctl(`--timeout 30s ${words}`, { endpoints: cluster.endpoints });
const scrape = async () => (await askAll((node) => node.status())).map(formatNodeMetrics).join('');
const spansOf = async (id: string) =>
  (await askAll((node) => node.trace(id))).flatMap(({ spans }) => spans);
/** What the nodes have exported. Protobuf has names as text, and ids as bytes. */
const exported = (encoding: BufferEncoding = 'utf8') =>
  collector.requests.map(({ bytes }) => bytes.toString(encoding)).join('');

async function askAll<T>(ask: (node: UnaryClient) => Promise<T>): Promise<T[]> {
  const { responses: answers } = await queryAllNodesSettled(
    cluster.settings,
    await fetchClusterStatus(cluster.settings),
    ask,
  );
  return [...answers.values()];
}

test('kvctl trace and kvctl slow lead to the replica whose sync a put waited for', async () => {
  // `kvctl trace` and `kvctl slow` must both show this slow sync.
  cluster.node('n3').disk.syncMs = 400;
  const { code, stderr } = await run('trace put k v --consistency ALL --all-spans');
  cluster.node('n3').disk.syncMs = 0;
  expect(code).toBe(0);
  expect(Number(/sync +n3 +([\d.]+) ms/.exec(stderr)?.[1])).toBeGreaterThan(300);
  const id = /trace (\w{32})/.exec(stderr)?.[1];
  const [slow, shown] = await Promise.all([run('slow'), run(`trace show ${id}`)]);
  expect(slow.stdout).toMatch(new RegExp(`put +ALL +k +n\\d +n\\d .*trace ${id}`));
  expect(new Set(shown.stdout.match(/(?<=apply +)n\d/g))).toEqual(new Set(['n1', 'n2', 'n3']));
});

test("requests join the application's trace, whose spans have neither keys nor values", async () => {
  const own = new InMemorySpanExporter();
  new NodeTracerProvider({ spanProcessors: [new SimpleSpanProcessor(own)] }).register();
  onTestFinished(() => [trace, context, propagation].forEach((api) => api.disable()));
  await kv.put('untraced', 'v');
  expect(own.getFinishedSpans()).toEqual([]);
  const traceId = await trace.getTracer('app').startActiveSpan('checkout', async (span) => {
    expect((await kv.put('MARKED-KEY', 'MARKED-VALUE')).receipt).toBeUndefined();
    await kv.get('MARKED-KEY');
    await kv.put('MARKED-KEY', 'MARKED-VALUE', { consistency: 'LINEARIZABLE' });
    for await (const { value } of kv.scan({ prefix: 'MARKED' })) expect(value).toBe('MARKED-VALUE');
    span.end();
    return span.spanContext().traceId;
  });
  await eventually('every span has its parent, and is exported', async () => {
    const spans = await spansOf(traceId);
    const ids = new Set(
      [...spans, ...own.getFinishedSpans().map((span) => span.spanContext())].map(
        ({ spanId }) => spanId,
      ),
    );
    return spans.every(
      ({ spanId, parentId }) => ids.has(parentId) && exported('hex').includes(spanId),
    );
  });
  for (const method of ['Apply', 'Read', 'Prepare', 'Accept', 'Scan'])
    expect(exported()).toContain(`Peer/${method}`);
  expect(own.getFinishedSpans().map(({ name }) => name)).toContain('put test');
  const events = JSON.stringify(await askAll((node) => node.events()));
  expect(exported() + events + (await scrape())).not.toContain('MARKED');
});

test('a unary call is traced by its metadata', async () => {
  const client = new Client(cluster.endpoints[0] as string, credentials.createInsecure());
  onTestFinished(() => client.close());
  const metadata = new Metadata();
  metadata.set('traceparent', `00-${'a'.repeat(32)}-${'b'.repeat(16)}-01`);
  const request = asBuffer(v1.GetRequest.encode({ key: Buffer.from('k') }).finish());
  await new Promise((resolve) =>
    client.makeUnaryRequest(
      KV_SERVICE.get.path,
      passThrough,
      passThrough,
      request,
      metadata,
      resolve,
    ),
  );
  expect(await spansOf('a'.repeat(32))).toContainEqual(
    expect.objectContaining({ name: 'quorate.v1.Kv/Get', parentId: 'b'.repeat(16) }),
  );
});

test('the pages of a watch are counted, but not timed', async () => {
  await kv.put('watched', 'v');
  const changes = kv.watch({ prefix: 'watched' })[Symbol.asyncIterator]();
  await changes.next();
  await changes.return?.();
  const text = await scrape();
  expect(text).toContain('requests_total{operation="changes"');
  expect(text).toContain('request_duration_seconds_count{operation="put",level="ALL"');
  expect(text).not.toContain('request_duration_seconds_count{operation="changes"');
});

test('top, events and doctor show a healthy cluster', async () => {
  const [top, events, doctor] = await Promise.all([
    run('top'),
    run('events'),
    run('doctor --probe'),
  ]);
  expect(top.stdout).toMatch(/n3 +serving +\d+ +0 /);
  expect(top.stdout).toMatch(/MEMORY +BUDGET\n.* [\d.]+ [MG]iB +[\d.]+ [MG]iB\n/);
  expect(events.stdout).toMatch(/n2 +info +peer\.connected +connected to n1/);
  expect(doctor.stdout).toContain('and can tolerate a node failure: 3 of 3 replicas are');
  // A busy machine, or its full disk, may cause warnings.
  expect(doctor.code).toBe(doctor.stdout.includes('No problems found.') ? 0 : 1);
});

type Change = (load: LoadStatus) => Partial<NodeStatusReport>;
/** Overrides some of the resources in a node's status. */
const withResources =
  (more: Partial<LoadStatus['resources']>): Change =>
  (load) => ({ load: { ...load, resources: { ...load.resources, ...more } } });

test.each<[string, Change]>([
  ['n1 runs 0.0.9', () => ({ release: '0.0.9' })],
  ['of its 1.0 KiB of memory', withResources({ memoryLimitBytes: 1_024 })],
  ['are too little for its store', withResources({ tableMemoryBytes: 2 ** 32 })],
  ['is configured to use 2.0 TiB of memory', withResources({ memorySettingBytes: 2 ** 41 })],
  ['has only 9 B of 100 B free', withResources({ diskFreeBytes: 9, diskSizeBytes: 100 })],
  ['81 of 100 files', withResources({ openFiles: 81, maxFiles: 100 })],
  [
    'n1 and n3 have not been confirmed in sync for 12 min',
    (load) => ({
      load: {
        ...load,
        peers: load.peers.map((peer) => ({ ...peer, repairedAgoMs: 12 * 60_000 + 1 })),
      },
    }),
  ],
])('doctor reports "%s" if the status of n1 shows that problem', async (sentence, change) => {
  const observed = await fetchClusterStatus(cluster.settings);
  const nodes = observed.nodes.map((node) => {
    const report = node.report as NodeStatusReport;
    const changed = node.id === 'n1' ? change(report.load) : {};
    // Pretend that the nodes have run for over an hour.
    return { ...node, report: { ...report, uptimeMs: 4e6, ...changed } };
  });
  expect(JSON.stringify(collectFindings(observed))).not.toContain(sentence);
  expect(JSON.stringify(collectFindings({ ...observed, nodes }))).toContain(sentence);
});

test('doctor names the memory that would index all keys, if the node reads its disk', async () => {
  const observed = await fetchClusterStatus(cluster.settings);
  const adviceAt = (records: number, reads: number) => {
    const nodes = observed.nodes.slice(0, 1).map((node) => {
      const before = node.report as NodeStatusReport;
      const more = {
        contents: { keys: records, tombstones: 0 },
        storeReads: before.storeReads + reads,
      };
      return { ...node, before, report: { ...before, ...more } };
    });
    return collectFindings({ ...observed, nodes }).find(({ trouble }) => trouble === 'memory-small')
      ?.advice;
  };
  // Advice needs both: too many keys for the index, and reads from the disk since the last status.
  expect(adviceAt(10_000_000, 1_000)).toBe(
    'Start it with --memory 1280MiB, and give its container twice as much.',
  );
  expect([adviceAt(10_000_000, 0), adviceAt(100_000, 1_000)]).toEqual([undefined, undefined]);
});

test('doctor names a node that is over its memory setting', async () => {
  const observed = await fetchClusterStatus(cluster.settings);
  const namedAt = (excessBytes: number) => {
    const nodes = observed.nodes.slice(0, 1).map((node) => {
      const report = node.report as NodeStatusReport;
      const { memorySettingBytes } = report.load.resources;
      return { ...node, report: { ...report, memoryBytes: memorySettingBytes + excessBytes } };
    });
    return collectFindings({ ...observed, nodes }).find(({ trouble }) => trouble === 'memory-over')
      ?.node;
  };
  expect([namedAt(0), namedAt(1)]).toEqual([undefined, 'n1']);
});

test('in a cluster of 100, a node exports fewer than 2,000 series of metrics', async () => {
  const report = await cluster.node('n1').status();
  const series = formatNodeMetrics(report)
    .split('\n')
    .filter((line) => /^\w/.test(line));
  const forEachPeer = series.filter((line) => line.includes('"n2"')).length;
  // This node has two peers, and would have 97 more.
  expect(series.length + 97 * forEachPeer).toBeLessThan(2_000);
});

test('doctor works for a reader, who may not probe, and names a certificate that expires soon', async () => {
  await using secure = await InProcessCluster.start(1, { tls: true, flags: { replication: 1 } });
  const identity = new IdentitySource(await secure.ca.identity('reader', 'cron', days(-90, 2)));
  const settings = { ...settingsFor(secure.endpoints), identity };
  const { notes, findings } = await diagnose(settings);
  expect(notes.join()).toContain('require the admin role');
  expect(findings.map(({ trouble }) => trouble)).toContain('certificate-ends');
  // The node's own reads of the access record must not count as requests.
  expect((await secure.node().status()).load?.requests.filter(({ count }) => count > 0)).toEqual(
    [],
  );
  await expect(diagnose(settings, /* shouldProbe */ true)).rejects.toMatchObject({
    code: 'FORBIDDEN',
  });
});

test('doctor exits with 5 and names the nodes that are down', async () => {
  await using own = await InProcessCluster.start(3, { inMemory: true });
  await Promise.all(own.nodes.slice(1).map((node) => node.stop()));
  const { code, stdout } = await kvctl('--timeout 30s doctor --quiet', {
    endpoints: own.endpoints,
  });
  expect(stdout).toMatch(
    /^Requests at QUORUM fail: 1 of 3 replicas is serving.\n {2}n2 is not running/,
  );
  expect(code).toBe(5);
});
