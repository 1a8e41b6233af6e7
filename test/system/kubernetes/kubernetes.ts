import { tempFolder } from '../../support/temp-folder.js';
import type { Host } from '../hosts/host.js';
import type { Network } from '../hosts/network.js';
import type { Api } from './api.js';
import { startControlPlane, type ControlPlane } from './control-plane.js';
import { SPARE_MACHINE, type Machines } from './machines.js';
import type { PodObject } from './objects.js';
import { Pod } from './pod.js';
import { provisionVolumes } from './storage.js';

interface MachinesClass {
  new (kubernetes: Kubernetes): Machines;
  readonly sendsHeartbeats: boolean;
}

/** A real control plane, its machines, and a stand-in for storage. It ends with its network. */
export class Kubernetes {
  readonly api: Api;
  readonly machines: Machines;
  /** Every pod that was ever scheduled, by uid, oldest first. */
  readonly pods = new Map<string, Pod>();
  #failure: unknown;

  private constructor(
    readonly network: Network,
    /** Runs the control plane, the operator's commands and the SDK. */
    readonly host: Host,
    readonly controlPlane: ControlPlane,
    Kind: MachinesClass,
  ) {
    this.api = controlPlane.api;
    this.machines = new Kind(this);
    for (const program of controlPlane.programs) this.supervise(program.result());
    this.supervise(provisionVolumes(this.api, network.folder));
    this.supervise(this.#watchPods());
  }

  static async start(network: Network, Kind: MachinesClass): Promise<Kubernetes> {
    const host = await network.add('control');
    const controlPlane = await startControlPlane(host, tempFolder(network.folder), Kind);
    const kubernetes = new Kubernetes(network, host, controlPlane, Kind);
    await kubernetes.machines.start();
    await host.start(['kubectl', 'cordon', SPARE_MACHINE], controlPlane.env).result();
    return kubernetes;
  }

  /** If this background task fails, so do all remaining tests. */
  supervise(task: Promise<unknown>): void {
    task.catch((error: unknown) => (this.#failure ??= error));
  }

  throwIfFailed(): void {
    if (this.#failure) throw new Error('Kubernetes failed', { cause: this.#failure });
  }

  /** The response or the error for a path on a pod's metrics port. */
  fetchFrom(pod: Pod, path: string): Promise<string> {
    const url = `${pod.path}:9101/proxy${path}`;
    return this.api.send('GET', url, undefined, AbortSignal.timeout(5_000)).catch(String);
  }

  /** Gives a host the resolver settings of a pod. */
  setResolver(host: Host, nameServer: string, namespace = 'default'): void {
    this.network.setResolver(
      host,
      `nameserver ${nameServer}`,
      `search ${namespace}.svc.cluster.local svc.cluster.local cluster.local`,
      'options ndots:5',
    );
  }

  async #watchPods(): Promise<void> {
    for await (const { object, isDeleted } of this.api.watch<PodObject>('/api/v1/pods')) {
      if (object.spec.nodeName === undefined) continue;
      const pod = this.pods.get(object.metadata.uid) ?? new Pod(object);
      pod.object = object;
      pod.isDeleted = isDeleted;
      this.pods.set(object.metadata.uid, pod);
      await this.machines.update(pod);
    }
  }
}
