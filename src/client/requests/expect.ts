// Encodes the condition of a compare-and-set or a transaction check for the wire.

import { invalidArgument } from '../../core/errors.js';
import { decodeExpectation, encodeExpectation } from '../../core/paxos/expectation.js';
import { checkVersion, isObject } from '../api/checks.js';
import type { Expect } from '../api/types/linearizable.js';
import { checkNames } from '../api/unknown-options.js';
import { ZERO_VERSION, type Version } from '../../core/records/version.js';
import type { Codec } from '../api/codecs/codec.js';
import { readsAs } from '../api/codecs/same-value.js';

const EXPECT_FIELDS = new Set(['version', 'value']);

/** The encoded condition that the key does not exist. */
export const ABSENT = encodeExpectation({ kind: 'absent' });

/** A condition that never matches, because no record has version 0. */
export const NEVER_MATCHES = encodeExpectation({ kind: 'version', version: ZERO_VERSION });

/** Encodes the condition that the key has `version`, or is absent if `version` is undefined. */
export function expectVersion(version: Version | undefined): Uint8Array {
  return version === undefined ? ABSENT : encodeExpectation({ kind: 'version', version });
}

/** Encodes the application's `expect` option. Throws INVALID_ARGUMENT if it is malformed. */
export function encodeExpectOption<V>(
  expect: Expect<V>,
  encode: (value: V) => Uint8Array,
): Uint8Array {
  if (expect === 'absent') return ABSENT;
  // Exactly one of `version` and `value` must be present.
  if (!isObject(expect) || 'version' in expect === 'value' in expect) {
    throw invalidArgument('expect', "must be { value }, { version } or 'absent'");
  }
  checkNames('expect', EXPECT_FIELDS, expect);
  if ('version' in expect) return expectVersion(checkVersion('expect.version', expect.version));
  if (expect.value === undefined)
    throw invalidArgument(
      'expect.value',
      "is undefined. For a key that does not exist, expect 'absent'",
    );
  return encodeExpectation({ kind: 'value', value: encode(expect.value) });
}

/**
 * Nodes compare bytes. If the condition `stated` asks for the value that `stored` holds, this
 * returns the condition that the key has those very bytes, unless that is the one that was `sent`.
 */
export function restateExpectation<V>(
  { codec, key }: { readonly codec: Codec<V>; readonly key: Uint8Array },
  stated: Uint8Array,
  sent: Uint8Array,
  stored: Uint8Array,
): Uint8Array | undefined {
  const expectation = decodeExpectation(stated);
  if (expectation?.kind !== 'value' || !readsAs(codec, key, stored, expectation.value))
    return undefined;
  const restated = encodeExpectation({ kind: 'value', value: stored });
  return Buffer.compare(restated, sent) === 0 ? undefined : restated;
}
