// A node remembers the latest incarnation and commit counter of each other node. All memories here
// are those of n1. `isAhead(remembered, reported)` means that the other node has lost writes.

import fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { compareIncarnations, nextIncarnation } from '../../../src/core/cluster/incarnation.js';
import { isAhead, PeerMemory } from '../../../src/replica/membership/peer-memory.js';

const incarnationAt = (wallMs: number) => nextIncarnation(undefined, wallMs, new Uint8Array(2));

/** Lists of what a node may learn about a peer: its id, incarnation and commit counter. */
const observations = fc.array(
  fc.tuple(
    fc.constantFrom('n1', 'n2', 'n3'),
    fc.integer({ min: 1, max: 4 }).map(incarnationAt),
    fc.nat(5),
  ),
);

const describePeers = (memory: PeerMemory, ids = ['n2', 'n3']) =>
  ids.map((id) => {
    const { incarnation, commitCounter } = memory.of(id) ?? {};
    return `${id} ${Buffer.from(incarnation ?? []).toString('hex')} ${commitCounter}`;
  });

describe('the memory of peers', () => {
  test('has the latest incarnation of each with its highest counter, in whatever order they are learned', () => {
    fc.assert(
      fc.property(observations, (observed) => {
        const memory = new PeerMemory('n1');
        for (const observation of observed) memory.learn(...observation);
        const backwards = new PeerMemory('n1');
        for (const observation of observed.toReversed()) backwards.learn(...observation);
        expect(describePeers(memory)).toEqual(describePeers(backwards));
        for (const [id, incarnation, commitCounter] of observed) {
          const remembered = memory.of(id);
          expect(remembered && isAhead({ incarnation, commitCounter }, remembered)).toBe(false);
        }
      }),
      { seed: 1 },
    );
  });

  test('is the same after saving and loading, and omits the node itself', () => {
    fc.assert(
      fc.property(observations, (observed) => {
        const memory = new PeerMemory('n1');
        for (const observation of observed) memory.learn(...observation);
        const again = new PeerMemory('n1', memory.encodeAndMarkClean());
        expect(memory.dirty).toBe(false);
        expect(describePeers(again)).toEqual(describePeers(memory));
        expect(again.of('n1')).toBeUndefined();
        expect(again.known).toEqual(memory.known);
        expect(again.known.map(({ nodeId }) => nodeId)).not.toContain('n1');
      }),
      { seed: 2 },
    );
  });

  test('has a version that grows with each later incarnation, and tells at which version each peer changed', () => {
    fc.assert(
      fc.property(observations, (observed) => {
        const memory = new PeerMemory('n1');
        for (const observation of observed) {
          const [id, incarnation] = observation;
          const before = memory.of(id)?.incarnation;
          const { version, known } = memory;
          const isLater = before !== undefined && compareIncarnations(incarnation, before) > 0;
          memory.learn(...observation);
          expect(memory.version).toBe(version + (isLater ? 1 : 0));
          if (isLater) expect(memory.changedAt(id)).toBe(memory.version);
          // `known` lists the incarnations of all peers.
          // It is the same object until its content changes.
          if (before !== undefined && !isLater) expect(memory.known).toBe(known);
        }
      }),
      { seed: 3 },
    );
  });

  test('shows that a node has lost data if it is ahead of what the node says', () => {
    const own = { incarnation: incarnationAt(5), commitCounter: 10 };
    expect(isAhead({ incarnation: incarnationAt(5), commitCounter: 10 }, own)).toBe(false);
    expect(isAhead({ incarnation: incarnationAt(4), commitCounter: 99 }, own)).toBe(false);
    expect(isAhead({ incarnation: incarnationAt(5), commitCounter: 11 }, own)).toBe(true);
    expect(isAhead({ incarnation: incarnationAt(6), commitCounter: 0 }, own)).toBe(true);
  });
});
