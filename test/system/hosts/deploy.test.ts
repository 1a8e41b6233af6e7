import { dirname, join } from 'node:path';
import { expect, test } from 'vitest';
import { eventually } from '../../support/eventually.js';
import { KVCTL } from '../../support/kvctl.js';
import { startHaproxy } from './balancers.js';
import { Client } from './client.js';
import { Container, readImage, shipped } from './container.js';
import { troublesIn } from './doctor.js';
import {
  createVolumes,
  folderOf,
  probeUrls,
  readComposeNodes,
  readStatefulSet,
  variablesOf,
} from './manifests.js';
import { Network } from './network.js';
import type { Program } from './program.js';

// No container engine runs here. So each test does what one would do with the shipped file.

const IMAGE = readImage();
const PAGE = shipped('README.md');

/** The words on the page that follow `before` on their line. */
function wordsAfter(before: string): string[] {
  return (PAGE.split(before)[1]?.split('\n')[0] ?? '').trim().split(' ');
}

function succeeds(container: Container, command: readonly string[]): () => Promise<boolean> {
  return async () => (await container.start(command).ended) === 0;
}

test('the nodes of compose.yml become healthy, and serve through their mapped ports', async () => {
  await using network = await Network.create();
  const containers: Container[] = [];
  const mappings = ['defaults\n timeout connect 5s\n timeout client 1m\n timeout server 1m'];
  for (const [name, service] of readComposeNodes()) {
    const host = await network.add(name);
    const folder = folderOf(network, name, IMAGE.uid, IMAGE.uid, 0o755);
    const container = await Container.create(network, host, {
      uid: IMAGE.uid,
      env: { ...IMAGE.env, ...service.environment },
      isRootReadOnly: false,
      openFiles: service.ulimits.nofile,
      mounts: [{ folder, at: service.volumes[0].split(':')[1] as string }],
    });
    container.start([...IMAGE.entrypoint, ...service.command]);
    containers.push(container);
    const [address, outer, inner] = service.ports[0].split(':');
    mappings.push(
      `listen ${name}\n bind ${address}:${outer}\n server it ${host.address}:${inner}\n`,
    );
  }
  expect(containers).toHaveLength(3);
  for (const each of containers)
    await eventually('it is healthy', succeeds(each, IMAGE.healthCheck));
  const doctor = containers[0]?.start([...wordsAfter(' exec n1 '), '-o', 'json']) as Program;
  expect(await troublesIn(doctor)).toEqual([]);

  // The names of the services mean nothing outside.
  const outside = await network.add('outside');
  network.setResolver(outside, 'nameserver 127.0.0.1');
  await startHaproxy(network, outside, mappings.join('\n'));
  const client = await Client.start(outside, '127.0.0.1:7101,127.0.0.1:7102,127.0.0.1:7103');
  await client.isLinkedTo('n1', 'n2', 'n3');
  expect(await client.failures()).toEqual([]);
  await client.program.stop();
  expect(await troublesIn(outside.startKvctl('doctor', '-o', 'json'))).toEqual([]);
});

/** Connects as gRPC in other languages does, which checks the name in the certificate. */
const CHECKS_NAME = `
  const [address, file] = process.argv.slice(1), [host, port] = address.split(':');
  const pem = require('fs').readFileSync(file);
  const socket = require('tls').connect({ host, port, ca: pem, cert: pem, key: pem }, () => socket.destroy());`;

test('the pods of kubernetes.yml run on IPv6 alone, move, and serve another namespace', async () => {
  await using network = await Network.create(6);
  const { metadata, spec } = readStatefulSet(shipped('kubernetes.yml'));
  const template = spec.template.spec;
  const [container] = template.containers;
  const domain = `${spec.serviceName}.shop.svc.cluster.local`;
  const resolverIn = (namespace: string): string[] => [
    `nameserver ${network.nameServer}`,
    `search ${namespace}.svc.cluster.local svc.cluster.local cluster.local`,
    'options ndots:5',
  ];
  const other = await network.add('other');
  network.setResolver(other, ...resolverIn('other'));
  await other.sh(`
    cd ${network.folder}; NS=shop; kvctl() { ${process.execPath} ${KVCTL} "$@"; }
    ${PAGE.match(/^(?:S=|kvctl cert init).*/gm)?.join('\n')}`);
  const admin = join(network.folder, 'prod/admin.pem');

  const pods: Container[] = [];
  for (let index = 0; index < spec.replicas; index++) {
    const name = `${metadata.name}-${index}`;
    const host = await network.add(`${name}.${domain}`);
    network.setResolver(host, ...resolverIn('shop'));
    pods.push(
      await Container.create(network, host, {
        uid: IMAGE.uid,
        groups: [template.securityContext.fsGroup],
        env: { ...IMAGE.env, ...variablesOf(template, name) },
        isRootReadOnly: container.securityContext.readOnlyRootFilesystem,
        openFiles: 65_536,
        mounts: createVolumes(network, template, name, dirname(admin)),
      }),
    );
  }
  await network.name(
    domain,
    pods.map(({ host }) => host),
  );
  const passesProbes = async ({ host }: Container, program: Program): Promise<void> => {
    for (const url of probeUrls(template, `[${host.address}]`)) {
      await other.untilHttpOk(url).catch((cause: unknown) => {
        throw new Error(program.output, { cause });
      });
    }
  };
  const serve = [...IMAGE.entrypoint, ...IMAGE.arguments];
  const running = pods.map((pod) => pod.start(serve));
  for (const [index, pod] of pods.entries()) await passesProbes(pod, running[index] as Program);
  const doctor = pods[0]?.start([...wordsAfter(' exec sts/quorate -- '), '-o', 'json']) as Program;
  expect(await troublesIn(doctor)).toEqual([]);
  expect(doctor.stderr + running[0]?.output).not.toContain('other users');

  const [ofPod = '', ofService = ''] = [...PAGE.matchAll(/`(\S+\.svc:\d+)`/g)].map(([, address]) =>
    address?.replace('$NS', 'shop'),
  );
  await other.start([process.execPath, '-e', CHECKS_NAME, ofPod, admin]).result();
  const client = await Client.start(other, ofService, { identity: admin });
  for (const [index, pod] of pods.entries()) {
    expect(await running[index]?.stop('SIGTERM')).toBe(0);
    await network.move(pod.host);
    await passesProbes(pod, pod.start(serve));
    await client.isLinkedTo('quorate-0', 'quorate-1', 'quorate-2');
  }
  expect(await client.failures()).toEqual([]);
});
