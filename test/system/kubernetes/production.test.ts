import { execFileSync } from 'node:child_process';
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, beforeAll, expect, test } from 'vitest';
import { EXIT } from '../../../cli/output/failure.js';
import { ROOT } from '../../support/paths.js';
import type { Client } from '../hosts/client.js';
import { PORT } from '../hosts/cluster.js';
import { shipped } from '../hosts/container.js';
import { Network, type Mend } from '../hosts/network.js';
import { issueCertificates } from './certificates.js';
import { ZONES } from './control-plane.js';
import { GatewayClient } from './gateway-client.js';
import { Kubernetes } from './kubernetes.js';
import { guide, Operator } from './operator.js';
import { stepsUnder, type Step } from './page.js';
import { IMAGE_NAME, MISSING_IMAGE } from './pod-container.js';
import type { Pod } from './pod.js';

const NODES = ['quorate-0', 'quorate-1', 'quorate-2'];
const ROLLOUT = 'kubectl -n $NS rollout status statefulset/quorate';
const RELEASE_0_5_0 = 'c7abb74c';
const RELEASE_0_6_0 = '84e8fa49';

let network: Network;
let kubernetes: Kubernetes;

beforeAll(async () => {
  network = await Network.create();
  kubernetes = await Kubernetes.start(network);
});
afterAll(() => network[Symbol.asyncDispose]());

/** Runs a scenario in its own namespace. Deleting that afterwards must stop all pods cleanly. */
async function inNamespace(
  name: string,
  scenario: (operator: Operator) => Promise<void>,
): Promise<void> {
  const operator = new Operator(kubernetes, name);
  try {
    await scenario(operator);
    await operator.run('kubectl delete namespace $NS --wait=false');
    await operator.until('all pods stop', () => operator.pods.every((pod) => pod.isFinished));
  } catch (error) {
    console.error(await operator.describe());
    throw error;
  }
}

async function install(operator: Operator): Promise<void> {
  await operator.follow([...guide('Install'), ...guide('Check the installation')]);
}

async function stopWithoutFailures(load: Client): Promise<void> {
  expect(await load.failures()).toEqual([]);
  await load.program.stop();
}

function kvctlAs(identity: string, args: string): string {
  return `kvctl ${args} --identity prod/${identity}.pem`;
}

function zoneOf({ object }: Pod): string | undefined {
  return ZONES[object.spec.nodeName as string];
}

/** Splits a runbook before the first command that contains `text`. */
function splitAt(steps: readonly Step[], text: string): [Step[], Step[]] {
  const index = steps.findIndex(({ command }) => command.includes(text));
  if (index < 0) throw new Error(`no command contains "${text}"`);
  return [steps.slice(0, index), steps.slice(index)];
}

function expectUpdated(operator: Operator): void {
  for (const pod of NODES.map((name) => operator.pod(name))) {
    expect(pod.object.spec.containers[0].image).toBe(operator.variables['IMAGE']);
    expect(pod.isReady).toBe(true);
  }
}

/** Serves the S3 API from a folder, and writes the `rclone.conf` for it. */
async function startObjectStore(operator: Operator): Promise<void> {
  const { host, controlPlane } = kubernetes;
  const folder = join(operator.folder, 'buckets');
  const address = `${host.address}:9000`;
  mkdirSync(join(folder, 'my-bucket'), { recursive: true });
  host.start(
    ['rclone', 'serve', 's3', folder, `--addr=${address}`, '--auth-key=test,test'],
    controlPlane.env,
  );
  await operator.until('the object store listens', () => host.listensOn(9_000));
  const settings = [
    '[s3]',
    'type = s3',
    'provider = Rclone',
    `endpoint = http://${address}`,
    'access_key_id = test',
    'secret_access_key = test',
  ];
  writeFileSync(join(operator.folder, 'rclone.conf'), settings.join('\n'));
  operator.variables['REMOTE'] = 's3:my-bucket/quorate';
}

/** Throws in a shallow clone, which lacks the release. */
function shippedIn(commit: string, name: string): string {
  const options = { cwd: ROOT, encoding: 'utf8' } as const;
  return execFileSync('git', ['show', `${commit}:cluster/deploy/${name}`], options);
}

/** Does what OpenShift does: rejects pods with fixed ids, and assigns its own. */
function assignIds(operator: Operator): void {
  kubernetes.beforeStart.set(operator.namespace, async ({ object }) => {
    const ids = { runAsUser: 1_000_680_000, runAsGroup: 0, fsGroup: 1_000_680_000 };
    const { securityContext } = object.spec;
    for (const id of Object.keys(ids)) expect(securityContext).not.toHaveProperty(id);
    Object.assign(securityContext, ids);
  });
}

function withFlags(steps: readonly Step[], flags: string): Step[] {
  return steps.map((step) => ({
    ...step,
    command: step.command.replace(/^helm install .*/, `$& ${flags}`),
  }));
}

test.concurrent(
  'after the namespace is lost, a restore brings back keys, roles and revocations, under assigned user ids',
  () =>
    inNamespace('restore', async (operator) => {
      const noIds = "--set-json 'podSecurityContext={}'";
      assignIds(operator);
      await operator.follow([
        ...withFlags(guide('Install'), noIds),
        ...guide('Check the installation'),
      ]);
      await operator.run('kvctl cert add billing --role orders --in prod');
      await operator.run(kvctlAs('admin', 'role set orders --write orders/'));
      await operator.run(kvctlAs('shop', 'put orders/1 paid'));
      await operator.run(kvctlAs('admin', 'revoke shop'));
      await startObjectStore(operator);
      await operator.follow([...guide('Upload to object storage'), ...guide('Take a backup')]);
      // QuorateBackupJobFailed finds the Jobs by their owner.
      expect(
        await operator.run('kubectl -n $NS get job first-backup -o jsonpath={..ownerReferences}'),
      ).toContain('"kind":"CronJob","name":"quorate-backup"');
      const [reinstall, restore] = splitAt(guide('Restore'), 'helm template');
      const restoreWith = (values: string): Step[] =>
        restore.map((step) => ({
          ...step,
          command: step.command.replace('--show-only', `--set ${values} --show-only`),
        }));

      // Repair one key from the backup volume.
      await operator.run(kvctlAs('billing', 'put orders/1 damaged'));
      for (const { command } of restoreWith(`'restore.args={--prefix=orders/,--replace}'`))
        await operator.run(command);
      expect(await operator.run(kvctlAs('admin', 'get orders/1'))).toContain('paid');

      // Helm deletes the Service too. Make sure that the names are gone before the hooks start.
      await operator.run('kubectl -n $NS delete service quorate');
      await operator.run('while getent hosts quorate-0.quorate.$NS.svc; do sleep 0.1; done');
      await operator.follow(guide('Uninstall'));
      await operator.run('kubectl delete namespace $NS');

      const recreate = [...guide('Install'), ...guide('Upload to object storage')].filter(
        ({ command }) => command.includes('kubectl'),
      );
      await operator.follow([...recreate, ...withFlags(reinstall, noIds)]);
      expect(await operator.exitCode(kvctlAs('shop', 'get orders/1'))).toBe(EXIT.notFound);
      await operator.follow(restoreWith('restore.download=true,backup.upload.remote=$REMOTE'));
      expect(await operator.exitCode(kvctlAs('shop', 'put orders/1 free'))).toBe(
        EXIT.refusedIdentity,
      );
      expect(await operator.run(kvctlAs('admin', 'get orders/1'))).toContain('paid');
      await operator.run(kvctlAs('billing', 'put orders/2 paid'));
    }),
);

test.concurrent('a rolling update waits for a rebuild, and no request fails', () =>
  inNamespace('rebuild', async (operator) => {
    await install(operator);
    await operator.run(kvctlAs('shop', 'put old value'));
    const load = await operator.startLoad('shop');

    // A rebuild needs both other replicas, so it lasts as long as one link is cut.
    let reconnect: Mend | undefined;
    kubernetes.beforeStart.set(operator.namespace, async ({ host }) => {
      reconnect ??= await network.cut(host, [operator.pod('quorate-0').host]);
    });
    const [replace, verify] = splitAt(guide('Replace a volume'), 'condition=Ready');
    await operator.follow(replace);
    await operator.until(
      'quorate-1 is rebuilding',
      () =>
        operator.nodes.length === 4 &&
        /waiting|refilling/.test(operator.pod('quorate-1').probeFailure),
    );

    // The controller deletes quorate-2 although quorate-1 is not ready. Only the hook keeps it up.
    const next = operator.pod('quorate-2');
    operator.variables['IMAGE'] = `${IMAGE_NAME}:2`;
    const [upgrade, finish] = splitAt(guide('Upgrade'), ROLLOUT);
    // Skip the runbook's health check, which would tell the operator to wait.
    await operator.follow(splitAt(upgrade, 'helm upgrade')[1]);
    await operator.until(
      'the hook waits or the pod stops',
      () => next.isFinished || /quorate-1 is (waiting|refilling)/.test(next.preStop?.output ?? ''),
    );
    expect(await load.failures(50)).toEqual([]);
    expect(next.preStop?.isRunning).toBe(true);

    await reconnect?.();
    await operator.follow(finish);
    expectUpdated(operator);
    await stopWithoutFailures(load);
    // The pod that restarted last may still be receiving the writes that it missed.
    await operator.until(
      'the replicas converge',
      async () => (await operator.exitCode(kvctlAs('admin', 'verify'))) === 0,
    );
    await operator.follow(verify);
    expect(await operator.run(kvctlAs('shop', 'get old'))).toContain('value');
  }),
);

test.concurrent('a rolling update waits for stale DNS records, and no request fails', () =>
  inNamespace('update', async (operator) => {
    await install(operator);
    const load = await operator.startLoad('shop');
    const expireCache = kubernetes.freezeName(`quorate-2.quorate.${operator.namespace}.svc`);
    operator.variables['IMAGE'] = `${IMAGE_NAME}:2`;
    const [upgrade, finish] = splitAt(guide('Upgrade'), ROLLOUT);
    await operator.follow(upgrade);
    await operator.until('quorate-2 is replaced', () => operator.nodes.length > 3);
    const moved = operator.pod('quorate-2');
    await operator.until(
      'quorate-2 reaches its peers',
      () => moved.isReady || moved.probeFailure.includes('cannot reach this node yet'),
    );
    expect(await load.failures(50)).toEqual([]);
    expect(moved.isReady).toBe(false);

    await expireCache();
    await operator.follow(finish);
    expectUpdated(operator);
    await stopWithoutFailures(load);
  }),
);

test.concurrent(
  'kubernetes.yml applies over that of 0.5.0, and Helm adopts the result',
  async () => {
    const manifest = shippedIn(RELEASE_0_5_0, 'kubernetes.yml');
    await inNamespace('adopt', async (operator) => {
      writeFileSync(join(operator.folder, 'kubernetes.yml'), manifest);
      const oldCommands = stepsUnder(shippedIn(RELEASE_0_5_0, 'README.md'), 'Kubernetes')
        .map(({ command }) => command.replace('cluster/deploy/', ''))
        .filter((command) => !/docker|doctor/.test(command));
      await operator.run(['kubectl create namespace $NS', ...oldCommands, ROLLOUT].join('\n'));
      await operator.run(kvctlAs('admin', 'put old value'));

      operator.variables['IMAGE'] = `${IMAGE_NAME}:2`;
      const [, apply] = splitAt(stepsUnder(shipped('README.md'), 'Kubernetes'), 'cert secrets');
      await operator.follow(apply);
      expectUpdated(operator);
      await operator.follow(guide('Adopt an existing installation'));
      expect(await operator.run(kvctlAs('backup', 'get old'))).toContain('value');
    });
  },
);

test.concurrent(
  'five commands install a cluster in three zones, which scales up and down under load',
  () =>
    inNamespace('scale', async (operator) => {
      expect(guide('Install')).toHaveLength(5);
      await install(operator);
      await operator.run(
        'kubectl -n $NS get servicemonitor/quorate prometheusrule/quorate cronjob/quorate-backup secret/quorate-shop',
      );
      await expect(
        operator.run('kubectl -n $NS run plain --image=$IMAGE --dry-run=server'),
      ).rejects.toThrow('violates PodSecurity "restricted');
      const zones = NODES.map((name) => zoneOf(operator.pod(name)));
      expect(new Set(zones).size).toBe(3);

      const load = await operator.startLoad('shop');
      const [start, add] = splitAt(guide('Scale up'), '$ZONE');
      await operator.follow([...guide('Zones'), ...start]);
      operator.variables['ZONE'] = 'abc'.charAt(zones.indexOf(zoneOf(operator.pod('quorate-3'))));
      await operator.follow(add);
      await operator.until('quorate-3 is ready', () => operator.pod('quorate-3').isReady);
      await operator.follow([...guide('Scale down'), ...guide('Renew certificates')]);
      await stopWithoutFailures(load);
      expect(operator.nodes.map(({ isFinished }) => isFinished)).toEqual([
        false,
        false,
        false,
        true,
      ]);
    }),
);

test.concurrent(
  'pods with certificates in the format of cert-manager take a backup, and take turns to stop',
  () =>
    inNamespace('issued', async (operator) => {
      const [{ command }] = guide('Use cert-manager') as [Step];
      await operator.run('kubectl create namespace $NS');
      await issueCertificates(operator, await operator.run(command.replace('install', 'template')));
      await operator.follow([
        { command },
        ...guide('Check the installation'),
        ...guide('Take a backup'),
      ]);

      // Unlike the SDK, other gRPC libraries verify the host name.
      await operator.run(`
        kubectl -n $NS get secret quorate-0 -o 'jsonpath={.data.tls\\.crt}' | base64 -d > node.crt
        openssl verify -CAfile ca.crt -verify_hostname quorate.$NS.svc node.crt`);

      const deleted = [operator.pod('quorate-0'), operator.pod('quorate-1')];
      await operator.run('kubectl -n $NS delete pod quorate-0 quorate-1 --wait=false');
      await operator.until('both stop', () => deleted.every((pod) => pod.isFinished));
      // The second may stop only after the first is back.
      expect(deleted.some(({ name }) => operator.pod(name).processes[0]?.isRunning)).toBe(true);
      expect(deleted.map(({ preStop }) => preStop?.output).join()).toContain('waiting: ');
      await operator.until('both are back', () =>
        deleted.every((pod) => operator.pod(pod.name) !== pod && operator.pod(pod.name).isReady),
      );
    }),
);

test('two cells with key groups keep their settings, and shrink and grow by a cell', () =>
  inNamespace('cells', async (operator) => {
    const [prepare] = splitAt(guide('Install'), 'helm install');
    const [, doctor] = splitAt(guide('Check the installation'), 'doctor');
    const expectTwoCells = async (): Promise<void> => {
      expect(await operator.run(kvctlAs('admin', 'cluster status'))).toMatch(
        /cell:2 +quorate-3, quorate-4, quorate-5 +3 of 3.*has key groups/s,
      );
      await operator.follow(doctor);
    };
    await operator.follow([...prepare, ...guide('Start with several cells')]);
    await expectTwoCells();
    await operator.run(
      `for n in $(seq 20); do echo '{"key":"{'$n'}","value":""}'; done | ${kvctlAs('shop', 'import -')}`,
    );
    for (const values of ['keyGroups=false', 'cells=1', 'cells=3,replicas=9']) {
      const upgrade = `helm upgrade quorate $CHART -n $NS --reuse-values --set ${values}`;
      await expect(operator.run(upgrade)).rejects.toThrow('Nothing was changed');
    }
    await operator.follow([...guide('Remove a cell'), ...doctor, ...guide('Add a cell')]);
    await expectTwoCells();
    expect(await operator.run(kvctlAs('shop', 'count'))).toMatch(/^20$/m);
  }));

test.concurrent('after an install with a wrong image, the runbook completes the rollout', () =>
  inNamespace('stuck', async (operator) => {
    operator.variables['IMAGE'] = MISSING_IMAGE;
    await operator.follow(guide('Install'));
    expect(await operator.run('helm get notes quorate -n $NS')).toContain('"Fix a stuck rollout"');
    await operator.until('all pods are scheduled', () => operator.nodes.length === 3);

    operator.variables['IMAGE'] = `${IMAGE_NAME}:1`;
    const [correct, unblock] = splitAt(guide('Fix a stuck rollout'), 'get pods');
    await operator.follow(correct);
    await operator.until('the one new pod points to the runbook', () =>
      operator.pod('quorate-2').probeFailure.includes('Fix a stuck rollout'),
    );
    expect(operator.nodes).toHaveLength(4);

    await operator.follow(unblock);
    expectUpdated(operator);
    expect(operator.nodes).toHaveLength(6);
    await operator.run(kvctlAs('shop', 'put new value'));
  }),
);

test.concurrent('an install that waits for every resource, as Flux does, needs no backup', () =>
  inNamespace('wait', async (operator) => {
    await operator.follow(withFlags(guide('Install'), '--wait --wait-for-jobs --timeout=170s'));
    expect(await operator.run('kubectl -n $NS get pvc quorate-backups')).toContain('Bound');
  }),
);

test.concurrent('an upgrade from the chart of 0.6.0 keeps the pods, volumes and backups', () =>
  inNamespace('released', async (operator) => {
    const chart = operator.variables['CHART'] as string;
    await operator.run(
      `git -c safe.directory='*' -C ${ROOT} archive ${RELEASE_0_6_0}:cluster/deploy chart | tar -x`,
    );
    operator.variables['CHART'] = 'chart';
    await install(operator);
    await operator.run(kvctlAs('shop', 'put old value'));
    const uids = (): Promise<string> =>
      operator.run(`
        kubectl -n $NS get pvc -o jsonpath={..metadata.uid}
        kubectl -n $NS get statefulset quorate -o jsonpath={.status.updateRevision}`);
    const before = await uids();

    operator.variables['CHART'] = chart;
    const upgrade = 'helm upgrade quorate $CHART -n $NS --wait --wait-for-jobs';
    for (const reuse of ['--reuse-values', '--reset-then-reuse-values']) {
      const preview = `${upgrade} ${reuse} --dry-run=server --set-json 'podSecurityContext={}'`;
      expect(await operator.run(preview)).not.toMatch(/runAsUser|runAsGroup|fsGroup:/);
    }
    await operator.run(`${upgrade} --reuse-values`);
    await operator.follow(guide('Take a backup'));
    await operator.run(`${upgrade} --reset-then-reuse-values`);
    expect(await operator.run('kubectl -n $NS get jobs')).not.toContain('bind');
    await operator.run(`${upgrade} --reuse-values --set backup.enabled=false`);
    expect(await uids()).toBe(before);
    expect(operator.nodes).toHaveLength(3);
    expect(await operator.run(kvctlAs('shop', 'get old'))).toContain('value');
  }),
);

test.concurrent('with four machines in two zones, the third pod is not scheduled', () =>
  inNamespace('zones', async (operator) => {
    const [prepare, [helm]] = splitAt(guide('Install'), 'helm install');
    await operator.follow(prepare);
    await operator.run(`${helm?.command} --set 'zones.names={east,north,nowhere}'`);
    await operator.until(
      'two pods have started',
      () => operator.nodes.filter(({ host }) => host.listensOn(PORT)).length >= 2,
    );
    const reasons = `kubectl -n $NS get pods -o jsonpath='{..conditions[*].message}'`;
    await operator.until(
      'the scheduler decides on the third',
      async () =>
        operator.nodes.length > 2 ||
        (await operator.run(reasons)).includes('topology spread constraints'),
    );
    expect(operator.nodes).toHaveLength(2);
  }),
);

test.concurrent('an application reaches the cluster through the gateway in its sidecar', () =>
  inNamespace('sidecar', async (operator) => {
    await install(operator);
    const page = readFileSync(join(ROOT, 'cli/gateway/operations.md'), 'utf8');
    await operator.follow(stepsUnder(page, 'Run it as a sidecar'));
    expect(await operator.run(kvctlAs('admin', 'get example/runs'))).toMatch(/^1$/m);
  }),
);

test.concurrent(
  'gateways lose no request in a rolling restart, and change tokens without one',
  () =>
    inNamespace('gateways', async (operator) => {
      await install(operator);
      await operator.follow(guide('Run HTTP gateways'));
      const old = operator.gateways;
      expect(new Set(old.map(({ object }) => object.spec.nodeName)).size).toBe(2);
      await operator.until('both are endpoints', async () => {
        const found = await operator.run('getent ahostsv4 quorate-gateway.$NS.svc || true');
        return old.every(({ host }) => found.includes(`${host.address} `));
      });

      const client = new GatewayClient(kubernetes.host, operator, 'shop.token');
      const load = client.startPosting('/v1/counters/visits');
      const untilServing = (pods: readonly Pod[]): Promise<void> =>
        operator.until('each gateway has answered', async () => {
          const { answered, failures } = await load.state();
          expect(failures).toEqual([]);
          return pods.every(({ host }) => (answered[host.address] ?? 0) >= 20);
        });
      await untilServing(old);
      await operator.follow(guide('Restart the gateways'));
      await operator.until('the old gateways stop', () => old.every((pod) => pod.isFinished));
      const current = operator.gateways.slice(old.length);
      await untilServing(current);
      const { answered, failures } = await load.stop();
      expect(failures).toEqual([]);
      const additions = Object.values(answered).reduce((sum, count) => sum + count);
      expect(Number(await operator.run(kvctlAs('admin', 'get visits -o raw')))).toBe(additions);

      const changeTokens = async (heading: string): Promise<void> => {
        await operator.follow(guide(heading));
        await Promise.all(current.map((pod) => pod.refreshSecrets()));
      };
      const key = '/v1/keys/visits';
      await changeTokens('Add a token');
      const successor = new GatewayClient(kubernetes.host, operator, 'new.token');
      expect(await successor.statusOf(key)).toBe(200);
      expect(await client.statusOf(key)).toBe(200);
      const [oldest] = JSON.parse(await operator.run('kvctl token list clients/shop.pem -o json'));
      operator.variables['ID'] = oldest.id;
      await changeTokens('Remove a token');
      await operator.until(
        'the token is rejected',
        async () => (await client.statusOf(key)) === 401,
      );
      expect(await successor.statusOf(key)).toBe(200);
      expect(operator.gateways).toHaveLength(4);
      expect(operator.nodes).toHaveLength(3);
    }),
);
