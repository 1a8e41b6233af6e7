// Reads and writes a data folder's format marker, which keeps a release from opening data that it
// would misread. After all nodes are upgraded, an operator *finalizes* the upgrade, which allows
// new data formats (*features*) and rules out a downgrade. The folder then stores two lists:
//
// - `needs`: the features that a release must support to open the folder.
// - `final`: those of them that every member has recorded, and that may therefore be used.

import { hasKeyGroups } from '../../core/cluster/cluster-id.js';
import { KEY_GROUPS_FEATURE } from '../../core/cluster/key-groups.js';
import {
  listMissing,
  mergeFinalized,
  type FinalizedFeatures,
} from '../../core/cluster/features.js';
import { KvError } from '../../core/errors.js';
import { StoreError, type Store, type StoreBatch } from '../../io/ports/store.js';
import {
  COMMIT_COUNTER_KEY,
  FORMAT_KEY,
  NEEDS_KEY,
  readMetaNumber,
  sealNumber,
  sealJson,
  readJson,
} from '../store/meta.js';

/** The format of a folder until its cluster is finalized. Every release opens it. */
const FIRST_FORMAT = 4;
/**
 * Format 4 plus the `needs` entry. Release 0.1.0 would ignore that entry, but it rejects this
 * number. Later format changes add a feature name to `needs`, and keep the number.
 */
export const FOLDER_FORMAT = 5;

export const NOT_FINALIZED: FinalizedFeatures = { needs: [], final: [] };

const USE_LATER_RELEASE =
  'The data is unchanged. Start the node with the release that last used this folder, or a later one.';

/**
 * Adds the key groups feature to `needs` if the cluster has key groups. This cannot wait until an
 * upgrade is finalized, because an earlier release would look for the keys in the wrong partitions.
 */
export function addNeedsOfCluster(
  finalized: FinalizedFeatures,
  clusterId: string,
): FinalizedFeatures {
  return mergeFinalized(finalized, {
    needs: hasKeyGroups(clusterId) ? [KEY_GROUPS_FEATURE] : [],
    final: [],
  });
}

/** Adds the format number and `needs` to one batch, so that a crash leaves both or neither. */
export function writeFormat(batch: StoreBatch, { needs, final }: FinalizedFeatures): StoreBatch {
  if (needs.length === 0) return batch.put(FORMAT_KEY, sealNumber(FORMAT_KEY, FIRST_FORMAT));
  return batch
    .put(FORMAT_KEY, sealNumber(FORMAT_KEY, FOLDER_FORMAT))
    .put(NEEDS_KEY, sealJson(NEEDS_KEY, { needs, final }));
}

/**
 * Returns the folder's finalized features. Rejects with INCOMPATIBLE if a release with only the
 * `supportedFeatures` would misread the folder.
 */
export async function readFormat(
  store: Store,
  supportedFeatures: readonly string[],
): Promise<FinalizedFeatures> {
  const format = await readMetaNumber(store, FORMAT_KEY);
  // 0 means that the folder has no format entry.
  if (format === 0) {
    // Every commit writes the commit counter, so a folder that has one belongs to a Quorate node.
    if ((await readMetaNumber(store, COMMIT_COUNTER_KEY)) > 0) {
      throw new StoreError('corrupt', 'its format is missing');
    }
    throw new KvError(
      'INCOMPATIBLE',
      'the data folder holds a LevelDB database that does not belong to Quorate',
      { advice: 'Use an empty folder.' },
    );
  }
  if (format < FIRST_FORMAT || format > FOLDER_FORMAT) {
    throw new KvError(
      'INCOMPATIBLE',
      `the data folder has format ${format}, and this release knows format ${FIRST_FORMAT} and format ${FOLDER_FORMAT}`,
      { advice: USE_LATER_RELEASE },
    );
  }
  // A damaged store of format 5 may have lost its `needs` entry. An empty list would make
  // `writeFormat` revert it to format 4, so assume 'finalize', the feature that stands for
  // finalizing itself. The node relearns the other features from the members.
  const fallbackFeatures =
    format === FIRST_FORMAT ? NOT_FINALIZED : { needs: ['finalize'], final: [] };
  const finalized = (await readJson<FinalizedFeatures>(store, NEEDS_KEY)) ?? fallbackFeatures;
  const unsupportedFeatures = listMissing(supportedFeatures, finalized.needs);
  if (unsupportedFeatures.length === 0) return finalized;
  throw new KvError(
    'INCOMPATIBLE',
    `the data folder has been finalized with features that this release does not know (${unsupportedFeatures.join(', ')})`,
    { advice: USE_LATER_RELEASE },
  );
}
