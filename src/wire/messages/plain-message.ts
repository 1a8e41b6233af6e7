import { receiptFromWire, versionFromWire } from './codec.js';

import { v1 } from './messages.js';

/**
 * The type of a generated protobuf message as a plain, read-only object with all its fields.
 * `Overrides` gives the types of the fields that are optional, or that have a narrower type than
 * protobuf can express.
 *
 * A later release may send a string, such as a node state, that the narrower type does not list. It
 * is passed through, because operators need reports most during an upgrade. So code may compare and
 * display such strings, but must not assume that it knows them all.
 */
export type Plain<Message, Overrides = object> = Readonly<Overrides> & {
  // The generated members whose names start with `$` or `_` are not fields, and are left out.
  readonly [Name in Exclude<keyof Message, keyof Overrides | `${'$' | '_'}${string}`>]: PlainField<
    NonNullable<Message[Name]>
  >;
};

type PlainField<T> = T extends string | number | boolean | Uint8Array
  ? T
  : T extends readonly (infer Item)[]
    ? readonly PlainField<Item>[]
    : Plain<T>;

/**
 * Converts a decoded message to a plain object.
 *
 * A decoded message has own properties only for the fields that were sent. It inherits the defaults
 * of the others (such as 0) from its prototype, so JSON serialization and spreading would lose
 * them. The result has these defaults as own properties. It omits only the nested messages and
 * optional fields that were not sent, and an `expiresAtMs` of 0, which means no expiry.
 */
export function plainMessage(decoded: unknown): unknown {
  if (Array.isArray(decoded)) return decoded.map(plainMessage);
  if (typeof decoded !== 'object' || decoded === null || ArrayBuffer.isView(decoded))
    return decoded;
  if (decoded instanceof v1.Version) return versionFromWire(decoded, 'version');
  if (decoded instanceof v1.Receipt) return receiptFromWire(decoded);
  // Visit the prototype first, so that the fields are in the order of the proto file.
  const plain: Record<string, unknown> = {};
  for (const fields of [Reflect.getPrototypeOf(decoded) ?? {}, decoded]) {
    for (const name of Object.keys(fields)) {
      const value = (decoded as Record<string, unknown>)[name];
      const isUnset = value === null || (name === 'expiresAtMs' && value === 0);
      if (!isUnset && !Object.hasOwn(plain, name)) plain[name] = plainMessage(value);
    }
  }
  return plain;
}
