// The ways to run an update.

import { applyUpdate } from '../../../src/client/transactions/updates/apply-update.js';
import { DEFAULT_LIMITS } from '../../../src/core/limits.js';
import { DELETE, type Codec, type Kv } from '../../../src/index.js';
import type { Loose } from './shapes.js';

export type Texts = (string | undefined)[];
/** Undefined deletes a key. */
export type UpdateAll = (values: Loose[]) => Loose[];
/** Updates stored texts, and returns the new ones. */
export type Updater = (stored: Texts, codec: Codec<Loose>, update: UpdateAll) => Promise<Texts>;
type Method = (kv: Kv<Loose>, keys: string[], update: UpdateAll) => Promise<unknown>;

const orDelete = (values: Loose[]): Loose[] => values.map((value) => value ?? DELETE);

export const METHODS = {
  'atomic of several keys': (kv, keys, update) => kv.atomic(keys, (old) => orDelete(update(old))),
  transaction: (kv, keys, update) =>
    kv.transaction(async (tx) => {
      const values = update(await tx.getMany(keys));
      for (const [at, key] of keys.entries())
        if (values[at] === undefined) tx.delete(key);
        else tx.put(key, values[at], { keepTtl: true });
    }),
} satisfies Record<string, Method>;

/** These update only the first key. */
export const SINGLE_KEY_METHODS = {
  'atomic of one key': (kv, [key], update) => kv.atomic(key!, (old) => update([old])[0]),
  saga: async (kv, [key], update) => {
    const run = ({ tx }: Loose): void => tx.update(key, (old: Loose) => update([old])[0]);
    const result = await kv.saga('saga', [{ name: 'step', run }], { retries: 0 }).run('run', 0);
    if (result.state !== 'done') throw new Error(result.error);
  },
} satisfies Record<string, Method>;

let namespaces = 0;

/** Runs updates on a cluster. After a failure, it also checks that nothing was written. */
export function onCluster(root: Kv<string>, method: Method): Updater {
  return async (stored, codec, update) => {
    const kv = root.namespace(`updates/${namespaces++}/`);
    const keys = stored.map((_, at) => `k${at}`);
    await kv.putMany(keys.flatMap((key, at) => (stored[at] ? [[key, stored[at]] as const] : [])));
    try {
      await method(kv.withCodec(codec), keys, update);
    } catch (error) {
      const texts = await kv.getMany(keys);
      if (texts.every((text, at) => text === stored[at])) throw error;
      throw new Error('The failed update has changed a key.', { cause: error });
    }
    return kv.getMany(keys);
  };
}

/** Runs the callback of `atomic` without a cluster, which is much faster. */
export const inMemory: Updater = async (stored, codec, update) => {
  const current = stored.map((text, at) => ({
    codec,
    key: Buffer.from(`k${at}`),
    stored: text === undefined ? undefined : { value: Buffer.from(text) },
  }));
  const settings = { limits: DEFAULT_LIMITS };
  const { writes } = applyUpdate(settings, current, (old) => orDelete(update(old)), {
    keepTtl: true,
  });
  return writes.map((write, at) => {
    if (write === undefined) return stored[at];
    return write.kind === 'put' ? Buffer.from(write.value).toString() : undefined;
  });
};
