// Property tests of the rules in src/client/docs/updates.md. Each stores two keys with two arrays
// each, and updates them with random edits that move, copy, change and remove items.
//
// `updateTexts(texts, codec, update)` runs an update on stored JSON texts, without a cluster. It
// returns the new `texts`, and the `values` that the caller would get.

import fc from 'fast-check';
import * as v from 'valibot';
import { expect, test } from 'vitest';
import { json } from '../../../src/index.js';
import { updateTexts, updateUnlessRefused, type Loose } from './update-texts.js';

const OPTIONS = { seed: 80, numRuns: 500 };

/** Few ids and numbers, so that unrelated items often look alike. */
const items = fc.record({ id: fc.nat(2), n: fc.nat(1) }, { requiredKeys: ['n'] });
/** The arrays `a` and `b` of two keys. */
const fourArrays = fc.array(fc.array(items, { maxLength: 3 }), { minLength: 4, maxLength: 4 });
/**
 * An edit takes the item at `index` of the array `from`, and may remove it there. Unless `to` is
 * null, it appends the item or a copy, with `change` applied, to the array `to`.
 */
const edits = fc.array(
  fc.record({
    from: fc.nat(3),
    index: fc.nat(2),
    to: fc.option(fc.nat(3)),
    removes: fc.boolean(),
    copy: fc.constantFrom('none', 'spread', 'clone'),
    change: fc.constantFrom({}, { n: 0 }, { n: 1 }, { id: 0 }),
  }),
  { maxLength: 5 },
);
type Edits = typeof edits extends fc.Arbitrary<infer T> ? T : never;

const toArrays = (values: Loose[]): Loose[][] => values.flatMap(({ a, b }) => [a, b]);
const toTexts = ([a, b, c, d]: unknown[]) =>
  [
    { a, b },
    { a: c, b: d },
  ].map((value) => JSON.stringify(value));
const codecOf = (item: v.GenericSchema) => json(v.object({ a: v.array(item), b: v.array(item) }));
/** Whether the object has the symbol by which the SDK recognizes its spread copies. */
const hasTracker = (object: object) => Object.getOwnPropertySymbols(object).length > 0;
const FIELDS = { id: v.optional(v.number()), n: v.number() };

function withoutHidden(item: Loose): Loose {
  const visible = { ...item };
  delete visible.hidden;
  return visible;
}

/** Edits the arrays. Returns where each object, or the original of a spread copy, was read. */
function applyEdits(arrays: Loose[][], changes: Edits): Map<unknown, string | undefined> {
  const places = new Map<unknown, string | undefined>(
    arrays.flatMap((array, at) => array.map((item, index) => [item, `${at}.${index}`] as const)),
  );
  for (const { from, index, to, removes, copy, change } of changes) {
    const old = arrays[from]![index];
    if (old === undefined) continue;
    const item = { none: old, spread: { ...old }, clone: structuredClone(old) }[copy];
    if (copy === 'spread') places.set(item, places.get(old));
    if (removes) arrays[from]!.splice(index, 1);
    if (to !== null) arrays[to]!.push(Object.assign(item, change));
  }
  return places;
}

test("an update stores the callback's result, and a hidden field stays with its own object", () => {
  fc.assert(
    fc.property(fourArrays, edits, (before, changes) => {
      // Each item's hidden field names the array and the index at which the item was stored.
      const stored = before.map((array, at) =>
        array.map((item, index) => ({ ...item, hidden: `${at}.${index}` })),
      );
      let places = new Map<unknown, string | undefined>();
      let returned: Loose[][] = [];
      const update = (...values: Loose[]) => {
        returned = toArrays(values);
        places = applyEdits(returned, changes);
        return values;
      };
      const { texts } = updateUnlessRefused(toTexts(stored), codecOf(v.object(FIELDS)), update);

      const after = toArrays(texts.map((text) => JSON.parse(text as string)));
      expect(after.map((array) => array.map(withoutHidden))).toEqual(returned);
      for (const [at, array] of after.entries()) {
        for (const [index, { hidden, id, n }] of array.entries()) {
          const place = places.get(returned[at]![index]);
          // While an object or a spread copy remains, its hidden field is stored somewhere.
          if (place !== undefined) expect(texts.join()).toContain(`"${place}"`);
          if (hidden === undefined) continue;
          const [oldArray, position] = hidden.split('.').map(Number);
          const old = before[oldArray]![position]!;
          // A hidden field may stay in its array, on its own object or on one that looks the same.
          // It may go to another array only with its own object, which must have left the old one.
          const isRecognized = id === old.id && (id !== undefined || n === old.n);
          const hasLeftOldArray =
            returned[oldArray]!.every((item) => places.get(item) !== hidden) &&
            after[oldArray]!.every((item) => item.hidden !== hidden);
          const isJustified =
            oldArray === at
              ? place === hidden || isRecognized
              : place === hidden && hasLeftOldArray;
          expect(isJustified, `${at}.${index} has the field of ${hidden}`).toBe(true);
        }
      }
    }),
    OPTIONS,
  );
});

test('the next get reads what the callback returned, despite defaults, conversions and upgrades', () => {
  let tokens = 0;
  const conversions = fc.subarray<(item: Loose) => Loose>([
    (item) => ({ theme: 'dark', ...item }),
    (item) => ({ token: tokens++, ...item }),
    (item) => ({ firstN: item.n, ...item }),
    (item) => ({ ...item, title: item.title.trim() }),
    (item) => ({ ...item, price: item.price / 100 }),
    (item) => (item.layout === 2 ? item : { ...item, layout: 2, n: item.n + 10 }),
    withoutHidden,
  ]);
  fc.assert(
    fc.property(fourArrays, conversions, edits, (before, chosen, changes) => {
      const stored = before.map((array) =>
        array.map((item) => ({ ...item, title: ' t', price: 150, hidden: 1 })),
      );
      const codec = codecOf(
        v.pipe(
          v.any(),
          v.transform((item) => chosen.reduce((last, convert) => convert(last), item)),
        ),
      );
      // All fields of a clone count as changed, so the schema may convert them.
      const withoutClones = changes.filter(({ copy }) => copy !== 'clone');
      let returned: Loose[] = [];
      const update = (...values: Loose[]) => (
        applyEdits(toArrays(values), withoutClones),
        (returned = values)
      );
      const { texts, values } = updateUnlessRefused(toTexts(stored), codec, update);
      expect(texts.map((text) => codec.decode(Buffer.from(text as string)))).toStrictEqual(values);
      expect(values).toStrictEqual(returned);
    }),
    OPTIONS,
  );
});

test('with computed fields, the result of an update is what the next get reads', () => {
  let clock = 0;
  const conversions = fc.subarray<(item: Loose) => Loose>([
    (item) => ({ ...item, price: item.price / 100 }),
    (item) => ({ ...item, total: item.n * item.price }),
    (item) => ({ ...item, age: clock++ }),
    ({ worker, ...item }) => (item.n === 0 ? { ...item, worker } : item),
    (item) => ({ firstN: item.n, ...item }),
    withoutHidden,
  ]);
  const extras = fc.record(
    { total: fc.nat(3), age: fc.constant(-1), hidden: fc.nat(1) },
    { requiredKeys: [] },
  );
  fc.assert(
    fc.property(fourArrays, extras, conversions, edits, (before, extra, chosen, changes) => {
      const stored = before.map((array) =>
        array.map((item) => ({
          ...item,
          ...extra,
          price: 150,
          ...(item.n === 0 && { worker: 'w' }),
        })),
      );
      const convert = (item: Loose) => chosen.reduce((last, step) => step(last), item);
      const codec = codecOf(v.pipe(v.any(), v.transform(convert)));
      const update = (...values: Loose[]) => {
        const places = applyEdits(toArrays(values), changes);
        // A clone edits the item whose id it has, so the total of another item would be a change.
        for (const item of toArrays(values).flat())
          if (!places.get(item) && 'id' in item) delete item.total;
        return values;
      };
      const { texts, values } = updateUnlessRefused(toTexts(stored), codec, update);

      const decoded = texts.map((text) => codec.decode(Buffer.from(text as string)));
      // `age` differs on every read, so it cannot be compared.
      for (const item of toArrays([...decoded, ...values]).flat()) delete item.age;
      expect(values).toEqual(decoded);
      for (const { price } of toArrays(texts.map((text) => JSON.parse(text as string))).flat())
        expect(price).toBe(150);
    }),
    OPTIONS,
  );
});

test('only an object that itself has hidden fields gets a tracking symbol', () => {
  const item = fc.record(
    { n: fc.nat(1), title: fc.constantFrom('t', ' t'), hidden: fc.nat(1) },
    { requiredKeys: ['n'] },
  );
  const arrays = fc.array(fc.array(item, { maxLength: 3 }), { minLength: 4, maxLength: 4 });
  const codec = codecOf(
    v.object({ n: v.number(), title: v.optional(v.pipe(v.string(), v.trim()), '') }),
  );
  fc.assert(
    fc.property(arrays, fc.boolean(), (stored, hasSchema) => {
      // The stored form `1.0` differs from the decoded 1, but is not a hidden field.
      const texts = toTexts(stored).map((text) => text.replaceAll('"n":1', '"n":1.0'));
      updateTexts(texts, hasSchema ? codec : json(), (...values) => {
        expect([...values, ...toArrays(values)].filter(hasTracker)).toEqual([]);
        expect(toArrays(values).flat().map(hasTracker)).toEqual(
          stored.flat().map((one) => hasSchema && 'hidden' in one),
        );
        return values;
      });
    }),
    OPTIONS,
  );
});

test('a large integer keeps its digits, and copying it fails if another integer rounds to the same', () => {
  // Integers so large that JavaScript rounds neighboring ones to the same number.
  const integers = fc
    .tuple(fc.constantFrom(2n ** 53n, -(2n ** 63n), 10n ** 22n), fc.bigInt(0n, 4n))
    .map(([base, offset]) => String(base + offset));
  fc.assert(
    fc.property(
      fc.array(integers, { minLength: 1, maxLength: 4 }),
      fc.boolean(),
      (ids, hasSchema) => {
        const codec = json(hasSchema ? v.object({ id: v.number(), n: v.number() }) : undefined);
        const withCount = (n: number) => ids.map((id) => `{"id":${id},"n":${n}}`);
        const inPlace = updateTexts(withCount(0), codec, (...values) =>
          values.map(({ id }) => ({ id, n: 1 })),
        );
        expect(inPlace.texts).toEqual(withCount(1));

        const copy = () =>
          updateTexts([undefined, ...withCount(0)], codec, (_, ...values) => [
            { id: 0, n: values[0].id },
            ...values,
          ]);
        if (ids.some((id) => id !== ids[0] && Number(id) === Number(ids[0])))
          expect(copy).toThrow('several different stored values');
        else expect(copy().texts).toEqual([`{"id":0,"n":${ids[0]}}`, ...withCount(0)]);
      },
    ),
    OPTIONS,
  );
});
