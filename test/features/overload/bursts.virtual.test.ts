import { describe, expect, test } from 'vitest';
import { PageWindow } from '../../../src/client/requests/page-window.js';
import { CALL_KINDS } from '../../released/programs/kinds/all.js';
import { around } from '../transactions/interference.js';
import { problemsOfBurst } from './laws.js';

/** More than the request window holds. */
const MOST_CALLS = 2_500;
/** Bounds the real time of a test. */
const MOST_REQUESTS = 8_000;

describe('a burst succeeds if 64 calls at a time need a third of the timeout', () => {
  describe.each([
    ['beside busy nodes', { capacity: 6_000 }],
    ['100 ms away', { roundTripMs: 100 }],
  ])('%s', (_, conditions) => {
    test.each(Object.entries(CALL_KINDS))('a burst of %s succeeds', async (kind, { requests }) => {
      const count = Math.min(MOST_CALLS, Math.ceil(MOST_REQUESTS / requests));
      expect(await problemsOfBurst(kind, count, conditions)).toEqual([]);
    });
  });

  test.each(['stream read', 'scan', 'count'])(
    'a burst of %s succeeds beside idle nodes',
    async (kind) => {
      expect(await problemsOfBurst(kind, 4_000, {})).toEqual([]);
    },
  );

  test('the law sees a planted defect: all pages are sent at once', async () => {
    around(PageWindow, 'enter', (_, [page, nowMs]) => page.start(nowMs));
    expect(await problemsOfBurst('stream read', 4_000, {})).toContain('retries');
  });
});
