// The type is branded, because TypeScript would widen a `unique symbol` to `symbol` in
// the inferred result of a callback.

/**
 * Deletes a key when the callback of `atomic` or `tx.update` returns it, or when it is the next
 * value of `cas`.
 */
export const DELETE = Symbol.for('quorate.delete') as symbol & { readonly deletes: true };

export function isDelete(value: unknown): value is typeof DELETE {
  return value === DELETE;
}
