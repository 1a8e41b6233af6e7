// Plans the recovery from corrupt LevelDB blocks at startup (see damaged-folder.ts). Entries whose
// own checksums show them to be intact and current (*proven*) are kept. In the remaining key ranges
// (*gaps*), each record that may have been lost is replaced by a placeholder that reads as corrupt,
// so that it is later repaired from other replicas.
//
// The lost keys can be named because each key is stored twice: with its record, and in the *segment
// index*, which lists the keys in each Merkle tree leaf. `damage.get(key)` reads the damaged store,
// and returns 'lost' if the key's newest entry may be in a corrupt block.

import { SMALL_BYTES } from '../../core/byte-budget.js';
import { toLatin1 } from '../../core/bytes.js';
import { PARTITIONS } from '../../core/cluster/placement.js';
import { hash32 } from '../../core/records/hash.js';
import { compareKeys, keyAfter } from '../../core/scans/key-range.js';
import {
  StoreError,
  type StoreDamage,
  type Replacement,
  type StoreRange,
} from '../../io/ports/store.js';
import {
  examineBlock,
  rangeContains,
  toSegmentEntryKey,
  type BlockRemains,
} from './block-remains.js';
import { newIncarnation, SERVING, type FolderOptions } from './data-folder.js';
import { FOLDER_FORMAT } from './folder-format.js';
import * as layout from './layout.js';
import { ALL_RECORDS, ALL_SEGMENT_ENTRIES } from './layout.js';
import { encodePlaceholder, findSurvivor } from './lost-record.js';
import * as meta from './meta.js';

/** The entries that hold what a node has promised to other nodes, or knows about them. */
const CLUSTER_STATE_KEYS = [
  meta.MEMBER_LIST_KEY,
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
/**
 * The key range of the Paxos promises. It starts at the first real key, not at the bare prefix
 * byte. LevelDB may use that byte as the boundary between two blocks, and a gap that merely
 * includes it has lost no promise.
 */
const PROMISE_RANGE = { ...layout.ALL_PROMISES, gte: layout.promisesKey(0) };

export interface LossOptions extends FolderOptions {
  /**
   * Whether the cluster began with only this node. Until others join, no node relies on its Paxos
   * promises or cluster metadata, so their loss is tolerable.
   */
  readonly isAlone: boolean;
}

/**
 * Returns the entries to write in place of the corrupt blocks. A replacement without a value is a
 * deletion. Rejects with a `corrupt` StoreError if the loss cannot be limited to individual keys.
 *
 * Two kinds of entries need no replacement: hints, because anti-entropy delivers the same writes,
 * and the stored limit of the node's clock, which a node that is rebuilt from scratch lacks as
 * well.
 */
export async function planReplacements(
  damage: StoreDamage,
  options: LossOptions,
): Promise<Replacement[]> {
  const remains = await examineBlocks(damage);
  const { proven, gaps } = remains;
  const isLost = (key: Uint8Array) => isLostIn(damage, gaps, key);
  // A stored member list shows that other nodes have joined a node that began alone.
  const hasPeers = !options.isAlone || (await damage.get(meta.MEMBER_LIST_KEY)) !== undefined;
  if (hasPeers) {
    if (
      overlaps(gaps, PROMISE_RANGE) ||
      (await Promise.all(CLUSTER_STATE_KEYS.map(isLost))).includes(true)
    )
      throw unboundedLossError('the cluster metadata or Paxos promises of the node');
  }
  if (overlaps(gaps, ALL_RECORDS) && overlaps(gaps, ALL_SEGMENT_ENTRIES))
    throw unboundedLossError('both copies of the names of some keys');

  // Delete the saved Merkle trees, because they include the lost records.
  const replacements: Replacement[] = [...proven, [meta.TREES_KEY]];
  for (const entry of buildFreshMetadata(options))
    if (await isLost(entry[0])) replacements.push(entry);
  return replacements.concat(await replaceRecords(damage, remains));
}

/** Examines all corrupt blocks, and omits the entries that newer tables have superseded. */
async function examineBlocks(damage: StoreDamage): Promise<BlockRemains> {
  const all: BlockRemains = { proven: [], gaps: [] };
  for (const block of damage.blocks) {
    const { proven, gaps } = examineBlock(block);
    all.gaps.push(...gaps);
    for (const [key, value] of proven) {
      if ((await damage.get(key)) !== 'lost') continue;
      // If another corrupt block covers the key too, it may hold a newer entry, so the key is a
      // gap.
      if (damage.blocks.some((other) => other !== block && rangeContains(other, key)))
        all.gaps.push({ gte: key, lt: keyAfter(key) });
      else all.proven.push([key, value]);
    }
  }
  return all;
}

/** Returns whether the key lies in a gap, and no newer table has an entry for it. */
async function isLostIn(
  damage: StoreDamage,
  gaps: StoreRange[],
  key: Uint8Array,
): Promise<boolean> {
  return gaps.some((gap) => rangeContains(gap, key)) && (await damage.get(key)) === 'lost';
}

/** Builds the replacements for metadata that can be recreated or deleted if it is lost. */
function buildFreshMetadata(options: LossOptions): Replacement[] {
  const { clusterId, clusterName, nodeId } = options.identity;
  const { IDENTITY_KEY, FORMAT_KEY, INCARNATION_KEY, SERVING_STATE_KEY } = meta;
  return [
    [IDENTITY_KEY, meta.sealJson(IDENTITY_KEY, { clusterId, clusterName, nodeId })],
    [FORMAT_KEY, meta.sealNumber(FORMAT_KEY, FOLDER_FORMAT)],
    [INCARNATION_KEY, meta.seal(INCARNATION_KEY, newIncarnation(undefined, options))],
    [SERVING_STATE_KEY, meta.sealJson(SERVING_STATE_KEY, SERVING)],
    [meta.SAVED_ACCESS_KEY],
    [meta.ADDRESSES_KEY],
    [meta.MEMBER_FEATURES_KEY],
    [meta.LAST_BACKUP_KEY],
    [meta.LAST_BACKUP_WITHOUT_ROLES_KEY],
  ];
}

/**
 * Builds the replacements for lost records and segment index entries. A key's record and its index
 * entry are written and deleted together. Either one therefore names the keys that the other has
 * lost, and shows whether they exist.
 */
async function replaceRecords(
  damage: StoreDamage,
  { proven, gaps }: BlockRemains,
): Promise<Replacement[]> {
  const replacementsByKey = new Map<string, Replacement>();
  /**
   * Plans `replacement`, or a deletion if the key's other copy (`counterpart`) shows that it is
   * gone.
   */
  const planReplacement = async (
    replacement: Replacement,
    counterpart: Uint8Array,
  ): Promise<void> => {
    const [key] = replacement;
    const isDeleted = (await damage.get(counterpart)) === undefined;
    replacementsByKey.set(toLatin1(key), isDeleted ? [key] : replacement);
  };
  /**
   * Takes the store key of a record or an index entry, and replaces whichever of the two is lost.
   */
  const replaceIfLost = async (key: Uint8Array): Promise<void> => {
    const isRecord = rangeContains(ALL_RECORDS, key);
    if (!isRecord && !rangeContains(ALL_SEGMENT_ENTRIES, key)) return;
    const userKey = isRecord ? layout.userKeyOf(key) : layout.userKeyOfEntry(key);
    const [recordKey, indexEntryKey] = [layout.recordKey(userKey), toSegmentEntryKey(userKey)];
    if ((await isLostIn(damage, gaps, recordKey)) && !replacementsByKey.has(toLatin1(recordKey))) {
      // The placeholder wraps the newest intact record that the corrupt blocks still have. With
      // 'prepend', the store appends the key's older value from other tables. Both may help the
      // repair.
      const survivor = findSurvivor(hash32(userKey), findCandidateValues(damage, recordKey));
      await planReplacement([recordKey, encodePlaceholder(survivor), 'prepend'], indexEntryKey);
    }
    if (await isLostIn(damage, gaps, indexEntryKey))
      await planReplacement([indexEntryKey, layout.PRESENT], recordKey);
  };
  const replaceAllIfLost = (keys: Uint8Array[]) => Promise.all(keys.map(replaceIfLost));
  await replaceAllIfLost(proven.map(([key]) => key));
  if (overlaps(gaps, ALL_RECORDS)) await damage.visitKeys(ALL_SEGMENT_ENTRIES, replaceAllIfLost);
  if (overlaps(gaps, ALL_SEGMENT_ENTRIES)) await damage.visitKeys(ALL_RECORDS, replaceAllIfLost);
  // If a deletion was lost, the key may survive only in the older entry that it masked.
  for (const block of damage.blocks) await damage.visitKeys(block, replaceAllIfLost);
  return [...replacementsByKey.values()];
}

/**
 * Returns the values in the corrupt blocks that may belong to `key`. LevelDB compresses shared key
 * prefixes, so damage to one key garbles the keys after it. A record's checksum still identifies
 * its true key. All small values, which are cheap to verify, are therefore included, and large ones
 * only if their parsed key matches.
 */
function findCandidateValues({ blocks }: StoreDamage, key: Uint8Array): Uint8Array[] {
  const runs = blocks.filter((block) => rangeContains(block, key)).flatMap((block) => block.runs);
  return runs
    .flatMap(({ entries }) => entries)
    .filter(
      ([parsedKey, value]) => value.length <= SMALL_BYTES || compareKeys(parsedKey, key) === 0,
    )
    .map(([, value]) => value);
}

function overlaps(ranges: readonly StoreRange[], family: StoreRange): boolean {
  return ranges.some(
    (range) => rangeContains(range, family.gte) || rangeContains(family, range.gte),
  );
}

function unboundedLossError(what: string): StoreError {
  return new StoreError('corrupt', `bad blocks of its tables may have held ${what}`);
}
