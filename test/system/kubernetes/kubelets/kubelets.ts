import { writeFileSync } from 'node:fs';
import { networkInterfaces } from 'node:os';
import { join } from 'node:path';
import { expect } from 'vitest';
import { eventually } from '../../../support/eventually.js';
import { ROOT } from '../../../support/paths.js';
import type { Host } from '../../hosts/host.js';
import type { EndFault } from '../../hosts/network.js';
import type { Program } from '../../hosts/program.js';
import type { Kubernetes } from '../kubernetes.js';
import { SPARE_MACHINE, ZONE_LABEL, ZONES, type Machines } from '../machines.js';
import type { ContainerStatus } from '../objects.js';
import type { Pod } from '../pod.js';

const HERE = join(ROOT, 'test/system/kubernetes/kubelets');

interface Machine {
  readonly host: Host;
  readonly program: Program;
  isOff: boolean;
}

/** Machines with a real kubelet, containerd and kube-proxy each, and CoreDNS. They need run.sh. */
export class Kubelets implements Machines {
  static readonly sendsHeartbeats = true;
  readonly keepsOutputOrder = false;
  readonly env = {};
  readonly #machines = new Map<string, Machine>();
  /** The lines of each container, by its name. */
  readonly #logs = new Map<Pod, Map<string, string[]>>();
  readonly #frozenNamesFile: string;

  constructor(private readonly kubernetes: Kubernetes) {
    this.#frozenNamesFile = join(kubernetes.network.folder, 'frozen-names');
  }

  get clientHost(): Host {
    return this.#machine(SPARE_MACHINE).host;
  }

  async start(): Promise<void> {
    const { kubernetes } = this;
    const { network, host, controlPlane } = kubernetes;
    expect(Object.keys(networkInterfaces()), 'the links of the sandbox').toEqual(['lo']);
    expect(await network.router.sh('ip route show default'), 'a route out').toBe('');

    writeFileSync(this.#frozenNamesFile, '');
    const env = { ...controlPlane.env, FROZEN_NAMES: this.#frozenNamesFile };
    kubernetes.supervise(host.start(['coredns', '-conf', `${HERE}/Corefile`], env).result());
    kubernetes.setResolver(host, host.address);

    await this.#run('unpack', await network.add('images')).result();
    for (const name of Object.keys(ZONES)) await this.#boot(name);
    await eventually('all machines are ready', async () => {
      kubernetes.throwIfFailed();
      const { items } = await kubernetes.api.get<{ items: { spec: object }[] }>('/api/v1/nodes');
      return items.filter(({ spec }) => !('taints' in spec)).length === this.#machines.size;
    });
  }

  async update(pod: Pod): Promise<void> {
    const { initContainerStatuses = [], containerStatuses = [] } = pod.object.status;
    const failedHooks = this.#machine(pod.machine).program.stdout.split('\n');
    pod.failure ??= failedHooks.find((line) => line.includes(pod.object.metadata.uid));
    for (const status of [...initContainerStatuses, ...containerStatuses]) {
      if (hasFailed(status)) pod.failure ??= JSON.stringify(status);
      if (status.state.waiting === undefined) void this.#followLog(pod, status.name);
    }
  }

  logOf(pod: Pod): string {
    return [...(this.#logs.get(pod)?.values() ?? [])].flat().join('\n');
  }

  async freezeName({ address, name, namespace }: Pod): Promise<EndFault> {
    const record = `${address} ${name}.quorate.${namespace}.svc.cluster.local\n`;
    writeFileSync(this.#frozenNamesFile, record);
    return async () => writeFileSync(this.#frozenNamesFile, '');
  }

  async cutFromNextPod(pod: Pod): Promise<EndFault> {
    const { host } = this.#machine(pod.machine);
    const peers = [...this.kubernetes.pods.values()].filter(
      ({ namespace, address }) => namespace === pod.namespace && address,
    );
    const known = [this.kubernetes.host, ...peers].map(({ address }) => address).join();
    await host.start(['nft', '--file', '-']).result(`
      table ip cut {
        chain forward {
          type filter hook forward priority 0
          ip saddr ${pod.address} ip daddr != { ${known} } drop
          ip daddr ${pod.address} ip saddr != { ${known} } drop
        }
      }\n`);
    return async () => void (await host.sh('nft delete table ip cut'));
  }

  async powerOff(name: string): Promise<void> {
    const machine = this.#machine(name);
    machine.isOff = true;
    await this.kubernetes.network.cut(machine.host);
    await machine.program.stop();
  }

  #machine(name: string): Machine {
    return this.#machines.get(name) as Machine;
  }

  async #boot(name: string): Promise<void> {
    const { kubernetes } = this;
    const host = await kubernetes.network.add(name);
    kubernetes.setResolver(host, kubernetes.host.address);
    const program = this.#run('serve', host);
    const machine = { host, program, isOff: false };
    this.#machines.set(name, machine);
    kubernetes.supervise(program.ended.then(() => (machine.isOff ? '' : program.result())));
  }

  #run(task: 'unpack' | 'serve', host: Host): Program {
    const { IMAGE_SANDBOX, KUBELET_IMAGES } = process.env;
    return host.start([`${HERE}/machine.sh`, task], {
      ...this.kubernetes.controlPlane.env,
      IMAGE_SANDBOX,
      KUBELET_IMAGES,
      FOLDER: this.kubernetes.network.folder,
      NAME: host.name,
      ADDRESS: host.address,
      LABELS: `${ZONE_LABEL}=${ZONES[host.name]}`,
      NAME_SERVER: this.kubernetes.host.address,
    });
  }

  async #followLog(pod: Pod, container: string): Promise<void> {
    const logs = this.#logs.get(pod) ?? new Map<string, string[]>();
    if (logs.has(container)) return;
    const lines: string[] = [];
    this.#logs.set(pod, logs.set(container, lines));
    try {
      const path = `${pod.path}/log?follow=true&container=${container}`;
      for await (const line of this.kubernetes.api.lines(path)) lines.push(line);
    } catch (error) {
      lines.push(`the log broke off: ${String(error)}`);
    }
  }
}

function hasFailed({ restartCount, state: { terminated } }: ContainerStatus): boolean {
  // A container that is deleted before it has started gets this reason, and the exit code 137.
  if (terminated?.reason === 'ContainerStatusUnknown') return false;
  return restartCount > 0 || Boolean(terminated?.exitCode);
}
