import { existsSync, mkdtempSync, readFileSync, rmdirSync, statSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';

const ROOT = '/sys/fs/cgroup';

/** A control group with a limit on memory and no swap: what a container is to a node. */
export class ControlGroup implements Disposable {
  readonly #folder: string;
  /** The file that counts the processes which the kernel has killed. */
  readonly #events: string;

  /** In version 1, the separate group that limits the disk. */
  #diskFolder: string | undefined;

  constructor(limitBytes: number) {
    const own = /^\d+:memory:(.*)$/m.exec(readFileSync('/proc/self/cgroup', 'utf8'))?.[1];
    // In version 2, a group that has processes cannot limit groups below it.
    const [parent, events, limits] =
      own === undefined
        ? [ROOT, 'events', { max: limitBytes, 'swap.max': 0 }]
        : [join(ROOT, 'memory', own), 'oom_control', { limit_in_bytes: limitBytes, swappiness: 0 }];
    this.#folder = mkdtempSync(join(parent, 'quorate-test-'));
    this.#events = join(this.#folder, `memory.${events}`);
    for (const [name, value] of Object.entries(limits)) {
      const file = join(this.#folder, `memory.${name}`);
      if (value > 0 || existsSync(file)) writeFileSync(file, String(value));
    }
  }

  /** For `NodeProcess.launch`: runs the command inside the group. */
  get script(): string {
    return `echo $$ > '${this.#folder}/cgroup.procs' && exec "$@"`;
  }

  /** Limits how fast the processes that are now in the group read the disk that holds `path`. */
  limitReads(path: string, bytesPerSecond: number, readsPerSecond: number): void {
    const disk = findDisk(path);
    if (!existsSync(join(ROOT, 'blkio'))) {
      writeFileSync(
        join(this.#folder, 'io.max'),
        `${disk} rbps=${bytesPerSecond} riops=${readsPerSecond}`,
      );
      return;
    }
    const folder = (this.#diskFolder ??= mkdtempSync(join(ROOT, 'blkio', 'quorate-test-')));
    writeFileSync(join(folder, 'blkio.throttle.read_bps_device'), `${disk} ${bytesPerSecond}`);
    writeFileSync(join(folder, 'blkio.throttle.read_iops_device'), `${disk} ${readsPerSecond}`);
    for (const pid of readFileSync(join(this.#folder, 'cgroup.procs'), 'utf8').match(/\d+/g) ?? [])
      writeFileSync(join(folder, 'cgroup.procs'), pid);
  }

  get kills(): number {
    return Number(/^oom_kill (\d+)$/m.exec(readFileSync(this.#events, 'utf8'))?.[1]);
  }

  /** Its processes must have ended. */
  [Symbol.dispose](): void {
    rmdirSync(this.#folder);
    if (this.#diskFolder !== undefined) rmdirSync(this.#diskFolder);
  }
}

/** Returns `MAJOR:MINOR` of the whole disk, because a partition cannot be limited. */
function findDisk(path: string): string {
  const { dev } = statSync(path);
  const device = `/sys/dev/block/${(dev >> 8) & 0xfff}:${(dev & 0xff) | ((dev >> 12) & 0xfff00)}`;
  const disk = existsSync(`${device}/partition`) ? `${device}/..` : device;
  return readFileSync(`${disk}/dev`, 'utf8').trim();
}
