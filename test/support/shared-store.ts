import { afterAll, afterEach, beforeAll } from 'vitest';
import type { Kv } from '../../src/index.js';
import {
  startTestStore,
  type TestConnectOptions,
  type TestStore,
} from '../../src/testing/test-store.js';

/** So long that no timeout decides a test on a slow machine. */
const PATIENT = { timeoutMs: 40_000 };
export const HOUR_MS = 3_600_000;
export const INVALID = { code: 'INVALID_ARGUMENT', outcome: 'none' };

/** Starts three nodes that all tests of a file share. With `heals`, faults end after each test. */
export function sharedStore({ heals = true } = {}) {
  let store: TestStore;
  beforeAll(async () => {
    store = await startTestStore({ nodes: 3 });
  });
  if (heals) afterEach(() => store.heal());
  afterAll(() => store.close());
  return {
    get store() {
      return store;
    },
    get kv(): Kv<string> {
      return store.kv.with(PATIENT);
    },
    connect: (options?: TestConnectOptions) => store.connect({ ...PATIENT, ...options }),
  };
}

export async function all<T>(items: AsyncIterable<T>): Promise<T[]> {
  const list: T[] = [];
  for await (const item of items) list.push(item);
  return list;
}

export function upTo(length: number): number[] {
  return Array.from({ length }, (_, index) => index);
}
