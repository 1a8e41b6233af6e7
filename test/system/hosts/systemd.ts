import { randomUUID } from 'node:crypto';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { Container, PREFIX, SYSTEM_PATH } from './container.js';
import type { Host } from './host.js';
import type { Network } from './network.js';
import { Program } from './program.js';

const PATH = `${PREFIX}/bin:${SYSTEM_PATH}:/usr/sbin`;

/**
 * Boots systemd in the current folder. It gets none of the distribution's units, and cannot change
 * the machine's kernel settings, modules or clock.
 */
const BOOT = `
  mkdir -p dev/pts dev/shm etc/systemd/system old run sys tmp var/lib var/tmp
  for each in zero full random urandom tty; do cp -a /dev/$each dev; done
  mount -t devpts -o newinstance devpts dev/pts
  ln -s pts/ptmx dev/ptmx
  ln -s usr/sbin sbin
  mount -t proc proc proc
  mount --bind -o ro proc/sys proc/sys
  mount -t sysfs -o ro sysfs sys
  mount -t cgroup2 cgroup2 sys/fs/cgroup
  echo root:x:0:0::/:/bin/sh >etc/passwd
  echo root:x:0: >etc/group
  printf '[Manager]\\nDefaultEnvironment=PATH=${PATH}\\n' >etc/systemd/system.conf
  for each in sysinit basic multi-user; do echo '[Unit]' >etc/systemd/system/$each.target; done
  pivot_root . old
  umount --lazy /old
  mount --make-rshared /
  echo booting
  export container=test SYSTEMD_UNIT_PATH=/etc/systemd/system SYSTEMD_GENERATOR_PATH=/none
  exec setpriv --bounding-set=-sys_module,-sys_time,-sys_boot /lib/systemd/systemd --unit=multi-user.target`;

/** A host with the package installed, and a real systemd as the first process of its namespaces. */
export class SystemdServer implements AsyncDisposable {
  private constructor(
    readonly host: Host,
    private readonly init: Program,
    private readonly controlGroup: string,
  ) {}

  static async boot(network: Network, name: string): Promise<SystemdServer> {
    const host = await network.add(name);
    const confinement = { uid: 0, env: {}, isRootReadOnly: false, mounts: [] };
    const { root } = await Container.create(network, host, confinement);
    const groups = await host.sh(
      'findmnt --types cgroup2 --first-only --noheadings --output TARGET',
    );
    const own = /^0::(.*)/m.exec(readFileSync('/proc/self/cgroup', 'utf8'))?.[1] ?? '';
    const group = join(groups.trim(), own, `quorate-${randomUUID()}`);
    const enter = `mkdir ${group}; echo $$ >${group}/cgroup.procs; cd ${root}
      exec unshare --pid --kill-child --mount --uts --ipc --cgroup sh -ec "$0"`;
    const server = new SystemdServer(host, host.start(['sh', '-ec', enter, BOOT]), group);
    try {
      await server.init.says('booting');
      await server.until('systemctl is-active multi-user.target');
      return server;
    } catch (error) {
      await server[Symbol.asyncDispose]();
      throw error;
    }
  }

  /** Runs a script as root, and returns its output. Throws if a command fails. */
  sh(script: string, input?: string): Promise<string> {
    const { pid } = this.init;
    const systemd = readFileSync(`/proc/${pid}/task/${pid}/children`, 'utf8').trim();
    const enter = ['nsenter', `--target=${systemd}`, '--all'];
    return new Program([...enter, 'sh', '-ec', script], { PATH }).result(input);
  }

  /** Waits until a command succeeds. */
  async until(command: string): Promise<void> {
    await this.sh(`timeout 60 sh -c 'until ${command}; do sleep 0.2; done'`);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.init.stop();
    await this.host.sh(`
      while grep -q 'populated 1' ${this.controlGroup}/cgroup.events; do sleep 0.1; done
      find ${this.controlGroup} -type d -delete`);
  }
}
