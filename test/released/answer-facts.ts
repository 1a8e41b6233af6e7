// Lists the "facts" about what a build returns from kvctl, gRPC and /metrics: one line for each
// field, with its type. A release's facts are recorded in answers.txt, and must all remain true.

import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { Client, credentials } from '@grpc/grpc-js';
import type { errorView } from '../../cli/output/failure.js';
import type { createProgram } from '../../cli/program.js';
import type { NodeStatusReport } from '../../src/wire/messages/reports.js';
import { passThrough } from '../../src/wire/messages/services.js';
import type { openUnaryClient } from '../../src/wire/client/unary-client.js';
import { removeTempFolder, tempFolder } from '../support/temp-folder.js';
import { loadModule } from './releases.js';
import type { Form, ReleasedWire } from './wire-form.js';

/**
 * Together, these commands print every field. `%` stands for an unused key prefix, and FILE for a
 * file of JSON lines.
 */
const COMMAND_LINES = [
  'put %a 1 --ttl 1h --receipt',
  'put %a 2 --if-value 1',
  'put %a 3 --if-absent',
  'put %b 1 --consistency LINEARIZABLE',
  'get %a --receipt',
  'get %b',
  'get %none',
  'cas %b 1 2 --ttl 1h --receipt',
  'cas %b 1 2 --receipt',
  'del %b --receipt',
  'del %b --consistency LINEARIZABLE',
  'scan %',
  'scan % --keys-only',
  'batch FILE',
  'import FILE --restart --allow-duplicates',
  'export - --prefix %',
  'bench --records 20 --operations 40 --warmup 1ms --prefix %bench/',
  'bench --workload cas --records 5 --in-flight 5 --operations 20 --warmup 1ms --prefix %bench/',
  'cluster status',
  'cluster members',
  'cluster placement',
  'cluster placement --key %a',
  'node status',
  'verify',
  'repair',
  'explain %a',
  'clock',
  'version',
];

/**
 * Unary calls, as other languages make them: method, request type, request fields, response type.
 */
const GRPC_CALLS: readonly (readonly [string, string, Form, string])[] = [
  ['Kv/Put', 'PutRequest', { ttl_ms: 60_000, receipt: true }, 'PutResponse'],
  ['Kv/Get', 'GetRequest', { receipt: true }, 'GetResponse'],
  [
    'Kv/Put',
    'PutRequest',
    { consistency: 'LINEARIZABLE', expect: { absent: true } },
    'PutResponse',
  ],
  ['Kv/Put', 'PutRequest', { consistency: 'LINEARIZABLE' }, 'PutResponse'],
  ['Kv/Delete', 'DeleteRequest', { receipt: true }, 'PutResponse'],
  ['Kv/Batch', 'BatchRequest', { items: [{ kind: 'PUT', key: 'YQ==' }] }, 'BatchResponse'],
  ['Kv/Batch', 'BatchRequest', { items: [{ kind: 'GET', key: 'YQ==' }] }, 'BatchResponse'],
  ['Kv/Scan', 'ScanRequest', { limit: 1 }, 'ScanResponse'],
  ['Cluster/Describe', 'DescribeRequest', {}, 'Welcome'],
];

/**
 * The facts that hold in each of five attempts. Fields that appear only sometimes are left out.
 */
export async function stableAnswerFactsOf(
  checkout: string,
  wire: ReleasedWire,
  endpoints: string,
): Promise<string[]> {
  let stable = await answerFactsOf(checkout, wire, endpoints);
  for (let i = 0; i < 4; i++) {
    const again = new Set(await answerFactsOf(checkout, wire, endpoints));
    stable = stable.filter((fact) => again.has(fact));
  }
  return stable;
}

/** The facts that one attempt finds. */
export async function answerFactsOf(
  checkout: string,
  wire: ReleasedWire,
  endpoints: string,
): Promise<string[]> {
  const facts = [
    ...(await kvctlFacts(checkout, endpoints)),
    ...(await grpcFacts(wire, endpoints.split(',')[0] ?? '')),
    ...(await metricFacts(checkout, endpoints.split(',')[0] ?? '')),
  ];
  return [...new Set(facts)];
}

async function kvctlFacts(checkout: string, endpoints: string): Promise<string[]> {
  const program = await loadModule<{ createProgram: typeof createProgram }>(
    checkout,
    'cli/program.js',
  );
  const failures = await loadModule<{ errorView: typeof errorView }>(
    checkout,
    'cli/output/failure.js',
  );
  const folder = tempFolder();
  const prefix = `answers/${Date.now()}/`;
  const file = join(folder, 'lines.jsonl');
  const lines = [
    { op: 'put', key: `${prefix}f`, value: '1', ttl: '1h' },
    { op: 'get', key: `${prefix}f` },
    { op: 'get', key: '' },
  ];
  writeFileSync(file, lines.map((line) => `${JSON.stringify(line)}\n`).join(''));
  const facts: string[] = [];
  for (const line of COMMAND_LINES) {
    const words = line.replaceAll('%', prefix).replace('FILE', file).split(' ');
    const output = await outputOf(async () => {
      const argv = ['node', 'kvctl', '--endpoints', endpoints, '-o', 'jsonl', ...words];
      await program.createProgram().parseAsync(argv);
    }, failures.errorView);
    const command = line.replace(/ [-%F].*/, '');
    for (const answer of output)
      facts.push(...fieldsOf(answer).map((field) => `kvctl ${command}: ${field}`));
  }
  removeTempFolder(folder);
  return facts;
}

/** What is written to stdout, and the error that ends it, as JSON. */
async function outputOf(run: () => Promise<void>, viewOf: typeof errorView): Promise<unknown[]> {
  const written: string[] = [];
  const { stdout, stderr, exitCode } = process;
  const writeOut = stdout.write.bind(stdout);
  const writeError = stderr.write.bind(stderr);
  stdout.write = (data: string | Uint8Array) => {
    written.push(Buffer.from(data as string).toString());
    return true;
  };
  stderr.write = () => true;
  const errors: unknown[] = [];
  try {
    await run();
  } catch (error) {
    errors.push({ error: viewOf(error) });
  } finally {
    stdout.write = writeOut;
    stderr.write = writeError;
    process.exitCode = exitCode;
  }
  const lines = written
    .join('')
    .split('\n')
    .filter((line) => line !== '');
  return [...lines.map((line) => JSON.parse(line) as unknown), ...errors];
}

async function grpcFacts(wire: ReleasedWire, endpoint: string): Promise<string[]> {
  const client = new Client(endpoint, credentials.createInsecure());
  const key = Buffer.from(`answers/${Date.now()}`);
  const facts: string[] = [];
  for (const [method, request, fields, response] of GRPC_CALLS) {
    const bytes = await new Promise<Buffer>((resolve, reject) => {
      client.makeUnaryRequest(
        `/quorate.v1.${method}`,
        passThrough,
        passThrough,
        wire.encode(request, { key, ...fields }),
        (error, answer) =>
          error === null && answer !== undefined ? resolve(answer) : reject(error),
      );
    });
    facts.push(
      ...fieldsOf(wire.decode(response, bytes)).map((field) => `gRPC ${method}: ${field}`),
    );
  }
  client.close();
  return facts;
}

interface MetricsModule {
  formatNodeMetrics?(this: void, report: NodeStatusReport): string;
  /** Its name before release 0.7.0. It returns a promise in release 0.1.0. */
  metricsText(this: void, report: NodeStatusReport): string | Promise<string>;
}

async function metricFacts(checkout: string, endpoint: string): Promise<string[]> {
  const unary = await loadModule<{ openUnaryClient: typeof openUnaryClient }>(
    checkout,
    'src/wire/client/unary-client.js',
  );
  const metrics = await loadModule<MetricsModule>(checkout, 'cli/commands/serve/metrics.js');
  const client = unary.openUnaryClient(endpoint, { timeoutMs: 40_000 });
  const format = metrics.formatNodeMetrics ?? metrics.metricsText;
  const text = await format(await client.status());
  client.close();
  return metricsOf(text);
}

/** The names, types and labels in a page of Prometheus metrics. */
export function metricsOf(text: string): string[] {
  return text.split('\n').flatMap((line) => {
    const type = /^# TYPE (.*)/.exec(line)?.[1];
    if (type !== undefined) return [`metric ${type}`];
    const sample = /^(\w+)\{(.*)\} /.exec(line);
    if (sample === null) return [];
    const [, name = '', labels = ''] = sample;
    return [...labels.matchAll(/(\w+)="/g)].map(([, label]) => `metric ${name}: label ${label}`);
  });
}

/**
 * The path and type of each field. Skips the counter of a version, which is omitted when it is 0.
 */
export function fieldsOf(value: unknown, path = ''): string[] {
  if (path.endsWith('.logical')) return [];
  if (Array.isArray(value)) return value.flatMap((each) => fieldsOf(each, `${path}[]`));
  if (typeof value !== 'object' || value === null) return [`${path} ${typeof value}`];
  return Object.entries(value).flatMap(([name, inner]) => fieldsOf(inner, `${path}.${name}`));
}
