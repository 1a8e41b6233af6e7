import { isThenable, typeOf } from '../client/codec.js';
import { invalidArgument } from '../core/errors.js';

/** Adapters of other stores take an address, and it is easy to forget the `await` of `connect`. */
export function checkKv(kv: unknown): void {
  if (typeof (kv as { withCodec?: unknown } | undefined)?.withCodec === 'function') return;
  const got = isThenable(kv) ? 'a promise' : typeOf(kv);
  throw invalidArgument('kv', `must come from createClient(…) or await connect(…), got ${got}`);
}
