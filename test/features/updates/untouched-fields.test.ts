// A property test of updates through a schema. It makes the same random edits to a decoded record
// and to its stored form, and the two must end up equal.
//
// `updateUnlessRefused` runs an update on stored JSON texts, without a cluster, and returns the new texts.

import fc from 'fast-check';
import * as v from 'valibot';
import { expect, test } from 'vitest';
import { parseJsonTree } from '../../../src/client/transactions/updates/json-tree.js';
import { json } from '../../../src/index.js';
import { updateUnlessRefused } from './update-texts.js';

type Generated<A> = A extends fc.Arbitrary<infer T> ? T : never;

/** A stored record. Its `id` is a string here, but is stored as a 64-bit number. */
interface Stored {
  id: string;
  count: number;
  price: number;
  email: string;
  theme?: string;
  plan?: unknown;
  items: Stored[];
}

const storedRecords = (depth: number): fc.Arbitrary<Stored> =>
  fc.record(
    {
      id: fc.bigInt(2n ** 53n, 2n ** 63n).map(String),
      count: fc.nat(3),
      price: fc.nat(9_999),
      email: fc.constantFrom('ada@example.com', 'Grace@Example.com'),
      theme: fc.constant('light'),
      plan: fc.jsonValue({ maxDepth: 1 }).map((plan) => JSON.parse(JSON.stringify(plan))),
      items:
        depth === 0
          ? fc.constant([])
          : fc.uniqueArray(storedRecords(depth - 1), { maxLength: 4, selector: ({ id }) => +id }),
    },
    { requiredKeys: ['id', 'count', 'price', 'email', 'items'], noNullPrototype: true },
  );

/**
 * What the schema does: omit unknown fields, convert `price` and `email`, give `theme` a default.
 */
const features = fc.record({
  strips: fc.boolean(),
  converts: fc.boolean(),
  hasDefaults: fc.boolean(),
});

function schemaWith({
  strips,
  converts,
  hasDefaults,
}: Generated<typeof features>): v.GenericSchema {
  const fields = {
    id: v.number(),
    count: v.number(),
    price: v.pipe(
      v.number(),
      v.transform((cents) => (converts ? cents / 100 : cents)),
    ),
    email: v.pipe(
      v.string(),
      v.transform((email) => (converts ? email.toLowerCase() : email)),
    ),
    theme: v.optional(v.string(), hasDefaults ? 'dark' : undefined),
    items: v.array(v.lazy((): v.GenericSchema => schema)),
  };
  const schema: v.GenericSchema = strips ? v.object(fields) : v.looseObject(fields);
  return schema;
}

/** Changes that mean the same for a stored record and for its decoded form. */
const CHANGES = {
  nothing: () => undefined,
  count: (record) => void (record.count += 10),
  theme: (record) => void (record.theme = 'blue'),
  reverse: (record) => void record.items.reverse(),
  remove: (record) => void record.items.shift(),
  add: (record) =>
    void record.items.push({
      id: 1 as never,
      count: -1,
      price: 0,
      email: '',
      theme: '',
      items: [],
    }),
} satisfies Record<string, (record: Stored) => void>;

const edits = fc.array(
  fc.record({
    // The indexes in `items` that lead to the nested record to change.
    path: fc.array(fc.nat(3), { maxLength: 2 }),
    change: fc.constantFrom(...Object.values(CHANGES)),
    /** Whether the edit copies the records on its path, instead of changing them in place. */
    copies: fc.boolean(),
  }),
  { maxLength: 4 },
);

type Edit = Generated<typeof edits>[number];

function apply(given: Stored, { path: [step, ...path], change, copies }: Edit): Stored {
  const record = copies ? { ...given, items: [...given.items] } : given;
  const item = step === undefined ? undefined : record.items[step];
  if (item === undefined) change(record);
  else record.items[step as number] = apply(item, { path, change, copies });
  return record;
}

// These two convert the 64-bit ids between strings in a record and bare numbers in its JSON text.
const toText = (record: Stored, indent: number) =>
  JSON.stringify(record, undefined, indent).replaceAll(/("id": ?)"(\d{16,})"/g, '$1$2');
const fromText = (text: string): unknown =>
  JSON.parse(text.replaceAll(/("id": ?)(\d{16,})/g, '$1"$2"'));

test('an update stores what the same changes would make of the stored record', () => {
  fc.assert(
    fc.property(storedRecords(2), fc.nat(1), features, edits, (stored, indent, chosen, changes) => {
      const text = toText(stored, indent);
      const update = (value: Stored) => [changes.reduce(apply, value)];
      const [written] = updateUnlessRefused([text], json(schemaWith(chosen)), update).texts;

      const expected = changes.reduce(apply, fromText(text) as Stored);
      expect(fromText(written as string)).toEqual(expected);
      if (changes.every(({ change }) => change === CHANGES.nothing)) expect(written).toBe(text);
    }),
    { seed: 74, numRuns: 300 },
  );
});

test('parseJsonTree reads any JSON text as JSON.parse does, and keeps the text of each part', () => {
  const contentOf = ({ text, fields, items }: ReturnType<typeof parseJsonTree>): unknown => {
    const content =
      items?.map(contentOf) ??
      (fields && Object.fromEntries(Array.from(fields, ([name, node]) => [name, contentOf(node)])));
    if (content) expect(JSON.parse(text)).toEqual(content);
    return content ?? JSON.parse(text);
  };
  fc.assert(
    fc.property(fc.jsonValue({ stringUnit: 'binary-ascii' }), fc.nat(2), (value, indent) => {
      const text = ` ${JSON.stringify(value, undefined, indent)}\n`;
      expect(contentOf(parseJsonTree(text))).toEqual(JSON.parse(text));
    }),
    { seed: 74 },
  );
});
