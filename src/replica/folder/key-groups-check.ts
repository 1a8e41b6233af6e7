// Keeps a node from using a data folder whose keys were placed with the other `--key-groups`
// setting.

import { hasKeyGroups } from '../../core/cluster/cluster-id.js';
import { KvError } from '../../core/errors.js';
import type { StoreDamage } from '../../io/ports/store.js';
import { ALL_SEGMENT_ENTRIES } from '../store/layout.js';
import { IDENTITY_KEY, unseal } from '../store/meta.js';
import { isIndexedAs, rangeContains } from './block-remains.js';

interface Owner {
  readonly clusterId: string;
  readonly nodeId: string;
}

/** Throws WRONG_CLUSTER if only one of the two clusters has key groups. */
export function requireSameKeyGroups(found: Owner, expected: Owner): void {
  if (hasKeyGroups(found.clusterId) !== hasKeyGroups(expected.clusterId))
    throw createMismatchError(expected);
}

/**
 * Like {@link requireSameKeyGroups}, for a damaged store. With the wrong setting, a repair would
 * not find the keys of key groups in the segment index (the list of keys in each Merkle tree leaf),
 * and would treat them as deleted.
 *
 * If the store has lost its identity entry, the setting is inferred from the segment index.
 * `isIndexedAs` tells whether a given setting would have produced an index entry.
 */
export async function verifyKeyGroups(
  expected: Owner,
  store: Pick<StoreDamage, 'get' | 'visitKeys'>,
): Promise<void> {
  // `get` returns no bytes for an absent or lost entry, and `unseal` none if the checksum is wrong.
  const sealed = await store.get(IDENTITY_KEY);
  const json = sealed instanceof Uint8Array ? unseal(IDENTITY_KEY, sealed) : undefined;
  if (json !== undefined)
    return requireSameKeyGroups(JSON.parse(json.toString()) as Owner, expected);
  const keyGroups = hasKeyGroups(expected.clusterId);
  const hasOtherSetting = (key: Uint8Array): boolean =>
    rangeContains(ALL_SEGMENT_ENTRIES, key) &&
    !isIndexedAs(key, keyGroups) &&
    isIndexedAs(key, !keyGroups);
  await store.visitKeys(ALL_SEGMENT_ENTRIES, async (keys) => {
    if (keys.some(hasOtherSetting)) throw createMismatchError(expected);
  });
}

function createMismatchError({ clusterId, nodeId }: Owner): KvError {
  return createFixedSettingError(
    nodeId,
    `${hasKeyGroups(clusterId) ? 'without' : 'with'} --key-groups`,
    'To change the setting of a cluster, restore a backup into a new one.',
  );
}

/**
 * Builds the error for a setting that cannot change after the first start. `setting` says how the
 * folder was created, such as `with --cells`.
 */
export function createFixedSettingError(
  nodeId: string,
  setting: string,
  howToChange: string,
): KvError {
  return new KvError('WRONG_CLUSTER', `the data folder was created ${setting}`, {
    node: nodeId,
    advice: `Start the node ${setting}. If the other members refused it that way, give it a new data folder instead. ${howToChange}`,
  });
}
