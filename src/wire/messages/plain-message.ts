import { receiptFromWire, versionFromWire } from './codec.js';

import { v1 } from './messages.js';

/**
 * A generated message as plain data with all its fields. `Except` replaces those that are optional,
 * or have a narrower type than protobuf can express.
 *
 * A later release may send a word, such as the state of a node, that such a type lacks. It is passed
 * on, because an operator needs a report most during an upgrade. So code may compare and show such
 * words, but must not assume that it knows them all.
 */
export type Plain<Message, Except = object> = Readonly<Except> & {
  readonly [Name in Exclude<keyof Message, keyof Except | `${'$' | '_'}${string}`>]: PlainField<
    NonNullable<Message[Name]>
  >;
};

type PlainField<T> = T extends string | number | boolean | Uint8Array
  ? T
  : T extends readonly (infer Item)[]
    ? readonly PlainField<Item>[]
    : Plain<T>;

/**
 * A decoded message as plain data, for types that have the same fields as their message. Decoded
 * messages inherit the fields that were not sent, so JSON and spreading would lose every 0.
 * Nested messages and optional fields that were not sent are left out, and so is an expiry of 0.
 */
export function plainMessage(decoded: unknown): unknown {
  if (Array.isArray(decoded)) return decoded.map(plainMessage);
  if (typeof decoded !== 'object' || decoded === null || ArrayBuffer.isView(decoded))
    return decoded;
  if (decoded instanceof v1.Version) return versionFromWire(decoded, 'version');
  if (decoded instanceof v1.Receipt) return receiptFromWire(decoded);
  // The prototype comes first, so that the fields have the order of the proto file.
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
