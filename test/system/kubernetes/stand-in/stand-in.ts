import { ROOT } from '../../../support/paths.js';
import type { Host } from '../../hosts/host.js';
import type { EndFault } from '../../hosts/network.js';
import type { Kubernetes } from '../kubernetes.js';
import { ZONE_LABEL, ZONES, type Machines } from '../machines.js';
import type { EndpointSlice, Secret } from '../objects.js';
import type { Pod } from '../pod.js';
import { PodRunner } from './pod-runner.js';

/** Stands in for the kubelets, the pods' network and DNS. */
export class StandIn implements Machines {
  static readonly sendsHeartbeats = false;
  readonly clientHost: Host;
  readonly keepsOutputOrder = true;
  readonly env: NodeJS.ProcessEnv;
  /** By the uid of the pod. */
  readonly #runners = new Map<string, PodRunner>();
  /** By namespace: called before a pod's first container starts. */
  readonly #beforeStart = new Map<string, (host: Host) => Promise<void>>();
  #records = new Map<string, Host[]>();
  readonly #frozenNames = new Set<string>();

  constructor(private readonly kubernetes: Kubernetes) {
    this.clientHost = kubernetes.host;
    this.env = {
      PATH: `${ROOT}/test/system/kubernetes/stand-in/bin:${process.env['PATH']}:/usr/sbin:/sbin`,
      POD_FILES: kubernetes.network.folder,
    };
  }

  async start(): Promise<void> {
    const { api, host, network } = this.kubernetes;
    for (const [name, zone] of Object.entries(ZONES)) {
      const labels = { 'kubernetes.io/hostname': name, [ZONE_LABEL]: zone };
      const capacity = { cpu: '16', memory: '64Gi', pods: '110' };
      await api.send('POST', '/api/v1/nodes', { metadata: { name, labels }, status: { capacity } });
    }
    this.kubernetes.setResolver(host, network.nameServer);
    this.kubernetes.supervise(this.#publishNames());
    this.kubernetes.supervise(this.#refreshSecrets());
  }

  async update(pod: Pod): Promise<void> {
    const { network } = this.kubernetes;
    const { uid, deletionGracePeriodSeconds } = pod.object.metadata;
    if (!this.#runners.has(uid)) {
      const runner = new PodRunner(this.kubernetes, pod, await network.add(uid));
      this.kubernetes.setResolver(runner.host, network.nameServer, pod.namespace);
      await this.#beforeStart.get(pod.namespace)?.(runner.host);
      this.#runners.set(uid, runner);
      this.kubernetes.supervise(runner.run());
    }
    if (deletionGracePeriodSeconds !== undefined)
      this.#runners.get(uid)?.terminate(deletionGracePeriodSeconds);
  }

  logOf(pod: Pod): string {
    return this.#runners.get(pod.object.metadata.uid)?.log ?? '';
  }

  async freezeName(pod: Pod): Promise<EndFault> {
    const name = `${pod.name}.quorate.${pod.namespace}.svc`;
    this.#frozenNames.add(name);
    return () => {
      this.#frozenNames.delete(name);
      return this.#publish(name);
    };
  }

  async cutFromNextPod(pod: Pod): Promise<EndFault> {
    const { host } = this.#runners.get(pod.object.metadata.uid) as PodRunner;
    let endFault: EndFault | undefined;
    this.#beforeStart.set(pod.namespace, async (next) => {
      endFault ??= await this.kubernetes.network.cut(next, [host]);
    });
    return async () => endFault?.();
  }

  async powerOff(machine: string): Promise<void> {
    const spec = { unschedulable: true };
    await this.kubernetes.api.send('PATCH', `/api/v1/nodes/${machine}`, { spec });
    for (const runner of this.#runners.values())
      if (runner.pod.machine === machine && !runner.pod.isFinished) await runner.powerOff();
  }

  async #refreshSecrets(): Promise<void> {
    for await (const { object, isDeleted } of this.kubernetes.api.watch<Secret>(
      '/api/v1/secrets',
    )) {
      if (isDeleted) continue;
      for (const runner of this.#runners.values())
        if (runner.pod.namespace === object.metadata.namespace && runner.pod.isReady)
          await runner.refreshSecret(object.metadata.name);
    }
  }

  /** Derives each Service's records from its EndpointSlices, as CoreDNS does for a headless one. */
  async #publishNames(): Promise<void> {
    const slices = new Map<string, EndpointSlice>();
    const changes = this.kubernetes.api.watch<EndpointSlice>(
      '/apis/discovery.k8s.io/v1/endpointslices',
    );
    for await (const { object, isDeleted } of changes) {
      if (isDeleted) slices.delete(object.metadata.uid);
      else slices.set(object.metadata.uid, object);
      const previous = this.#records;
      this.#records = this.#recordsOf(slices.values());
      const names = new Set([...previous.keys(), ...this.#records.keys()]);
      await Promise.all(Array.from(names, (name) => this.#publish(name)));
    }
  }

  #recordsOf(slices: Iterable<EndpointSlice>): Map<string, Host[]> {
    const records = new Map<string, Host[]>();
    for (const { metadata, endpoints } of slices) {
      const service = `${metadata.labels?.['kubernetes.io/service-name']}.${metadata.namespace}.svc`;
      for (const { hostname, conditions, targetRef } of endpoints ?? []) {
        if (!conditions.ready) continue;
        const { host } = this.#runners.get(targetRef.uid) as PodRunner;
        records.set(service, [...(records.get(service) ?? []), host]);
        if (hostname) records.set(`${hostname}.${service}`, [host]);
      }
    }
    return records;
  }

  async #publish(name: string): Promise<void> {
    if (!this.#frozenNames.has(name))
      await this.kubernetes.network.name(`${name}.cluster.local`, this.#records.get(name) ?? []);
  }
}
