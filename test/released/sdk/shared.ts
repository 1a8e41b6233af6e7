import { setTimeout as sleep } from 'node:timers/promises';
import type * as Q from 'quorate';
import * as v from 'valibot';

export type Kv = Q.Kv<string>;

export const HOUR_MS = 3_600_000;
export const signal: AbortSignal = new AbortController().signal;
export const within: Q.TransactionOptions = { timeoutMs: 20_000, signal };
export const lifetime: Q.Lifetime = { ttlMs: HOUR_MS };
export const WORDS: Q.SchemaOptions<string> = { schema: v.pipe(v.string(), v.nonEmpty()) };

export async function all<T>(items: AsyncIterable<T>): Promise<T[]> {
  const found: T[] = [];
  for await (const item of items) found.push(item);
  return found;
}

export async function until(holds: () => boolean | Promise<boolean>): Promise<void> {
  const deadline = AbortSignal.timeout(60_000);
  while (!(await holds())) await sleep(20, undefined, { signal: deadline });
}
