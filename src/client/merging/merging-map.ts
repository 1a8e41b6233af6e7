import { compareVersions } from '../../core/records/version.js';
import { encodeText } from '../codec.js';
import { json } from '../json.js';
import type { Entry } from '../options.js';
import { copyOfJson } from '../requests/entry.js';
import { partlyDone, type PatternContext } from '../pattern-context.js';
import type { MergingMap, MergingSet } from './merging-types.js';

/**
 * An observed-remove map (Shapiro et al. 2011). Each write has a key of its own, `"FIELD"/TAG`,
 * which is written once and later deleted. So no two writes conflict, and the repair of replicas
 * is the merge: all tags of both sides, without those that either side has deleted.
 */
export function mergingMapOn<T>({ kv: keys, connection }: PatternContext): MergingMap<T> {
  const kv = keys.withCodec(json<T>());
  /** The highest version is last. */
  const observe = async (prefix?: string): Promise<Entry<T>[]> => {
    const entries: Entry<T>[] = [];
    for await (const entry of kv.scan({ prefix })) entries.push(entry);
    return entries.sort((a, b) => compareVersions(a.version, b.version));
  };
  const remove = (seen: readonly Entry<T>[]) =>
    Promise.all(seen.map(({ key }) => kv.delete(key))).catch((error: unknown) => {
      throw partlyDone(error, 'Earlier values may still be there. Make the same call again.');
    });
  const getAll = async (field: string) => (await observe(tagsOf(field))).map(({ value }) => value);
  return {
    async set(field, given) {
      const value = copyOfJson(given, connection.strict);
      const seen = await observe(tagsOf(field));
      // The put comes first, so that a failure before the removal leaves the field with a value.
      await kv.put(tagsOf(field) + connection.randomId(), value);
      await remove(seen);
    },
    delete: async (field) => (await remove(await observe(tagsOf(field)))).length > 0,
    get: async (field) => (await getAll(field)).at(-1),
    getAll,
    entries: async () => new Map((await observe()).map((entry) => [fieldOf(entry), entry.value])),
  };
}

export function mergingSetOn(context: PatternContext): MergingSet {
  const map = mergingMapOn<true>(context);
  return {
    add: (member) => map.set(member, true),
    delete: (member) => map.delete(member),
    has: async (member) => (await map.get(member)) !== undefined,
    values: async () => new Set((await map.entries()).keys()),
  };
}

/** The field is quoted, so that none is the prefix of another. */
function tagsOf(field: string): string {
  encodeText('field', field);
  return `${JSON.stringify(field)}/`;
}

function fieldOf({ keyText }: Entry<unknown>): string {
  return JSON.parse(keyText.slice(0, keyText.lastIndexOf('/'))) as string;
}
