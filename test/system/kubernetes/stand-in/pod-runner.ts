import { rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Container } from '../../hosts/container.js';
import type { Host } from '../../hosts/host.js';
import type { Network } from '../../hosts/network.js';
import type { Program } from '../../hosts/program.js';
import { ApiError, type Api } from '../api.js';
import { MISSING_IMAGE } from '../machines.js';
import type { ContainerSpec, Probe } from '../objects.js';
import type { Pod } from '../pod.js';
import { createContainer } from './pod-container.js';
import { prepareVolume } from './volumes.js';

/**
 * Stands in for the kubelet, for one pod. Where a kubelet would restart or kill a container, or
 * ignore a failed hook, the pod fails instead.
 */
export class PodRunner {
  /** Begins the graceful termination. */
  terminate: (graceSeconds: number) => void = () => {};
  readonly #terminated = new Promise<number>((resolve) => (this.terminate = resolve));
  /** The processes of its containers, in the order in which they started. */
  readonly #processes: Program[] = [];
  readonly #spec: ContainerSpec;
  /** The path of the files for bin/kubectl, without their extensions. */
  readonly #files: string;
  #container: Container | undefined;
  #isReady = false;
  #isOff = false;
  /** The error of the last failed probe. */
  #probeFailure = '';

  constructor(
    private readonly cluster: { readonly api: Api; readonly network: Network },
    readonly pod: Pod,
    readonly host: Host,
  ) {
    this.#spec = pod.object.spec.containers[0];
    this.#files = join(cluster.network.folder, `${pod.namespace}.${pod.name}`);
  }

  get log(): string {
    return this.#processes.map(({ output }) => output).join('');
  }

  /** Runs the pod until it completes or is deleted. */
  async run(): Promise<void> {
    await this.#runContainers().catch((error: unknown) => (this.pod.failure = error));
    rmSync(`${this.#files}.enter`, { force: true });
    await this.host.remove();
    if (this.#isOff) return this.#setReady(false);
    writeFileSync(`${this.#files}.log`, this.#processes.at(-1)?.output ?? '');
    const phase = this.pod.failure ? 'Failed' : 'Succeeded';
    await this.#setStatus({ phase, conditions: [readyCondition(false)] });
    await this.#terminated;
    await this.#delete();
  }

  /** The pod becomes unready, and nobody confirms its deletion. */
  async powerOff(): Promise<void> {
    this.#isOff = true;
    await this.cluster.network.cut(this.host);
    await this.host.remove();
  }

  async refreshSecret(name: string): Promise<void> {
    const { api, network } = this.cluster;
    for (const volume of this.pod.object.spec.volumes)
      if (volume.secret?.secretName === name)
        await prepareVolume(api, network.folder, this.pod.object, volume);
  }

  async #runContainers(): Promise<void> {
    const { containers, initContainers = [], restartPolicy } = this.pod.object.spec;
    if (containers.length > 1) throw new Error('unsupported: several containers in one pod');
    if (this.#spec.image === MISSING_IMAGE) {
      // The pod stays Pending, as in ImagePullBackOff.
      await this.#terminated;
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
    else if (await Promise.race([this.#terminated.then(() => true), main.ended.then(() => false)]))
      // A Job that is deleted before it completes may exit with any code.
      return void (await main.stop('SIGTERM'));
    await main.result();
    for (const sidecar of sidecars) {
      await sidecar.stop('SIGTERM');
      await sidecar.result();
    }
  }

  async #delete(): Promise<void> {
    const options = { gracePeriodSeconds: 0, preconditions: { uid: this.pod.object.metadata.uid } };
    await this.cluster.api.send('DELETE', this.pod.path, options).catch(ignoreIfGone);
  }

  async #start(spec: ContainerSpec): Promise<Program> {
    const { container, command } = await createContainer(
      this.cluster,
      this.host,
      this.pod.object,
      spec,
    );
    this.#container = container;
    const program = this.#exec(command);
    // Tell bin/kubectl how to enter the container.
    const enter = program.command.slice(0, -command.length);
    writeFileSync(`${this.#files}.enter`, [program.pid, ...enter].join('\0'));
    this.#processes.push(program);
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
    try {
      // A hook ends with its container.
      if (hook) await Promise.race([this.#exec(hook).result(), main.ended]);
    } finally {
      // A kubelet stops the container gracefully after a failed hook too.
      await main.stop('SIGTERM');
      clearTimeout(deadline);
    }
  }

  async #waitForStartup(program: Program, spec: ContainerSpec): Promise<void> {
    for await (const hasStarted of this.#verdicts(program, spec.startupProbe)) {
      if (hasStarted) break;
      throw new Error(`the startup probe failed: ${this.#probeFailure}`);
    }
  }

  async #runProbes(main: Program): Promise<void> {
    await this.#waitForStartup(main, this.#spec);
    await this.#setReady(false);
    await Promise.all([this.#checkLiveness(main), this.#reportReadiness(main)]);
  }

  async #checkLiveness(main: Program): Promise<void> {
    for await (const isAlive of this.#verdicts(main, this.#spec.livenessProbe))
      if (!isAlive) throw new Error(`the liveness probe failed: ${this.#probeFailure}`);
  }

  async #reportReadiness(main: Program): Promise<void> {
    for await (const isReady of this.#verdicts(main, this.#spec.readinessProbe))
      if (isReady !== this.#isReady) await this.#setReady(isReady);
  }

  /** Yields true for each success, and false once the failures reach the probe's threshold. */
  async *#verdicts(main: Program, probe: Probe | undefined): AsyncGenerator<boolean> {
    if (probe === undefined) return yield true;
    const { port, path } = probe.httpGet ?? {};
    const number = this.#spec.ports?.find(({ name }) => name === port)?.containerPort ?? port;
    // The API server relays the request, because this process is outside the pods' network.
    const url = `${this.pod.path}:${number}/proxy${path}`;
    let failures = 0;
    while (main.isRunning) {
      try {
        const timeout = AbortSignal.timeout(probe.timeoutSeconds * 1_000);
        if (probe.exec) await this.#exec(probe.exec.command).result();
        else await this.cluster.api.send('GET', url, undefined, timeout);
        failures = 0;
      } catch (error) {
        this.#probeFailure = String(error);
        failures++;
      }
      if (!main.isRunning) return;
      if (failures === 0 || failures >= probe.failureThreshold) yield failures === 0;
      await Promise.race([sleep(probe.periodSeconds * 1_000), main.ended]);
    }
  }

  async #setReady(ready: boolean): Promise<void> {
    const { name, image } = this.#spec;
    this.#isReady = ready;
    await this.#setStatus({
      conditions: [readyCondition(ready)],
      containerStatuses: [{ name, image, ready, started: true, state: { running: {} } }],
    });
  }

  async #setStatus(status: object): Promise<void> {
    await this.cluster.api.send('PATCH', `${this.pod.path}/status`, { status });
  }
}

function readyCondition(isReady: boolean): object {
  return { type: 'Ready', status: isReady ? 'True' : 'False', lastTransitionTime: new Date() };
}

/** 409 means that a new pod already has the name. */
function ignoreIfGone(error: unknown): void {
  if (!(error instanceof ApiError && [404, 409].includes(error.status))) throw error;
}
