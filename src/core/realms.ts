// Type checks for values that come from users. `instanceof` fails for a value from another
// JavaScript realm (global object), as under jest or jsdom, and for a class from another copy of
// this package, as in the two routers of Next.js. These functions work in both cases.

/**
 * Returns the built-in type name of a value from any realm, such as `Set`. It is `Object` for most
 * other objects.
 */
export function tagOf(value: unknown): string {
  return Object.prototype.toString.call(value).slice('[object '.length, -1);
}

export function isBytes(value: unknown): value is Uint8Array {
  return (
    value instanceof Uint8Array || (ArrayBuffer.isView(value) && tagOf(value) === 'Uint8Array')
  );
}

export function isError(value: unknown): value is Error {
  return value instanceof Error || tagOf(value) === 'Error';
}

/**
 * Makes `instanceof type` true for instances from all copies of this package. Subclasses are not
 * affected.
 */
export function recognizeInAllCopies(type: { readonly prototype: object }, name: string): void {
  const brand = Symbol.for(`quorate.${name}`);
  Object.defineProperty(type.prototype, brand, { value: true });
  Object.defineProperty(type, Symbol.hasInstance, {
    value(this: typeof type, value: unknown): boolean {
      if (typeof value !== 'object' || value === null) return false;
      return this === type
        ? brand in value
        : Object.prototype.isPrototypeOf.call(this.prototype, value);
    },
  });
}

/**
 * Returns a global value that all copies of this package share. The first copy to call this
 * supplies it, so all releases must agree on its shape.
 */
export function getSharedGlobal<T>(name: string, initialValue: T): T {
  const key = Symbol.for(`quorate.${name}`);
  if (!(key in globalThis)) Reflect.defineProperty(globalThis, key, { value: initialValue });
  return (Reflect.get(globalThis, key) as T | undefined) ?? initialValue;
}
