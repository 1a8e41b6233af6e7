import { encodeText, jsonCodec, type Codec } from '../../api/codecs/codec.js';
import { toPartialFailure } from '../../api/failures.js';
import type { Entry } from '../../api/types/options.js';
import { cloneJson } from '../../api/entry.js';
import type { PatternContext } from '../pattern-context.js';
import { readFields } from './read-fields.js';
import type { MergingMap, MergingSet } from '../../api/types/crdts.js';

/**
 * Implements `kv.mergingMap`, an observed-remove CRDT map (Shapiro et al. 2011). Each `set` creates
 * a new key, `"FIELD"/TAG` with a random tag, and deletes the keys that it observed for that field.
 * A key is written only once, so writes never conflict. Ordinary replica repair performs the merge:
 * it keeps the keys of both sides, except those that either side has deleted.
 */
export function createMergingMap<T>(context: PatternContext): MergingMap<T> {
  const kv = context.kv.withCodec(jsonCodec as Codec<T>);
  const { connection } = context;
  const observe = (prefix?: string): Promise<Entry<T>[]> => readFields(kv, prefix);
  const remove = (observed: readonly Entry<unknown>[]) =>
    Promise.all(observed.map(({ key }) => kv.delete(key))).catch((error: unknown) => {
      throw toPartialFailure(error, 'Earlier values may still be there. Make the same call again.');
    });
  const getAll = async (field: string) =>
    (await observe(buildFieldPrefix(field))).map(({ value }) => value);
  return {
    async set(field, input) {
      const value = cloneJson(input);
      // A value that this scan misses is concurrent, and stays.
      const observed: Entry<undefined>[] = [];
      for await (const entry of kv.scan({ prefix: buildFieldPrefix(field), keysOnly: true }))
        observed.push(entry);
      // The put comes first, so that the field has a value throughout.
      await kv.put(buildFieldPrefix(field) + connection.randomId(), value);
      await remove(observed);
    },
    delete: async (field) => (await remove(await observe(buildFieldPrefix(field)))).length > 0,
    get: async (field) => (await getAll(field)).at(-1),
    getAll,
    entries: async () =>
      new Map((await observe()).map((entry) => [parseField(entry), entry.value])),
  };
}

/** Implements `kv.mergingSet` as a map whose fields are the members. */
export function createMergingSet(context: PatternContext): MergingSet {
  const map = createMergingMap<true>(context);
  return {
    add: (member) => map.set(member, true),
    delete: (member) => map.delete(member),
    has: async (member) => (await map.get(member)) !== undefined,
    values: async () => new Set((await map.entries()).keys()),
  };
}

/**
 * Returns the prefix of a field's keys. The field is quoted, so that no field's prefix matches
 * another field.
 */
function buildFieldPrefix(field: string): string {
  // Called only to reject a field that is not a string, or that UTF-8 cannot represent.
  encodeText('field', field);
  return `${JSON.stringify(field)}/`;
}

function parseField({ keyText }: Entry<unknown>): string {
  return JSON.parse(keyText.slice(0, keyText.lastIndexOf('/'))) as string;
}
