// Batching: LINEARIZABLE requests that wait for the same key on one coordinator share a round.
//
// `Cluster` has three real replicas of one key, and its methods take the index of the coordinator.
// The third argument of `put` is its condition, and the result `lost` means that the condition did
// not match. `cluster.accepts` counts accept calls, so each round adds three.

import { describe, expect, test } from 'vitest';
import { encodeCount, unpackSum, withSum } from '../../../src/core/paxos/addition.js';
import { encodeExpectation } from '../../../src/core/paxos/expectation.js';
import {
  RESULT_CODES,
  encodeDedupTable,
  SERIAL_FLAG,
} from '../../../src/core/paxos/dedup-table.js';
import { encodeRecord } from '../../../src/core/records/record.js';
import { readVersion, ZERO_VERSION } from '../../../src/core/records/version.js';
import type { NodeResponse } from '../../../src/io/messages/link.js';
import { applyCall } from '../replica/fixtures.js';
import { bytes, operationOf } from './fixture.js';
import { Cluster, KEY, NODES, recordFor, valueOf } from './rounds-cluster.js';

const expectValue = (value: string): Uint8Array =>
  encodeExpectation({ kind: 'value', value: bytes(value) });

function add(cluster: Cluster, delta: number, node = 0): Promise<NodeResponse> {
  const choices = { level: 'LINEARIZABLE', add: delta, deadlineMs: 60_000 } as const;
  return cluster.run(node, operationOf('put', KEY, recordFor('', cluster.id()), choices));
}

/** Returns the counter's value after an addition, which the response packs into its version. */
function sumOf({ result, version }: NodeResponse): number | undefined {
  return result === RESULT_CODES.added && version !== undefined
    ? unpackSum(readVersion(version, 0))
    : undefined;
}

describe('requests that wait for the same key on one node', () => {
  test('share a ballot if they are additions, and each gets its own sum', async () => {
    const cluster = await Cluster.start();
    const deltas = Array.from({ length: 40 }, (_, i) => (i % 3 === 0 ? -i - 1 : i));
    cluster.accepts = 0;
    const answers = await Promise.all(deltas.map((delta) => add(cluster, delta)));
    let sum = 0;
    expect(answers.map(sumOf)).toEqual(deltas.map((delta) => (sum += delta)));
    expect(await cluster.get(1)).toBe(`${sum}`);
    expect(cluster.accepts).toBe(NODES.length);
  });

  test('report the value that a compare-and-set lost to, and not a later value', async () => {
    const cluster = await Cluster.start();
    await cluster.put(0, '3');
    const [first, lost, next] = await Promise.all([
      add(cluster, 1),
      cluster.put(0, 'x', expectValue('5')),
      add(cluster, 1),
    ]);
    expect(sumOf(first)).toBe(4);
    expect([lost.result, valueOf(lost.record)]).toEqual([RESULT_CODES.lost, '4']);
    expect(sumOf(next)).toBe(5);
  });

  test('never expose a sum with the version of a later addition, which a compare-and-set could then overwrite', async () => {
    const cluster = await Cluster.start();
    const [, between] = await Promise.all([
      add(cluster, 4),
      cluster.put(0, 'x', expectValue('9')),
      add(cluster, 1),
    ]);
    expect(valueOf(between.record)).toBe('4');
    const version = readVersion(between.version as Uint8Array, 0);
    const swap = await cluster.put(1, '40', encodeExpectation({ kind: 'version', version }));
    expect([swap.result, await cluster.get(2)]).toEqual([RESULT_CODES.lost, '5']);
  });

  test('get different versions if they are puts, so that no version has two values', async () => {
    const cluster = await Cluster.start();
    const puts = await Promise.all(['a', 'b', 'c', 'd'].map((value) => cluster.put(0, value)));
    const versions = puts.map(({ version }) => Buffer.from(version ?? []).toString('hex'));
    expect(new Set(versions).size).toBe(puts.length);
    expect(await cluster.get(2)).toBe('d');
  });

  test('have an unknown outcome if their first ballot is preempted and the next round refuses them', async () => {
    const cluster = await Cluster.start();
    // `late` is a serial request, which a key refuses once it has seen the client's next one.
    const choices = { level: 'LINEARIZABLE', add: 1, inTurn: true, deadlineMs: 60_000 } as const;
    const late = operationOf('put', KEY, recordFor('', cluster.id()), choices);
    // Runs just before the first accept is sent.
    cluster.beforeApply = () => {
      // Another coordinator has answered the next request of the same client.
      const ballot = { ...cluster.id(), wallMs: cluster.time.clock.wallMs() + 10 };
      const result = RESULT_CODES.added | SERIAL_FLAG;
      const next = { id: cluster.id(), result, version: withSum(ballot, 1) };
      const dedupTable = encodeDedupTable(ZERO_VERSION, [next]);
      const record = encodeRecord(KEY, {
        version: ballot,
        tombstone: false,
        value: encodeCount(1),
        dedupTable,
      });
      for (const replica of cluster.replicas.slice(1)) {
        replica.apply(applyCall(KEY, record, { source: 'accept' }), 0);
      }
    };
    const [first, refused] = await Promise.all([add(cluster, 10), cluster.run(0, late)]);
    // 10 plus the other coordinator's 1. The outcome of `late` is unknown, because n1 has stored
    // the first proposal.
    expect(sumOf(first)).toBe(11);
    expect(refused).toMatchObject({ code: 'REFUSED', outcome: 'unknown' });
  });
});
