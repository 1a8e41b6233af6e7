import { describe, expect, test } from 'vitest';
import { NO_BYTES } from '../../../src/core/bytes.js';
import { partitionOf } from '../../../src/core/cluster/placement.js';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { encodeVersion } from '../../../src/core/records/version.js';
import { Guards } from '../../../src/replica/paxos/guards.js';
import type { SimCluster } from '../../sim/world/sim-cluster.js';
import { letDefectPassAssertions } from '../../support/assertions.js';
import { around } from '../transactions/interference.js';
import { execute, read, resultOf, stagedOn, type Transaction, transactionOf } from './scenes.js';

export const ALL = ['n1', 'n2', 'n3'];
export const KEYS = ['a', 'b'];
export const OLD = ['old', 'old'];
export const NEW = ['new', 'new'];

interface Safeguard {
  /** Plays the scene, and returns what a user sees. */
  readonly play: () => Promise<unknown>;
  readonly expected: unknown;
  /** Completes "but not if". */
  readonly defect: string;
  readonly plant: () => void;
  readonly harm: unknown;
}

/** Plays a scene twice: as the product is, and with a planted defect. */
export function testSafeguard(
  name: string,
  { play, expected, defect, plant, harm }: Safeguard,
): void {
  describe(name, () => {
    test('holds', async () => expect(await play()).toEqual(expected));
    test(`but not if ${defect}`, async () => {
      letDefectPassAssertions();
      plant();
      expect(await play()).toEqual(harm);
    });
  });
}

export function hideStagesFromGuards(): void {
  around(Guards, 'check', (check, given, guards) => {
    Object.assign(guards['deps'], { hasStage: () => false });
    return check(...given);
  });
}

/** Stores {@link OLD} on all nodes, and returns a transaction that replaces it with {@link NEW}. */
export async function prepareUpdate(sim: SimCluster): Promise<Transaction> {
  const ids = sim.world.nodes.map(({ id }) => id);
  for (const key of KEYS) await sim.store(ids, key, 'old');
  await sim.sleep(2);
  return transactionOf(sim, { a: 'new', b: 'new' }, { a: 'old' });
}

/** Sends the request of `kv.outcome` to one coordinator. */
export function outcomeOf(
  sim: SimCluster,
  on: string,
  { id, firstKey }: Transaction,
): Promise<string | undefined> {
  const input = { level: 'LINEARIZABLE', requestId: encodeVersion(id) } as const;
  return execute(sim, on, 'commit-outcome', firstKey, NO_BYTES, input).then(resultOf);
}

/** Waits until all nodes serve and no stage is left, and reads the keys from all replicas. */
export async function readSettled(sim: SimCluster): Promise<(string | undefined)[]> {
  await sim.until(() => stagedOn(sim) === '' && isConnected(sim));
  return read(sim, 'n1', KEYS, { level: 'ALL' });
}

export function isConnected({ world }: SimCluster): boolean {
  return world.nodes.every(
    ({ node }) =>
      node?.replica.connected === true &&
      world.nodes.every(({ id }) => node.coordinator.canReach(id)),
  );
}

/** Returns another key of the same partition. */
export function neighborOf(key: string): string {
  const partition = partitionOf(hashKey(Buffer.from(key), false));
  for (let i = 0; ; i++)
    if (partitionOf(hashKey(Buffer.from(`${i}`), false)) === partition) return `${i}`;
}
