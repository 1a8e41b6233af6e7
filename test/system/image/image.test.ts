// Builds the real container image, and runs it with Podman.

import { existsSync, readdirSync, readFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { join } from 'node:path';
import { beforeAll, expect, onTestFailed, test } from 'vitest';
import { kvctlOk } from '../../support/kvctl.js';
import { PREFIX } from '../hosts/container.js';
import { createVolumes, probeUrls, readComposeNodes, readStatefulSet } from '../hosts/manifests.js';
import { Network } from '../hosts/network.js';
import { Program } from '../hosts/program.js';
import { flagsOfPod, flagsOfService } from './flags.js';
import { IMAGE, podman, PodmanContainer } from './podman.js';

/** The exit code after SIGKILL. */
const KILLED_EXIT_CODE = 137;

beforeAll(async () => {
  await new Program(['test/system/image/build.sh', IMAGE], process.env).result();
});

/** Adds the folders of the packages that npm installs for the package in `folder`. */
function collectDependencies(folder: string, found: Set<string>): Set<string> {
  const file = join(folder, 'package.json');
  const manifest = JSON.parse(readFileSync(file, 'utf8'));
  const own = Object.keys({ ...manifest.dependencies, ...manifest.optionalDependencies });
  const peers = Object.keys(manifest.peerDependencies ?? {}).filter(
    (name) => !manifest.peerDependenciesMeta?.[name]?.optional,
  );
  const parents = createRequire(file).resolve.paths('any-package') ?? [];
  for (const name of [...own, ...peers]) {
    const dependency = parents.map((parent) => join(parent, name)).find(existsSync);
    if (dependency === undefined) throw new Error(`${manifest.name} lacks ${name}`);
    if (!found.has(dependency)) collectDependencies(dependency, found.add(dependency));
  }
  return found;
}

function kvctl(container: PodmanContainer, line: string): Promise<string> {
  return container.exec('kvctl', '--timeout=1m', ...line.split(' ')).result();
}

/** Kills and recreates one container and then all three, and checks that no write is lost. */
async function expectDataOutlivesContainers(
  containers: readonly PodmanContainer[],
  untilReady: (container: PodmanContainer) => Promise<void>,
): Promise<void> {
  onTestFailed(async () => {
    for (const each of containers) console.error(`${each.host.name}:\n${await each.logs()}`);
  });
  expect(containers).toHaveLength(3);
  const [victim, survivor] = containers as [PodmanContainer, PodmanContainer];
  const start = async (...some: PodmanContainer[]): Promise<void> => {
    for (const each of some) await each.create();
    for (const each of some) await untilReady(each);
  };

  for (const each of containers) await each.create();
  await kvctl(victim, 'cluster init --wait 2m');
  for (const each of containers) await untilReady(each);
  await kvctl(victim, 'put before 1 --consistency ALL');
  expect(await victim.remove('kill')).toBe(KILLED_EXIT_CODE);
  await kvctl(survivor, 'put during 2');
  await start(victim);
  expect(await kvctl(victim, 'get before --consistency ALL')).toBe('1');
  expect(await kvctl(victim, 'get during --consistency ALL')).toBe('2');

  // The peers could have rebuilt one node. Now only the volumes have the data.
  for (const each of containers) expect(await each.remove('kill')).toBe(KILLED_EXIT_CODE);
  await start(...containers);
  expect(await kvctl(victim, 'get before --consistency ALL')).toBe('1');
  expect(await kvctl(victim, 'get during --consistency ALL')).toBe('2');
}

test('the image contains no package that npm would not install with Quorate', async () => {
  const folder = join(await podman('image', 'mount', IMAGE), PREFIX, 'lib/node_modules/quorate');
  const needed = collectDependencies(folder, new Set());
  // The paths of all installed packages, also nested and scoped ones.
  const packages = readdirSync(folder, { recursive: true, encoding: 'utf8' }).filter((path) =>
    /^(?:\/?node_modules\/(?:@[^/]+\/)?[^/@.][^/]*)+$/.test(path),
  );
  expect(packages).toContain('node_modules/classic-level');
  expect(packages.filter((path) => !needed.has(join(folder, path)))).toEqual([]);
  expect(readdirSync(folder)).not.toContain('package-lock.json');
});

test('containers with the settings of compose.yml keep their data, and stop on SIGTERM', async () => {
  await using network = await Network.create();
  const containers: PodmanContainer[] = [];
  for (const [name, service] of readComposeNodes()) {
    const host = await network.add(name);
    containers.push(new PodmanContainer(network, host, flagsOfService(service), service.command));
  }
  await expectDataOutlivesContainers(containers, (each) => each.untilHealthy());
  for (const each of containers) expect(await each.remove('stop')).toBe(0);
});

test("containers with the settings of the chart's pod keep their data, and stop on SIGTERM", async () => {
  await using network = await Network.create();
  const helm = [
    'helm',
    'template',
    'cluster/deploy/chart',
    '--namespace=db',
    `--set=image=${IMAGE}`,
  ];
  const { metadata, spec } = readStatefulSet(await new Program(helm).result());
  const pod = spec.template.spec;
  const caFolder = join(network.folder, 'prod');
  await kvctlOk(['cert', 'init', 'prod', '--in', caFolder, '--kubernetes', 'db']);
  const kubelet = await network.add('kubelet');
  const containers: PodmanContainer[] = [];
  for (let index = 0; index < spec.replicas; index++) {
    const name = `${metadata.name}-${index}`;
    const host = await network.add(`${name}.${spec.serviceName}.db.svc`);
    const flags = flagsOfPod(pod, name, createVolumes(network, pod, name, caFolder));
    containers.push(new PodmanContainer(network, host, flags));
  }
  await expectDataOutlivesContainers(containers, async ({ host }) => {
    for (const url of probeUrls(pod, host.address)) await kubelet.untilHttpOk(url, 120_000);
  });

  const [first] = containers as [PodmanContainer];
  const status = await first.exec('cat', '/proc/1/status').result();
  expect(status).toContain(`Uid:\t${pod.securityContext.runAsUser}\t`);
  // No capabilities, no way to gain any, and a seccomp filter.
  expect(status).toMatch(/^CapBnd:\t0+$/m);
  expect(status).toContain('NoNewPrivs:\t1\nSeccomp:\t2');
  await expect(first.exec('touch', '/tmp/file').result()).rejects.toThrow('Read-only file system');
  const limit = await podman('inspect', '--format={{.HostConfig.Memory}}', first.host.name);
  // By default, a node takes half of its container's memory.
  expect(await first.logs()).toContain(`"memoryBytes":${Number(limit) / 2},`);
  expect(await first.exec('cat', '/proc/1/environ').result()).toContain('--max-semi-space-size=');

  await first.exec(...pod.containers[0].lifecycle.preStop.exec.command).result();
  for (const each of containers) expect(await each.remove('stop')).toBe(0);
});
