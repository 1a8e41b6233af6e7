// Shared parts of the stage tests: `testSafeguard`, and the transaction that most of them commit,
// which changes the keys `a` and `b` from `old` to `new`.

import { expect, test } from 'vitest';
import { NO_BYTES } from '../../../src/core/bytes.js';
import { partitionOf } from '../../../src/core/cluster/placement.js';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { encodeVersion } from '../../../src/core/records/version.js';
import { Guards } from '../../../src/replica/paxos/guards.js';
import type { SimCluster } from '../../sim/world/sim-cluster.js';
import { letDefectPassAssertions } from '../../support/assertions.js';
import { around } from '../transactions/interference.js';
import { execute, read, resultOf, stagedOn, type Transaction, transactionOf } from './scenes.js';

/** The ids of the nodes of a cluster of three. */
export const ALL = ['n1', 'n2', 'n3'];
export const KEYS = ['a', 'b'];
/** The values of {@link KEYS} before the transaction of {@link setUpUpdate}, and after it. */
export const OLD = ['old', 'old'];
export const NEW = ['new', 'new'];

interface Safeguard {
  /** Plays the scene, and returns what a user sees. */
  readonly play: () => Promise<unknown>;
  /** What `play` must return with the unmodified product. */
  readonly expected: unknown;
  /** Describes the planted defect, as a sentence. */
  readonly defect: string;
  /** Breaks the product until the test ends. */
  readonly plant: () => void;
  /** The wrong result that `play` returns once the defect is planted. */
  readonly resultWithDefect: unknown;
}

/**
 * Defines two tests of one scene. The first checks the requirement `name`. The second plants a
 * defect and expects a wrong result, which proves that the scene really depends on the safeguard.
 */
export function testSafeguard(
  name: string,
  { play, expected, defect, plant, resultWithDefect }: Safeguard,
): void {
  test(name, async () => expect(await play()).toEqual(expected));
  test(`with the planted defect "${defect}", this check fails: ${name}`, async () => {
    letDefectPassAssertions();
    plant();
    expect(await play()).toEqual(resultWithDefect);
  });
}

/**
 * A planted defect: a guarded accept of a decision succeeds even on a replica that has the stage.
 */
export function hideStagesFromGuards(): void {
  around(Guards, 'check', (check, given, guards) => {
    Object.assign(guards['deps'], { hasStage: () => false });
    return check(...given);
  });
}

/**
 * Stores {@link OLD} on all nodes. Returns a transaction, not yet committed, that checks that `a`
 * is `old`, and writes {@link NEW}.
 */
export async function setUpUpdate(sim: SimCluster): Promise<Transaction> {
  const ids = sim.world.nodes.map(({ id }) => id);
  for (const key of KEYS) await sim.store(ids, key, 'old');
  // The transaction's id must be later than the versions of the old values.
  await sim.sleep(2);
  return transactionOf(sim, { a: 'new', b: 'new' }, { a: 'old' });
}

/**
 * Asks the node `on` for the transaction's outcome, as `kv.outcome` does. That aborts an undecided
 * transaction. Resolves as {@link resultOf} does.
 */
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

/** Whether all nodes serve, and can reach each other. */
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
