// The laws of writes through a schema, as properties:
//
// 1. A put stores the schema's output and nothing else, or fails.
// 2. An update stores what the program wrote, plus the untouched top-level fields of the very
//    object that it read, or fails.
// 3. No field moves to another object, and no value is converted twice or converted back.

import { isDeepStrictEqual } from 'node:util';
import fc from 'fast-check';
import { expect } from 'vitest';
import type { Codec } from '../../../src/index.js';
import { programs, runProgram, type Program, type Sources } from './edits.js';
import type { Texts, Updater } from './methods.js';
import {
  codecOf,
  fromText,
  isList,
  libraries,
  outputOf,
  shapes,
  storedValues,
  toText,
  type Library,
  type Loose,
  type ObjectShape,
  type Shape,
} from './shapes.js';

export interface Scenario {
  readonly library: Library;
  readonly shape: ObjectShape;
  readonly stored: readonly string[];
  readonly program: Program;
}

export function scenarios(of = shapes()): fc.Arbitrary<Scenario> {
  return of.chain((shape) => {
    const text = fc.tuple(storedValues(shape), fc.nat(1)).map((args) => toText(...args));
    const stored = fc.tuple(text, text);
    return fc.record({ library: libraries, shape: fc.constant(shape), stored, program: programs });
  });
}

/** Keeps only the edits of the first key. */
export function onOneKey(scenario: Scenario): Scenario {
  const edits = scenario.program.edits.map((edit) => ({ ...edit, key: 0 as const }));
  return {
    ...scenario,
    stored: scenario.stored.slice(0, 1),
    program: { edits, between: 'nothing' },
  };
}

export function read(codec: Codec<Loose>, text: string): Loose {
  return codec.decode(Buffer.from(text));
}

function expectRefusal(error: unknown): void {
  expect((error as Error).message).toMatch(/^value: value\S* .*; nothing was written/);
}

/** Checks law 1. Returns whether the put was accepted. */
export function checkPut(codec: Codec<Loose>, input: unknown): boolean {
  const output = read(codec, JSON.stringify(input));
  let text: string;
  try {
    text = Buffer.from(codec.encode(input)).toString();
  } catch (error) {
    expectRefusal(error);
    return false;
  }
  expect(read(codec, text)).toEqual(output);
  expect(JSON.parse(text)).toEqual(JSON.parse(JSON.stringify(output)));
  expect(codec.decode(codec.encode(read(codec, text)))).toEqual(output);
  return true;
}

/** Checks laws 2 and 3. */
async function checkUpdate(
  updater: Updater,
  { library, shape, stored, program }: Scenario,
): Promise<'refused' | 'unchanged' | 'changed'> {
  const codec = codecOf(library, shape);
  const raw = stored.map(fromText);
  const sources: Sources = new Map();
  /** The stored form of each object that was read. */
  const storedForms = new Map<object, Loose>();
  const storedFormOf = (object: object): Loose => storedForms.get(sources.get(object) ?? object);
  let results: Loose[] = [];
  let texts: Texts;
  try {
    texts = await updater([...stored], codec, (values) => {
      for (const [at, value] of values.entries())
        forEachObject(shape, value, raw[at], (_, object, form) => storedForms.set(object, form));
      results = runProgram(program, shape, values, sources);
      return results.slice(0, stored.length);
    });
  } catch (error) {
    expectRefusal(error);
    return 'refused';
  }
  for (const [at, text] of texts.entries()) {
    const result = results[at];
    expect(text === undefined).toBe(result === undefined);
    // What the program could not see, it cannot have meant to remove. Here, a deletion is a move.
    const before = read(codec, stored[at]!);
    forEachObject(shape, before, raw[at], ({ mode }, _, { secret }) => {
      if (mode === 'strip' && secret) expect(text ?? texts.join()).toContain(secret);
    });
    if (text === undefined) continue;
    const after = fromText(text);
    expect(read(codec, text)).toEqual(outputOf(shape, result));
    expect(text).not.toMatch(/9007199254740992|1234567890123456800/);
    forEachObject(shape, result, after, ({ mode }, object, form) => {
      if (mode === 'loose') return;
      expect(form.stray).toBeUndefined();
      if (form.secret) expect(form.secret).toBe(storedFormOf(object)?.secret);
    });
    if (storedFormOf(result) !== raw[at]) continue;
    for (const [name, field] of Object.entries(shape.fields)) {
      const isUntouched =
        typeof field === 'string' && isDeepStrictEqual(result[name], before[name]);
      if (isUntouched && name in raw[at]) expect(after[name]).toEqual(raw[at][name]);
    }
  }
  return isDeepStrictEqual(texts, stored) ? 'unchanged' : 'changed';
}

function forEachObject(
  shape: Shape,
  value: Loose,
  form: Loose,
  visit: (shape: ObjectShape, object: object, form: Loose) => unknown,
): void {
  if (typeof shape === 'string') return;
  if (isList(shape)) {
    for (const [at, item] of value.entries()) forEachObject(shape[0], item, form[at], visit);
    return;
  }
  visit(shape, value, form);
  for (const [name, field] of Object.entries(shape.fields))
    forEachObject(field, value[name], form[name], visit);
}

/** Checks generated updates, and returns the shares of them that changed a key or were refused. */
export async function checkUpdates(
  updater: Updater,
  generated: fc.Arbitrary<Scenario>,
  parameters: fc.Parameters<[Scenario]> & { numRuns: number },
): Promise<{ changed: number; refused: number }> {
  const counts = { changed: 0, unchanged: 0, refused: 0 };
  const property = fc.asyncProperty(generated, async (scenario) => {
    counts[await checkUpdate(updater, scenario)]++;
  });
  await fc.assert(property, { seed: 74, ...parameters });
  return {
    changed: counts.changed / parameters.numRuns,
    refused: counts.refused / parameters.numRuns,
  };
}
