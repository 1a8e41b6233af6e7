import fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { formatRequestId, parseRequestId } from '../../../src/core/paxos/request-id.js';
import { versions } from './arbitraries.js';

/** An id is a version, `@`, and the percent-encoded key. This is an id without its key. */
const ID_PREFIX = '01a204b392e8-0000-0424f10091728777@';

describe('the id of a request', () => {
  test('is parsed as it was formatted, whatever the key, and is one word to a shell', () => {
    fc.assert(
      fc.property(fc.uint8Array({ minLength: 1, maxLength: 40 }), versions, (key, version) => {
        const id = formatRequestId({ key, version });
        expect(id).toMatch(/^[\w@%.~:/-]+$/);
        expect(parseRequestId(id)).toEqual({ key: Buffer.from(key), version });
      }),
      { seed: 5 },
    );
  });

  test('shows the readable characters of the key', () => {
    const { version } = parseRequestId(`${ID_PREFIX}x`) ?? {};
    if (version === undefined) throw new Error('not read');
    expect(formatRequestId({ key: Buffer.from('user/4 2é'), version })).toBe(
      `${ID_PREFIX}user/4%202%C3%A9`,
    );
  });

  test.each(['', 'x', ID_PREFIX, `${ID_PREFIX}a b`, `${ID_PREFIX}%2`, `0${ID_PREFIX}k`, 'k@k'])(
    'is not parsed from %j',
    (other) => {
      expect(parseRequestId(other)).toBeUndefined();
    },
  );
});
