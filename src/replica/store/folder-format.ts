import { missingFrom, type Finalized } from '../../core/cluster/features.js';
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
} from './meta.js';

/** The format of a folder until its cluster is finalized. Every release opens it. */
const FIRST_FORMAT = 4;
/**
 * Format 4 with the entry `needs`. Release 0.1.0 would ignore that entry, but it refuses this
 * number. Later changes of the folder add a name to `needs`, and keep the number.
 */
export const FOLDER_FORMAT = 5;

export const NOT_FINALIZED: Finalized = { needs: [], final: [] };

const USE_LATER_RELEASE =
  'The data is unchanged. Start the node with the release that last used this folder, or a later one.';

/** Format and `needs` share a batch, so a crash leaves both or neither. */
export function writeFormat(batch: StoreBatch, { needs, final }: Finalized): StoreBatch {
  if (needs.length === 0) return batch.put(FORMAT_KEY, sealNumber(FORMAT_KEY, FIRST_FORMAT));
  return batch
    .put(FORMAT_KEY, sealNumber(FORMAT_KEY, FOLDER_FORMAT))
    .put(NEEDS_KEY, sealJson(NEEDS_KEY, { needs, final }));
}

/** Rejects with INCOMPATIBLE if a release with the features `knows` would misread the folder. */
export async function readFormat(store: Store, knows: readonly string[]): Promise<Finalized> {
  const format = await readMetaNumber(store, FORMAT_KEY);
  if (format === 0) {
    // Every commit of a node writes the counter, so a folder that has one is a node's.
    if ((await readMetaNumber(store, COMMIT_COUNTER_KEY)) > 0) {
      throw new StoreError('corrupt', 'its format is missing');
    }
    throw new KvError(
      'INCOMPATIBLE',
      'the data folder holds a LevelDB database that is not a node of Quorate',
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
  // A damaged store may have lost the entry. Its folder must not go back to the first format. The
  // node learns the other names again from the members.
  const implied = format === FIRST_FORMAT ? NOT_FINALIZED : { needs: ['finalize'], final: [] };
  const finalized = (await readJson<Finalized>(store, NEEDS_KEY)) ?? implied;
  const unknown = missingFrom(knows, finalized.needs);
  if (unknown.length === 0) return finalized;
  throw new KvError(
    'INCOMPATIBLE',
    `the data folder has been finalized with features that this release does not know (${unknown.join(', ')})`,
    { advice: USE_LATER_RELEASE },
  );
}
