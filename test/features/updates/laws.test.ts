import fc from 'fast-check';
import * as v from 'valibot';
import { beforeEach, expect, test, vi } from 'vitest';
import { json } from '../../../src/index.js';
import { updateTexts, type Loose } from './update-texts.js';

beforeEach(() => {
  const warn = vi.spyOn(process, 'emitWarning').mockImplementation(() => {});
  return () => warn.mockRestore();
});

const OPTIONS = { seed: 80, numRuns: 500 };

/** Few ids and numbers, so that unrelated items often look alike. */
const items = fc.record({ id: fc.nat(2), n: fc.nat(1) }, { requiredKeys: ['n'] });
/** The arrays `a` and `b` of two keys. */
const fourArrays = fc.array(fc.array(items, { maxLength: 3 }), { minLength: 4, maxLength: 4 });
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
const FIELDS = { id: v.optional(v.number()), n: v.number() };

function withoutHidden(item: Loose): Loose {
  const visible = { ...item };
  delete visible.hidden;
  return visible;
}

/** Edits the arrays. Returns where each object, or the original of a spread copy, was read. */
function apply(arrays: Loose[][], changes: Edits): Map<unknown, string | undefined> {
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

test("every stored field comes from the callback's result or from an origin", () => {
  fc.assert(
    fc.property(fourArrays, edits, (before, changes) => {
      const stored = before.map((array, at) =>
        array.map((item, index) => ({ ...item, hidden: `${at}.${index}` })),
      );
      let places = new Map<unknown, string | undefined>();
      const update = (...values: Loose[]) => ((places = apply(toArrays(values), changes)), values);
      const { texts, values } = updateTexts(
        toTexts(stored),
        codecOf(v.object(FIELDS)),
        update,
        false,
      );

      const returned = toArrays(values);
      const after = toArrays(texts.map((text) => JSON.parse(text as string)));
      expect(after.map((array) => array.map(withoutHidden))).toEqual(returned);
      for (const [at, array] of after.entries()) {
        for (const [index, { hidden, id, n }] of array.entries()) {
          const place = places.get(returned[at]![index]);
          // While an object or a spread copy remains, its hidden field is stored somewhere.
          if (place !== undefined) expect(texts.join()).toContain(`"${place}"`);
          if (hidden === undefined) continue;
          const [home, position] = hidden.split('.').map(Number);
          const old = before[home]![position]!;
          const isRecognized = id === old.id && (id !== undefined || n === old.n);
          const hasLeftHome =
            returned[home]!.every((item) => places.get(item) !== hidden) &&
            after[home]!.every((item) => item.hidden !== hidden);
          const isOrigin =
            home === at ? place === hidden || isRecognized : place === hidden && hasLeftHome;
          expect(isOrigin, `${at}.${index} has the field of ${hidden}`).toBe(true);
        }
      }
    }),
    OPTIONS,
  );
});

test('what an update returns is what the next get reads', () => {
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
      const update = (...values: Loose[]) => (apply(toArrays(values), withoutClones), values);
      const { texts, values } = updateTexts(toTexts(stored), codec, update, false);
      expect(texts.map((text) => codec.decode(Buffer.from(text as string)))).toStrictEqual(values);
    }),
    OPTIONS,
  );
});
