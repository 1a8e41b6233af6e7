import { latin1Of } from '../../core/bytes.js';
import { PARTITIONS } from '../../core/cluster/placement.js';
import { hash32 } from '../../core/records/hash.js';
import { compareKeys } from '../../core/scans/key-range.js';
import {
  StoreError,
  type Damage,
  type Replacement,
  type StoreRange,
} from '../../io/ports/store.js';
import { newIncarnation, SERVING, type FolderOptions } from './data-folder.js';
import { FOLDER_FORMAT } from './folder-format.js';
import * as layout from './layout.js';
import * as meta from './meta.js';

/** No record is this short. So every release takes it for a damaged one, until it is repaired. */
const LOST_RECORD = Uint8Array.of(0);

/** What a node has told others, or knows of them. */
const OF_THE_CLUSTER = [
  meta.FORMAT_KEY,
  meta.NEEDS_KEY,
  meta.CLUSTER_KEY,
  meta.INCARNATION_KEY,
  meta.SERVING_STATE_KEY,
  meta.PEERS_KEY,
  meta.COMMIT_COUNTER_KEY,
  meta.STARTS_KEY,
  ...Array.from({ length: PARTITIONS }, (_, partition) => layout.horizonKey(partition)),
];
/** The separator between two blocks may be the bare first byte of this family. */
const PROMISES = { ...layout.ALL_PROMISES, gte: layout.promisesKey(0) };

export interface LossOptions extends FolderOptions {
  /** The node is the only member. No other relies on what it said before this start. */
  readonly isAlone: boolean;
}

/**
 * Says what takes the place of the entries in bad blocks. Rejects with a StoreError `corrupt` if the
 * loss cannot be pinned to single keys. Lost hints need nothing: anti-entropy does their work.
 * Nor does the bound of the clock, which a rebuilt node lacks as well.
 */
export async function replaceLost(damage: Damage, options: LossOptions): Promise<Replacement[]> {
  const isLost = async (key: Uint8Array) => (await damage.get(key)) === 'lost';
  const vital = options.isAlone
    ? [meta.MEMBER_LIST_KEY]
    : [meta.MEMBER_LIST_KEY, ...OF_THE_CLUSTER];
  if ((await Promise.all(vital.map(isLost))).includes(true))
    throw unbounded('what the node knows of its cluster');
  if (!options.isAlone && touches(damage, PROMISES)) throw unbounded('promises for unknown keys');

  // The saved trees count the lost records.
  const replacements: Replacement[] = [[meta.TREES_KEY]];
  for (const entry of freshEntries(options)) if (await isLost(entry[0])) replacements.push(entry);
  return replacements.concat(await replaceRecords(damage));
}

function freshEntries(options: LossOptions): Replacement[] {
  const { clusterId, clusterName, nodeId } = options.identity;
  const { IDENTITY_KEY, FORMAT_KEY, INCARNATION_KEY, SERVING_STATE_KEY } = meta;
  return [
    [IDENTITY_KEY, meta.sealJson(IDENTITY_KEY, { clusterId, clusterName, nodeId })],
    [FORMAT_KEY, meta.sealNumber(FORMAT_KEY, FOLDER_FORMAT)],
    [INCARNATION_KEY, meta.seal(INCARNATION_KEY, newIncarnation(undefined, options))],
    [SERVING_STATE_KEY, meta.sealJson(SERVING_STATE_KEY, SERVING)],
    [meta.SAVED_ACCESS_KEY],
    [meta.ADDRESSES_KEY],
  ];
}

/**
 * Each key is stored twice, with its record and in the index of segments, and both are written and
 * deleted together. So either copy names the keys that the other has lost, and says whether they exist.
 */
async function replaceRecords(damage: Damage): Promise<Replacement[]> {
  const records = {
    all: layout.ALL_RECORDS,
    keyOf: layout.recordKey,
    userKeyOf: layout.userKeyOf,
    value: LOST_RECORD,
  };
  const index = {
    all: layout.ALL_SEGMENT_ENTRIES,
    keyOf: (key: Uint8Array) => layout.segmentEntryKey(hash32(key), key),
    userKeyOf: layout.userKeyOfEntry,
    value: layout.PRESENT,
  };
  const [hit, whole] = touches(damage, records.all) ? [records, index] : [index, records];
  if (!touches(damage, hit.all)) return [];
  if (touches(damage, whole.all)) throw unbounded('both copies of the names of some keys');

  const found = new Map<string, Replacement>();
  const check = async (userKey: Uint8Array): Promise<void> => {
    const key = hit.keyOf(userKey);
    if (!damage.ranges.some((range) => has(range, key)) || (await damage.get(key)) !== 'lost')
      return;
    const exists = (await damage.get(whole.keyOf(userKey))) !== undefined;
    found.set(latin1Of(key), exists ? [key, hit.value] : [key]);
  };
  const checkAll = (family: typeof hit | typeof whole, range: StoreRange) =>
    damage.visitKeys(range, (keys) =>
      Promise.all(
        keys
          .filter((key) => has(family.all, key))
          .map(family.userKeyOf)
          .map(check),
      ),
    );
  await checkAll(whole, whole.all);
  // If a deletion is lost, only the older entry below it may still have the key.
  for (const range of damage.ranges) await checkAll(hit, range);
  return [...found.values()];
}

function has({ gte, lt }: StoreRange, key: Uint8Array): boolean {
  return compareKeys(gte, key) <= 0 && compareKeys(key, lt) < 0;
}

function touches({ ranges }: Damage, family: StoreRange): boolean {
  return ranges.some((range) => has(range, family.gte) || has(family, range.gte));
}

function unbounded(what: string): StoreError {
  return new StoreError('corrupt', `bad blocks of its tables may have held ${what}`);
}
