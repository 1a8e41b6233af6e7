// Explores the model of guarded accepts (model.ts), with all its conditions and then without each
// one.
//
// The model has three replicas of one key, one plain write, and two proposers. `explore` visits
// every order of their messages, and returns the number of states and the first violation. More
// than 100 states show that it really explored. The initial state 'no decision' models a
// transaction's commit, in which the key holds the decision.

import { describe, expect, test } from 'vitest';
import type { Omitted } from './model-replica.js';
import { explore, type Setup } from './model.js';

/**
 * Every order of the versions of the plain write `w` and the ballots of the proposers `a` and `b`.
 */
const ORDERS = ['wab', 'wba', 'awb', 'abw', 'bwa', 'baw'];

function timesOf(order: string): Setup['times'] {
  const [w = 0, a = 0, b = 0] = ['w', 'a', 'b'].map((name) => 10 * (order.indexOf(name) + 1));
  return { w, a, b };
}

describe('no order of events violates the rules of a round', () => {
  // What the replicas hold at first. A number is the replica that has missed an intent.
  const starts = ['nothing', 'an expiring value', 0, 1, 2] as const;
  const setups = starts.flatMap((start) => ORDERS.map((order) => [start, order] as const));

  test.each(setups)(
    'from the initial state "%s", with versions in the order %s',
    (start, order) => {
      const { states, violation } = explore({ start, times: timesOf(order) });
      expect(violation).toBeUndefined();
      expect(states).toBeGreaterThan(100);
    },
  );
});

test('no order of events stores the value of a transaction that has not committed', () => {
  const { states, violation } = explore({ start: 'no decision', times: timesOf('wab') });
  expect(violation).toBeUndefined();
  expect(states).toBeGreaterThan(100);
});

const LOST_WRITE = expect.stringMatching(/^the acknowledged write . is lost$/);
const UNCOMMITTED = 'a value is stored without a commit';

test.each<[Omitted, Setup['start'], unknown]>([
  ['the receiver could promise the ballot', 'nothing', LOST_WRITE],
  ['the receiver holds no newer record', 'nothing', LOST_WRITE],
  ['the receiver holds no older intent', 0, 'an intent is lost'],
  ['the receiver has no higher horizon', 'an expiring value', 'an expired value has returned'],
  ['the receiver has not listed its promises since', 'nothing', LOST_WRITE],
  ['the near replica votes first', 'nothing', LOST_WRITE],
  ['the near replica waits for a guard to hold', 'nothing', LOST_WRITE],
  ['the receiver holds the decision', 'no decision', UNCOMMITTED],
  ['the receiver is not in doubt of the decision', 'no decision', UNCOMMITTED],
  ['the receiver has not listed its promises since', 'no decision', UNCOMMITTED],
  ['the near replica votes first', 'no decision', UNCOMMITTED],
])(
  'with the planted defect that the condition "%s" is omitted, the model finds a violation from the initial state "%s"',
  (omitted, start, what) => {
    expect(explore({ start, times: timesOf('wab'), omitted }).violation?.what).toEqual(what);
  },
);
