// Calls that are all made at once must succeed if the same calls, made 64 at a time, need only a
// third of the timeout.
//
// `findBurstProblems(kind, count, conditions)` makes both runs on three simulated nodes. It returns
// the error codes of the burst, plus `retries` if the nodes rejected over a tenth of its scan
// pages. `CALL_KINDS` has every kind of SDK call, with the number of requests that one call makes.

import { describe, expect, test } from 'vitest';
import { PageWindow } from '../../../src/client/requests/page-window.js';
import { CALL_KINDS } from '../../released/programs/kinds/all.js';
import { around } from '../transactions/interference.js';
import { findBurstProblems } from './laws.js';

/** More than the request window holds. */
const MAX_CALLS = 2_500;
/** Bounds the real time of a test. */
const MAX_REQUESTS = 8_000;

describe('a burst succeeds if 64 calls at a time need a third of the timeout', () => {
  describe.each([
    ['on nodes that serve 6,000 requests a second', { capacity: 6_000 }],
    ['with a round trip of 100 ms', { roundTripMs: 100 }],
  ])('%s', (_, conditions) => {
    test.each(Object.entries(CALL_KINDS))(
      'a burst of %s calls succeeds',
      async (kind, { requests }) => {
        const count = Math.min(MAX_CALLS, Math.ceil(MAX_REQUESTS / requests));
        expect(await findBurstProblems(kind, count, conditions)).toEqual([]);
      },
    );
  });

  test.each(['stream read', 'scan', 'count'])(
    'a burst of 4,000 calls of %s succeeds on idle nodes',
    async (kind) => {
      expect(await findBurstProblems(kind, 4_000, {})).toEqual([]);
    },
  );

  test('with the planted defect that all pages are sent at once, the nodes reject too many pages', async () => {
    // Starts each page without waiting for a permit.
    around(PageWindow, 'enter', (_, [page, nowMs]) => page.start(nowMs));
    expect(await findBurstProblems('stream read', 4_000, {})).toContain('retries');
  });
});
