import type { Kv } from '../../../../src/index.js';

/** What a caller has to work with. It gives no access to the simulation or the SDK's internals. */
export interface CallerContext {
  /** A view of the program's one connection, with the caller's own namespace and timeout. */
  readonly kv: Kv<string>;
  readonly value: string;
  readonly sleep: (ms: number) => Promise<void>;
  /** Registers a step that runs after the caller's last call has ended. */
  readonly defer: (cleanUp: () => unknown) => void;
  /** Counts a lost lease if the signal is aborted while `work` runs. */
  readonly hold: (lease: AbortSignal, work: Promise<unknown>) => Promise<void>;
}

/** One call, or a short sequence that belongs together. `index` is unique within its caller. */
export type KindCall = (key: string, index: number) => Promise<unknown>;

/** One way to use the public API. */
export interface CallKindSpec {
  /** Roughly how many requests a call makes. It only scales the number of calls. */
  readonly requests: number;
  /** Set if calls cannot share a key, for example because each deletes its data. */
  readonly needsOwnKey?: true;
  /** Stores what the calls expect under a key, before the program starts. */
  readonly prepare?: (kv: Kv<string>, key: string) => Promise<unknown>;
  readonly open: (context: CallerContext) => KindCall | Promise<KindCall>;
}

export type CallKinds = Readonly<Record<string, CallKindSpec>>;

export async function collect<T>(items: AsyncIterable<T>): Promise<T[]> {
  const all: T[] = [];
  for await (const item of items) all.push(item);
  return all;
}

/** Ends the iteration at the first item that matches. */
export async function find<T>(
  items: AsyncIterable<T>,
  matches: (item: T) => boolean = () => true,
): Promise<T> {
  for await (const item of items) if (matches(item)) return item;
  throw new Error('The iteration ended before the expected item.');
}

export function keysUnder(key: string, count: number): string[] {
  return Array.from({ length: count }, (_, index) => `${key}/${index}`);
}

export function increment(value: string | undefined): string {
  return `${Number(value ?? 0) + 1}`;
}

/** Lets a call wait until a handler or a watch has received what the call sent. */
export class Arrivals {
  readonly #waiting = new Map<number, () => void>();

  async after(index: number, send: () => Promise<unknown>): Promise<void> {
    const arrival = new Promise<void>((resolve) => this.#waiting.set(index, resolve));
    await Promise.all([send(), arrival]);
  }

  report(index: number): void {
    this.#waiting.get(index)?.();
  }
}
