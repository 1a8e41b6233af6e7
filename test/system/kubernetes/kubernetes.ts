import { tempFolder } from '../../support/temp-folder.js';
import type { Host } from '../hosts/host.js';
import type { Network } from '../hosts/network.js';
import type { Api } from './api.js';
import { startControlPlane, type ControlPlane } from './control-plane.js';
import type { EndpointSlice, PodObject } from './objects.js';
import { Pod } from './pod.js';
import { provisionVolumes } from './volumes.js';

/** A real control plane, with stand-ins for the kubelet, DNS and storage. It ends with its network. */
export class Kubernetes {
  readonly api: Api;
  /** Every pod that was ever scheduled, by uid, oldest first. */
  readonly pods = new Map<string, Pod>();
  /** By namespace: called before a pod's first container starts. */
  readonly beforeStart = new Map<string, (pod: Pod) => Promise<void>>();
  #fail: (error: unknown) => void = () => {};
  /** Rejects as soon as a pod, a stand-in or a part of the control plane fails. */
  readonly failure = new Promise<never>((_, reject) => (this.#fail = reject));
  #records = new Map<string, Host[]>();
  readonly #frozenNames = new Set<string>();

  private constructor(
    readonly network: Network,
    /** Runs the control plane, the operator's commands and the clients. */
    readonly host: Host,
    readonly controlPlane: ControlPlane,
  ) {
    this.api = controlPlane.api;
    this.#setResolver(host, 'default');
    // Everything fails when the network is removed, and by then nobody is waiting.
    this.failure.catch(() => {});
    Promise.all([
      ...controlPlane.programs.map((program) => program.result()),
      provisionVolumes(this.api, network.folder),
      this.#runPods(),
      this.#publishNames(),
    ]).catch(this.#fail);
  }

  static async start(network: Network): Promise<Kubernetes> {
    const host = await network.add('control');
    const folder = tempFolder(network.folder);
    return new Kubernetes(network, host, await startControlPlane(host, folder));
  }

  /** Keeps a name's current addresses, as a DNS cache does, until the returned function is called. */
  freezeName(name: string): () => Promise<void> {
    this.#frozenNames.add(name);
    return () => {
      this.#frozenNames.delete(name);
      return this.#publish(name);
    };
  }

  async #runPods(): Promise<void> {
    for await (const { object } of this.api.watch<PodObject>('/api/v1/pods')) {
      const { name, namespace, uid, deletionGracePeriodSeconds } = object.metadata;
      if (object.spec.nodeName === undefined) continue;
      if (!this.pods.has(uid)) {
        const pod = new Pod(this, object, await this.network.add(uid));
        this.#setResolver(pod.host, namespace);
        await this.beforeStart.get(namespace)?.(pod);
        this.pods.set(uid, pod);
        pod.run().catch((cause: unknown) => {
          this.#fail(new Error(`pod ${namespace}/${name} failed`, { cause }));
        });
      }
      if (deletionGracePeriodSeconds !== undefined)
        this.pods.get(uid)?.terminate(deletionGracePeriodSeconds);
    }
  }

  /** Derives each Service's records from its EndpointSlices, as CoreDNS does for a headless one. */
  async #publishNames(): Promise<void> {
    const slices = new Map<string, EndpointSlice>();
    const changes = this.api.watch<EndpointSlice>('/apis/discovery.k8s.io/v1/endpointslices');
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
        const { host } = this.pods.get(targetRef.uid) as Pod;
        records.set(service, [...(records.get(service) ?? []), host]);
        if (hostname) records.set(`${hostname}.${service}`, [host]);
      }
    }
    return records;
  }

  async #publish(name: string): Promise<void> {
    if (!this.#frozenNames.has(name))
      await this.network.name(`${name}.cluster.local`, this.#records.get(name) ?? []);
  }

  #setResolver(host: Host, namespace: string): void {
    this.network.setResolver(
      host,
      `nameserver ${this.network.nameServer}`,
      `search ${namespace}.svc.cluster.local svc.cluster.local cluster.local`,
      'options ndots:5',
    );
  }
}
