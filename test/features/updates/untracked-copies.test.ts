// The SDK recognizes the spread copies of an object only if the object has hidden fields. A copy of
// any other object looks like a new object, so the SDK must guess from its fields. These tests
// cover when that guess refuses an update.
//
// Each row has a name, the stored values and the update, and then the field that the error names,
// or the values that are stored.
//
// A _fallback_ is what the schema reads in place of a stored value that it does not accept.

import * as v from 'valibot';
import { expect, test } from 'vitest';
import { json } from '../../../src/index.js';
import { updateTexts, type Loose } from './update-texts.js';

type Update = (...values: Loose[]) => Loose[];

/** Hides `hash`, trims `name`, reads any `plan` as the fallback 'free', and converts `price`. */
const user = v.partial(
  v.object({
    id: v.number(),
    n: v.number(),
    name: v.pipe(v.string(), v.trim()),
    login: v.object({}),
    plan: v.lazy(() => v.fallback(v.literal('free'), 'free')),
    price: v.pipe(
      v.number(),
      v.transform((cents) => cents / 100),
    ),
  }),
);
const ANN = { name: 'Ann', hash: 'a' };
const BO = { name: 'Bo' };
const PRO = { name: 'Cy', plan: 'pro' };
const FREE = { name: 'Cy', plan: 'free' };
/** Its price is read as 100. */
const DESK = { name: 'desk', price: 10_000 };
/** Gives the items the ids 1, 2 and so on, and their index as `n`. */
const numbered = (...items: Loose[]) => items.map((one, at) => ({ ...one, id: at + 1, n: at }));
const changedCopy = (item: Loose) => ({ ...item, n: 9 });
/** Removes the first item of a list, and renumbers the others. */
const dropFirst: Update = (items) => [numbered(...items.slice(1))];

function storedAfter(stored: unknown[], update: Update): unknown[] {
  const before = stored.map((value) => JSON.stringify(value));
  const { texts } = updateTexts(before, json(v.union([v.array(user), user])), update);
  return texts.map((text) => text && JSON.parse(text));
}

test.each<[string, unknown[], Update, string]>([
  ['an item takes the id of a removed one', [numbered(ANN, BO)], dropFirst, 'value[0].hash'],
  [
    'a list is renumbered and refilled',
    [numbered(ANN, BO)],
    ([, bo]) => [numbered(bo, FREE)],
    'value[0].hash',
  ],
  [
    'a nested object would get the hidden fields of a removed item',
    [numbered({ name: 'Ann', login: { hash: 'a' } }, { ...BO, login: {} })],
    ([, bo]) => [numbered({ ...bo, login: { ...bo.login } })],
    'value[0].login.hash',
  ],
  [
    'changed copies without ids swap keys',
    [ANN, BO],
    (a, b) => [b, a].map(changedCopy),
    'value.hash',
  ],
  [
    'a copy with a new id overwrites a record',
    numbered(ANN, BO),
    (_, bo) => [{ ...bo, id: 3 }, bo],
    'value.hash',
  ],
  [
    'a price is changed to what another reads as',
    [numbered(DESK, { name: 'pen', price: 200 })],
    ([desk, pen]) => [[desk, { ...pen, price: 100 }]],
    'value[1].price',
  ],
  [
    'clones of a shortened list are renumbered',
    [numbered(BO, ANN, { ...FREE, hash: 'c' })],
    (items) => dropFirst(structuredClone(items)),
    'value[1].hash',
  ],
])('an update fails if %s', (_name, stored, update, path) => {
  expect(() => storedAfter(stored, update)).toThrow(path);
});

test.each<[string, unknown[], Update, string]>([
  [
    'a reordered copy stores a fallback',
    [[PRO, BO]],
    ([cy, bo]) => [[bo, changedCopy(cy)]],
    'value[1].plan',
  ],
  [
    'a moved and renamed copy stores a fallback',
    [PRO, undefined],
    (cy) => [undefined, { ...cy, ...BO }],
    'value.plan',
  ],
  [
    'swapped copies leave a stored value behind',
    [PRO, { ...FREE, ...BO }],
    (cy, bo) => [{ ...bo }, { ...cy }],
    'value.plan',
  ],
  [
    'a new item has the price that another reads as',
    [[DESK]],
    ([desk]) => [[desk, { name: 'pen', price: 100 }]],
    'value[1].price',
  ],
  [
    'a new item takes the position of one with a fallback',
    [[PRO]],
    () => [[{ ...FREE, ...BO }]],
    'value[0].plan',
  ],
  [
    'an item with a new id has the name and price of another',
    [numbered(DESK)],
    ([desk]) => [[desk, { id: 2, n: 1, name: 'desk', price: 100 }]],
    'value[1].price',
  ],
])('an update that may lose data fails if %s', (_name, stored, update, path) => {
  expect(() => storedAfter(stored, update)).toThrow(path);
});

test.each<[string, unknown[], Update, unknown[]]>([
  [
    'items are renumbered in place',
    [numbered(ANN, PRO)],
    ([, cy]) => [[Object.assign(cy, { id: 1, n: 0 })]],
    [numbered(PRO)],
  ],
  [
    'a clone takes over numbers from a removed item',
    [numbered(ANN, { ...BO, price: 0 })],
    ([ann]) => [[{ ...structuredClone(ann), n: 1, price: 0 }]],
    [[{ ...ANN, id: 1, n: 1, price: 0 }]],
  ],
  [
    'rebuilt records exchange their balances',
    [{ n: 1, hash: 'a' }, { n: 2 }],
    () => [{ n: 2 }, { n: 1 }],
    [{ n: 2, hash: 'a' }, { n: 1 }],
  ],
  [
    'copies stay in place',
    [[PRO, DESK]],
    (all) => [all.map(changedCopy)],
    [[PRO, DESK].map(changedCopy)],
  ],
  [
    'a new item has the fallback value',
    [[PRO]],
    ([cy]) => [[cy, { ...FREE, ...BO }]],
    [[PRO, { ...FREE, ...BO }]],
  ],
  [
    'a moved copy loses only spaces',
    [[BO, { ...DESK, name: 'desk ' }]],
    ([, desk]) => [[changedCopy(desk)]],
    [[changedCopy(DESK)]],
  ],
  ['the original of a copied fallback stays', [[PRO]], ([cy]) => [[cy, { ...cy }]], [[PRO, FREE]]],
])('nothing is reported if %s', (_name, stored, update, expected) => {
  expect(storedAfter(stored, update)).toEqual(expected);
});
