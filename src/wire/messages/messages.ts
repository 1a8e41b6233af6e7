import { NO_BYTES } from '../../core/bytes.js';
import { quorate } from '../generated/quorate.js';

/**
 * The protobuf classes that the build generates from `proto/quorate.proto`. Only code in `wire` may
 * import them.
 */
export import v1 = quorate.v1;

// V8 stores a long generated enum as a hash table, so each use of a member is a lookup. V8 treats
// the members of a copy as constants, so replace the two long enums with copies. The copy keeps the
// original's prototype, which maps the numbers back to their names.
for (const name of ['CallKind', 'ErrorCode'] as const) {
  const names = Object.getPrototypeOf(v1[name]) as object;
  Object.assign(v1, { [name]: Object.setPrototypeOf({ ...v1[name] }, names) as object });
}

/**
 * The lowest protocol version that this release supports. `PROTOCOLS` holds the whole range, which
 * is sent in the handshake. Both sides use the highest version that they share.
 */
export const PROTOCOL_VERSION = 3;
export const PROTOCOLS = { protocol: PROTOCOL_VERSION, highestProtocol: 3 } as const;

export function hexToWire(hex = ''): Uint8Array {
  return hex === '' ? NO_BYTES : Buffer.from(hex, 'hex');
}
