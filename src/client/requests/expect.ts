import { invalidArgument } from '../../core/errors.js';
import { encodeExpectation } from '../../core/paxos/expectation.js';
import type { Expect } from '../linearizable.js';
import { checkVersion, isObject } from './request-options.js';
import type { Version } from '../../core/records/version.js';

export const ABSENT = encodeExpectation({ kind: 'absent' });

/** Expects that the key has this version, or without one, that it is absent. */
export function expectVersion(version: Version | undefined): Uint8Array {
  return version === undefined ? ABSENT : encodeExpectation({ kind: 'version', version });
}

/** A user's `expect` in its wire format. Throws INVALID_ARGUMENT if it is malformed. */
export function expectationBytes<V>(
  expect: Expect<V>,
  encode: (value: V) => Uint8Array,
): Uint8Array {
  if (expect === 'absent') return ABSENT;
  if (!isObject(expect) || 'version' in expect === 'value' in expect) {
    throw invalidArgument('expect', "must be { value }, { version } or 'absent'");
  }
  if ('version' in expect) return expectVersion(checkVersion('expect.version', expect.version));
  return encodeExpectation({ kind: 'value', value: encode(expect.value) });
}
