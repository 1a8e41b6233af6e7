// Follows the runbooks of the chart's guide on a real Kubernetes API server (see README.md).
// `guide(heading)` returns the commands under a heading, and `operator.follow` runs them. `splitAt`
// divides a runbook, so that a test can cause a fault or check something in the middle.
//
// `operator.nodes` lists every node pod that the namespace has ever had, so it grows when a pod is
// replaced. A pod that fails also fails the test, unless its `mayFail` is set. `operator.fail` runs
// a command that must fail. `load.failures(n)` waits for n more requests, and returns all failures
// so far.

import { execFileSync } from 'node:child_process';
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { afterAll, beforeAll, expect, test } from 'vitest';
import { EXIT } from '../../../cli/output/failure.js';
import { STOP_INTENT_TTL_MS } from '../../../src/node/stop-announcement.js';
import { LATEST, RELEASED } from '../../released/releases.js';
import { ROOT } from '../../support/paths.js';
import type { Client } from '../hosts/client.js';
import { shipped } from '../hosts/container.js';
import { Network } from '../hosts/network.js';
import { issueCertificates } from './certificates.js';
import { addKind } from './control-plane.js';
import { GatewayClient } from './gateway-client.js';
import { Kubelets } from './kubelets/kubelets.js';
import { Kubernetes } from './kubernetes.js';
import { IMAGE_NAME, MISSING_IMAGE, SPARE_MACHINE } from './machines.js';
import { guide, Operator } from './operator.js';
import { stepsUnder, type Step } from './page.js';
import type { Pod } from './pod.js';
import { StandIn } from './stand-in/stand-in.js';

const NODES = ['quorate-0', 'quorate-1', 'quorate-2'];
const ROLLOUT = 'kubectl -n $NS rollout status statefulset/quorate';
const KVCTL_IN_POD = 'kubectl -n $NS exec sts/quorate -- kvctl';
const CHECK_ZONES = 'sh $CHART/check-zones.sh $NS';
const HELM_TEST = 'helm test quorate -n $NS';

let network: Network;
let kubernetes: Kubernetes;

beforeAll(async () => {
  network = await Network.create();
  kubernetes = await Kubernetes.start(network, process.env['REAL_KUBELETS'] ? Kubelets : StandIn);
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
    // Make room for the other tests.
    await kubernetes.api.send('DELETE', `/api/v1/namespaces/${name}`).catch(() => {});
    throw error;
  }
}

async function install(operator: Operator, flags = ''): Promise<void> {
  await operator.follow([
    ...withFlags(guide('Install'), flags),
    ...guide('Check the installation'),
  ]);
}

async function stopWithoutFailures(load: Client): Promise<void> {
  expect(await load.failures()).toEqual([]);
  await load.program.stop();
}

/** Returns a kvctl command line with this identity. */
function kvctlAs(identity: string, args: string): string {
  return `kvctl ${args} --identity prod/${identity}.pem`;
}

/** Why the node has waited to stop, according to its log. */
function stopWaitsOf(pod: Pod): string {
  return (
    kubernetes.machines
      .logOf(pod)
      .match(/^.*"stop\.waiting".*$/gm)
      ?.join('\n') ?? ''
  );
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

/** Creates a node's claim in advance, which ties the pod to this machine's zone. */
async function placeVolume({ namespace }: Operator, pod: string, machine: string): Promise<void> {
  const annotations = { 'volume.kubernetes.io/selected-node': machine };
  await kubernetes.api.send('POST', `/api/v1/namespaces/${namespace}/persistentvolumeclaims`, {
    metadata: { name: `data-${pod}`, annotations },
    spec: { accessModes: ['ReadWriteOnce'], resources: { requests: { storage: '10Gi' } } },
  });
}

function replaceInCommands(
  steps: readonly Step[],
  text: string | RegExp,
  replacement: string,
): Step[] {
  return steps.map((step) => ({ ...step, command: step.command.replace(text, replacement) }));
}

function withFlags(steps: readonly Step[], flags: string): Step[] {
  return replaceInCommands(steps, /^helm install .*/, `$& ${flags}`);
}

/**
 * Follows the runbook for any pod. It skips `verify`, which would report the writes of a running
 * load as differences.
 */
async function replaceVolume(operator: Operator, pod: string): Promise<void> {
  for (const { command } of replaceInCommands(guide('Replace a volume'), 'quorate-1', pod))
    if (!command.endsWith('verify')) await operator.run(command);
}

/** `sts/quorate` may select any ready pod. The hardest case is the one that is being removed. */
function removingFrom(pod: string, steps: readonly Step[]): Step[] {
  return replaceInCommands(steps, /sts\/quorate(?= -- kvctl cluster remove)/, pod);
}

test.concurrent(
  'after the namespace is lost, a restore brings back keys, roles and revocations, under assigned user ids',
  () =>
    inNamespace('assigned-ids', async (operator) => {
      const noIds = "--set-json 'podSecurityContext={}'";
      await install(operator, noIds);
      // The user id that assigned-ids.yml gives to the pods, as OpenShift would.
      expect(operator.pod('quorate-0').object.spec.securityContext.runAsUser).toBe(1_000_680_000);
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
      const restoreWith = (flag: string): Step[] =>
        replaceInCommands(restore, '--show-only', `${flag} --show-only`);

      // Repair one key from the backup volume.
      await operator.run(kvctlAs('billing', 'put orders/1 damaged'));
      for (const { command } of restoreWith(
        `--set-json 'restore.args=["--prefix=orders/","--replace"]'`,
      ))
        await operator.run(command);
      expect(await operator.run(kvctlAs('admin', 'get orders/1'))).toContain('paid');

      // Helm deletes the Service too. Make sure that the names are gone before the hooks start.
      await operator.run('kubectl -n $NS delete service quorate');
      await operator.run('while getent hosts quorate-0.quorate.$NS.svc; do sleep 0.1; done');
      // A healthy cluster needs no signal.
      await operator.follow(guide('Uninstall').filter(({ command }) => !command.includes('kill')));
      await operator.run('kubectl delete namespace $NS');

      const recreate = [...guide('Install'), ...guide('Upload to object storage')].filter(
        ({ command }) => command.includes('kubectl'),
      );
      await operator.follow([...recreate, ...withFlags(reinstall, noIds)]);
      expect(await operator.exitCode(kvctlAs('shop', 'get orders/1'))).toBe(EXIT.notFound);
      await operator.follow(
        restoreWith('--set restore.download=true,backup.upload.remote=$REMOTE'),
      );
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
    const reconnect = await kubernetes.machines.cutFromNextPod(operator.pod('quorate-0'));
    const [replace, verify] = splitAt(guide('Replace a volume'), 'condition=Ready');
    await operator.follow(replace);
    await operator.untilUnready('quorate-1', /waiting|refilling/);

    // The controller deletes quorate-2 although quorate-1 is not ready. Only its preStop hook
    // keeps it up.
    const nextToStop = operator.pod('quorate-2');
    operator.variables['IMAGE'] = `${IMAGE_NAME}:2`;
    const [upgrade, finish] = splitAt(guide('Upgrade'), ROLLOUT);
    // Skip the runbook's health check, which would tell the operator to wait.
    await operator.follow(splitAt(upgrade, 'helm upgrade')[1]);
    await operator.until(
      'the hook waits or the pod stops',
      () =>
        nextToStop.isFinished || /quorate-1 is (waiting|refilling)/.test(stopWaitsOf(nextToStop)),
    );
    expect(await load.failures(50)).toEqual([]);
    expect(nextToStop.isFinished).toBe(false);

    await reconnect();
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
    // As a DNS cache would, keep the name of quorate-2 at the address of its old pod.
    const expireCache = await kubernetes.machines.freezeName(operator.pod('quorate-2'));
    operator.variables['IMAGE'] = `${IMAGE_NAME}:2`;
    const [upgrade, finish] = splitAt(guide('Upgrade'), ROLLOUT);
    await operator.follow(upgrade);
    await operator.until('quorate-2 is replaced', () => operator.nodes.length > 3);
    const moved = operator.pod('quorate-2');
    await operator.untilUnready('quorate-2', /cannot reach this node yet/);
    expect(await load.failures(50)).toEqual([]);
    expect(moved.isReady).toBe(false);

    await expireCache();
    await operator.follow(finish);
    expectUpdated(operator);
    await stopWithoutFailures(load);
  }),
);

test.concurrent(
  'kubernetes.yml applies over that of the latest release, and Helm adopts the result',
  async () => {
    const manifest = shippedIn(RELEASED[LATEST], 'kubernetes.yml');
    await inNamespace('adopt', async (operator) => {
      writeFileSync(join(operator.folder, 'kubernetes.yml'), manifest);
      const oldCommands = stepsUnder(shippedIn(RELEASED[LATEST], 'README.md'), 'Kubernetes')
        .map(({ command }) => command.replace('cluster/deploy/', ''))
        .filter((command) => !/docker|doctor|rollout/.test(command));
      await operator.run(['kubectl create namespace $NS', ...oldCommands].join('\n'));
      // Every image runs the current code, which does not initialize itself.
      await operator.follow([...guide('Initialize a cluster'), { command: ROLLOUT }]);
      await operator.run(kvctlAs('admin', 'put old value'));

      operator.variables['IMAGE'] = `${IMAGE_NAME}:2`;
      const [, apply] = splitAt(stepsUnder(shipped('README.md'), 'Kubernetes'), 'cert secrets');
      await operator.follow(apply.filter(({ command }) => !command.includes('cluster init')));
      expectUpdated(operator);
      await operator.follow(guide('Adopt an existing installation'));
      expect(await operator.run(kvctlAs('backup', 'get old'))).toContain('value');
    });
  },
);

test.concurrent(
  'five commands install a cluster with key groups in three zones, which scales up and down under load',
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
      const zones = NODES.map((name) => operator.pod(name).zone);
      expect(new Set(zones).size).toBe(3);
      expect(await operator.run(kvctlAs('admin', 'cluster status'))).toContain('has key groups');

      const load = await operator.startLoad('shop');
      const [start, add] = splitAt(guide('Scale up'), '$ZONE');
      await operator.follow([...guide('Zones'), ...start]);
      // The new pod gets the Quorate zone of the member that runs in the same real zone.
      operator.variables['ZONE'] = 'abc'.charAt(zones.indexOf(operator.pod('quorate-3').zone));
      await operator.follow(add);
      await operator.until('quorate-3 is ready', () => operator.pod('quorate-3').isReady);
      const [remove, revoke] = splitAt(guide('Scale down'), 'revoke');
      await operator.follow(removingFrom('quorate-3', remove));
      for (const { command } of revoke)
        expect(await operator.run(command)).not.toContain('warning');
      await operator.follow(guide('Renew certificates'));
      await operator.untilMounted('quorate-0', '/etc/quorate', 'prod/quorate-0.pem');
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
      expect(
        deleted.some(({ name }) => operator.pod(name).hasStarted && !operator.pod(name).isFinished),
      ).toBe(true);
      expect(deleted.map(stopWaitsOf).join('')).not.toBe('');
      await operator.until('both are back', () =>
        deleted.every((pod) => operator.pod(pod.name) !== pod && operator.pod(pod.name).isReady),
      );
    }),
);

test.concurrent('with quorate-0 down, a waiting stop says why, and a restore need not wait', () =>
  inNamespace('down', async (operator) => {
    await install(operator, '--set networkPolicy.enabled=true');
    expect(await operator.run('kubectl -n $NS get pods')).not.toContain('quorate-test');
    expect(await operator.run(kvctlAs('shop', 'count'))).toMatch(/^0$/m);
    await operator.run(kvctlAs('shop', 'put old value'));
    await operator.follow(guide('Take a backup'));
    // Keep quorate-0 down: only its pod is recreated, with an image that does not exist.
    await operator.run(`
            kubectl -n $NS patch sts/quorate -p '{"spec":{"updateStrategy":{"type":"OnDelete","rollingUpdate":null}}}'
      kubectl -n $NS set image sts/quorate quorate=${MISSING_IMAGE}
      kubectl -n $NS wait sts/quorate --for=jsonpath={.status.observedGeneration}=3
      kubectl -n $NS delete pod quorate-0`);
    // Until quorate-0's intent to stop expires, the others take its absence for the start of a
    // shutdown.
    const stopIntentExpired = sleep(STOP_INTENT_TTL_MS);
    await operator.until('quorate-0 is scheduled again', () => operator.nodes.length === 4);
    await operator.follow(guide('Zones'));
    await operator.fail(HELM_TEST);
    expect(await operator.run('kubectl -n $NS logs quorate-test')).toMatch(
      /quorate-0 is not responding/,
    );

    const [first, second] = [operator.pod('quorate-1'), operator.pod('quorate-2')];
    await operator.run('kubectl -n $NS delete pod quorate-1 --wait=false');
    await operator.until('quorate-1 waits', () => stopWaitsOf(first).includes('quorate-0'));
    for (const command of ['cluster status', 'doctor'])
      expect(await operator.fail(`${KVCTL_IN_POD} ${command}`)).toMatch(
        /quorate-1 is waiting to stop: [^.]*quorate-0/,
      );

    await stopIntentExpired;
    const [uninstall, shutDown] = splitAt(guide('Uninstall'), 'kill');
    await operator.follow(uninstall);
    await operator.until('quorate-2 waits too', () => stopWaitsOf(second) !== '');
    // The shutdown kills the preStop hooks of both pods.
    first.mayFail = second.mayFail = true;
    await operator.follow(shutDown);
    for (const pod of [first, second])
      expect(kubernetes.machines.logOf(pod)).toContain('"node.stopped"');
    for (const { command } of guide('Restore')) await operator.run(command);
    expect(await operator.run(kvctlAs('shop', 'get old'))).toContain('value');
    await operator.run(HELM_TEST);
    expect(await operator.run('kubectl -n $NS get pods')).not.toContain('quorate-test');
  }),
);

test.concurrent('after an install with a wrong image, the runbook completes the rollout', () =>
  inNamespace('stuck', async (operator) => {
    operator.variables['IMAGE'] = MISSING_IMAGE;
    await operator.follow(guide('Install'));
    expect(await operator.run('helm get notes quorate -n $NS')).toContain('"Fix a stuck rollout"');
    await operator.until('all pods are scheduled', () => operator.nodes.length === 3);

    operator.variables['IMAGE'] = `${IMAGE_NAME}:1`;
    const [correct, unblock] = splitAt(guide('Fix a stuck rollout'), 'get pods');
    await operator.follow(correct);
    await operator.untilUnready('quorate-2', /kvctl cluster init/);
    expect(operator.nodes).toHaveLength(4);

    const [deleteOld, finish] = splitAt(unblock, ROLLOUT);
    await operator.follow(deleteOld);
    await operator.until('all pods are replaced', () => operator.nodes.length === 6);
    await operator.follow([...guide('Initialize a cluster'), ...finish]);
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

test.concurrent('after all volumes are lost, no upgrade or reinstall creates a cluster', () =>
  inNamespace('lost', async (operator) => {
    await operator.follow(withFlags(guide('Install'), '--wait --timeout=170s'));
    await operator.run(
      'kubectl -n $NS wait --for=condition=complete job/quorate-init --timeout=2m',
    );
    await operator.run(kvctlAs('shop', 'put old value'));
    for (const pod of operator.nodes) pod.mayFail = true;
    await operator.run(`
      kubectl -n $NS delete pvc -l app=quorate --wait=false
      kubectl -n $NS delete pod -l app=quorate --grace-period=1`);
    const expectNoCluster = async (): Promise<void> => {
      expect(await operator.run('kubectl -n $NS get jobs')).not.toContain('quorate-init');
      for (const name of NODES) await operator.untilUnready(name, /volumes are mounted/);
      expect(await operator.exitCode(kvctlAs('shop', 'get old'))).toBe(EXIT.unavailable);
    };

    await operator.until('all pods are replaced', () => operator.nodes.length === 6);
    await operator.run('helm upgrade quorate $CHART -n $NS --reuse-values');
    await expectNoCluster();
    for (const pod of operator.nodes) pod.mayFail = true;
    await operator.follow(splitAt(guide('Uninstall'), 'delete pvc')[0]);
    await operator.until('all pods stop', () => operator.nodes.every((pod) => pod.isFinished));
    await operator.follow(splitAt(guide('Install'), 'helm install')[1]);
    await operator.until('the pods are back', () => operator.nodes.length === 9);
    await expectNoCluster();

    await operator.follow([...guide('Initialize a cluster'), { command: ROLLOUT }]);
    expect(await operator.exitCode(kvctlAs('shop', 'get old'))).toBe(EXIT.notFound);
  }),
);

test.concurrent(
  'an upgrade from the chart of the latest release keeps the pods, volumes and backups',
  () =>
    inNamespace('released', async (operator) => {
      const chart = operator.variables['CHART'] as string;
      await operator.run(
        `git -c safe.directory='*' -C ${ROOT} archive ${RELEASED[LATEST]}:cluster/deploy chart | tar -x`,
      );
      operator.variables['CHART'] = 'chart';
      // Every image runs the current code, which that chart does not initialize.
      await operator.follow([
        ...guide('Install'),
        ...guide('Initialize a cluster'),
        { command: ROLLOUT },
      ]);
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
      await operator.follow([...guide('Check the installation'), ...guide('Take a backup')]);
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
      () => operator.nodes.filter(({ hasStarted }) => hasStarted).length >= 2,
    );
    const reasons = `kubectl -n $NS get pods -o jsonpath='{..conditions[*].message}'`;
    await operator.until(
      'the scheduler decides on the third',
      async () =>
        operator.nodes.length > 2 ||
        (await operator.run(reasons)).includes('topology spread constraints'),
    );
    expect(operator.nodes).toHaveLength(2);
    // The Job that initializes the cluster is stopped while it waits for the third node.
    for (const pod of operator.pods) pod.mayFail ||= pod.name.startsWith('quorate-init');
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
  'gateways lose no request in a rolling restart, and accept changed tokens without a restart',
  () =>
    inNamespace('gateways', async (operator) => {
      await install(operator);
      await operator.follow(guide('Run HTTP gateways'));
      const old = operator.gateways;
      expect(new Set(old.map(({ machine }) => machine)).size).toBe(2);

      const key = '/v1/keys/visits';
      const client = new GatewayClient(kubernetes.machines.clientHost, operator, 'shop.token');
      await operator.until(
        'the Service has an endpoint',
        async () => (await client.statusOf(key).catch(() => 0)) === 404,
      );
      const load = client.startPosting('/v1/counters/visits');
      const untilServing = async (pods: readonly Pod[]): Promise<void> => {
        for (const pod of pods)
          await operator.until(`${pod.name} has answered`, async () => {
            expect((await load.state()).failures).toEqual([]);
            const metrics = await kubernetes.fetchFrom(pod, '/metrics');
            return Number(/requests_total\{.*counters.*"200".* (\d+)/.exec(metrics)?.[1]) >= 20;
          });
      };
      await untilServing(old);
      await operator.follow(guide('Restart the gateways'));
      await operator.until('the old gateways stop', () => old.every((pod) => pod.isFinished));
      const current = operator.gateways.slice(old.length);
      await untilServing(current);
      const { answered, failures } = await load.stop();
      expect(failures).toEqual([]);
      expect(Number(await operator.run(kvctlAs('admin', 'get visits -o raw')))).toBe(answered);

      const changeTokens = async (heading: string): Promise<void> => {
        await operator.follow(guide(heading));
        for (const { name } of current)
          await operator.untilMounted(name, '/etc/quorate/clients', 'clients/shop.tokens');
      };
      await changeTokens('Add a token');
      const successor = new GatewayClient(kubernetes.machines.clientHost, operator, 'new.token');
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

// The remaining tests cordon or stop machines, so each runs alone.

test('where Flux runs, only an explicit `init` creates a cluster', () =>
  inNamespace('flux', async (operator) => {
    const preview = 'helm install quorate $CHART -n $NS --dry-run=server --set image=$IMAGE';
    await operator.run('kubectl create namespace $NS');
    expect(await operator.run(preview)).toContain('kind: Job');

    const definition = 'crd/helmreleases.helm.toolkit.fluxcd.io';
    await addKind(kubernetes.api, 'helm.toolkit.fluxcd.io', 'HelmRelease', 'v2');
    try {
      await operator.run(`kubectl wait --for=condition=established ${definition}`);
      expect(await operator.fail(preview)).toContain('init must be set');
      expect(await operator.run(`${preview} --set init=false`)).not.toContain('kind: Job');
      expect(await operator.run(`${preview} --set init=true`)).toContain('kind: Job');
    } finally {
      await operator.run(`kubectl delete ${definition}`);
    }
  }));

test('two cells with key groups keep their settings, and shrink and grow by a cell under load', () =>
  inNamespace('cells', async (operator) => {
    const [prepare] = splitAt(guide('Install'), 'helm install');
    const [, doctor] = splitAt(guide('Check the installation'), 'doctor');
    const expectTwoCells = async (): Promise<void> => {
      expect(await operator.run(kvctlAs('admin', 'cluster status'))).toMatch(
        /cell:2 +quorate-3, quorate-4, quorate-5 +3 of 3.*has key groups/s,
      );
      await operator.follow(doctor);
    };
    await operator.follow(prepare);
    // The chart only prefers three zones for the second cell.
    for (const [pod, machine] of Object.entries({ 3: 'm1', 4: 'm3', 5: 'm4' }))
      await placeVolume(operator, `quorate-${pod}`, machine);
    // Because of these claims, Helm leaves the initialization to the operator.
    const [start, check] = splitAt(guide('Start with several cells'), ROLLOUT);
    await operator.follow([...start, ...guide('Initialize a cluster'), ...check]);
    await expectTwoCells();
    await operator.run(
      `for n in $(seq 20); do echo '{"key":"{'$n'}","value":""}'; done | ${kvctlAs('shop', 'import -')}`,
    );
    for (const values of ['keyGroups=false', 'cells=1', 'cells=3,replicas=9']) {
      const upgrade = `helm upgrade quorate $CHART -n $NS --reuse-values --set ${values}`;
      await expect(operator.run(upgrade)).rejects.toThrow('Nothing was changed');
    }
    const load = await operator.startLoad('shop');
    await operator.follow([...removingFrom('quorate-5', guide('Remove a cell')), ...doctor]);

    // Two of the three free machines are in the east.
    await operator.run(`kubectl cordon m4 m6; kubectl uncordon ${SPARE_MACHINE}`);
    const podsBefore = operator.nodes.length;
    await operator.run(`for n in 3 4 5; do ${KVCTL_IN_POD} readmit quorate-$n; done`);
    await operator.follow(splitAt(guide('Add a cell'), CHECK_ZONES)[0]);
    expect(operator.nodes).toHaveLength(podsBefore + 3);
    await expectTwoCells();
    expect(await operator.fail(CHECK_ZONES)).toMatch(/east, which also contains .* of cell:2/);

    const misplaced = operator.nodes.findLast(({ machine }) => machine === SPARE_MACHINE) as Pod;
    await operator.run(`kubectl uncordon m4 m6; kubectl cordon ${SPARE_MACHINE}`);
    await replaceVolume(operator, misplaced.name);
    await stopWithoutFailures(load);
    expect(await operator.run(kvctlAs('shop', "count --prefix '{'"))).toMatch(/^20$/m);

    // If the first cell loses all its volumes, it must not start an empty cluster.
    for (const name of NODES) operator.pod(name).mayFail = true;
    await operator.run(`
      kubectl -n $NS delete pvc data-quorate-{0,1,2} --wait=false
      kubectl -n $NS delete pod quorate-{0,1,2} --grace-period=1`);
    for (const name of NODES) await operator.untilUnready(name, /trust.folder/i);
    const placement = 'kubectl -n $NS exec quorate-0 -- kvctl cluster placement';
    expect(await operator.run(placement)).toContain('quorate-5');
    for (const pod of operator.nodes) pod.mayFail = true;
    await operator.follow(guide('Uninstall'));
  }));

test('no request fails while machines are drained, or when the machine of quorate-0 dies', () =>
  inNamespace('machines', async (operator) => {
    await install(operator);
    await operator.run(kvctlAs('shop', 'put old value'));
    const load = await operator.startLoad('shop');
    const [drain, uncordon] = splitAt(guide('Drain a machine'), 'uncordon');

    // Of two drains at once, the disruption budget delays one.
    const drained = [operator.pod('quorate-0'), operator.pod('quorate-1')];
    const onBoth = ([step]: Step[]): Promise<string[]> =>
      Promise.all(
        drained.map(({ machine }) => operator.run(`MACHINE=${machine}; ${step?.command}`)),
      );
    expect((await onBoth(drain)).join()).toContain("would violate the pod's disruption budget");
    await operator.until('both are ready on other machines', () =>
      drained.every(
        ({ name, machine }) => operator.pod(name).machine !== machine && operator.pod(name).isReady,
      ),
    );
    await onBoth(uncordon);
    await operator.run(`${KVCTL_IN_POD} cluster ok-to-stop quorate-0 --wait 2m`);

    const dead = operator.pod('quorate-0');
    dead.mayFail = true;
    await kubernetes.machines.powerOff(dead.machine);
    await operator.until('Kubernetes notices', () => !dead.isReady);
    await operator.follow(guide('Zones'));
    expect(await operator.fail(`${KVCTL_IN_POD} cluster status`)).toMatch(/quorate-1 .* serving/);
    await Promise.all([
      replaceVolume(operator, 'quorate-0'),
      operator.run(`
        kubectl -n $NS wait --for=jsonpath={.metadata.deletionTimestamp} pod/quorate-0
        kubectl delete node ${dead.machine}`),
    ]);
    await stopWithoutFailures(load);
    expect(await operator.run(kvctlAs('shop', 'get old --consistency ALL'))).toContain('value');
  }));
