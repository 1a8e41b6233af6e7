// Renders the chart with Helm. These tests need no API server.
//
// The chart places pods in the Quorate zones a, b and c. A "real zone" is the zone label of a pod's
// machine. `check-zones.sh` fails if a real zone is unknown, or holds several Quorate zones of a
// cell.

import { execFileSync, spawnSync } from 'node:child_process';
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { expect, onTestFinished, test } from 'vitest';
import { parse, parseAllDocuments } from 'yaml';
import { loadConfig } from '../../../cli/commands/serve/config.js';
import { runNode, type RunningNode } from '../../../src/node/run-node.js';
import { TestCa } from '../../support/identities.js';
import { kvctlOk } from '../../support/kvctl.js';
import { freePorts } from '../../support/ports.js';
import { tempFolder } from '../../support/temp-folder.js';

const CHART = 'cluster/deploy/chart';
const IMAGE = 'image=registry.example/quorate';
const JOBS = 'backup.enabled=true,restore.folder=first';
const REMOTE_JOBS = `${JOBS},backup.upload.remote=s3:bucket,restore.download=true`;
const MONITORING = 'monitoring.serviceMonitor=true,monitoring.prometheusRule=true';
const GATEWAY = 'gateway.enabled=true,gateway.tlsSecret=https';
const WORKLOADS = [
  'Deployment/quorate-gateway',
  'StatefulSet/quorate',
  'CronJob/quorate-backup',
  'Job/quorate-bind-backups',
  'Job/quorate-restore',
  'Pod/quorate-test',
];

interface Container {
  readonly command: string[];
  readonly args?: string[];
  readonly env: { name: string; value?: string }[];
  readonly readinessProbe?: { successThreshold?: number };
  readonly volumeMounts: { name: string }[];
}

interface SecretProjection {
  readonly secret: { name: string; items: { key: string; path: string }[] };
}

interface Pod {
  readonly securityContext: object;
  readonly initContainers?: Container[];
  readonly containers: [Container];
  readonly volumes: { name: string; projected?: { sources: SecretProjection[] } }[];
}

/** The fields that the tests read, from resources of all kinds. */
interface Spec {
  readonly template: { spec: Pod };
  readonly jobTemplate?: { spec: Spec };
  readonly secretName: string;
  readonly uris: string[];
  readonly dnsNames: string[];
}

/** Specs by `KIND/NAME`, without a hash at the end of the name. */
type Resources = Record<string, Spec>;

const read = (path: string): string => readFileSync(path, 'utf8');
const helm = (...args: string[]): string =>
  execFileSync('helm', args, { encoding: 'utf8', stdio: 'pipe' });

/** Returns the YAML that Helm renders with these `--set` values. */
function template(values: string, ...flags: string[]): string {
  return helm('template', 'quorate', CHART, '-n', 'db', '--set', IMAGE, '--set', values, ...flags);
}

function render(values = '', ...flags: string[]): Resources {
  return Object.fromEntries(
    parseAllDocuments(template(values, ...flags)).map((document) => {
      expect(document.errors).toEqual([]);
      const { kind, metadata, spec } = document.toJS();
      return [`${kind}/${metadata.name.replace(/-[\da-f]{8}$/, '')}`, spec];
    }),
  );
}

/** Finds the pod spec of a Pod, a CronJob, or any other workload. */
function podOf(resources: Resources, name: string): Pod {
  const spec = resources[name] as Spec;
  if (name.startsWith('Pod/')) return spec as Spec & Pod;
  return (spec.jobTemplate?.spec ?? spec).template.spec;
}

const containersOf = (pod: Pod): Container[] => [...(pod.initContainers ?? []), ...pod.containers];

/** Generates the shipped kubernetes.yml, for users without Helm. */
function plainManifest(): string {
  const header =
    '# Generated from the Helm chart. Needs the Secret quorate-identities and your image: see README.md.';
  // Helm releases differ in the blank lines between documents.
  return `${header}\n${template('zones.required=false', '--skip-tests').replaceAll(/\n+/g, '\n')}`;
}

test.each([
  ['cluster/deploy/kubernetes.yml', plainManifest],
  [`${CHART}/alerts.yml`, () => read('cluster/deploy/alerts.yml')],
])('%s matches its source', (path, generate) => {
  if (process.env['UPDATE_GOLDEN'] === '1') writeFileSync(path, generate());
  const advice = 'To update it: UPDATE_GOLDEN=1 npm test test/system/kubernetes/chart.test.ts';
  expect(read(path), advice).toBe(generate());
});

test('the chart passes helm lint, and has the version of the package', () => {
  const values = `${IMAGE},${REMOTE_JOBS},${GATEWAY},${MONITORING},certManager.enabled=true,networkPolicy.enabled=true`;
  expect(helm('lint', '--strict', CHART, '--set', values)).toContain('0 chart(s) failed');
  const { version } = JSON.parse(read('package.json'));
  expect(parse(read(`${CHART}/Chart.yaml`))).toMatchObject({ version, appVersion: version });
});

test('names and immutable fields are those of 0.5.0', () => {
  const resources = render('', '--skip-tests');
  expect(Object.keys(resources)).toEqual([
    'PodDisruptionBudget/quorate',
    'Service/quorate',
    'StatefulSet/quorate',
  ]);
  expect(resources['StatefulSet/quorate']).toEqual(
    expect.objectContaining({
      serviceName: 'quorate',
      podManagementPolicy: 'Parallel',
      selector: { matchLabels: { app: 'quorate' } },
      volumeClaimTemplates: [
        {
          apiVersion: 'v1',
          kind: 'PersistentVolumeClaim',
          metadata: { name: 'data' },
          spec: { accessModes: ['ReadWriteOnce'], resources: { requests: { storage: '10Gi' } } },
        },
      ],
    }),
  );
  expect(podOf(resources, 'StatefulSet/quorate').volumes).toMatchObject([
    { secret: { secretName: 'quorate-identities' } },
  ]);
});

test.each([JOBS, `${REMOTE_JOBS},certManager.enabled=true`])(
  'every pod is restricted and defines its volumes, with %s',
  (values) => {
    const resources = render(`${values},${GATEWAY},imagePullSecrets[0].name=registry`);
    for (const name of WORKLOADS) {
      const pod = podOf(resources, name);
      expect(pod).toMatchObject({
        imagePullSecrets: [{ name: 'registry' }],
        securityContext: { runAsNonRoot: true, seccompProfile: { type: 'RuntimeDefault' } },
      });
      const volumes = ['data', ...pod.volumes.map((volume) => volume.name)];
      for (const container of containersOf(pod)) {
        expect(container).toMatchObject({
          securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: ['ALL'] } },
        });
        for (const mount of container.volumeMounts) expect(volumes).toContain(mount.name);
      }
    }
  },
);

test.each([
  ['s3:bucket', 's3:bucket/first'],
  ['s3:bucket/', 's3:bucket/first'],
  ['vault:', 'vault:first'],
])('with the remote %s, backups go to and come from %s', (remote, path) => {
  const resources = render(`${REMOTE_JOBS},backup.upload.remote=${remote}`);
  const commandsOf = (name: string): string[] =>
    containersOf(podOf(resources, name)).map(({ command }) => command.join(' '));
  expect(commandsOf('CronJob/quorate-backup')).toEqual([
    'kvctl backup /backups/first --full-every=7 --keep=4',
    `rclone copy --verbose --exclude=*.part /backups/first ${path}`,
  ]);
  expect(containersOf(podOf(resources, 'Job/quorate-restore'))).toMatchObject([
    { args: [path, '/backups/first'] },
    { command: ['kvctl', 'restore', '/backups/first'] },
  ]);
});

test.each([
  [undefined, { runAsUser: 1000, runAsGroup: 1000, fsGroup: 1000 }],
  [{}, {}],
  [null, {}],
  [{ runAsUser: null, runAsGroup: null, fsGroup: null }, {}],
  [
    { runAsUser: 1_000_680_000, runAsGroup: 0 },
    { runAsUser: 1_000_680_000, runAsGroup: 0, fsGroup: 1000 },
  ],
])('with the podSecurityContext %j, every pod has the ids %j', (podSecurityContext, ids) => {
  const file = join(tempFolder(), 'values.json');
  writeFileSync(file, JSON.stringify({ podSecurityContext }));
  const resources = render(`${REMOTE_JOBS},${GATEWAY}`, '--values', file);
  expect(
    Object.keys(resources)
      .filter((name) => /(Set|Job|Deployment|Pod)\//.test(name))
      .sort(),
  ).toEqual(WORKLOADS.toSorted());
  for (const name of WORKLOADS) {
    expect(podOf(resources, name).securityContext).toEqual({
      ...ids,
      runAsNonRoot: true,
      fsGroupChangePolicy: 'OnRootMismatch',
      seccompProfile: { type: 'RuntimeDefault' },
    });
  }
});

test('the Service tells a mesh that the gRPC port is encrypted', () => {
  expect(render()['Service/quorate']).toMatchObject({
    ports: [
      { port: 7101, appProtocol: 'tls' },
      { port: 9101, appProtocol: 'http' },
    ],
  });
});

test('neither Helm nor Argo CD may delete the backup volume', () => {
  const [claim] = parseAllDocuments(template(JOBS, '--show-only', 'templates/backup.yaml'));
  expect(claim?.toJS().metadata.annotations).toEqual({
    'helm.sh/resource-policy': 'keep',
    'argocd.argoproj.io/sync-options': 'Prune=false,Delete=false',
  });
});

test('cert-manager issues PKCS#8 keys, and node certificates for the name of the Service', () => {
  const resources = render('certManager.enabled=true,certManager.clients.shop=writer');
  for (const name of ['ca', '0', '1', '2', 'shop'])
    expect(resources[`Certificate/quorate-${name}`]).toHaveProperty('privateKey.encoding', 'PKCS8');
  for (const name of ['0', '1', '2'])
    expect(resources[`Certificate/quorate-${name}`]?.dnsNames).toContain('quorate.db.svc');
});

test('zones are required by default, and can be racks', () => {
  const pod = podOf(render('zones.label=rack,zones.names={r1,r2,r3}'), 'StatefulSet/quorate');
  expect(pod).toMatchObject({
    topologySpreadConstraints: [
      { topologyKey: 'rack', minDomains: 3, whenUnsatisfiable: 'DoNotSchedule' },
    ],
  });
  expect(pod).toHaveProperty(
    'affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms',
    [{ matchExpressions: [{ key: 'rack', operator: 'In', values: ['r1', 'r2', 'r3'] }] }],
  );
});

test('the PrometheusRule contains the shipped alert rules', () => {
  expect(render(MONITORING)['PrometheusRule/quorate']).toEqual(
    parse(read('cluster/deploy/alerts.yml')),
  );
});

test('an empty list of clients does not open the gRPC port to other namespaces', () => {
  expect(render('networkPolicy.enabled=true')['NetworkPolicy/quorate']).toMatchObject({
    ingress: [{ from: [{ podSelector: {} }] }, { ports: [{ port: 9101 }] }],
  });
});

test('gateways change no other resource, and share no label with the nodes', () => {
  const values = `${MONITORING},networkPolicy.enabled=true`;
  const without = render(values);
  const resources = render(`${values},${GATEWAY}`);
  expect(resources).toMatchObject(without);
  const added = Object.keys(resources).filter((name) => !(name in without));
  expect(added.toSorted()).toEqual(
    ['Deployment', 'NetworkPolicy', 'PodDisruptionBudget', 'Service', 'ServiceMonitor'].map(
      (kind) => `${kind}/quorate-gateway`,
    ),
  );
  const text = template(`${values},${GATEWAY}`, '--show-only', 'templates/gateway.yaml');
  expect(new Set(text.match(/\bapp: [\w-]+/g))).toEqual(new Set(['app: quorate-gateway']));
});

test('behind a proxy, gateways serve plain HTTP and mount no certificate', () => {
  const resources = render('gateway.enabled=true,gateway.behindTlsProxy=true');
  const { containers, volumes } = podOf(resources, 'Deployment/quorate-gateway');
  expect(containers[0].args?.filter((arg) => arg.includes('tls'))).toEqual(['--behind-tls-proxy']);
  expect(volumes).toMatchObject([{ secret: { secretName: 'gateway-clients' } }]);
  expect(resources['Service/quorate-gateway']).toMatchObject({
    ports: [{ port: 7100, appProtocol: 'http' }, { port: 9101 }],
  });
});

test("a gateway's grace period covers its stop delay and its last requests", () => {
  const values = `${GATEWAY},gateway.stopDelaySeconds=60,gateway.timeoutSeconds=20`;
  expect(podOf(render(values), 'Deployment/quorate-gateway')).toMatchObject({
    // The stop delay, twice the timeout, and a margin of 10 s.
    terminationGracePeriodSeconds: 110,
    containers: [{ args: expect.arrayContaining(['--stop-delay=60s', '--timeout=20s']) }],
  });
});

test('clients of the gateways may reach only their HTTP port', () => {
  const peer = { ipBlock: { cidr: '10.1.0.0/16' } };
  const resources = render(
    `${GATEWAY},networkPolicy.enabled=true`,
    '--set-json',
    `networkPolicy.gatewayClients=${JSON.stringify([peer])}`,
  );
  expect(resources['NetworkPolicy/quorate-gateway']).toMatchObject({
    ingress: [
      { from: [{ podSelector: {} }] },
      { from: [peer], ports: [{ port: 7100 }] },
      { ports: [{ port: 9101 }] },
    ],
  });
  expect(JSON.stringify(resources['NetworkPolicy/quorate'])).not.toContain('ipBlock');
});

test.each([
  ['gateway.enabled=true', 'exactly one of gateway.tlsSecret'],
  [`${GATEWAY},gateway.behindTlsProxy=true`, 'exactly one of gateway.tlsSecret'],
  ['gateway.stopDelaySeconds=601', 'stopDelaySeconds'],
  ['image=', 'image'],
  ['replicas=2', 'replicas'],
  ['backup.enable=true', 'enable'],
  ['storage.size=10GB', 'size'],
  ['terminationGracePeriodSeconds=30', 'terminationGracePeriodSeconds'],
  ['backup.upload.remote=s3:bucket', 'enabled'],
  ['zones.names={a,b}', 'names'],
  ['resources.limit.memory=2Gi', 'limit'],
  ['backup.resources.limit.memory=2Gi', 'limit'],
  ['backup.schedule=daily', 'schedule'],
  ['backup.folder=..', 'folder'],
  ['backup.upload.remote=bucket', 'remote'],
  ['restore.folder=first,restore.download=true', 'needs backup.upload.remote'],
  [`${REMOTE_JOBS},restore.args={--at=yesterday}`, '--at needs a time'],
  ['podSecurityContext.runAsUser=node', 'runAsUser'],
  ['certManager.clients.shop=writer', 'need certManager.enabled'],
  ['certManager.enabled=true,certManager.clients.ca=writer', 'reserved'],
  ['certManager.enabled=true,certManager.clients.My_App=writer', 'My_App'],
])('the chart rejects %s', (values, message) => {
  expect(() => template(values)).toThrow(
    expect.objectContaining({ stderr: expect.stringContaining(message) }),
  );
});

test.each([
  'restore.folder=first,restore.download=true,backup.upload.remote=s3:bucket',
  'zones.required=false,zones.names={a,b}',
  'gateway=null',
  'backup.schedule=@daily',
  'backup.schedule=*/30 1-5 * * MON',
])('the chart accepts %s', (values) => {
  expect(render(values)).toHaveProperty(['StatefulSet/quorate']);
});

test('the value `cells` sets the initial members, whatever the number of pods', () => {
  const { env } = (render('cells=3,replicas=12')['StatefulSet/quorate'] as Spec).template.spec
    .containers[0];
  const members = env.find(({ name }) => name === 'QUORATE_MEMBERS')?.value?.split(',');
  // Three cells have nine members. The last character of a member is its zone.
  expect(members?.map((member) => member.at(-1)).join('')).toBe('abcabcabc');
  expect(() => template('cells=2')).toThrow('cells=2 needs replicas=6');
  expect(template('cells=null,keyGroups=null')).toBe(template(''));
});

test.each([
  // `zones` has the real zones of the pods 1 to 4. Pods 1 and 2 form one cell, and 3 and 4 another.
  // If the cells' partitions do not add up to 256, the script checks all four pods together.
  { zones: 'east west west east', partitions: 128, status: 0 },
  { zones: 'east west west west', partitions: 128, status: 1 },
  { zones: 'east west west east', partitions: 200, status: 1 },
])(
  'check-zones.sh exits with $status for two cells of $partitions partitions in $zones',
  ({ zones, partitions, status }) => {
    // A fake kubectl. A placement row has: pod, Quorate zone, two partition counts, and cell.
    const script = `
    kubectl() {
      case "$*" in
        *placement*) printf '%s %s ${partitions} 0 cell:%s\\n' 1 a 1 2 b 1 3 a 2 4 b 2;;
        *'get pod'*) echo "$5";;
        *) echo ${zones} | cut -d ' ' -f "$3";;
      esac
    }
    . ${CHART}/check-zones.sh`;
    expect(spawnSync('sh', ['-c', script, 'sh', 'db']).status).toBe(status);
  },
);

test('a rendered chart, which Argo CD applies at each sync, never initializes a cluster', () => {
  for (const values of ['init=true', REMOTE_JOBS])
    expect(template(values)).not.toContain('cluster init');
});

test.each([
  // The seeds are the first three pods, and the three that follow the initial members, even before
  // those exist. With cert-manager, only existing pods are listed.
  ['cells=2,replicas=6', '0,1,2,6,7,8'],
  ['cells=2,replicas=12', '0,1,2,6,7,8'],
  ['certManager.enabled=true', '0,1,2'],
  ['certManager.enabled=true,replicas=9', '0,1,2,3,4,5'],
])('with %s, the seeds are the pods %s', (values, pods) => {
  const [{ env }] = podOf(render(values), 'StatefulSet/quorate').containers;
  const value = pods.replaceAll(/\d/g, 'quorate-$&.quorate.db.svc:7101');
  expect(env).toContainEqual({ name: 'QUORATE_SEEDS', value });
});

test.each([
  // `doctor` and `status` are the exit codes of a fake `kvctl doctor` and of every other command.
  // Doctor exits with 1 after a warning, which passes, but also if it fails without a report.
  { doctor: 0, report: 'healthy', status: 0, passes: true },
  { doctor: 1, report: 'warning', status: 0, passes: true },
  { doctor: 1, report: 'warning', status: 5, passes: false },
  { doctor: 1, report: '', status: 0, passes: false },
  { doctor: 5, report: 'failure', status: 0, passes: false },
])(
  'if doctor prints $report and exits with $doctor, and status exits with $status, it is $passes that helm test passes',
  ({ doctor, report, status, passes }) => {
    const [{ command }] = podOf(render(), 'Pod/quorate-test').containers;
    const kvctl = `kvctl() { [ "$*" = 'doctor --probe' ] && echo ${report} && return ${doctor}; return ${status}; }`;
    expect(spawnSync('sh', ['-c', `${kvctl}; ${command[2]}`]).status === 0).toBe(passes);
  },
);

test('an upgrade cannot start a restore', () => {
  expect(() => template(JOBS, '--is-upgrade')).toThrow('must be empty in an upgrade');
});

test.each([
  ['east', 0, 'east'],
  ['west', 1, 'west, which also contains Quorate zone b'],
  ['', 1, 'unknown'],
])('check-zones.sh with a pod in real zone "%s" exits with %i', (zone, status, report) => {
  // A fake kubectl: p0 (Quorate zone a) runs in east, p1 (b) in west, and p2 (a) in `zone`.
  const script = `
    kubectl() {
      case "$*" in
        *placement*) printf '%s %s 256 0\\n' p0 a p1 b p2 a;;
        *'get pod'*) echo "machine-$5";;
        *machine-p0*) echo east;;
        *machine-p1*) echo west;;
        *machine-p2*) echo ${zone};;
      esac
    }
    . ${CHART}/check-zones.sh`;
  expect(spawnSync('sh', ['-c', script, 'sh', 'db'], { encoding: 'utf8' })).toMatchObject({
    status,
    stdout: expect.stringContaining(`p2: Quorate zone a, real zone ${report}\n`),
  });
});

/** Issues a Certificate as cert-manager would, and writes its Secret into a projected volume. */
async function issueIntoVolume(
  ca: TestCa,
  resources: Resources,
  { secret }: SecretProjection,
  volume: string,
): Promise<void> {
  const { uris, dnsNames } = Object.values(resources).find(
    ({ secretName }) => secretName === secret.name,
  ) as Spec;
  const blocks = (await ca.identity('node', secret.name, { uris, hosts: dnsNames })).split(
    /(?=-----BEGIN)/,
  );
  for (const { key, path } of secret.items) {
    const file = join(volume, path);
    mkdirSync(dirname(file), { recursive: true });
    writeFileSync(file, blocks[['tls.key', 'tls.crt', 'ca.crt'].indexOf(key)] as string, {
      mode: 0o600,
    });
  }
}

test('nodes with the cert-manager settings form a cluster, and a fourth can join', async () => {
  const resources = render(
    'certManager.enabled=true,certManager.clients.shop=writer,backup.enabled=true,replicas=4',
  );
  expect(resources['Certificate/quorate-shop']?.uris).toEqual(['quorate://prod/writer/shop']);
  expect(resources['Certificate/quorate-backup']?.uris).toEqual(['quorate://prod/reader/backup']);

  const folder = tempFolder();
  const nodes: RunningNode[] = [];
  onTestFinished(async () => {
    await Promise.all(nodes.map((node) => node.stop()));
  });
  const { volumes, containers } = podOf(resources, 'StatefulSet/quorate');
  const ca = await TestCa.create();
  for (const source of volumes[0]?.projected?.sources ?? [])
    await issueIntoVolume(ca, resources, source, folder);

  const addresses = (await freePorts(4)).map((port) => `127.0.0.1:${port}`);
  const environmentOf = (pod: string): Record<string, string> =>
    Object.fromEntries(
      containers[0].env.map(({ name, value = pod }) => [
        name,
        value
          .replace('/etc/quorate/$(POD)', join(folder, pod))
          .replaceAll(
            /quorate-(\d)\.quorate\.db\.svc:7101/g,
            (_, ordinal) => addresses[Number(ordinal)] as string,
          ),
      ]),
    );
  for (const [ordinal, listen] of addresses.entries()) {
    const flags = { listen, data: join(folder, `data-${ordinal}`) };
    const environment = environmentOf(`quorate-${ordinal}`);
    nodes.push(
      await runNode(loadConfig({ flags, environment, file: undefined, isTerminal: false })),
    );
  }
  const inPod = (...args: string[]) => kvctlOk(args, { env: environmentOf('quorate-0') });
  await inPod('cluster', 'init');
  await inPod('cluster', 'add', `quorate-3=${addresses[3]}/a`);
  const stdout = await inPod('cluster', 'status', '-o', 'json');
  expect(JSON.parse(stdout)).toMatchObject(
    ['a', 'b', 'c', 'a'].map((zone) => ({ zone, state: 'serving' })),
  );
});

test.each([
  // Before 1.34, Kubernetes ignores minReadySeconds if pods start in parallel.
  ['1.33.5-eks-1', 6],
  ['1.34.0-gke.1', undefined],
])(
  'on Kubernetes %s, readiness needs several successful probes only if minReadySeconds is ignored',
  (version, probes) => {
    const [node] = podOf(render('', '--kube-version', version), 'StatefulSet/quorate').containers;
    expect(node.readinessProbe?.successThreshold).toBe(probes);
  },
);
