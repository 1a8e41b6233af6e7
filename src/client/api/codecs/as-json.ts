/**
 * The type of a value that is stored as JSON without a schema. A `Date` in `T` becomes
 * `Date | string`, because you may write either, and read its ISO text. The same goes for any other
 * type with `toJSON`. All other types stay as they are.
 */
export type AsJson<T> = T | (OrSerialized<T> extends T ? never : OrSerialized<T>);

type OrSerialized<T> = T extends
  string | number | boolean | null | undefined | ((...args: never[]) => unknown)
  ? T
  : T extends { toJSON(): infer Serialized }
    ? T | Serialized
    : T extends readonly (infer Item)[]
      ? // A mapped array type is evaluated at once, which would never end for a recursive type.
        Item[] extends T
        ? T extends unknown[]
          ? OrSerialized<Item>[]
          : readonly OrSerialized<Item>[]
        : { [At in keyof T]: OrSerialized<T[At]> }
      : T extends object
        ? { [Name in keyof T]: OrSerialized<T[Name]> }
        : T;
