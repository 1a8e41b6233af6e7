import assert from 'node:assert/strict';
import { hadNoEffect } from './workload.js';

/** Numbers jobs or events, and remembers those that have not arrived. */
export class Deliveries {
  readonly #awaited = new Set<number>();
  readonly #unknown = new Set<number>();
  #sent = 0;

  async send(write: (id: number) => Promise<unknown>): Promise<void> {
    const id = this.#sent++;
    this.#awaited.add(id);
    try {
      await write(id);
    } catch (error) {
      const hasArrived = !this.#awaited.delete(id);
      if (hadNoEffect(error)) assert(!hasArrived, `${id} has arrived, although it was refused`);
      else if (!hasArrived) this.#unknown.add(id);
      throw error;
    }
  }

  /** Returns false if the id has arrived before, was refused, or was never sent. */
  receive(id: number): boolean {
    return this.#awaited.delete(id) || this.#unknown.delete(id);
  }

  check(): void {
    const { size } = this.#awaited;
    assert(size === 0, `${size} were acknowledged, but have not arrived`);
  }
}
