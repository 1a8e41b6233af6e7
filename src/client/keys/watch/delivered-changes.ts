import type { Version } from '../../../core/records/version.js';

interface Delivery {
  readonly type: 'put' | 'delete';
  readonly version: Version;
}

/**
 * Remembers the last change that a watch delivered for each key, so that the watch can drop
 * duplicates. Each change is stored as five numbers in one flat array, because the garbage
 * collector would spend much time copying an object per key.
 */
export class DeliveredChanges {
  /** Maps each key to the index of its first number in `#numbers`. */
  readonly #offsets = new Map<string, number>();
  /** For each key: the four fields of its version, then 1 for a put or 0 for a delete. */
  readonly #numbers: number[] = [];

  get size(): number {
    return this.#offsets.size;
  }

  get(key: string): Delivery | undefined {
    const offset = this.#offsets.get(key);
    if (offset === undefined) return undefined;
    const numbers = this.#numbers;
    const version = {
      wallMs: numbers[offset] as number,
      logical: numbers[offset + 1] as number,
      writerHi: numbers[offset + 2] as number,
      writerLo: numbers[offset + 3] as number,
    };
    return { type: numbers[offset + 4] === 1 ? 'put' : 'delete', version };
  }

  set(key: string, type: Delivery['type'], version: Version): void {
    const numbers = this.#numbers;
    const offset = this.#offsets.get(key) ?? numbers.length;
    if (offset === numbers.length) this.#offsets.set(key, offset);
    numbers[offset] = version.wallMs;
    numbers[offset + 1] = version.logical;
    numbers[offset + 2] = version.writerHi;
    numbers[offset + 3] = version.writerLo;
    numbers[offset + 4] = Number(type === 'put');
  }
}
