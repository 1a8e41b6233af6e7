// These tests need no container engine. Each reads a shipped deployment file, and starts the nodes
// in Linux namespaces with the users, mounts and commands that an engine would give them.
//
// A `Client` is a program that makes requests all the time. `client.failures()` waits for 20 more
// requests, and returns all failures so far. `troublesIn` returns the findings of a run of
// `kvctl doctor`. `shipped` reads a deployment file, and `IMAGE` has the settings of the container
// image.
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

const IMAGE = readImage();
const DEPLOY_README = shipped('README.md');

/** Returns the words of the deployment README's first `kvctl COMMAND` that follows `before`. */
function commandAfter(before: string, command: string): string[] {
  const [, words = ''] = new RegExp(`${before} (kvctl ${command}.*)`).exec(DEPLOY_README) ?? [];
  return words.split(' ');
}

function succeeds(container: Container, command: readonly string[]): () => Promise<boolean> {
  return async () => (await container.start(command).ended) === 0;
}

test('the nodes of compose.yml become healthy, and serve through their mapped ports', async () => {
  await using network = await Network.create();
  const containers: Container[] = [];
  // HAProxy stands in for the port mapping of the engine.
  const portMappings = ['defaults\n timeout connect 5s\n timeout client 1m\n timeout server 1m'];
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
    portMappings.push(
      `listen ${name}\n bind ${address}:${outer}\n server it ${host.address}:${inner}\n`,
    );
  }
  expect(containers).toHaveLength(3);
  await containers[0]?.start(commandAfter('exec n1', 'cluster init')).result();
  for (const each of containers)
    await eventually('the container is healthy', succeeds(each, IMAGE.healthCheck));
  // Run the doctor command that the README shows.
  const doctor = containers[0]?.start([
    ...commandAfter('exec n1', 'doctor'),
    '-o',
    'json',
  ]) as Program;
  expect(await troublesIn(doctor)).toEqual([]);

  // A host outside the Compose network cannot resolve the names of the services.
  const outside = await network.add('outside');
  network.setResolver(outside, 'nameserver 127.0.0.1');
  await startHaproxy(network, outside, portMappings.join('\n'));
  const client = await Client.start(outside, '127.0.0.1:7101,127.0.0.1:7102,127.0.0.1:7103');
  await client.isLinkedTo('n1', 'n2', 'n3');
  expect(await client.failures()).toEqual([]);
  await client.program.stop();
  expect(await troublesIn(outside.startKvctl('doctor', '-o', 'json'))).toEqual([]);
});

/** Connects as gRPC in other languages does, which checks the name in the certificate. */
const CONNECT_AND_VERIFY_NAME = `
  const [address, file] = process.argv.slice(1), [host, port] = address.split(':');
  const pem = require('fs').readFileSync(file);
  const socket = require('tls').connect({ host, port, ca: pem, cert: pem, key: pem }, () => socket.destroy());`;

test('the pods of kubernetes.yml run on IPv6 alone, survive new addresses, and serve another namespace', async () => {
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
  // Create the certificates with the README's commands.
  await other.sh(`
    cd ${network.folder}; NS=shop; kvctl() { ${process.execPath} ${KVCTL} "$@"; }
    ${DEPLOY_README.match(/^(?:S=|kvctl cert init).*/gm)?.join('\n')}`);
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
  const untilProbesPass = async ({ host }: Container, program: Program): Promise<void> => {
    for (const url of probeUrls(template, `[${host.address}]`)) {
      await other.untilHttpOk(url).catch((cause: unknown) => {
        throw new Error(program.output, { cause });
      });
    }
  };
  const serve = [...IMAGE.entrypoint, ...IMAGE.arguments];
  const running = pods.map((pod) => pod.start(serve));
  await pods[0]?.start(commandAfter('exec quorate-0 --', 'cluster init')).result();
  for (const [index, pod] of pods.entries()) await untilProbesPass(pod, running[index] as Program);
  const doctor = pods[0]?.start([
    ...commandAfter('exec sts/quorate --', 'doctor'),
    '-o',
    'json',
  ]) as Program;
  expect(await troublesIn(doctor)).toEqual([]);
  expect(doctor.stderr + running[0]?.output).not.toContain('other users');

  const [podAddress = '', serviceAddress = ''] = [
    ...DEPLOY_README.matchAll(/`(\S+\.svc:\d+)`/g),
  ].map(([, address]) => address?.replace('$NS', 'shop'));
  await other.start([process.execPath, '-e', CONNECT_AND_VERIFY_NAME, podAddress, admin]).result();
  const client = await Client.start(other, serviceAddress, { identity: admin });
  for (const [index, pod] of pods.entries()) {
    expect(await running[index]?.stop('SIGTERM')).toBe(0);
    // A restarted pod gets a new IP address.
    await network.move(pod.host);
    await untilProbesPass(pod, pod.start(serve));
    await client.isLinkedTo('quorate-0', 'quorate-1', 'quorate-2');
  }
  expect(await client.failures()).toEqual([]);
});
