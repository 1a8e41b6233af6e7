import { mkdirSync, readFileSync, symlinkSync } from 'node:fs';
import { join } from 'node:path';
import { expect } from 'vitest';
import { eventually } from '../../support/eventually.js';
import { KVCTL } from '../../support/kvctl.js';
import { ROOT } from '../../support/paths.js';
import { Client } from '../hosts/client.js';
import { troublesIn } from '../hosts/doctor.js';
import type { Program } from '../hosts/program.js';
import type { Kubernetes } from './kubernetes.js';
import { stepsUnder, type Step } from './page.js';
import { IMAGE_NAME } from './pod-container.js';
import type { Pod } from './pod.js';

const GUIDE = readFileSync(join(ROOT, 'cluster/docs/production.md'), 'utf8');
/** Well below the pods' grace period, so that a hook that waits in vain fails the test. */
const HUNG_AFTER_MS = 180_000;

/** The commands under a heading of the production guide. */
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
      ({ object }) => object.metadata.namespace === this.namespace,
    );
  }

  /** The same, without gateways and the pods of Jobs. */
  get nodes(): Pod[] {
    return this.pods.filter(({ object }) => object.metadata.labels?.['app'] === 'quorate');
  }

  get gateways(): Pod[] {
    return this.pods.filter(({ object }) => object.metadata.labels?.['app'] === 'quorate-gateway');
  }

  /** The newest pod with this name, or of `job/NAME`. */
  pod(name: string): Pod {
    const pod = this.pods.findLast((each) =>
      [each.name, `job/${each.object.metadata.labels?.['job-name']}`].includes(name),
    );
    if (pod === undefined) throw new Error(`there is no pod for ${name}`);
    return pod;
  }

  /** Runs commands from a page, checks their output against it. */
  async follow(steps: readonly Step[]): Promise<void> {
    for (const { command, output } of steps) {
      // On a busy machine, doctor reports slowness and exits with 1. Check its other findings.
      if (command.endsWith('kvctl doctor')) {
        const troubles = await troublesIn(await this.#attempt(`${command} -o json`));
        expect(troubles).toEqual([]);
        continue;
      }
      const printed = await this.run(command);
      if (output) expect(printed, command).toMatch(output);
    }
  }

  /** Returns stdout and stderr. Throws unless the command exits with 0. */
  async run(command: string): Promise<string> {
    const output = await (await this.#attempt(command)).result();
    expect(output).not.toContain('would violate PodSecurity');
    return output;
  }

  async exitCode(command: string): Promise<number | null> {
    return (await this.#attempt(command)).ended;
  }

  /** Runs a command to its end, whatever its exit code. */
  async #attempt(command: string): Promise<Program> {
    // `kubectl logs` needs a kubelet's server, so read the container's output directly.
    const [, logsOf] = /^kubectl -n \$NS logs (\S+)$/.exec(command) ?? [];
    const program = logsOf ? (this.pod(logsOf).processes.at(-1) as Program) : this.#shell(command);
    this.#history.push({ heading: `${new Date().toISOString()} $ ${command}`, program });
    await this.until(`${command} ends`, () => !program.isRunning);
    await program.ended;
    return program;
  }

  until(what: string, holds: () => boolean | Promise<boolean>): Promise<void> {
    return eventually(what, () => Promise.race([this.kubernetes.failure, holds()]), HUNG_AFTER_MS);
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
    const logs = this.pods.flatMap(({ name, host, probeFailure, processes, preStop }) => [
      `== ${name} at ${host.address}; last failed probe: ${probeFailure}\n`,
      ...processes.map(({ output }) => output.split('\n').slice(-30).join('\n')),
      preStop ? `preStop: ${preStop.output}\n` : '',
    ]);
    return [...commands, ...logs, state.output].join('');
  }

  #shell(command: string): Program {
    const { host, controlPlane, network } = this.kubernetes;
    const script = `
      exec 2>&1
      cd ${this.folder}
      PATH=${ROOT}/test/system/kubernetes/bin:$PATH
      kvctl() { ${process.execPath} ${KVCTL} "$@"; }
      ${command}`;
    const env = { ...controlPlane.env, ...this.variables, POD_ENTRIES: network.folder };
    return host.start(['bash', '--norc', '-euo', 'pipefail', '-c', script], env);
  }
}
