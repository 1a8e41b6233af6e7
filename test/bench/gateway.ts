// Measures `kvctl gateway` beside etcd's JSON gateway, with wrk. tools.md has the method.

import { execFile } from 'node:child_process';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { formatCount } from '../../cli/output/format.js';
import { Gateway } from '../support/gateway.js';
import { kvctlOk } from '../support/kvctl.js';
import { percentile } from './percentiles.js';
import { EtcdCluster, etcdVersion, HOW_TO_GET_ETCD } from './speed/etcd.js';
import { benchCommand, wholeFrom } from './speed/flags.js';
import { machineText } from './speed/machine.js';
import { markdownTable } from './speed/page.js';
import { Processes } from './speed/processes.js';
import { QuorateCluster } from './speed/quorate.js';
import { VALUE_BYTES } from './speed/rows.js';

type Request = (key: string) => readonly [method: string, path: string, body?: string];
type Target = { readonly url: string; readonly request: Request; readonly token?: string };

const KEYS = Array.from({ length: 10_000 }, (_, index) => `key/${index}`);
const VALUE = 'v'.repeat(VALUE_BYTES);
const CONNECTIONS = 64;
const etcdPut: Request = (key) => [
  'POST',
  '/v3/kv/put',
  JSON.stringify({ key: btoa(key), value: btoa(VALUE) }),
];
const etcdGet: Request = (key) => ['POST', '/v3/kv/range', JSON.stringify({ key: btoa(key) })];
/** The puts come first, because they create etcd's keys. */
const ROWS: readonly (readonly [title: string, own: Request, etcd: Request])[] = [
  ['`QUORUM` put', (key) => ['PUT', `/v1/keys/${key}`, VALUE], etcdPut],
  ['`LINEARIZABLE` get', (key) => ['GET', `/v1/keys/${key}?consistency=LINEARIZABLE`], etcdGet],
  [
    '`LINEARIZABLE` put',
    (key) => ['PUT', `/v1/keys/${key}?consistency=LINEARIZABLE`, VALUE],
    etcdPut,
  ],
];

const flags = benchCommand('gateway', "Measures the HTTP gateway in alternating runs with etcd's.")
  .option('--rounds <n>', 'runs of each store in each row', wholeFrom(1), 5)
  .option('--seconds <n>', 'of a run', wholeFrom(1), 5)
  .option('--token', 'send a token, which needs TLS between the gateway and all nodes')
  .parse()
  .opts<{ folder: string; rounds: number; seconds: number; token?: true }>();
if (etcdVersion() === undefined) throw new Error(HOW_TO_GET_ETCD);

for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP']) process.once(signal, () => process.exit(1));
const processes = new Processes(flags.folder);
const etcd = await EtcdCluster.start(processes);
const nodes = await QuorateCluster.start(processes, 'nodes', {
  size: 3,
  secure: flags.token === true,
});
// On a slow machine, a run of puts does not reach every key, and a 404 would end the benchmark.
await nodes.kv.putMany(
  KEYS.map((key) => [key, Buffer.from(VALUE)] as const),
  { timeoutMs: 60_000 },
);
const ownToken = flags.token
  ? (await kvctlOk(['token', 'add', nodes.identityOf('admin')])).trim()
  : '';
const tokenFlags = flags.token ? ['--tokens', nodes.folder] : [];
const gateway = await Gateway.start(nodes.endpoints, ['--timeout', '5s', ...tokenFlags]);
process.once('exit', () => gateway.process.child.kill('SIGKILL'));

const lines: string[][] = [];
for (const [title, own, theirs] of ROWS) {
  const leaderUrl = etcd.urls[await etcd.leader()] as string;
  lines.push([
    title,
    ...(await compare(
      { url: gateway.url, request: own, token: ownToken },
      { url: leaderUrl, request: theirs },
    )),
  ]);
  console.error(lines.at(-1)?.join(' | '));
}
const titles = ['Workload', 'Quorate (requests/s)', 'etcd (requests/s)', 'Ratio (range)'];
console.log(`${machineText(processes.folder)}\n\n${markdownTable(titles, lines)}`);
process.exit();

async function compare(own: Target, theirs: Target): Promise<string[]> {
  for (const target of [own, theirs]) await runWrk(target, 10);
  const ownRates: number[] = [];
  const etcdRates: number[] = [];
  for (let round = 0; round < flags.rounds; round++) {
    ownRates.push(await runWrk(own, flags.seconds));
    etcdRates.push(await runWrk(theirs, flags.seconds));
  }
  const ratios = ownRates.map((rate, round) => rate / (etcdRates[round] as number));
  const [min, median, max] = [0, 0.5, 1].map((share) => percentile(ratios, share).toFixed(1));
  return [
    ...[ownRates, etcdRates].map((rates) => formatCount(percentile(rates, 0.5))),
    `${median} (${min}–${max})`,
  ];
}

/** Returns the requests per second. Throws if any request failed. */
async function runWrk({ url, request, token }: Target, seconds: number): Promise<number> {
  const script = join(processes.folder, 'requests.lua');
  const rows = KEYS.map(
    (key) =>
      `{${request(key)
        .map((part) => JSON.stringify(part))
        .join()}}`,
  );
  const headers = token ? `Authorization = "Bearer ${token}"` : '';
  writeFileSync(
    script,
    `local requests, index = {${rows.join(',\n')}}, 0
    function init() for i, r in ipairs(requests) do requests[i] = wrk.format(r[1], r[2], {${headers}}, r[3]) end end
    function request() index = index % #requests + 1 return requests[index] end`,
  );
  const args = ['-t1', `-c${CONNECTIONS}`, `-d${seconds}s`, '--timeout=10s', '-s', script, url];
  const { stdout } = await promisify(execFile)('wrk', args);
  if (/Non-2xx|Socket errors/.test(stdout)) throw new Error(`requests failed:\n${stdout}`);
  return Number(/Requests\/sec:\s+(\S+)/.exec(stdout)?.[1]);
}
