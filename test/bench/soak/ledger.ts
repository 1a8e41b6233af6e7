import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import type { Kv } from '../../../src/index.js';
import { hadNoEffect } from './workload.js';

export const VALUE_BYTES = 256;
const FILLER = randomBytes(3 * 2 ** 20).toString('base64');

/** The serial number of a put, which determines its value. Undefined stands for no value. */
type Serial = number | undefined;

/**
 * Writes the keys of a prefix, and knows what each may hold. Calls for one key must not overlap.
 */
export class Ledger {
  readonly #acknowledged = new Map<string, number>();
  /** The writes with an unknown outcome, which may take effect after a later one. */
  readonly #unknown = new Map<string, Serial[]>();
  #puts = 0;

  constructor(
    private readonly kv: Kv<string>,
    private readonly prefix: string,
  ) {}

  put(key: string): Promise<void> {
    const serial = this.#puts++;
    return this.#record(key, serial, this.kv.put(key, valueOf(serial)));
  }

  delete(key: string): Promise<void> {
    return this.#record(key, undefined, this.kv.delete(key));
  }

  async checkKey(key: string): Promise<void> {
    this.#compare(key, await this.kv.get(key));
  }

  async checkAll(): Promise<void> {
    const missing = new Set(this.#acknowledged.keys());
    for await (const { keyText, value } of this.kv.scan({ prefix: this.prefix })) {
      this.#compare(keyText, value);
      missing.delete(keyText);
    }
    for (const key of missing) this.#compare(key, undefined);
  }

  async #record(key: string, serial: Serial, write: Promise<unknown>): Promise<void> {
    try {
      await write;
    } catch (error) {
      if (!hadNoEffect(error)) this.#unknown.set(key, [...(this.#unknown.get(key) ?? []), serial]);
      throw error;
    }
    if (serial === undefined) this.#acknowledged.delete(key);
    else this.#acknowledged.set(key, serial);
  }

  #compare(key: string, value: string | undefined): void {
    const allowed = [this.#acknowledged.get(key), ...(this.#unknown.get(key) ?? [])];
    if (allowed.some((serial) => value === (serial === undefined ? undefined : valueOf(serial))))
      return;
    const expected = allowed.map((serial) => serial ?? 'nothing').join(' or ');
    assert.fail(`${key} holds ${value?.slice(0, 20) ?? 'nothing'} instead of ${expected}`);
  }
}

export function valueOf(serial: number): string {
  const at = (serial * VALUE_BYTES) % FILLER.length;
  return `${serial} `.padEnd(VALUE_BYTES, FILLER.slice(at, at + VALUE_BYTES));
}
