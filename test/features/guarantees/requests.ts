// Every kind of write and read, and the keys on which the tests of the guarantees mix them.

import { expect } from 'vitest';
import type { Kv } from '../../../src/client/api/types/kv.js';
import type { PutOptions } from '../../../src/client/api/types/options.js';
import { connectThrough } from '../../../src/client/connect-through.js';
import { StagedCommits } from '../../../src/coordinator/transactions/stages/staged-commits.js';
import type { KvError } from '../../../src/core/errors.js';
import { createSimLinker } from '../../sim/world/linker.js';
import { SimProcess } from '../../sim/world/process.js';
import { createStream } from '../../sim/world/seed.js';
import type { SimCluster } from '../../sim/world/sim-cluster.js';
import type { Client } from '../apps/sim-client.js';
import { contentsOf } from '../backup/quiet-cluster.js';
import { around } from '../transactions/interference.js';

/**
 * One key for each kind of write, so that each kind can be the first to use a key after a fault.
 */
export const KEYS = ['a', 'b', 'c', 'd'];

export type Value = string | undefined;

/** Without a value, it is a delete. */
export interface Change extends Pick<PutOptions, 'ttlMs'> {
  readonly value: Value;
}

export type Write = (kv: Kv<string>, keys: readonly string[], change: Change) => Promise<unknown>;

/** A transaction that checks this key is never staged, as if the key had other replicas. */
const DISTANT_KEY = 'distant';

/**
 * Makes `WRITES.intents` commit through intents. Otherwise three nodes would stage every commit.
 */
export function keepDistantKeyUnstaged(): void {
  around(StagedCommits, 'chooseRoute', (choose, [attempt]) =>
    attempt.items.some(({ key }) => Buffer.from(key).toString().startsWith(DISTANT_KEY))
      ? undefined
      : choose(attempt),
  );
}

const writeEach: Write = (kv, keys, { value, ...lifetime }) =>
  Promise.all(
    keys.map((key) => (value === undefined ? kv.delete(key) : kv.put(key, value, lifetime))),
  );

function transactionOn(...[kv, keys, { value, ...lifetime }]: Parameters<Write>) {
  return keys.reduce(
    (all, key) => (value === undefined ? all.delete(key) : all.put(key, value, lifetime)),
    kv.transaction(),
  );
}

/** A stage falls back to intents if it meets a conflict, as any transaction does. */
export const WRITES = {
  plain: writeEach,
  LINEARIZABLE: (kv, ...rest) => writeEach(kv.with({ consistency: 'LINEARIZABLE' }), ...rest),
  intents: (...write) =>
    transactionOn(...write)
      .check(DISTANT_KEY, 'absent')
      .commit(),
  stage: (...write) => transactionOn(...write).commit(),
} satisfies Record<string, Write>;

export async function scanKeys(kv: Kv<string>): Promise<Value[]> {
  const contents = await contentsOf(kv);
  return KEYS.map((key) => contents[key]);
}

/** The reads that must see every acknowledged write. Reads that may complete a write come last. */
export const READS: Record<string, (kv: Kv<string>) => Promise<Value[]>> = {
  scan: scanKeys,
  QUORUM: (kv) => kv.getMany(KEYS),
  LINEARIZABLE: (kv) => kv.getMany(KEYS, { consistency: 'LINEARIZABLE' }),
  snapshot: async (kv) => (await kv.snapshot(KEYS)).map((entry) => entry?.value),
};

/** Returns the value once for each of `KEYS`. */
export function onEveryKey<T>(value: T): T[] {
  return KEYS.map(() => value);
}

export async function expectEveryRead(kv: Kv<string>, values: readonly Value[]): Promise<void> {
  for (const [name, read] of Object.entries(READS)) expect(await read(kv), name).toEqual(values);
}

/** Resolves to `done`, or to the code of the error. */
export function resultOf(request: Promise<unknown>): Promise<string> {
  return request.then(
    () => 'done',
    (error: KvError) => error.code,
  );
}

/** Starts one write of each kind, each on its own key. `shift` rotates the keys. */
export function startEveryWrite(kv: Kv<string>, change: Change, shift = 0): Promise<unknown>[] {
  return Object.values(WRITES).map((write, at) =>
    write(kv, [KEYS[(at + shift) % KEYS.length] as string], change),
  );
}

/** Writes each key with each kind of write, and reads them back. They end as `later`. */
export async function expectEveryWrite(kv: Kv<string>): Promise<void> {
  for (const [shift, value] of ['first', undefined, 'third', 'later'].entries()) {
    await Promise.all(startEveryWrite(kv, { value }, shift));
    expect(await kv.getMany(KEYS)).toEqual(onEveryKey(value));
  }
  await expectEveryRead(kv, onEveryKey('later'));
}

/** Resolves to the virtual time that the work took. */
export async function measureMs({ world }: SimCluster, work: Promise<unknown>): Promise<number> {
  const startMs = world.kernel.nowMs;
  await work;
  return world.kernel.nowMs - startMs;
}

/** A client that can reach only one node, so that the SDK cannot go around it. */
export async function connectOnlyTo({ world }: SimCluster, id: string, name = id): Promise<Client> {
  const host = world.shape.nodes;
  const stream = createStream(world.shape.seed, `client of ${name}`);
  const process = new SimProcess(world.kernel, `c-${name}`, host, world.clockOf(host), stream);
  const endpoints = world.members.machines.find((machine) => machine.id === id)?.address;
  // Nothing listens on the client's own machine.
  const hostOf = (endpoint: string) => (endpoint === endpoints ? world.hostOf(endpoint) : host);
  const linker = createSimLinker({ network: world.network, defect: undefined, hostOf }, process);
  const { clock, timers, random } = process;
  return { kv: await connectThrough({ endpoints }, { clock, timers, random, linker }), process };
}
