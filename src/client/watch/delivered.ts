import type { Version } from '../../core/records/version.js';

interface Delivery {
  readonly type: 'put' | 'delete';
  readonly version: Version;
}

/**
 * Remembers the last change that a watch delivered for each key, so that the watch can drop
 * duplicates. Each change is stored as five numbers in one flat array, because the garbage
 * collector would spend much time copying an object per key.
 */
export class Delivered {
  /** Maps each key to the index of its first number in `#numbers`. */
  readonly #starts = new Map<string, number>();
  readonly #numbers: number[] = [];

  get size(): number {
    return this.#starts.size;
  }

  get(name: string): Delivery | undefined {
    const at = this.#starts.get(name);
    if (at === undefined) return undefined;
    const numbers = this.#numbers;
    const version = {
      wallMs: numbers[at] as number,
      logical: numbers[at + 1] as number,
      writerHi: numbers[at + 2] as number,
      writerLo: numbers[at + 3] as number,
    };
    return { type: numbers[at + 4] === 1 ? 'put' : 'delete', version };
  }

  set(name: string, type: Delivery['type'], version: Version): void {
    const numbers = this.#numbers;
    const at = this.#starts.get(name) ?? numbers.length;
    if (at === numbers.length) this.#starts.set(name, at);
    numbers[at] = version.wallMs;
    numbers[at + 1] = version.logical;
    numbers[at + 2] = version.writerHi;
    numbers[at + 3] = version.writerLo;
    numbers[at + 4] = Number(type === 'put');
  }
}
