import { mkdirSync, readFileSync, symlinkSync } from 'node:fs';
import { basename, join } from 'node:path';
import { expect } from 'vitest';
import { eventually } from '../../support/eventually.js';
import { KVCTL } from '../../support/kvctl.js';
import { ROOT } from '../../support/paths.js';
import { Client } from '../hosts/client.js';
import { troublesIn } from '../hosts/doctor.js';
import type { Program } from '../hosts/program.js';
import type { Kubernetes } from './kubernetes.js';
import { IMAGE_NAME } from './machines.js';
import { stepsUnder, type Step } from './page.js';
import type { Pod } from './pod.js';

const GUIDE = ['production', 'runbooks', 'chart-options']
  .map((name) => readFileSync(join(ROOT, `cluster/docs/${name}.md`), 'utf8'))
  .join('');
/** Well below the pods' grace period, so that a hook that waits in vain fails the test. */
const HUNG_AFTER_MS = 300_000;

/** The commands under a heading of the production guide, its runbooks or the chart's options. */
export function guide(heading: string): Step[] {
  return stepsUnder(GUIDE, heading);
}

/** An operator's shell, with its own working folder and Kubernetes namespace. */
export class Operator {
  readonly folder: string;
  readonly variables: Record<string, string>;
  readonly #history: { heading: string; program: Program }[] = [];

  constructor(
    private readonly kubernetes: Kubernetes,
    readonly namespace: string,
  ) {
    this.folder = join(kubernetes.network.folder, namespace);
    this.variables = {
      NS: namespace,
      IMAGE: `${IMAGE_NAME}:1`,
      CHART: join(ROOT, 'cluster/deploy/chart'),
    };
    mkdirSync(this.folder);
    symlinkSync(join(ROOT, 'cluster'), join(this.folder, 'cluster'));
  }

  /** Every pod that the namespace has had, oldest first. */
  get pods(): Pod[] {
    return [...this.kubernetes.pods.values()].filter(
      ({ namespace }) => namespace === this.namespace,
    );
  }

  /** Like `pods`, but without gateways and the pods of Jobs. */
  get nodes(): Pod[] {
    return this.pods.filter(({ object }) => object.metadata.labels?.['app'] === 'quorate');
  }

  get gateways(): Pod[] {
    return this.pods.filter(({ object }) => object.metadata.labels?.['app'] === 'quorate-gateway');
  }

  /** The newest pod with this name. */
  pod(name: string): Pod {
    const pod = this.pods.findLast((each) => each.name === name);
    if (pod === undefined) throw new Error(`there is no pod for ${name}`);
    return pod;
  }

  /** Runs commands from a page, and compares their output with what the page shows. */
  async follow(steps: readonly Step[]): Promise<void> {
    for (const { command, output, lines = [] } of steps) {
      // On a busy machine, doctor reports slowness and exits with 1. Check its other findings.
      if (command.endsWith('kvctl doctor')) {
        const troubles = await troublesIn(await this.#attempt(`${command} -o json`));
        expect(troubles).toEqual([]);
        continue;
      }
      const printed = await this.run(command);
      for (const line of lines) expect(printed, command).toMatch(line);
      if (output && this.kubernetes.machines.keepsOutputOrder)
        expect(printed, command).toMatch(output);
    }
  }

  /** Returns stdout and stderr. Throws unless the command exits with 0. */
  async run(command: string): Promise<string> {
    const output = await (await this.#attempt(command)).result();
    expect(output).not.toContain('would violate PodSecurity');
    return output;
  }

  /** Returns stdout and stderr. Throws if the command exits with 0. */
  async fail(command: string): Promise<string> {
    const program = await this.#attempt(command);
    expect(await program.ended, command).not.toBe(0);
    return program.output;
  }

  async exitCode(command: string): Promise<number | null> {
    return (await this.#attempt(command)).ended;
  }

  /** Runs a command to its end, whatever its exit code. */
  async #attempt(command: string): Promise<Program> {
    const program = this.#shell(command);
    this.#history.push({ heading: `${new Date().toISOString()} $ ${command}`, program });
    await this.until(`${command} ends`, () => !program.isRunning);
    await program.ended;
    return program;
  }

  until(what: string, holds: () => boolean | Promise<boolean>): Promise<void> {
    const check = (): boolean | Promise<boolean> => {
      this.kubernetes.throwIfFailed();
      for (const { name, failure, mayFail } of this.pods)
        if (failure && !mayFail) throw new Error(`the pod ${name} failed`, { cause: failure });
      return holds();
    };
    return eventually(what, check, HUNG_AFTER_MS);
  }

  /** Waits until the readiness probe of the newest pod with this name fails for this reason. */
  untilUnready(name: string, reason: RegExp): Promise<void> {
    return this.until(`${name} is not ready: ${reason}`, async () => {
      const pod = this.pod(name);
      return pod.hasStarted && reason.test(await this.kubernetes.fetchFrom(pod, '/health/ready'));
    });
  }

  /** Waits until a Secret's folder in a pod has the current text of one of the operator's files. */
  async untilMounted(pod: string, folder: string, file: string): Promise<void> {
    const read = `kubectl -n $NS exec ${pod} -- cat ${folder}/${basename(file)}`;
    await this.run(`until ${read} | cmp --silent - ${file}; do sleep 1; done`);
  }

  /** Starts QUORUM puts and gets with the SDK's default timeout. */
  startLoad(identity: string): Promise<Client> {
    return Client.start(this.kubernetes.host, `quorate.${this.namespace}.svc:7101`, {
      identity: join(this.folder, `prod/${identity}.pem`),
    });
  }

  /** The commands so far, the pods' logs and Kubernetes' warnings. */
  async describe(): Promise<string> {
    const state = this.#shell('kubectl -n $NS get pods,pvc; kubectl -n $NS events --types=Warning');
    await state.ended;
    const commands = this.#history.map(({ heading, program }) => `${heading}\n${program.output}`);
    const logs = this.pods.map((pod) => {
      const lines = this.kubernetes.machines
        .logOf(pod)
        .split('\n')
        .filter((line) => !line.includes('"audit"'))
        .slice(-30);
      return `== ${pod.name} at ${pod.address} on ${pod.machine}\n${lines.join('\n')}\n`;
    });
    return [...commands, ...logs, state.output].join('');
  }

  #shell(command: string): Program {
    const { host, controlPlane, machines } = this.kubernetes;
    const script = `
      exec 2>&1
      cd ${this.folder}
      kvctl() { ${process.execPath} ${KVCTL} "$@"; }
      ${command}`;
    const env = { ...controlPlane.env, ...machines.env, ...this.variables };
    return host.start(['bash', '--norc', '-euo', 'pipefail', '-c', script], env);
  }
}
