import { existsSync, mkdtempSync, readFileSync, rmdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';

const ROOT = '/sys/fs/cgroup';

/** A control group with a limit on memory and no swap: what a container is to a node. */
export class ControlGroup implements Disposable {
  readonly #folder: string;
  /** The file that counts the processes which the kernel has killed. */
  readonly #events: string;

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

  get kills(): number {
    return Number(/^oom_kill (\d+)$/m.exec(readFileSync(this.#events, 'utf8'))?.[1]);
  }

  /** Its processes must have ended. */
  [Symbol.dispose](): void {
    rmdirSync(this.#folder);
  }
}
