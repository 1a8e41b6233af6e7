// The export of spans to an OpenTelemetry collector. `startCollector` starts a fake collector that
// gives the listed responses, each `[status, body, headers]`, and repeats the last one. The status
// 0 closes the connection instead.
import { once } from 'node:events';
import { writeFileSync } from 'node:fs';
import { createServer } from 'node:https';
import type { AddressInfo } from 'node:net';
import { join } from 'node:path';
import { ROOT_CONTEXT, SpanKind, SpanStatusCode, trace } from '@opentelemetry/api';
import { OTLPTraceExporter } from '@opentelemetry/exporter-trace-otlp-http';
import { resourceFromAttributes } from '@opentelemetry/resources';
import { NodeTracerProvider, SimpleSpanProcessor } from '@opentelemetry/sdk-trace-node';
import { Reader } from 'protobufjs-8';
import { expect, onTestFinished, test, vi } from 'vitest';
import { systemClock } from '../../../src/io/ports/clock.js';
import { systemRandom } from '../../../src/io/ports/random.js';
import { systemTimers, type Timers } from '../../../src/io/ports/timers.js';
import { OtlpExporter } from '../../../src/observe/otlp.js';
import { readOtlpSettings } from '../../../src/node/otlp-settings.js';
import type { Span } from '../../../src/wire/messages/reports.js';
import { TestCa } from '../../support/identities.js';
import { tempFolder } from '../../support/temp-folder.js';
import { startCollector } from './collector.js';

const SPAN: Span = {
  traceId: 'a'.repeat(32),
  spanId: 'b'.repeat(16),
  parentId: 'c'.repeat(16),
  name: 'quorate.v1.Peer/Apply',
  kind: 'SERVER',
  node: 'n1',
  atMs: 1_700_000_000_500,
  tookMs: 10.25,
  error: 'TIMED_OUT',
  texts: { 'quorate.node': 'n1' },
  numbers: { 'quorate.commit.writes': 12 },
};
const RESOURCE = {
  'service.namespace': 'prod',
  'service.instance.id': 'n1',
  'quorate.cluster': 'prod',
  'service.name': 'quorate',
};
const OTLP = 'OTEL_EXPORTER_OTLP';

function settingsOf(environment: Record<string, string>, otlpEndpoint?: string) {
  const lines: string[] = [];
  const write = (_: object, text: string): void => void lines.push(text);
  const log = { debug: write, info: write, warn: write, error: write };
  const settings = readOtlpSettings(
    { node: 'n1', cluster: 'prod', otlpEndpoint, environment },
    log,
  );
  return { settings, lines, log };
}

/** How long the exporter's `stop` waits for the last post. */
const STOP_TIMEOUT_MS = 2_000;
/** A timeout that even a busy machine does not reach. */
const LONG_TIMEOUT_MS = 50_000;

/**
 * Creates an exporter whose pauses between retries are recorded in `pauses`, and skipped. Only its
 * timeouts take real time. `post` exports a number of spans, and `lines` collects the log.
 */
function exporterFor(url: string, environment: Record<string, string> = {}) {
  const { settings, lines, log } = settingsOf(
    {
      [`${OTLP}_TIMEOUT`]: `${LONG_TIMEOUT_MS}`,
      [`${OTLP}_PROTOCOL`]: 'http/json',
      ...environment,
    },
    url,
  );
  const pauses: number[] = [];
  const timers: Timers = {
    ...systemTimers,
    after(ms, then) {
      if (ms === settings?.timeoutMs || ms === STOP_TIMEOUT_MS)
        return systemTimers.after(ms === STOP_TIMEOUT_MS ? LONG_TIMEOUT_MS : ms, then);
      pauses.push(ms);
      return systemTimers.after(1, then);
    },
  };
  const clock = { ...systemClock };
  const ports = {
    timers,
    log,
    clock,
    random: { ...systemRandom, fraction: () => 0.75 },
  };
  const exporter = new OtlpExporter(settings!, { release: '1.2.3', ...ports });
  const post = (spans = 1): Promise<void> => {
    for (let i = 0; i < spans; i++) exporter.add(SPAN);
    return exporter.flush();
  };
  return { exporter, lines, pauses, post, clock, timers };
}

test('a span is exported as the official exporter does it, empty fields and flags aside', async () => {
  using collector = await startCollector();
  const official = new OTLPTraceExporter({ url: `${collector.url}/v1/traces` });
  const provider = new NodeTracerProvider({
    resource: resourceFromAttributes(RESOURCE),
    spanProcessors: [new SimpleSpanProcessor(official)],
  });
  const parent = { traceId: SPAN.traceId, spanId: SPAN.parentId, traceFlags: 1 };
  const span = provider.getTracer('quorate', '1.2.3').startSpan(
    SPAN.name,
    {
      kind: SpanKind.SERVER,
      // The start of `SPAN` as seconds and nanoseconds. It ends 10.25 ms later.
      startTime: [1.7e9, 5e8],
      attributes: { ...SPAN.texts, ...SPAN.numbers },
    },
    trace.setSpanContext(ROOT_CONTEXT, parent),
  );
  span.setStatus({ code: SpanStatusCode.ERROR, message: SPAN.error }).end([1.7e9, 510_250_000]);
  await provider.forceFlush();
  await provider.shutdown();
  const exporter = exporterFor(collector.url).exporter;
  exporter.add({ ...SPAN, spanId: span.spanContext().spanId });
  await exporter.flush();
  const [theirs, ours] = collector.posts.map((post) => ({
    ...post,
    body: JSON.parse(post.body, (name, value: unknown) =>
      name === 'flags' || ['0', '[]'].includes(JSON.stringify(value)) ? undefined : value,
    ) as unknown,
  }));
  expect(collector.posts).toHaveLength(2);
  expect(ours).toEqual(theirs);
});

test('spans that find no room, or that the collector refuses, are counted as dropped', async () => {
  using collector = await startCollector([400]);
  const exporter = exporterFor(collector.url).exporter;
  for (let i = 0; i < 6_000; i++) exporter.add(SPAN);
  // One batch of 1,024 spans is being posted, and the queue holds 4,096 more.
  expect(exporter.dropped).toBe(6_000 - 1_024 - 4_096);
  await exporter.stop();
  expect(exporter.dropped).toBe(6_000);
});

test.each([2, '2'])(
  'a partial success of %j is counted, logged without secrets, and not repeated',
  async (rejectedSpans) => {
    const partialSuccess = { rejectedSpans, errorMessage: 'quota of s3cr=et is used up' };
    using collector = await startCollector([200, JSON.stringify({ partialSuccess })]);
    const { exporter, lines, post } = exporterFor(collector.url, {
      [`${OTLP}_HEADERS`]: 'x-not=this',
      [`${OTLP}_TRACES_HEADERS`]: 'Authorization=Bearer%20s3cr=et, x-tenant = shop',
      [`${OTLP}_COMPRESSION`]: 'GZIP',
    });
    await post(3);
    expect(exporter.dropped).toBe(2);
    expect(lines).toEqual([
      `2 spans for ${collector.url} were dropped: it says "quota of *** is used up"`,
    ]);
    const headers = {
      authorization: 'Bearer s3cr=et',
      'x-tenant': 'shop',
      'content-encoding': 'gzip',
    };
    expect(collector.requests).toMatchObject([{ headers }]);
    expect(collector.requests[0]?.headers).not.toHaveProperty('x-not');
  },
);

test('a post is repeated after what the specification calls retryable, with growing pauses', async () => {
  using collector = await startCollector(
    [429, '', { 'retry-after': '7' }],
    [502],
    [503],
    [504],
    [0],
    [200, 'ok'],
  );
  const { exporter, pauses, post } = exporterFor(collector.url);
  await post();
  expect([exporter.dropped, collector.posts.length, pauses[0]]).toEqual([0, 6, 7_000]);
  // After the pause that `retry-after` asked for, the backoff doubles. The jitter is fixed at 75%.
  expect(pauses.slice(1)).toEqual([750, 1_500, 3_000, 6_000]);
});

test.each([307, 400, 401, 500])('a post is not repeated after status %i', async (status) => {
  using collector = await startCollector([status]);
  const { exporter, post } = exporterFor(collector.url);
  await post();
  expect([exporter.dropped, collector.posts.length]).toEqual([1, 1]);
});

test('a collector with its own CA gets the certificate of the client', async () => {
  const pem = await (await TestCa.create()).identity('node', 'collector');
  const server = createServer({ key: pem, cert: pem, ca: pem, requestCert: true }, (_, response) =>
    response.end(),
  );
  const folder = tempFolder();
  onTestFinished(() => {
    server.close().closeAllConnections();
  });
  writeFileSync(join(folder, 'all.pem'), pem);
  await once(server.listen(0, '127.0.0.1'), 'listening');
  const files = ['CERTIFICATE', 'CLIENT_CERTIFICATE', 'CLIENT_KEY'].map(
    (name) => [`${OTLP}_${name}`, join(folder, 'all.pem')] as const,
  );
  const { exporter, lines, post } = exporterFor(
    `https://127.0.0.1:${(server.address() as AddressInfo).port}`,
    Object.fromEntries(files),
  );
  await post();
  expect([exporter.dropped, lines]).toEqual([0, []]);
});

test('retries end with the timeout', async () => {
  using collector = await startCollector([503]);
  const { exporter, post } = exporterFor(collector.url, { [`${OTLP}_TIMEOUT`]: '50' });
  await post();
  expect(exporter.dropped).toBe(1);
});

test('Retry-After holds back later batches too', async () => {
  using collector = await startCollector([429, '', { 'retry-after': '60' }], [200]);
  const { exporter, post, clock, timers } = exporterFor(collector.url);
  clock.monotonicMs = () => 0;
  // The batch times out as soon as it waits for its retry.
  let timeOut: (() => void) | undefined;
  const after = vi.spyOn(timers, 'after').mockImplementation((_, then) => {
    if (timeOut === undefined) timeOut = then;
    else queueMicrotask(timeOut);
    return () => {};
  });
  await post();
  after.mockRestore();
  await post();
  expect([exporter.dropped, collector.posts.length]).toEqual([1, 1]);
  clock.monotonicMs = () => 60_000;
  await exporter.flush();
  expect([exporter.dropped, collector.posts.length]).toEqual([1, 2]);
});

test("a collector's warning is logged once, and not as a loss", async () => {
  using collector = await startCollector([200, '{"partialSuccess":{"errorMessage":"slow down"}}']);
  const { exporter, lines, post } = exporterFor(collector.url);
  await post();
  await post();
  expect(exporter.dropped).toBe(0);
  expect(lines).toEqual([expect.stringContaining('accepted the spans, and says "slow down"')]);
});

/** Returns the first length-delimited protobuf field with this number. */
const field = (bytes: Uint8Array, number: number): Uint8Array => {
  const reader = new Reader(bytes);
  for (let tag = reader.uint32(); tag >> 3 !== number; tag = reader.uint32())
    reader.skipType(tag & 7);
  return reader.bytes();
};

test('http/protobuf is written and read with the field numbers of OTLP', async () => {
  // The response is a partial success with one rejected span.
  using collector = await startCollector([200, Buffer.from('0a020801', 'hex')]);
  const { exporter, post } = exporterFor(collector.url, { [`${OTLP}_PROTOCOL`]: 'http/protobuf' });
  await post(2);
  expect([exporter.dropped, collector.posts[0]?.type]).toEqual([1, 'application/x-protobuf']);
  // The path resource_spans (1), scope_spans (2), spans (2). A span's field 1 is its trace id.
  const span = Buffer.from([1, 2, 2].reduce(field, collector.requests[0]!.bytes));
  expect(Buffer.from(field(span, 1)).toString('hex')).toBe(SPAN.traceId);
  // The start time: a tag for field 7 with wire type 1 (64 bits), and then the nanoseconds.
  const start = Buffer.alloc(9, (7 << 3) | 1);
  start.writeBigUInt64LE(1_700_000_000_500_000_000n, 1);
  expect(span.includes(start)).toBe(true);
});

const [PROTOBUF, JSON_TYPE] = ['application/x-protobuf', 'application/json'];

/**
 * Exports batches without a configured protocol, to a collector that responds with
 * `statuses` in turn. Returns the content type of each post.
 */
async function negotiate(batches: number, ...statuses: number[]) {
  using collector = await startCollector(...statuses.map((status) => [status] as const));
  const { exporter, lines, post } = exporterFor(collector.url, { [`${OTLP}_PROTOCOL`]: '' });
  for (let i = 0; i < batches; i++) await post();
  return { types: collector.posts.map(({ type }) => type), dropped: exporter.dropped, lines };
}

test('the default is protobuf, also after failures that the encoding cannot cause', async () => {
  expect(await negotiate(/* batches */ 3, 503, 0, 200, 401, 200)).toMatchObject({
    types: Array.from({ length: 5 }, () => PROTOBUF),
    dropped: 1,
  });
});

test.each([400, 415, 422, 500])(
  'a receiver that refuses protobuf with status %i gets JSON from then on, and misses no span',
  async (status) => {
    expect(await negotiate(/* batches */ 2, status, 200)).toEqual({
      types: [PROTOBUF, JSON_TYPE, JSON_TYPE],
      dropped: 0,
      lines: [expect.stringContaining('http/json')],
    });
  },
);

test('the encoding changes only to one that the receiver has accepted', async () => {
  expect(await negotiate(/* batches */ 2, 400, 400, 200)).toMatchObject({
    types: [PROTOBUF, JSON_TYPE, PROTOBUF],
    dropped: 1,
  });
  expect(await negotiate(/* batches */ 3, 415, 200, 415, 200)).toMatchObject({
    types: [PROTOBUF, JSON_TYPE, JSON_TYPE, PROTOBUF, PROTOBUF],
    dropped: 0,
  });
});

test('a configured protocol is never changed, and the one for traces wins', async () => {
  using collector = await startCollector([415]);
  await exporterFor(collector.url, { [`${OTLP}_TRACES_PROTOCOL`]: 'http/protobuf' }).post();
  expect(collector.posts.map(({ type }) => type)).toEqual([PROTOBUF]);
});

test('a partial success in JSON is counted, although the request was protobuf', async () => {
  using collector = await startCollector([200, '{"partialSuccess":{"rejectedSpans":1}}']);
  const { exporter, post } = exporterFor(collector.url, { [`${OTLP}_PROTOCOL`]: '' });
  await post(2);
  expect([exporter.dropped, collector.posts[0]?.type]).toEqual([1, PROTOBUF]);
});

test.each([
  // The three trace ids repeat the digit 0, b or f. A ratio of 0.25 keeps only the highest quarter.
  ['always_off', ''],
  ['traceidratio', 'f'],
  ['parentbased_always_off', '0bf'],
  ['parentbased_traceidratio', '0bf'],
])('the sampler %s exports the traces "%s"', async (sampler, kept) => {
  using collector = await startCollector();
  const { exporter } = exporterFor(collector.url, {
    OTEL_TRACES_SAMPLER: sampler,
    OTEL_TRACES_SAMPLER_ARG: '0.25',
  });
  for (const digit of '0bf') exporter.add({ ...SPAN, traceId: digit.repeat(32) });
  await exporter.flush();
  expect(collector.posts[0]?.body.match(/(?<="traceId":")./g)?.join('') ?? '').toBe(kept);
});

const urlOf = (...given: Parameters<typeof settingsOf>) => settingsOf(...given).settings?.url.href;

test('the most specific endpoint wins, and export can be turned off', () => {
  const all = { [`${OTLP}_ENDPOINT`]: 'http://127.0.0.1:1/base/' };
  const traces = { ...all, [`${OTLP}_TRACES_ENDPOINT`]: 'http://127.0.0.1:2/own' };
  expect(urlOf({})).toBeUndefined();
  expect(urlOf({ ...all, [`${OTLP}_TRACES_ENDPOINT`]: '' })).toBe(
    'http://127.0.0.1:1/base/v1/traces',
  );
  expect(urlOf(traces)).toBe('http://127.0.0.1:2/own');
  expect(urlOf(traces, 'http://127.0.0.1:3')).toBe('http://127.0.0.1:3/v1/traces');
  expect(urlOf({ ...all, OTEL_SDK_DISABLED: 'TRUE' })).toBeUndefined();
  expect(urlOf({ ...all, OTEL_TRACES_EXPORTER: 'none' })).toBeUndefined();
  expect(urlOf({ ...all, [`${OTLP}_PROTOCOL`]: 'grpc' })).toBeUndefined();
});

const resourceOf = (environment: Record<string, string>) =>
  settingsOf(environment, 'http://127.0.0.1:1').settings?.resource;

test('the name of the service wins over the attributes, and these over the defaults', () => {
  const attributes = { OTEL_RESOURCE_ATTRIBUTES: 'service.name=kv,team=a%2Cb' };
  expect(resourceOf(attributes)).toEqual({ ...RESOURCE, 'service.name': 'kv', team: 'a,b' });
  expect(resourceOf({ ...attributes, OTEL_SERVICE_NAME: 'own' })?.['service.name']).toBe('own');
});

test.each([
  ...['HEADERS', 'TIMEOUT', 'COMPRESSION', 'PROTOCOL', 'CLIENT_KEY'].map(
    (name) => `${OTLP}_${name}`,
  ),
  'OTEL_TRACES_SAMPLER',
  'OTEL_SDK_DISABLED',
])('a bad %s is ignored with a warning that does not quote it', (name) => {
  const { settings, lines } = settingsOf({ [name]: 'a=secret%0A' }, 'http://127.0.0.1:1');
  expect(settings).toEqual(settingsOf({}, 'http://127.0.0.1:1').settings);
  expect(lines).toEqual([expect.stringMatching(`^${name} is ignored: (?!.*secret)`)]);
});
