import type { Lock } from '../../../src/client/api/types/linearizable.js';

/**
 * Law: no two clients rely on the lock at the same time, even dead or paused ones. Each holder has
 * a higher token than all earlier ones.
 */
export class LockWatch {
  readonly #holders: { readonly name: string; readonly lock: Lock }[] = [];

  constructor(private readonly problem: (text: string) => void) {}

  taken(name: string, lock: Lock): void {
    for (const before of this.#holders) {
      if (before.lock.held) this.problem(`${name} holds a lock that ${before.name} counts on`);
      if (before.lock.token >= lock.token) {
        this.problem(`the token of ${name} is not above that of ${before.name}`);
      }
    }
    this.#holders.push({ name, lock });
  }
}
