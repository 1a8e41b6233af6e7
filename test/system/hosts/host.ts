import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { readFileSync, readlinkSync } from 'node:fs';
import { KVCTL } from '../../support/kvctl.js';
import { Program } from './program.js';

/** The command that runs the rest of its line in new namespaces for the network and for mounts. */
const UNSHARE = ['unshare', '--net', '--mount'] as const;
/** Set for a program that runs again. It names the mount namespace that the program has left. */
const LEFT_VARIABLE = 'HOST_LEFT_MOUNTS';
/** The state of a listening socket in /proc/net/tcp. */
const LISTEN = '0A';

/**
 * A machine of its own, as far as programs can tell: a network namespace and a mount namespace.
 * They have no name, so the kernel removes them with their last process, even after a crash.
 */
export class Host {
  /** Empty until it is plugged into a network. */
  address = '';
  readonly #programs: Program[];

  private constructor(
    readonly name: string,
    /** A process in its namespaces. */
    readonly pid: number,
    ...programs: Program[]
  ) {
    this.#programs = programs;
  }

  static async create(name: string): Promise<Host> {
    const keeper = new Program([...UNSHARE, 'sh', '-c', 'echo ready; exec cat']);
    await keeper.says('ready').catch((cause: unknown) => {
      throw new Error('Hosts in network namespaces need Linux and root.', { cause });
    });
    return new Host(name, keeper.pid, keeper);
  }

  /** The host of this process. Undefined unless {@link runAgainOnOwnHost} has started it. */
  static ofThisProcess(name: string): Host | undefined {
    const left = process.env[LEFT_VARIABLE];
    return left === undefined || left === ownMounts() ? undefined : new Host(name, process.pid);
  }

  /** The program gets no environment but `PATH` and `env`. */
  start(command: readonly string[], env?: NodeJS.ProcessEnv): Program {
    const enter = ['nsenter', `--target=${this.pid}`, '--net', '--mount'];
    const program = new Program([...enter, ...command], env);
    this.#programs.push(program);
    return program;
  }

  /** Runs lines of `sh`, and returns their output. Throws if one fails. */
  sh(script: string): Promise<string> {
    return this.start(['sh', '-ec', script]).result();
  }

  startKvctl(...args: string[]): Program {
    return this.start([process.execPath, KVCTL, ...args]);
  }

  /**
   * Asks from this host until the answer is a success. One process does, since each start is
   * costly.
   */
  async untilHttpOk(url: string, withinMs = 45_000): Promise<void> {
    const retry = `--retry 1000 --retry-all-errors --retry-delay 1 --retry-max-time ${withinMs / 1_000}`;
    await this.sh(`curl --silent --show-error --globoff --fail --max-time 2 ${retry} '${url}'`);
  }

  /** TCP connections that its programs hold open, or are dialling. */
  get sockets(): number {
    return this.#tcp().filter(({ state, inode }) => state !== LISTEN && inode !== '0').length;
  }

  listensOn(port: number): boolean {
    return this.#tcp().some((socket) => socket.state === LISTEN && socket.port === port);
  }

  /** TCP connections that it has dialled and accepted so far. */
  get connections(): { readonly dialled: number; readonly accepted: number } {
    const [names = [], values = []] = this.#table('snmp').filter(([kind]) => kind === 'Tcp:');
    const count = (name: string): number => Number(values[names.indexOf(name)]);
    return { dialled: count('ActiveOpens'), accepted: count('PassiveOpens') };
  }

  /** The total of the network devices whose names begin with `prefix`. */
  bytesReceivedOn(prefix: string): number {
    const devices = this.#table('dev').filter(([name]) => name?.startsWith(prefix));
    return devices.reduce((sum, [, bytes]) => sum + Number(bytes), 0);
  }

  /** Ends all that was started on it. */
  async remove(): Promise<void> {
    await Promise.all(this.#programs.map((program) => program.stop()));
  }

  #tcp(): { port: number; state: string | undefined; inode: string | undefined }[] {
    return [...this.#table('tcp').slice(1), ...this.#table('tcp6').slice(1)].map((row) => ({
      port: Number.parseInt(row[1]?.split(':')[1] ?? '', 16),
      state: row[3],
      inode: row[9],
    }));
  }

  #table(name: string): string[][] {
    const lines = readFileSync(`/proc/${this.pid}/net/${name}`, 'utf8').trim().split('\n');
    return lines.map((line) => line.trim().split(/\s+/));
  }
}

/** Runs this program once more in namespaces of its own, and returns its exit code. */
export async function runAgainOnOwnHost(): Promise<number> {
  const command = [...UNSHARE, process.execPath, ...process.execArgv, ...process.argv.slice(1)];
  const child = spawn('setpriv', ['--pdeathsig=TERM', ...command], {
    stdio: 'inherit',
    env: { ...process.env, [LEFT_VARIABLE]: ownMounts() },
  });
  for (const signal of ['SIGINT', 'SIGTERM'] as const) process.on(signal, () => child.kill(signal));
  await once(child, 'exit');
  return child.exitCode ?? 1;
}

function ownMounts(): string {
  return readlinkSync('/proc/self/ns/mnt');
}
