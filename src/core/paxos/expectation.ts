// The wire encoding of an expectation: the condition of a compare-and-set, which requires a key to
// have a given version, to have a given value, or to be absent.

import type { Expectation } from './linear-decision.js';
import { encodeVersion, readVersion, VERSION_BYTES } from '../records/version.js';

const VERSION = 1;
const VALUE = 2;
const ABSENT = 3;

/**
 * Encodes an expectation as one byte for its kind, followed by the version or the value. A request
 * without an expectation sends no bytes instead.
 */
export function encodeExpectation(expect: Expectation): Uint8Array {
  switch (expect.kind) {
    case 'version':
      return Buffer.concat([Uint8Array.of(VERSION), encodeVersion(expect.version)]);
    case 'value':
      return Buffer.concat([Uint8Array.of(VALUE), expect.value]);
    case 'absent':
      return Uint8Array.of(ABSENT);
  }
}

/** Returns undefined if the bytes are not an expectation. A value is a view of the bytes. */
export function decodeExpectation(bytes: Uint8Array): Expectation | undefined {
  const kind = bytes[0];
  if (kind === VERSION && bytes.length === 1 + VERSION_BYTES) {
    return { kind: 'version', version: readVersion(bytes, 1) };
  }
  if (kind === VALUE) return { kind: 'value', value: bytes.subarray(1) };
  if (kind === ABSENT && bytes.length === 1) return { kind: 'absent' };
  return undefined;
}
