// The latency of one uncontended caller when zones are 80 ms apart. The caller is in the first
// zone.
// Progress goes to standard error, the table to standard output.

import { Option } from 'commander';
import type { Kv } from '../../src/index.js';
import { builtCheckout } from '../released/checkout.js';
import { freePorts } from '../support/ports.js';
import { TcpProxy } from '../support/tcp-proxy.js';
import { percentile } from './percentiles.js';
import { mustExist, runCallers } from './speed/callers.js';
import { someValue } from './speed/draws.js';
import { EtcdCluster, etcdVersion, HOW_TO_GET_ETCD, type Steady } from './speed/etcd.js';
import { benchCommand, wholeFrom } from './speed/flags.js';
import { machineText } from './speed/machine.js';
import { markdownTable, putInPage } from './speed/page.js';
import { Processes } from './speed/processes.js';
import { QuorateCluster } from './speed/quorate.js';
import { VALUE_BYTES } from './speed/rows.js';
import { tell } from './speed/turns.js';

interface Operation {
  readonly title: string;
  /** The key is new, so that no ballot lease saves the prepare phase. */
  readonly run: (kv: Kv<Uint8Array>, key: string) => Promise<unknown>;
  readonly inEtcd: Steady['operation'];
}

interface Layout {
  readonly title: string;
  /** The zone of each node. Every node holds every key. */
  readonly zones: readonly string[];
}

const ROUND_TRIP_MS = 80;
/** One caller would need minutes to get the code compiled, so many warm it up first. */
const WARM_UP = { callers: 16, durationMs: 3_000 };
const REROUTE = new URL('speed/reroute.js', import.meta.url).href;
const VALUE = someValue(VALUE_BYTES);
const OPERATIONS: readonly Operation[] = [
  { title: '`LINEARIZABLE` put', run: (kv, key) => kv.put(key, VALUE), inEtcd: 'put' },
  {
    title: '`cas`',
    run: async (kv, key) => check((await kv.cas(key, { expect: 'absent' }, VALUE)).swapped),
    inEtcd: 'cas',
  },
  {
    title: '`atomic` on one key',
    run: (kv, key) => kv.atomic(key, () => VALUE),
    inEtcd: 'get-and-cas',
  },
  {
    title: 'transaction of three puts',
    run: async (kv, key) => {
      const transaction = ['a', 'b', 'c'].reduce(
        (all, name) => all.put(`${key}/${name}`, VALUE),
        kv.transaction(),
      );
      check((await transaction.commit()).committed);
    },
    inEtcd: 'transaction',
  },
  {
    title: '`LINEARIZABLE` put, then get',
    run: async (kv, key) => {
      await kv.put(key, VALUE);
      mustExist(await kv.get(key));
    },
    inEtcd: 'put-and-get',
  },
];
const THREE_ZONES: Layout = { title: '3 zones of 1 node', zones: ['a', 'b', 'c'] };
const TWO_REGIONS: Layout = { title: '2 regions of 3', zones: ['a', 'a', 'a', 'b', 'b', 'b'] };

const flags = benchCommand('round-trips', 'Measures one caller with 80 ms between zones.')
  .option('--beside <commit>', 'also measure that commit')
  .option('--samples <n>', 'of each operation', wholeFrom(1), 21)
  .option('--alone', 'without etcd')
  .addOption(
    new Option('--page', 'put the table into cluster/docs/networks.md').conflicts([
      'alone',
      'beside',
    ]),
  )
  .parse()
  .opts<{ folder: string; beside?: string; samples: number; alone?: true; page?: true }>();
const builds = [
  { name: 'Quorate' },
  ...(flags.beside === undefined
    ? []
    : [{ name: flags.beside, checkout: builtCheckout(flags.beside) }]),
];
const etcd = flags.alone ? undefined : etcdVersion();
if (!flags.alone && etcd === undefined) tell(HOW_TO_GET_ETCD);

for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP']) process.once(signal, () => process.exit(1));
const processes = new Processes(flags.folder);
const machine = machineText(processes.folder, { etcd });
const table = await Promise.race([measure(), processes.broken]);
const text = `${machine} Median latency in ms, with ${ROUND_TRIP_MS} ms between zones.\n\n${table}`;
console.log(text);
if (flags.page) await putInPage('round-trips', text);
process.exit();

async function measure(): Promise<string> {
  const lines: string[][] = [];
  for (const layout of [THREE_ZONES, TWO_REGIONS]) {
    const columns: number[][] = [];
    for (const build of builds) {
      tell(`${build.name}, ${layout.title}`);
      columns.push(await measureQuorate(layout, `${lines.length}-${columns.length}`, build));
    }
    if (layout === THREE_ZONES && etcd !== undefined) columns.push(...(await measureEtcd()));
    for (const [at, { title }] of OPERATIONS.entries()) {
      const cells = columns.map((column) => (column[at] as number).toFixed(0));
      lines.push([at === 0 ? layout.title : '', title, ...cells]);
    }
  }
  const ofEtcd = etcd === undefined ? [] : ['etcd at its leader', 'etcd at a follower'];
  return markdownTable(
    ['Layout', 'Operation', ...builds.map(({ name }) => name), ...ofEtcd],
    lines,
  );
}

/** The median of each operation. */
async function measureQuorate(
  { zones }: Layout,
  folder: string,
  build: (typeof builds)[number],
): Promise<number[]> {
  const ports = await freePorts(zones.length);
  const endpoints = ports.map((port) => `127.0.0.1:${port}`);
  const proxies = await Promise.all(endpoints.map(startProxy));
  const routesFrom = (from: number): [string, string][] =>
    proxies.flatMap(({ endpoint }, to) =>
      zones[to] === zones[from] ? [] : [[`${ports[to]}`, endpoint.split(':')[1] as string]],
    );
  const cluster = await QuorateCluster.start(processes, folder, {
    ...build,
    size: zones.length,
    replication: zones.length,
    endpoints,
    zones,
    nodeOptions: (at) => ['--import', `${REROUTE}?${String(new URLSearchParams(routesFrom(at)))}`],
  });
  const kv = cluster.kv.with({ consistency: 'LINEARIZABLE', zone: zones[0] });
  const medians: number[] = [];
  let keys = 0;
  for (const { run } of OPERATIONS) {
    const runOnNewKey = () => run(kv, `${keys++}`);
    const { firstError } = await runCallers(WARM_UP.callers, WARM_UP.durationMs, runOnNewKey);
    if (firstError !== undefined) throw new Error(`the warm-up failed: ${firstError}`);
    const timesMs: number[] = [];
    for (let sample = 0; sample < flags.samples; sample++) {
      const startMs = performance.now();
      await runOnNewKey();
      timesMs.push(performance.now() - startMs);
    }
    medians.push(percentile(timesMs, 0.5));
  }
  await cluster.stop();
  for (const proxy of proxies) proxy[Symbol.dispose]();
  return medians;
}

/** The median of each operation at the leader, and at a follower. */
async function measureEtcd(): Promise<number[][]> {
  tell('etcd');
  const proxies: TcpProxy[] = [];
  const cluster = await EtcdCluster.start(processes, {}, async (endpoint) => {
    const proxy = await startProxy(endpoint);
    proxies.push(proxy);
    return proxy.endpoint;
  });
  const leader = await cluster.leader();
  const columns: number[][] = [];
  for (const node of [leader, (leader + 1) % 3]) {
    const medians: number[] = [];
    for (const { inEtcd: operation } of OPERATIONS) {
      const durationMs = flags.samples * 2 * ROUND_TRIP_MS;
      const caller = { operation, durationMs, attemptMs: 5_000, keys: 2 ** 30, through: [node] };
      const { p50Ms, firstError } = await cluster.steady(caller);
      if (firstError !== undefined) throw new Error(`${operation} failed in etcd: ${firstError}`);
      medians.push(p50Ms);
    }
    columns.push(medians);
  }
  if ((await cluster.leader()) !== leader) throw new Error('etcd changed its leader; run it again');
  await cluster.stop();
  for (const proxy of proxies) proxy[Symbol.dispose]();
  return columns;
}

async function startProxy(target: string): Promise<TcpProxy> {
  const proxy = await TcpProxy.start([target]);
  proxy.requestDelayMs = proxy.responseDelayMs = ROUND_TRIP_MS / 2;
  return proxy;
}

function check(succeeded: boolean): void {
  if (!succeeded) throw new Error('an uncontended write was not applied');
}
