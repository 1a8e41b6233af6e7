// Causes one problem after another in a real cluster, and checks that `kvctl doctor` and the alert
// rules report it. `emptyQueries` lists the PromQL queries that have no result, so an empty string
// means that all of them match.
//
// `diagnose` is the function behind doctor. Its findings are matched by their text or by their
// name, such as `network-slow`.

import { readFileSync, rmSync } from 'node:fs';
import { connect as dial } from 'node:net';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { expect, onTestFinished, test } from 'vitest';
import { diagnose } from '../../../cli/commands/diagnose/doctor.js';
import { refreshStatus, listResponding } from '../../../cli/admin/cluster-status.js';
import { fetchSlowRequests } from '../../../cli/admin/slow-requests.js';
import { fetchClusterStatus } from '../../../cli/admin/node-reports.js';
import { formatNodeMetrics } from '../../../cli/commands/serve/metrics.js';
import type { Settings } from '../../../cli/options/settings.js';
import { connect } from '../../../src/index.js';
import { IdentitySource } from '../../../src/wire/tls/identity-source.js';
import {
  DEPLOY,
  emptyQueries,
  panelQueries,
  promtool,
} from '../../features/observability/promtool.js';
import { builtLatest, kvctlOf } from '../../released/checkout.js';
import { LATEST } from '../../released/releases.js';
import { eventually } from '../../support/eventually.js';
import { days } from '../../support/identities.js';
import { InProcessCluster, type InProcessNode } from '../../support/in-process-cluster.js';
import { kvctl, KVCTL } from '../../support/kvctl.js';
import { builtUrl } from '../../support/paths.js';
import { freePorts } from '../../support/ports.js';
import { NodeProcess, ProcessCluster } from '../../support/process-cluster.js';
import { askAs, settingsFor } from '../../support/unary-calls.js';

/** Alerts that may also fire merely because the machine is busy. */
const LOAD_DEPENDENT_ALERTS = ['Slow', 'DiskSlow', 'Overloaded'];
const KEY = Buffer.from('k');
/**
 * A preloaded module: SIGWINCH fills the node's heap, and SIGUSR2 moves its clocks an hour forward.
 */
const HARDSHIP = builtUrl('test/features/observability/hardship.js');

const firing = (name: string) => `ALERTS{alertstate="firing",alertname="Quorate${name}"}`;

/** Waits until the alert would fire if the cluster went on as in the last second. */
async function untilAlertFires(settings: Settings, name: string): Promise<void> {
  const look = () => fetchClusterStatus(settings, () => sleep(1_000));
  await expect
    .poll(async () => emptyQueries(await look(), [firing(name)]), { timeout: 40_000 })
    .toBe('');
}

/** Whether a probe of the Kubernetes manifest passes on this metrics port. */
function probe(kind: string, port: number | undefined): Promise<boolean> {
  const manifest = readFileSync(join(DEPLOY, 'kubernetes.yml'), 'utf8');
  const path = new RegExp(`${kind}Probe:\\s+httpGet: . path: ([^,]+)`).exec(manifest)?.[1];
  return fetch(`http://127.0.0.1:${port}${path}`).then(
    ({ ok }) => ok,
    () => false,
  );
}

/** Waits until one run of doctor names all these troubles, given by name or sentence. */
async function untilDoctorReports(settings: Settings, ...troubles: string[]): Promise<void> {
  const found = async () => JSON.stringify(await diagnose(settings));
  const all = new RegExp(troubles.map((trouble) => `(?=.*${trouble})`).join(''));
  await expect.poll(found, { timeout: 40_000 }).toMatch(all);
}

/** Does `act` again and again until the test ends, whether it fails or not. */
function repeat(act: (count: number) => Promise<unknown>): void {
  const ended = new AbortController();
  const loop = async (): Promise<void> => {
    for (let i = 0; !ended.signal.aborted; i++) await Promise.allSettled([act(i), sleep(50)]);
  };
  onTestFinished(() => ended.abort());
  void loop();
}

function put({ endpoints }: Pick<Settings, 'endpoints'>, key = KEY): Promise<unknown> {
  return askAs('', endpoints[0] as string, (node) => node.put(key, KEY));
}

type Scenario = [
  name: string,
  provoke: (n2: InProcessNode, n3: InProcessNode) => unknown,
  findings: string[],
  alerts: string[],
];

test.each<Scenario>([
  ['nothing', () => {}, [], []],
  [
    'a node that is down',
    (_, n3) => n3.stop(),
    ['n3 is not running', 'n1 has [0-9,]+ pending hints? for n3'],
    ['NodeDown'],
  ],
  [
    'two nodes down',
    (n2, n3) => Promise.all([n2.stop(), n3.stop()]),
    ['n2 is not running', 'n3 is not running'],
    ['NodeDown', 'NoMajority', 'Errors'],
  ],
  [
    'a one-way cut',
    async (n2) => {
      n2.inject({ dropTo: ['n3'] });
      // Doctor knows of an injected cut at once, but the metrics only when a node has noticed it.
      const states = async () => (await n2.status()).peers.map(({ state }) => state);
      await expect.poll(states, { timeout: 40_000 }).not.toEqual(['connected', 'connected']);
    },
    ['n3 receives nothing from n2'],
    ['LinkDown'],
  ],
  ['a slow network', (_, n3) => n3.inject({ delayMs: 80 }), ['network-slow'], []],
  [
    'a wrong clock',
    (_, n3) => n3.inject({ skewMs: 2_000 }),
    ['n3 is 2 s ahead. The node refuses to coordinate'],
    ['ClockOff', 'NotServing'],
  ],
  [
    'a full disk',
    (_, n3) => (n3.disk.isFull = true),
    ['disk of n3 is not accepting writes'],
    ['NotServing'],
  ],
  [
    'a disk that hangs',
    (_, n3) => (n3.disk.isHung = true),
    ['"disk-hangs","node":"n3","fails":true', '2 of 3 replicas'],
    ['DiskHangs'],
  ],
  [
    'slow disks',
    (n2, n3) => (n2.disk.syncMs = n3.disk.syncMs = 300),
    ['A disk sync on n3 takes'],
    ['Slow', 'DiskSlow'],
  ],
  [
    'a rebuild that waits for a node',
    async (n2, n3) => {
      await Promise.all([n2.stop(), n3.stop()]);
      n3.disk.wipe();
      await n3.start();
    },
    ['n3 cannot serve until n2 is running'],
    ['NodeDown', 'NotServing', 'Errors'],
  ],
  [
    'a node of another cluster at the address of a member',
    async (_, n3) => {
      await n3.stop();
      n3.disk.wipe();
      await n3.start({ cluster: 'other' });
    },
    ['wrong-address'],
    ['NodeDown'],
  ],
])('doctor and the alerts report %s', async (_, provoke, findings, alerts) => {
  await using cluster = await InProcessCluster.start(3, { inMemory: true });
  const settings = settingsFor(cluster.endpoints.slice(0, 1));
  await put(cluster);
  await provoke(cluster.node('n2'), cluster.node('n3'));
  repeat((count) => put(cluster, Buffer.from(`k${count}`)));
  await untilDoctorReports(settings, ...findings);
  const first = await fetchClusterStatus(settings);
  await Promise.allSettled([put(cluster)]);
  const allowed = [...alerts, ...LOAD_DEPENDENT_ALERTS].join('|');
  // The expected alerts fire, and no others. In a healthy cluster, every panel of the dashboard has
  // data.
  const queries = [
    ...alerts.map(firing),
    `absent(ALERTS{alertname!~"Quorate(${allowed})"})`,
    ...(findings.length === 0 ? panelQueries() : []),
  ];
  expect(await emptyQueries(await refreshStatus(settings, first), queries)).toBe('');
});

test('kvctl slow shows the disk commit that delayed an untraced put, and promtool accepts the metrics', async () => {
  await using cluster = await InProcessCluster.start(3, { inMemory: true });
  await using kv = await connect({ endpoints: cluster.endpoints, timeoutMs: 30_000 });
  cluster.node('n3').disk.syncMs = 1_000;
  await kv.put('k', 'v', { consistency: 'ALL' });
  cluster.node('n3').disk.syncMs = 0;
  const { rows } = await fetchSlowRequests(
    cluster.settings,
    await fetchClusterStatus(cluster.settings),
    {
      limit: 1,
    },
  );
  expect(rows).toMatchObject([{ waitedFor: ['n3'] }]);
  // A put that waits so long is hedged, and its attempts may share the commit.
  expect(rows[0]?.commit?.writes).toBeGreaterThan(0);
  expect(rows[0]?.events.map(({ event }) => event)).toContain('disk.slow');
  const text = formatNodeMetrics(await cluster.node('n3').status());
  expect(await promtool(['check', 'metrics'], text)).toBe('');
});

test('doctor names a hot key, and a client that overloads a node', async () => {
  await using cluster = await InProcessCluster.start(3, { inMemory: true });
  const closing = new AbortController();
  const options = { signal: closing.signal, consistency: 'ONE', timeoutMs: 60_000 } as const;
  for (const node of cluster.nodes) node.disk.syncMs = 1_000;
  for (let client = 0; client < 12; client++) {
    const kv = await connect({ endpoints: cluster.endpoints });
    onTestFinished(() => kv.close());
    repeat(() =>
      Promise.allSettled(Array.from({ length: 1_000 }, () => kv.put('k', 'v', options))),
    );
  }
  await untilDoctorReports(
    cluster.settings,
    'requests are for k',
    'has the most requests in flight',
  )
    .then(() => untilAlertFires(cluster.settings, 'Overloaded'))
    .finally(() => closing.abort());
  for (const node of cluster.nodes) node.disk.syncMs = 0;
});

test('doctor names a process that hangs, its pause afterwards, and a lack of file handles', async () => {
  await using cluster = await ProcessCluster.start(3);
  const settings = settingsFor(cluster.endpoints, /* timeoutMs */ 1_500);
  const n3 = cluster.node('n3');
  await n3.stop();
  n3.launch('ulimit -n 300; exec "$@"');
  await cluster.ready();
  n3.signal('SIGSTOP');
  await untilDoctorReports(settings, 'n3 is not responding');
  n3.signal('SIGCONT');
  await untilDoctorReports(settings, 'n3 was unresponsive for');
  await cluster.ready();
  for (let i = 0; i < 300; i++) {
    const socket = dial(Number(n3.endpoint.split(':')[1]), '127.0.0.1').on('error', () => {});
    onTestFinished(() => void socket.destroy());
  }
  await untilDoctorReports(settings, 'n3 accepts no new connections');
});

test('doctor and an alert report a heap that is nearly full', async () => {
  await using cluster = await ProcessCluster.start(1);
  const settings = settingsFor(cluster.endpoints);
  await cluster.node('n1').stop();
  const options = `--max-old-space-size=400 --max-semi-space-size=1 --import=${HARDSHIP}`;
  cluster.node('n1').launch(`NODE_OPTIONS='${options}' exec "$@"`);
  await cluster.ready();
  cluster.node('n1').signal('SIGWINCH');
  await untilDoctorReports(settings, 'memory-low');
  await untilAlertFires(settings, 'Resources');
});

test('an hour later, doctor names an unfinished upgrade, and replicas that were not repaired', async () => {
  await using cluster = await ProcessCluster.start(2, [], kvctlOf(builtLatest()));
  const settings = settingsFor(cluster.endpoints);
  cluster.node('n1').program = KVCTL;
  for (const node of cluster.nodes) {
    await node.stop();
    node.launch(`NODE_OPTIONS=--import=${HARDSHIP} exec "$@"`);
  }
  await cluster.ready();
  expect(JSON.stringify(await diagnose(settings))).not.toMatch(/mixed-releases|replicas-differ/);
  for (const node of cluster.nodes) node.signal('SIGUSR2');
  await untilDoctorReports(settings, 'mixed-releases', `n2 runs ${LATEST}`);
  await cluster.node('n2').stop();
  cluster.node('n1').signal('SIGUSR2');
  await untilDoctorReports(settings, 'n1 and n2 have not been confirmed in sync');
  await untilAlertFires(settings, 'NotRepaired');
});

test('alerts report a certificate that expires soon, and a disk that is filling up', async () => {
  await using secure = await InProcessCluster.start(1, { tls: true, flags: { replication: 1 } });
  // This certificate expires in two days.
  const identity = new IdentitySource(await secure.ca.identity('reader', 'cron', days(-90, 2)));
  const settings = { ...settingsFor(secure.endpoints), identity };
  await untilAlertFires(settings, 'CertificateEnds');
  const look = await fetchClusterStatus(settings, () => sleep(1_000));
  // The disk has 50 GB free. It is filling up if it has lost 10 MB since the report of a second
  // earlier.
  for (const [written, query] of [
    [0, `absent(${firing('DiskFills')})`],
    [1e7, firing('DiskFills')],
  ] as const) {
    for (const { before, report } of listResponding(look)) {
      Object.assign(before?.load?.resources ?? {}, { diskFreeBytes: 5e10 + written });
      Object.assign(report.load?.resources ?? {}, { diskFreeBytes: 5e10, diskSizeBytes: 1e12 });
    }
    expect(await emptyQueries(look, [query], /disk_free/)).toBe('');
  }
});

test('the probes of Kubernetes follow a node that joins and leaves', async () => {
  await using cluster = await ProcessCluster.start(3);
  const [port, n4Metrics, ...ports] = await freePorts(5);
  await Promise.all(cluster.nodes.map((node) => node.stop()));
  cluster.nodes.forEach((node, at) => node.launch(`exec "$@" --metrics-port ${ports[at]}`));
  const flags = `--cluster test --node n4 --listen 127.0.0.1:${port} --metrics-port ${n4Metrics} --seeds ${cluster.endpoints[0]}`;
  const n4 = new NodeProcess('n4', `127.0.0.1:${port}`, [
    ...flags.split(' '),
    '--data',
    join(cluster.folder, 'n4'),
  ]);
  await using _ = { [Symbol.asyncDispose]: async () => void (await n4.stop('SIGKILL')) };
  n4.launch();
  for (const at of ports) await eventually('a member is ready', () => probe('readiness', at));
  await eventually('n4 has started', () => probe('startup', n4Metrics));
  await using kv = await connect({ endpoints: cluster.endpoints, timeoutMs: 20_000 });
  await kv.putMany(Array.from({ length: 500 }, (__, i) => [`k${i}`, 'v'] as const));
  // Records each combination of n4's liveness and the readiness of the three first members.
  const seen = new Set<string>();
  repeat(async () =>
    seen.add(
      (
        await Promise.all([
          probe('liveness', n4Metrics),
          ...ports.map((at) => probe('readiness', at)),
        ])
      ).join(),
    ),
  );
  const change = async (words: string) => {
    const { code, stderr } = await kvctl(`--timeout 30s cluster ${words}`, {
      endpoints: cluster.endpoints,
    });
    expect(`${String(code)} ${stderr}`).toMatch(/^0 /);
  };
  expect(await probe('readiness', n4Metrics)).toBe(false);
  await change(`add n4=${n4.endpoint}/z4`);
  await eventually('n4 is ready', () => probe('readiness', n4Metrics));
  expect([...seen]).toEqual(['true,true,true,true']);
  await change('remove n4');
  await eventually('n4 is not ready', async () => !(await probe('readiness', n4Metrics)));
  // The others gain partitions now, and are not ready while they fill them.
  for (const at of ports) await eventually('a member is ready again', () => probe('readiness', at));
  expect([...seen].filter((passed) => passed.startsWith('false'))).toEqual([]);
});

test('the probes of Kubernetes hold through a rolling restart and a rebuild', async () => {
  await using cluster = await ProcessCluster.start(3);
  const ports = await freePorts(3);
  const launch = (at: number) => cluster.nodes[at]?.launch(`exec "$@" --metrics-port ${ports[at]}`);
  const passes = (kind: string, at: number) => probe(kind, ports[at]);
  await using kv = await connect({ endpoints: cluster.endpoints, timeoutMs: 20_000 });
  for (const [at, node] of cluster.nodes.entries()) {
    await node.stop();
    await kv.put('last', node.id);
    launch(at);
    await eventually(`${node.id} is ready`, () => passes('readiness', at));
  }
  await Promise.all([cluster.node('n2').stop(), cluster.node('n3').stop()]);
  rmSync(join(cluster.folder, 'n3'), { recursive: true });
  launch(2);
  await eventually('n3 has started', () => passes('startup', 2));
  expect([await passes('liveness', 2), await passes('readiness', 2)]).toEqual([true, false]);
  launch(1);
  await eventually('n3 is rebuilt', () => passes('readiness', 2), 90_000);
  await cluster.node('n1').stop();
  expect(await kv.get('last')).toBe('n3');
});
