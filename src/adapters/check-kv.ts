import { isThenable, typeOf } from '../client/api/codecs/codec.js';
import { invalidArgument } from '../core/errors.js';

/**
 * Throws INVALID_ARGUMENT unless an adapter's `kv` argument is a Quorate client. This catches two
 * common mistakes: passing an address, as the adapters of other stores expect, and passing the
 * result of `connect` without awaiting it.
 */
export function checkKv(kv: unknown): void {
  if (typeof (kv as { withCodec?: unknown } | undefined)?.withCodec === 'function') return;
  const got = isThenable(kv) ? 'a promise' : typeOf(kv);
  throw invalidArgument('kv', `must come from createClient(…) or await connect(…), got ${got}`);
}
