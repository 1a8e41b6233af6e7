import { eventually } from '../../support/eventually.js';
import type { Host } from '../hosts/host.js';
import type { Network } from '../hosts/network.js';
import { Program } from '../hosts/program.js';

export const IMAGE = 'localhost/quorate';

/** Returns the trimmed output. Throws if the command fails. */
export async function podman(...args: string[]): Promise<string> {
  return (await new Program(['podman', ...args]).result()).trim();
}

/** A container of the image, in the network namespace of a host. */
export class PodmanContainer {
  constructor(
    private readonly network: Network,
    readonly host: Host,
    private readonly flags: readonly string[],
    private readonly command: readonly string[] = [],
  ) {}

  async create(): Promise<void> {
    const { name, pid } = this.host;
    const network = [`--network=ns:/proc/${pid}/ns/net`, `--dns=${this.network.nameServer}`];
    const flags = ['--detach', '--pull=never', `--name=${name}`, ...network, ...this.flags];
    await podman('run', ...flags, IMAGE, ...this.command);
  }

  exec(...command: string[]): Program {
    return new Program(['podman', 'exec', this.host.name, ...command]);
  }

  /** Runs the image's own health check until it passes. */
  untilHealthy(): Promise<void> {
    const check = ['podman', 'healthcheck', 'run', this.host.name];
    return eventually(
      `${this.host.name} is healthy`,
      async () => (await new Program(check).ended) === 0,
    );
  }

  async logs(): Promise<string> {
    const logs = new Program(['podman', 'logs', this.host.name]);
    await logs.ended;
    return logs.output;
  }

  /** Ends the container, removes it with its anonymous volumes, and returns its exit code. */
  async remove(how: 'stop' | 'kill'): Promise<number> {
    await podman(how, this.host.name);
    const exitCode = Number(await podman('wait', this.host.name));
    await podman('rm', '--volumes', this.host.name);
    return exitCode;
  }
}
