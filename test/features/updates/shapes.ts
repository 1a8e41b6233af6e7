// Generates schemas, for zod and valibot, together with JSON that some program has stored for them.

import fc from 'fast-check';
import * as v from 'valibot';
import { z } from 'zod';
import { json, type Codec } from '../../../src/index.js';

// oxlint-disable-next-line typescript/no-explicit-any
export type Loose = any;

interface Leaf {
  readonly zod: z.ZodType;
  readonly valibot: v.GenericSchema;
  /** What may be stored. The first is read exactly. Undefined leaves the field out. */
  readonly stored: readonly unknown[];
  /** What a program may write. The first can always be stored. */
  readonly written: readonly unknown[];
  /** What a get must return after an update has written `value`. Default: `value`. */
  readonly output?: (value: Loose) => unknown;
}

const MIDNIGHT = '2026-01-01T00:00:00.000Z';
const toNumber = v.pipe(v.string(), v.transform(Number));

export const LEAVES = {
  text: { zod: z.string(), valibot: v.string(), stored: ['a', 'b'], written: ['a', 'c'] },
  // A string that starts with # stands for a number with these digits.
  id: {
    zod: z.number(),
    valibot: v.number(),
    stored: [7, '#9007199254740993', '#1234567890123456789'],
    written: [7, 8],
  },
  email: {
    zod: z.string().trim().toLowerCase(),
    valibot: v.pipe(v.string(), v.trim(), v.toLowerCase()),
    stored: ['a@x', ' A@x'],
    written: ['b@x', ' B@X '],
    output: (text) => text.trim().toLowerCase(),
  },
  theme: {
    zod: z.string().default('dark'),
    valibot: v.optional(v.string(), 'dark'),
    stored: ['light', undefined],
    written: ['blue', undefined],
    output: (theme) => theme ?? 'dark',
  },
  plan: {
    zod: z.enum(['free', 'pro']).catch('free'),
    valibot: v.fallback(v.picklist(['free', 'pro']), 'free'),
    stored: ['pro', 'enterprise'],
    written: ['pro', 'free'],
  },
  coerced: {
    zod: z.coerce.number(),
    valibot: v.pipe(v.unknown(), v.transform(Number)),
    stored: [1, '2'],
    written: [3, '4'],
    output: Number,
  },
  date: {
    zod: z.coerce.date(),
    valibot: v.pipe(v.string(), v.toDate()),
    stored: [MIDNIGHT, '2026-01-02T00:00:00Z', '2026-01-03', '2026-01-04T00:00:00.000123Z'],
    written: [new Date(0), new Date(MIDNIGHT)],
  },
  either: {
    zod: z.union([z.number(), z.null(), z.array(z.string())]),
    valibot: v.union([v.number(), v.null(), v.array(v.string())]),
    stored: [1, null, ['x']],
    written: [2, null, ['y']],
  },
  cents: {
    zod: z.number().transform((cents) => cents / 100),
    valibot: v.pipe(
      v.number(),
      v.transform((cents) => cents / 100),
    ),
    stored: [0, 150],
    written: [0, 2.5],
  },
  // Converting its output again gives 0, without an error.
  parsed: {
    zod: z.string().transform(Number).catch(0),
    valibot: v.fallback(toNumber, 0),
    stored: ['5', '6'],
    written: [0, 7],
  },
} satisfies Record<string, Leaf>;

export type LeafName = keyof typeof LEAVES;
export type Mode = 'strip' | 'loose' | 'strict';

export interface ObjectShape {
  readonly mode: Mode;
  /** Whether the schema is a union of this object and null. */
  readonly isUnion: boolean;
  readonly fields: Readonly<Record<string, Shape>>;
}
export type Shape = LeafName | ObjectShape | readonly [item: ObjectShape];

export const ALL_LEAVES = Object.keys(LEAVES) as LeafName[];
export const libraries = fc.constantFrom('zod' as const, 'valibot' as const);
export type Library = 'zod' | 'valibot';

export const leafOf = (name: LeafName): Leaf => LEAVES[name];
export const isList = (shape: Shape): shape is readonly [ObjectShape] => Array.isArray(shape);

function mapFields<T>(
  { fields }: ObjectShape,
  map: (shape: Shape, name: string) => T,
): Record<string, T> {
  return Object.fromEntries(Object.entries(fields).map(([name, one]) => [name, map(one, name)]));
}

/** Every object has the text field `name`. */
export function shapes(
  modes: readonly Mode[] = ['strip', 'strip', 'loose', 'strict'],
  leaves: readonly LeafName[] = ALL_LEAVES,
  depth = 2,
): fc.Arbitrary<ObjectShape> {
  const leaf = fc.constantFrom(...leaves);
  const nested = depth === 0 ? undefined : shapes(modes, leaves, depth - 1);
  const field: fc.Arbitrary<Shape> = nested ? fc.oneof(leaf, leaf, nested, fc.tuple(nested)) : leaf;
  return fc.record({
    mode: fc.constantFrom(...modes),
    isUnion: fc.boolean(),
    fields: fc.array(field, { minLength: 1, maxLength: 3 }).map((all) => ({
      name: 'text',
      ...Object.fromEntries(all.map((one, at) => [`f${at}`, one])),
    })),
  });
}

export function codecOf(library: Library, shape: Shape): Codec<Loose> {
  const objects = {
    zod: { strip: z.object, loose: z.looseObject, strict: z.strictObject },
    valibot: { strip: v.object, loose: v.looseObject, strict: v.strictObject },
  }[library] as Record<Mode, Loose>;
  const lib: Loose = library === 'zod' ? z : v;
  const build = (one: Shape): Loose => {
    if (typeof one === 'string') return LEAVES[one][library];
    if (isList(one)) return lib.array(build(one[0]));
    const object = objects[one.mode](mapFields(one, build));
    return one.isUnion ? lib.union([lib.null(), object]) : object;
  };
  return json(build(shape));
}

/** Values that fit the shape. Unless it is strict, an object may have the unknown field `secret`. */
export function storedValues(shape: Shape): fc.Arbitrary<Loose> {
  if (typeof shape === 'string') {
    const { stored } = leafOf(shape);
    return fc.constantFrom(stored[0], stored[0], ...stored);
  }
  if (isList(shape)) return fc.array(storedValues(shape[0]), { maxLength: 3 });
  const none = fc.constant(undefined);
  const secret = shape.mode === 'strict' ? none : fc.oneof(none, none, none, fc.uuid());
  return fc.record({ ...mapFields(shape, storedValues), secret }, { noNullPrototype: true });
}

/** A new value that every schema of the shape can store. */
export function sampleOf(shape: Shape): Loose {
  if (typeof shape === 'string') return leafOf(shape).written[0];
  return isList(shape) ? [] : mapFields(shape, sampleOf);
}

/** What a get must return after an update has written `value`. */
export function outputOf(shape: Shape, value: Loose): Loose {
  if (typeof shape === 'string') return leafOf(shape).output?.(value) ?? value;
  if (isList(shape)) return value.map((item: Loose) => outputOf(shape[0], item));
  const unknown = shape.mode === 'loose' ? Object.fromEntries(Object.entries(value)) : {};
  return { ...unknown, ...mapFields(shape, (field, name) => outputOf(field, value[name])) };
}

export function toText(value: unknown, indent = 0): string {
  return JSON.stringify(value, undefined, indent).replaceAll(/"#(\d+)"/g, '$1');
}

export function fromText(text: string): Loose {
  return JSON.parse(text.replaceAll(/(?<=:\s*)\d{16,}/g, '"#$&"'));
}
