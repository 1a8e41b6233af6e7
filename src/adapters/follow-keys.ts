// Turns a watch into the events of unstorage, which has no `reset`.

import type { Kv } from '../client/api/types/kv.js';
import { compareVersions, type Version } from '../core/records/version.js';

export type KeyListener = (event: 'update' | 'remove', key: string) => unknown;

/**
 * Reports each change of a key after the call of `onLoaded`, until the watch fails or `signal`
 * fires. It remembers the version of every key. If the watch has to start over, as after a long
 * outage, it reports the differences.
 */
export async function followKeys(
  kv: Kv<Uint8Array>,
  signal: AbortSignal,
  onLoaded: () => void,
  listener: KeyListener,
): Promise<void> {
  const versions = new Map<string, Version>();
  /** The known keys that have not arrived again since the last `reset`. */
  let missing = new Set<string>();
  let isLoaded = false;
  const report: KeyListener = (event, key) => isLoaded && !signal.aborted && listener(event, key);
  const remove = (key: string): void => {
    versions.delete(key);
    report('remove', key);
  };
  for await (const change of kv.watch({ keysOnly: true, expiry: true, signal })) {
    if (change.type === 'reset') {
      missing = new Set(versions.keys());
    } else if (change.type === 'resolved') {
      missing.forEach(remove);
      missing.clear();
      isLoaded = true;
      onLoaded();
    } else {
      const key = Buffer.from(change.key).toString();
      const known = versions.get(key);
      missing.delete(key);
      if (change.type !== 'put') {
        // Also for an unknown key: the watch may have skipped its put, which a reader has seen.
        remove(key);
      } else if (known === undefined || compareVersions(known, change.version) !== 0) {
        versions.set(key, change.version);
        report('update', key);
      }
    }
  }
}
