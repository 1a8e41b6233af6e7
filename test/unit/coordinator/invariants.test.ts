// The coordinator's assertions. Most tests plant a defect, with a mock or with impossible input,
// and check that an assertion stops it. The others check that valid but unusual input fails no
// assertion.
//
// `expectFailedAssertion` takes an action and a part of the expected message.
// `takeFailedAssertions` returns the messages of the assertions that have failed so far. `Cluster`
// has three real replicas of one key, and its methods take the index of the coordinator. Its `put`
// and `get` are LINEARIZABLE, and `plain` writes at QUORUM.

import { afterEach, describe, expect, test, vi } from 'vitest';
import type { NodeCoordinator } from '../../../src/coordinator/coordinator.js';
import { assertMayPropose } from '../../../src/coordinator/paxos/invariants.js';
import { Round } from '../../../src/coordinator/paxos/round.js';
import type { PeerState } from '../../../src/coordinator/peers/peer-state.js';
import { Route } from '../../../src/coordinator/peers/routes.js';
import { NO_BYTES } from '../../../src/core/bytes.js';
import { maxVersionAt } from '../../../src/core/clocks/hlc.js';
import { setAssertionMode } from '../../../src/core/invariant.js';
import { PrepareTally } from '../../../src/core/paxos/round-tally.js';
import { ReadTally } from '../../../src/core/quorums/read-tally.js';
import { encodeRecord } from '../../../src/core/records/record.js';
import {
  compareVersions,
  readVersion,
  MAX_WALL_MS,
  ZERO_VERSION,
  type Version,
} from '../../../src/core/records/version.js';
import {
  proposeDecision,
  ABORTED,
  decisionKey,
  type Decision,
} from '../../../src/core/transactions/decision.js';
import { encodeIntent } from '../../../src/core/transactions/intents/intent.js';
import type { LocalReplica } from '../../../src/replica/local-replica.js';
import { takeFailedAssertions, expectFailedAssertion } from '../../support/assertions.js';
import { createWorld, getOf, placementOf } from './fixture.js';
import { KEY, linear, Cluster, NODES, recordFor } from './rounds-cluster.js';
import { ScriptedPeer } from './scripted-peer.js';

afterEach(() => {
  vi.restoreAllMocks();
});

const at = (wallMs: number): Version => ({ ...ZERO_VERSION, wallMs });
const peerOf = (nodeId: string): ScriptedPeer => new ScriptedPeer(nodeId, () => {});

/** A coordinator for keys that all have these replicas, given as indexes of the three nodes. */
function coordinatorOf(replicas: readonly number[]): NodeCoordinator {
  const placement = placementOf(NODES, () => replicas);
  return createWorld({ placement, peerOf }).coordinator;
}

test('a placement that lists a node twice, or an unknown node, fails an assertion', () => {
  expectFailedAssertion(() => coordinatorOf([0, 1, 1]).execute(getOf('k')), 'different members');
  expectFailedAssertion(() => coordinatorOf([0, 1, 3]).execute(getOf('k')), 'different members');
});

test('with a planted defect that ends a read too early, the read fails instead of returning its record', async () => {
  const cluster = await Cluster.start();
  await cluster.plain(0, 'a');
  vi.spyOn(ReadTally.prototype, 'next').mockReturnValueOnce({ kind: 'respond' });
  const answer = await cluster.run(0, getOf('k', { deadlineMs: Infinity }));
  expect(answer).toMatchObject({ code: 'INTERNAL', record: undefined });
  expect(answer.message).toMatch(/^QUORUM needs 2 of 3 replicas, 1 answered/);
  expect(takeFailedAssertions()).toEqual([expect.stringContaining('too few replicas')]);
});

test('with a planted defect that proposes a record without the ballot as its version, no accept is sent', async () => {
  const cluster = await Cluster.start();
  vi.spyOn(Round.prototype, 'propose').mockImplementationOnce(function (this: Round) {
    this.propose(recordFor('b', cluster.id()), /* base */ undefined);
  });
  expect(await cluster.put(0, 'a')).toMatchObject({ code: 'INTERNAL', outcome: 'none' });
  expect(cluster.accepts).toBe(0);
  expect(takeFailedAssertions()).toEqual([expect.stringContaining('does not have its ballot')]);
  // The key is free for the next request.
  expect((await cluster.put(0, 'c')).code).toBeUndefined();
  expect(await cluster.get(1)).toBe('c');
});

test('a quorum that is less than a majority fails an assertion', () => {
  const peers = [{}, {}] as PeerState[];
  expectFailedAssertion(
    () => new Route(peers, /* placementVersion */ 1, /* quorum */ 1),
    'would not overlap',
  );
});

test('a query for the outcome of the highest request id fails no assertion', async () => {
  const cluster = await Cluster.start();
  expect(await cluster.outcome(0, maxVersionAt(MAX_WALL_MS))).toMatchObject({
    code: 'CLOCK_DRIFT',
    outcome: 'none',
  });
});

test('writes that share a round get versions above a change that another node made between their stamps', async () => {
  const cluster = await Cluster.start();
  // LINEARIZABLE puts without a condition.
  const puts = ['a', 'b', 'c', 'd'].map((value) => linear(value, NO_BYTES, cluster.id()));
  const wallMs = cluster.time.clock.wallMs() + 200;
  const between = { ...at(wallMs), logical: 2, writerLo: 2 };
  vi.spyOn(cluster.replicas[1] as LocalReplica, 'stamp').mockResolvedValue(between);
  // The first put has a round of its own. The other three share a round, and n2 writes the key just
  // after they have taken their stamps, with a version between those stamps.
  let logical = 0;
  let written: Promise<unknown> | undefined;
  vi.spyOn(cluster.replicas[0] as LocalReplica, 'stamp').mockImplementation(async () => {
    const stamp = { ...at(wallMs), logical: logical++, writerLo: 1 };
    if (stamp.logical === 0) return stamp;
    await (written ??= new Promise((onResponse) =>
      cluster.begin(1, { ...linear('other', NO_BYTES, cluster.id()), onResponse }),
    ));
    return stamp;
  });
  for (const put of puts) cluster.begin(0, put);
  await cluster.time.until(() => puts.every(({ answers }) => answers.length > 0), 60_000);
  expect(puts.filter(({ answers }) => answers[0]?.code !== undefined)).toEqual([]);
  const versions = puts.map(({ answers }) => readVersion(answers[0]?.version as Uint8Array, 0));
  expect(versions.map((version) => compareVersions(version, between) > 0)).toEqual([
    false,
    true,
    true,
    true,
  ]);
});

// The arguments of `assertMayPropose` are the key, the record that the round found, the record that
// it proposes, its transaction step, and the known outcomes of transaction attempts. The mode
// `production` leaves out the assertions that run only in tests.
describe('a proposal', () => {
  const key = decisionKey(KEY, at(1), /* keyGroups */ false);
  const prepared = {
    record: undefined,
    horizon: ZERO_VERSION,
    ballot: at(9),
    nowMs: 9,
    maxAcceptedWallMs: 9,
  };
  const committedAt = (wallMs: number): Decision => ({
    kind: 'applied',
    version: at(wallMs),
    keys: [KEY],
  });

  test.each([
    ['a commit to an abort', { first: committedAt(2), second: ABORTED }],
    ['an abort to a commit', { first: ABORTED, second: committedAt(2) }],
    ['the version of a commit', { first: committedAt(2), second: committedAt(3) }],
  ])('that would change %s fails an assertion', (_, { first, second }) => {
    setAssertionMode('production');
    const step = { kind: 'decide', proposed: second } as const;
    const found = proposeDecision(key, { ...step, proposed: first }, prepared);
    const proposed = proposeDecision(key, step, prepared);
    expectFailedAssertion(
      () => assertMayPropose(key, found, proposed, step, undefined),
      'decision of a transaction would change',
    );
  });

  test('that drops an undecided intent fails an assertion, but only outside production', () => {
    const intent = encodeIntent(
      { decisionKey: key, attempt: '01', startedWallMs: 1, write: undefined },
      at(2),
    );
    const found = encodeRecord(KEY, { version: at(2), tombstone: false, value: KEY, intent });
    const propose = () => assertMayPropose(KEY, found, recordFor('b', at(3)), undefined, undefined);
    expectFailedAssertion(propose, 'a locked key would change');
    setAssertionMode('production');
    expect(propose).not.toThrow();
  });

  test('that keeps the intent that it should resolve fails an assertion', () => {
    setAssertionMode('production');
    const intent = encodeIntent(
      { decisionKey: key, attempt: '01', startedWallMs: 1, write: undefined },
      at(2),
    );
    const record = encodeRecord(KEY, { version: at(2), tombstone: false, value: KEY, intent });
    const outcome = { kind: 'committed', version: at(3) } as const;
    const resolving = (attempt: string) => () =>
      assertMayPropose(KEY, record, record, { kind: 'resolve' }, new Map([[attempt, outcome]]));
    expectFailedAssertion(resolving('01'), 'would count as resolved');
    // The intent belongs to attempt 01, so it may stay while another attempt is resolved.
    expect(resolving('02')).not.toThrow();
  });

  test('is not sent if a planted defect makes the prepare return a record above the ballot', async () => {
    const cluster = await Cluster.start();
    const later = recordFor('b', at(cluster.time.clock.wallMs() + 60_000));
    vi.spyOn(PrepareTally.prototype, 'record', 'get').mockReturnValue(later);
    expect(await cluster.put(0, 'a')).toMatchObject({ code: 'INTERNAL', outcome: 'none' });
    expect(takeFailedAssertions()).toEqual([expect.stringContaining('not below its ballot')]);
    expect(cluster.accepts).toBe(0);
  });
});
