// Checks the laws in laws.ts with generated schemas, stored values and updates.

import fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { flatten, parseJsonTree, type JsonNode } from '../../../src/client/api/codecs/json-tree.js';
import { json, jsonCodec, type Codec } from '../../../src/index.js';
import { sharedStore } from '../../support/shared-store.js';
import { checkPut, checkUpdates, onOneKey, read, scenarios } from './laws.js';
import { inMemory, METHODS, onCluster, SINGLE_KEY_METHODS, type Updater } from './methods.js';
import {
  ALL_LEAVES,
  codecOf,
  fromText,
  libraries,
  shapes,
  storedValues,
  toText,
  type Loose,
  type ObjectShape,
} from './shapes.js';

const shared = sharedStore();
const SEED = { seed: 74 };
/** The leaves whose output can be stored. */
const STORABLE = ALL_LEAVES.filter((name) => !['cents', 'parsed', 'id'].includes(name));

function sharePut(wrap: (codec: Codec<Loose>) => Codec<Loose>): number {
  const accepted: boolean[] = [];
  const property = fc.property(scenarios(), ({ library, shape, stored }) => {
    accepted.push(checkPut(wrap(codecOf(library, shape)), JSON.parse(stored[0]!)));
  });
  fc.assert(property, { ...SEED, numRuns: 300, endOnFailure: true });
  return accepted.filter(Boolean).length / accepted.length;
}

test("a put stores the schema's output and nothing else, or fails", () => {
  const accepted = sharePut((codec) => codec);
  expect(accepted).toBeGreaterThan(0.5);
  expect(accepted).toBeLessThan(0.95);
});

describe('an update stores what it wrote and the untouched fields of its object, or fails', () => {
  test('without a cluster', async () => {
    const { changed, refused } = await checkUpdates(inMemory, scenarios(), { numRuns: 600 });
    expect(changed).toBeGreaterThan(0.25);
    expect(refused).toBeGreaterThan(0.25);
  });

  test.each(Object.entries({ ...METHODS, ...SINGLE_KEY_METHODS }))(
    'in %s',
    async (name, method) => {
      const generated = name in METHODS ? scenarios() : scenarios().map(onOneKey);
      const updater = onCluster(shared.kv, method);
      const { changed } = await checkUpdates(updater, generated, { numRuns: 40 });
      expect(changed).toBeGreaterThan(0.15);
    },
  );
});

/** The notation of an instant does not count. */
const comparable = (text: string): Loose => fromText(text.replaceAll(':00Z', ':00.000Z'));

/** Renames the record through each codec in turn, which must change nothing else. */
async function rename(stored: Loose, codecs: Codec<Loose>[]): Promise<void> {
  let text = toText(stored);
  for (const [at, codec] of codecs.entries()) {
    const name = `name ${at}`;
    const expected = { ...read(codec, text), name };
    [text] = (await inMemory([text], codec, ([user]) => [{ ...user, name }])) as [string];
    expect(read(codec, text)).toEqual(expected);
    expect(comparable(text)).toMatchObject(comparable(toText({ ...stored, name })));
  }
}

describe('no update is refused', () => {
  test('if the schema keeps unknown fields', async () => {
    const written = scenarios(shapes(['loose'], STORABLE)).map((scenario) => {
      const codec = codecOf(scenario.library, scenario.shape);
      const put = (text: string): string => Buffer.from(codec.encode(JSON.parse(text))).toString();
      return { ...scenario, stored: scenario.stored.map(put) };
    });
    const { changed, refused } = await checkUpdates(inMemory, written, { numRuns: 200 });
    expect(refused).toBe(0);
    expect(changed).toBeGreaterThan(0.5);
  });

  const records = shapes(['strip', 'loose']).chain((shape) =>
    fc.tuple(fc.constant(shape), storedValues(shape)),
  );

  test('if it spreads a record that two deployments with different fields share', async () => {
    const names = fc.subarray(['f0', 'f1', 'f2']);
    const deployment = fc.tuple(libraries, names);
    const property = fc.asyncProperty(
      records,
      deployment,
      deployment,
      ([shape, stored], ...both) => {
        const codecs = both.map(([library, unknown]) => {
          const known = Object.entries(shape.fields).filter(([name]) => !unknown.includes(name));
          const own: ObjectShape = { ...shape, mode: 'strip', fields: Object.fromEntries(known) };
          return codecOf(library, own);
        });
        return rename(stored, [...codecs, ...codecs]);
      },
    );
    await fc.assert(property, { ...SEED, numRuns: 300 });
  });

  test('if it leaves the fields with 64-bit numbers alone, which keep their digits', async () => {
    const id = fc.bigInt(2n ** 53n, 2n ** 64n).map((digits) => `#${digits}`);
    const record = fc.record({ id, owners: fc.array(fc.record({ id })) });
    const loose: ObjectShape = { mode: 'loose', isUnion: false, fields: { id: 'id' } };
    const codecs = [json(), codecOf('zod', loose), codecOf('valibot', loose)];
    await fc.assert(
      fc.asyncProperty(record, (stored) => rename(stored, codecs)),
      SEED,
    );
  });
});

/** Stores what `combine` makes of each key's stored value and the callback's result. */
const planted =
  (combine: (stored: Loose, result: Loose) => Loose): Updater =>
  async (stored, codec, update) => {
    const results = update(stored.map((text) => read(codec, text!)));
    return results.map((result, at) => {
      const output = result && jsonCodec.decode(codec.encode(result));
      return output && toText(combine(fromText(stored[at]!), output));
    });
  };

const storingInput = (codec: Codec<Loose>): Codec<Loose> => ({
  ...codec,
  encode: (value) => jsonCodec.encode(value),
});

describe('the laws catch a planted defect:', () => {
  const plain = scenarios(shapes(['strip'], ['text'], /* depth */ 0));

  test('a put that stores its input', () => {
    expect(() => sharePut(storingInput)).toThrow('Property failed');
  });

  test.each([
    ['an update that drops unknown fields', planted((_, result) => result)],
    ['an update that merges by key', planted((stored, result) => ({ ...stored, ...result }))],
  ])('%s', async (_name, updater) => {
    const checked = checkUpdates(updater, plain, { numRuns: 300, endOnFailure: true });
    await expect(checked).rejects.toThrow('Property failed');
  });
});

test('parseJsonTree reads any JSON text as JSON.parse does, and keeps the text of each part', () => {
  const contentOf = ({ kind, text, children }: JsonNode): unknown => {
    const parts = Array.from(children, ([step, child]) => [step, contentOf(child)]);
    if (kind === 'leaf') return JSON.parse(text);
    return kind === 'array' ? parts.map(([, item]) => item) : Object.fromEntries(parts);
  };
  const property = fc.property(
    fc.json({ stringUnit: 'binary-ascii' }),
    fc.nat(2),
    (text, indent) => {
      const tree = parseJsonTree(` ${JSON.stringify(JSON.parse(text), undefined, indent)}\n`);
      expect(contentOf(tree)).toEqual(JSON.parse(text));
      for (const node of flatten(tree)) expect(JSON.parse(node.text)).toEqual(contentOf(node));
    },
  );
  fc.assert(property, SEED);
});
