// Plans the recovery from corrupt LevelDB blocks at startup. An entry is *proven* if its own
// checksum is intact. The remaining key ranges of the blocks are *gaps*. A record that may be lost
// gets a placeholder, which reads as corrupt and is later repaired from other replicas.
//
// The lost keys can be named because each key is stored twice: with its record, and in the *segment
// index*, which lists the keys in each Merkle tree leaf.
//
// `damage.get(key)` reads the damaged store. It returns the value, undefined if the key is absent,
// or 'lost' if the key's newest entry may be in a corrupt block.

import { SMALL_BYTES } from '../../core/byte-budget.js';
import { toLatin1 } from '../../core/bytes.js';
import { PARTITIONS } from '../../core/cluster/placement.js';
import { hasKeyGroups } from '../../core/cluster/cluster-id.js';
import { verifyKeyGroups } from './key-groups-check.js';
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
import * as layout from '../store/layout.js';
import { ALL_RECORDS, ALL_SEGMENT_ENTRIES } from '../store/layout.js';
import { encodePlaceholder, findSurvivor } from '../store/lost-record.js';
import * as meta from '../store/meta.js';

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
 * The key range of the Paxos promises. All their keys begin with one prefix byte, and LevelDB may
 * use that byte alone as the boundary between two blocks. A gap that ends at that boundary has lost
 * no promise. So this range starts at the first real key instead.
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
 * Returns the entries to write in place of the corrupt blocks: `[key, value]` is a put, and `[key]`
 * is a deletion. Rejects with a `corrupt` StoreError if the loss cannot be limited to individual
 * keys.
 *
 * Two kinds of entries need no replacement:
 *
 * - Hints, because anti-entropy delivers the same writes.
 * - The stored upper bound of the node's clock. A node that is rebuilt from scratch also starts
 *   without it.
 */
export async function planReplacements(
  damage: StoreDamage,
  options: LossOptions,
): Promise<Replacement[]> {
  await verifyKeyGroups(options.identity, damage);
  const remains = await examineBlocks(damage);
  const { proven, gaps } = remains;
  const isLost = (key: Uint8Array) => isLostIn(damage, gaps, key);
  // A member list is stored only after a membership change, so it shows that other nodes have
  // joined a node that began alone.
  const hasPeers = !options.isAlone || (await damage.get(meta.MEMBER_LIST_KEY)) !== undefined;
  if (hasPeers) {
    const hasLostClusterState =
      overlaps(gaps, PROMISE_RANGE) ||
      overlaps(gaps, layout.ALL_STAGES) ||
      (await Promise.all(CLUSTER_STATE_KEYS.map(isLost))).includes(true);
    if (hasLostClusterState)
      throw unboundedLossError('the cluster metadata or Paxos promises of the node');
  }
  if (overlaps(gaps, ALL_RECORDS) && overlaps(gaps, ALL_SEGMENT_ENTRIES))
    throw unboundedLossError('both copies of the names of some keys');

  // Delete the saved Merkle trees, because they include the lost records.
  const replacements: Replacement[] = [...proven, [meta.TREES_KEY]];
  for (const entry of buildFreshMetadata(options))
    if (await isLost(entry[0])) replacements.push(entry);
  const keyGroups = hasKeyGroups(options.identity.clusterId);
  return replacements.concat(await replaceRecords(damage, remains, keyGroups));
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

/**
 * Builds the replacements for metadata that can be recreated or deleted if it is lost. The entries
 * that are also in `CLUSTER_STATE_KEYS` are recreated only on a node without peers.
 */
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
    [meta.LAST_BACKUP_KEY],
    [meta.LAST_BACKUP_WITHOUT_ROLES_KEY],
  ];
}

/**
 * Builds the replacements for lost records and segment index entries. A key's record and its index
 * entry are always written and deleted together. So if a record is lost, its index entry shows that
 * the key exists, and vice versa.
 */
async function replaceRecords(
  damage: StoreDamage,
  { proven, gaps }: BlockRemains,
  keyGroups: boolean,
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
    const [recordKey, indexEntryKey] = [
      layout.recordKey(userKey),
      toSegmentEntryKey(userKey, keyGroups),
    ];
    if ((await isLostIn(damage, gaps, recordKey)) && !replacementsByKey.has(toLatin1(recordKey))) {
      // The placeholder keeps two things that may help the repair. `survivor` is the key's newest
      // intact record in the corrupt blocks, if there is one. 'prepend' puts the placeholder in
      // front of any older value that other tables have for the key, instead of overwriting it.
      const survivor = findSurvivor(hash32(userKey), findCandidateValues(damage, recordKey));
      await planReplacement([recordKey, encodePlaceholder(survivor), 'prepend'], indexEntryKey);
    }
    if (await isLostIn(damage, gaps, indexEntryKey))
      await planReplacement([indexEntryKey, layout.PRESENT], recordKey);
  };
  const replaceAllIfLost = (keys: Uint8Array[]) => Promise.all(keys.map(replaceIfLost));
  // Find the lost keys through whatever still names them: first the proven entries, then the
  // index for lost records, and the records for lost index entries.
  await replaceAllIfLost(proven.map(([key]) => key));
  if (overlaps(gaps, ALL_RECORDS)) await damage.visitKeys(ALL_SEGMENT_ENTRIES, replaceAllIfLost);
  if (overlaps(gaps, ALL_SEGMENT_ENTRIES)) await damage.visitKeys(ALL_RECORDS, replaceAllIfLost);
  // A corrupt block may have held a key's deletion. An older table may still have the deleted
  // entry, which would then reappear. So visit the keys in each block's own range too.
  for (const block of damage.blocks) await damage.visitKeys(block, replaceAllIfLost);
  return [...replacementsByKey.values()];
}

/**
 * Returns the values in the corrupt blocks that may belong to `key`. LevelDB compresses shared key
 * prefixes, so damage to one key garbles the keys after it. A value under a different key may
 * therefore belong to `key`, and the caller finds out by the record's checksum. Small values are
 * cheap to check, so all are returned. A large value is returned only if its key matches.
 */
function findCandidateValues({ blocks }: StoreDamage, key: Uint8Array): Uint8Array[] {
  // A run is a sequence of adjacent entries that could still be parsed. They may be garbage.
  const runs = blocks.filter((block) => rangeContains(block, key)).flatMap((block) => block.runs);
  return runs
    .flatMap(({ entries }) => entries)
    .filter(
      ([parsedKey, value]) => value.length <= SMALL_BYTES || compareKeys(parsedKey, key) === 0,
    )
    .map(([, value]) => value);
}

function overlaps(ranges: readonly StoreRange[], other: StoreRange): boolean {
  return ranges.some((range) => rangeContains(range, other.gte) || rangeContains(other, range.gte));
}

function unboundedLossError(what: string): StoreError {
  return new StoreError('corrupt', `bad blocks of its tables may have held ${what}`);
}
