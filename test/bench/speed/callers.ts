import { Latencies } from '../../../cli/admin/latencies.js';
import { documentsOf } from './documents.js';
import { below, someValue } from './draws.js';
import type { Data, Seen } from './task.js';

const SCATTERING_PRIME = 2_654_435_761;

/** Consecutive numbers are scattered, so a store is not filled in the order that suits it best. */
export function keyOf(number: number): string {
  return keyAt(Math.imul(number, SCATTERING_PRIME) >>> 0);
}

function keyAt(position: number): string {
  return `key/${position.toString(16).padStart(8, '0')}`;
}

/** Draws a range that holds this share of all keys. They are spread evenly over 2^32 positions. */
export function drawRange(share: number): { gte: string; lt: string } {
  const width = Math.floor(share * 2 ** 32);
  const start = below(2 ** 32 - width);
  return { gte: keyAt(start), lt: keyAt(start + width) };
}

/** One of `count` disjoint ranges that cover all keys. Consecutive numbers are scattered. */
export function rangeOf(number: number, count: number): { gte: string; lt: string } {
  const width = Math.floor((2 ** 32 - 1) / count);
  const start = ((number * SCATTERING_PRIME) % count) * width;
  return { gte: keyAt(start), lt: keyAt(start + width) };
}

/** A value like those that the store holds. */
export function drawValue({ valueBytes, isJson }: Data): Buffer {
  if (isJson !== true) return someValue(valueBytes);
  const documents = documentsOf(valueBytes);
  return documents[below(documents.length)] as Buffer;
}

export function mustExist(value: unknown): void {
  if (value === undefined || value === null) throw new Error('a key is missing');
}

/** Each caller begins an operation when its last one has ended. */
export async function runCallers(
  callers: number,
  durationMs: number,
  operate: (caller: number) => Promise<unknown>,
  maxOperations = Infinity,
): Promise<Seen> {
  const latencies = new Latencies();
  const startMs = performance.now();
  let [begun, errors] = [0, 0];
  let firstError: string | undefined;
  const call = async (_: unknown, caller: number): Promise<void> => {
    for (let beganMs = startMs; beganMs < startMs + durationMs; beganMs = performance.now()) {
      if (begun++ >= maxOperations) return;
      try {
        await operate(caller);
        latencies.record(performance.now() - beganMs);
      } catch (error) {
        errors++;
        firstError ??= String(error);
      }
    }
  };
  await Promise.all(Array.from({ length: callers }, call));
  const { count: operations, p50Ms, p99Ms } = latencies.summary();
  return { operations, durationMs: performance.now() - startMs, errors, firstError, p50Ms, p99Ms };
}

/** Puts the keys from number `from` on, with at most 16 MiB in flight. */
export async function putAll(
  data: Data,
  from: number,
  put: (key: string, value: Buffer) => Promise<unknown>,
): Promise<void> {
  const { keys, valueBytes } = data;
  let next = from;
  const call = async (): Promise<void> => {
    while (next < keys) await put(keyOf(next++), drawValue(data));
  };
  await Promise.all(Array.from({ length: Math.min(2_048, 2 ** 24 / valueBytes) }, call));
}
