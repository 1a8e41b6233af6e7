import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Container } from '../hosts/container.js';
import type { Host } from '../hosts/host.js';
import type { Network } from '../hosts/network.js';
import type { Program } from '../hosts/program.js';
import { ApiError, type Api } from './api.js';
import type { ContainerSpec, PodObject, Probe } from './objects.js';
import { createContainer, MISSING_IMAGE } from './pod-container.js';
import { prepareVolume } from './volumes.js';

/**
 * Stands in for the kubelet, for one pod. Where a kubelet would restart or kill a container, or
 * ignore a failed hook, `run` throws instead, so that no retry can hide a defect.
 */
export class Pod {
  /** The processes of its containers, in the order in which they started. */
  readonly processes: Program[] = [];
  preStop: Program | undefined;
  isReady = false;
  /** The error of the last failed probe. */
  probeFailure = '';
  isFinished = false;
  /** Begins the graceful termination. */
  terminate: (graceSeconds: number) => void = () => {};
  readonly #terminated = new Promise<number>((resolve) => (this.terminate = resolve));
  readonly #spec: ContainerSpec;
  readonly #path: string;
  #container: Container | undefined;

  constructor(
    private readonly cluster: { readonly api: Api; readonly network: Network },
    readonly object: PodObject,
    readonly host: Host,
  ) {
    this.#spec = object.spec.containers[0];
    this.#path = `/api/v1/namespaces/${object.metadata.namespace}/pods/${this.name}`;
  }

  get name(): string {
    return this.object.metadata.name;
  }

  /** Runs the pod until it completes or is deleted. */
  async run(): Promise<void> {
    const { containers, initContainers = [], restartPolicy } = this.object.spec;
    if (containers.length > 1) throw new Error('unsupported: several containers in one pod');
    if (this.#spec.image === MISSING_IMAGE) {
      // The pod stays Pending, as in ImagePullBackOff.
      await this.#terminated;
      await this.host.remove();
      await this.#delete();
      this.isFinished = true;
      return;
    }
    const sidecars: Program[] = [];
    for (const spec of initContainers) {
      const program = await this.#start(spec);
      if (spec.restartPolicy === 'Always') {
        await this.#waitForStartup(program, spec);
        sidecars.unshift(program);
      } else await program.result();
    }
    const main = await this.#start(this.#spec);
    const ip = this.host.address;
    await this.#setStatus({ phase: 'Running', podIP: ip, podIPs: [{ ip }] });
    if (restartPolicy === 'Always')
      await Promise.all([this.#runProbes(main), this.#stopWhenDeleted(main)]);
    await main.result();
    for (const sidecar of sidecars) {
      await sidecar.stop('SIGTERM');
      await sidecar.result();
    }
    await this.host.remove();
    await this.#setStatus({ phase: 'Succeeded', conditions: [readyCondition(false)] });
    if (restartPolicy === 'Always') await this.#delete();
    this.isFinished = true;
  }

  /** Updates the files of its mounted Secrets, which a kubelet does about once a minute. */
  async refreshSecrets(): Promise<void> {
    const { api, network } = this.cluster;
    for (const volume of this.object.spec.volumes)
      if (volume.secret) await prepareVolume(api, network.folder, this.object, volume);
  }

  async #delete(): Promise<void> {
    const options = { gracePeriodSeconds: 0, preconditions: { uid: this.object.metadata.uid } };
    await this.cluster.api.send('DELETE', this.#path, options).catch(ignoreIfGone);
  }

  async #start(spec: ContainerSpec): Promise<Program> {
    const { container, command } = await createContainer(
      this.cluster,
      this.host,
      this.object,
      spec,
    );
    this.#container = container;
    const program = this.#exec(command);
    // Tell bin/kubectl how to enter the container.
    const enter = program.command.slice(0, -command.length);
    const file = `${this.object.metadata.namespace}.${this.name}.enter`;
    writeFileSync(join(this.cluster.network.folder, file), enter.join('\0'));
    this.processes.push(program);
    return program;
  }

  /** Merges stderr into stdout, so that the lines keep their order. */
  #exec(command: readonly string[]): Program {
    return (this.#container as Container).start(['sh', '-c', 'exec "$@" 2>&1', 'sh', ...command]);
  }

  async #stopWhenDeleted(main: Program): Promise<void> {
    const graceSeconds = await Promise.race([this.#terminated, main.ended.then(() => undefined)]);
    if (graceSeconds === undefined) throw new Error('the container exited unexpectedly');
    // Removing the host kills the hook and the container.
    const deadline = setTimeout(() => void this.host.remove(), graceSeconds * 1_000).unref();
    const hook = this.#spec.lifecycle?.preStop.exec.command;
    this.preStop = hook && this.#exec(hook);
    await this.preStop?.result();
    await main.stop('SIGTERM');
    clearTimeout(deadline);
  }

  async #waitForStartup(program: Program, spec: ContainerSpec): Promise<void> {
    for await (const hasStarted of this.#verdicts(program, spec.startupProbe)) {
      if (hasStarted) break;
      throw new Error(`the startup probe failed: ${this.probeFailure}`);
    }
  }

  async #runProbes(main: Program): Promise<void> {
    await this.#waitForStartup(main, this.#spec);
    await this.#setReady(false);
    await Promise.all([this.#checkLiveness(main), this.#reportReadiness(main)]);
  }

  async #checkLiveness(main: Program): Promise<void> {
    for await (const isAlive of this.#verdicts(main, this.#spec.livenessProbe))
      if (!isAlive) throw new Error(`the liveness probe failed: ${this.probeFailure}`);
  }

  async #reportReadiness(main: Program): Promise<void> {
    for await (const isReady of this.#verdicts(main, this.#spec.readinessProbe))
      if (isReady !== this.isReady) await this.#setReady(isReady);
  }

  /** Yields true for each success, and false once the failures reach the probe's threshold. */
  async *#verdicts(main: Program, probe: Probe | undefined): AsyncGenerator<boolean> {
    if (probe === undefined) return yield true;
    const { port, path } = probe.httpGet ?? {};
    const number = this.#spec.ports?.find(({ name }) => name === port)?.containerPort ?? port;
    // The API server relays the request, because this process is outside the pods' network.
    const url = `${this.#path}:${number}/proxy${path}`;
    let failures = 0;
    while (main.isRunning) {
      try {
        const timeout = AbortSignal.timeout(probe.timeoutSeconds * 1_000);
        if (probe.exec) await this.#exec(probe.exec.command).result();
        else await this.cluster.api.send('GET', url, undefined, timeout);
        failures = 0;
      } catch (error) {
        this.probeFailure = String(error);
        failures++;
      }
      if (failures === 0 || failures >= probe.failureThreshold) yield failures === 0;
      await Promise.race([sleep(probe.periodSeconds * 1_000), main.ended]);
    }
  }

  async #setReady(ready: boolean): Promise<void> {
    const { name, image } = this.#spec;
    this.isReady = ready;
    await this.#setStatus({
      conditions: [readyCondition(ready)],
      containerStatuses: [{ name, image, ready, started: true, state: { running: {} } }],
    });
  }

  async #setStatus(status: object): Promise<void> {
    await this.cluster.api.send('PATCH', `${this.#path}/status`, { status });
  }
}

function readyCondition(isReady: boolean): object {
  return { type: 'Ready', status: isReady ? 'True' : 'False', lastTransitionTime: new Date() };
}

/** 409 means that a new pod already has the name. */
function ignoreIfGone(error: unknown): void {
  if (!(error instanceof ApiError && [404, 409].includes(error.status))) throw error;
}
