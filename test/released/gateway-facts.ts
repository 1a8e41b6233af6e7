import { eventually } from '../support/eventually.js';
import { Gateway, type HttpOptions, type HttpResult } from '../support/gateway.js';
import { startKvctl } from '../support/kvctl.js';
import { freePorts } from '../support/ports.js';
import { fieldsOf, metricsOf } from './answer-facts.js';
import { kvctlOf } from './checkout.js';

const RESPONSE_HEADERS = ['etag', 'quorate-expires-at', 'allow', 'idempotent-replayed'];
/** The parts of the OpenAPI description that no generated client depends on. */
const PROSE = new Set(['info', 'summary', 'description']);
const OUTBOX = JSON.stringify([
  { op: 'add', queue: 'ship', data: {}, id: '1' },
  { op: 'append', stream: 'orders', events: [{}], expected: 0 },
]);
const TRANSACTION = JSON.stringify([
  { op: 'check', key: 'http/order', absent: true },
  { op: 'put', key: 'http/order', value: { base64: '/w==' }, ttl: '1h' },
  { op: 'del', key: 'http/cart' },
]);

/**
 * Lists the "facts" about a built checkout's gateway, one line each: its OpenAPI description, and
 * the statuses, headers and fields that it returns. The cluster must have no keys under `http/`.
 */
export async function gatewayFactsOf(
  checkout: string,
  endpoints: readonly string[],
): Promise<string[]> {
  const [metricsPort] = await freePorts(1);
  await using gateway = await Gateway.of(
    startKvctl(`gateway --port 0 --timeout 40s --metrics-port ${metricsPort}`, {
      program: kvctlOf(checkout),
      endpoints,
    }),
  );
  const facts = [
    ...declaredFacts((await gateway.call('GET /openapi.json')).json, 'openapi'),
    ...(await responseFacts(gateway)),
    ...(await eventFacts(gateway)),
    ...metricsOf(await (await fetch(`http://127.0.0.1:${metricsPort}/metrics`)).text()),
  ];
  return [...new Set(facts)];
}

/** Array items go by their names, not their positions, so an addition only adds lines. */
function declaredFacts(value: unknown, path: string): string[] {
  if (typeof value !== 'object' || value === null) return [`${path}: ${JSON.stringify(value)}`];
  if (Array.isArray(value))
    return value.flatMap((item: { name?: string }) =>
      declaredFacts(item, `${path}[${item.name ?? ''}]`),
    );
  return Object.entries(value).flatMap(([name, inner]) =>
    PROSE.has(name) ? [] : declaredFacts(inner, `${path} ${name}`),
  );
}

async function responseFacts(gateway: Gateway): Promise<string[]> {
  const facts: string[] = [];
  const call = async (line: string, options: HttpOptions = {}): Promise<HttpResult> => {
    const result = await gateway.call(line, options);
    const { status, headers, json } = result;
    const request = [line.replaceAll(/=[^&]*/g, ''), ...Object.keys(options.headers ?? {})];
    const found = [
      headers['content-type'] ?? 'no content',
      ...RESPONSE_HEADERS.filter((name) => name in headers).map((name) => `header ${name}`),
      ...('code' in json ? [`code ${String(json['code'])}`] : []),
      ...fieldsOf(json),
    ];
    facts.push(...found.map((fact) => `${request.join(' ')} answers ${status}: ${fact}`));
    return result;
  };
  /** The second call shows the response to a failed condition. Returns the first response. */
  const callTwice = async (line: string, options?: HttpOptions): Promise<HttpResult> => {
    const first = await call(line, options);
    await call(line, options);
    return first;
  };

  await call('GET /health/live');
  await call('GET /health/ready');
  await call('GET /v1/keys/http/a');
  await call('PUT /v1/keys/http/a?ttl=1h&consistency=ALL', { body: '1' });
  const { etag } = (await call('GET /v1/keys/http/a')).headers;
  await call('GET /v1/keys/http/a', { headers: { 'if-none-match': etag } });
  await callTwice('PUT /v1/keys/http/a', { body: '2', headers: { 'if-match': etag } });
  await callTwice('PUT /v1/keys/http/b', { body: '1', headers: { 'if-none-match': '*' } });
  await callTwice('POST /v1/transactions', { body: TRANSACTION });
  const { cursor } = (await call('GET /v1/keys?prefix=http/&limit=1')).json;
  await call(`GET /v1/keys?prefix=http/&cursor=${encodeURIComponent(String(cursor))}`);
  await call('DELETE /v1/keys/http/b');
  await call('POST /v1/counters/http/visits');
  const { token } = (await callTwice('POST /v1/locks/report?ttl=1h')).json;
  await call('GET /v1/locks/report');
  const lock = `/v1/locks/report?token=${String(token)}`;
  for (const method of ['PUT', 'DELETE', 'PUT']) await call(`${method} ${lock}`);
  await call('POST /v1/queues/mail', { body: '{}' });
  await callTwice('POST /v1/queues/mail?id=welcome', { body: '{}' });
  for (const ending of ['', '&error=failed']) {
    const { receipt } = (await call('POST /v1/jobs/mail?lease=1h&wait=30s&retries=0')).json;
    const job = `/v1/jobs/mail?receipt=${String(receipt)}`;
    await call(`PUT ${job}`);
    await call(`DELETE ${job}${ending}`);
    await call(`PUT ${job}`);
  }
  await call('POST /v1/jobs/none');
  await callTwice('POST /v1/streams/issues?expected=0', { body: '[1,2]' });
  await call('GET /v1/streams/issues?limit=1');
  await callTwice('POST /v1/transactions', { body: OUTBOX });
  await call('GET /v1/snapshot?key=http/a&key=http/order');
  const once = { headers: { 'idempotency-key': 'once' } };
  await callTwice('POST /v1/counters/http/visits', once);
  await call('POST /v1/counters/http/visits?delta=2', once);
  await call('GET /v1/keys?limit=0');
  await call('GET /v1/none');
  await call('PATCH /v1/keys/http/a');
  return facts;
}

async function eventFacts(gateway: Gateway): Promise<string[]> {
  using watch = await gateway.watch('prefix=http/&all=true');
  await gateway.call('DELETE /v1/keys/http/a');
  await eventually('the watch has the delete', () =>
    watch.events.some(({ type, key }) => type === 'delete' && key === 'http/a'),
  );
  return watch.events.flatMap((event) =>
    fieldsOf(event).map((field) => `event ${event.type}: ${field}`),
  );
}
