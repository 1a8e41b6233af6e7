import { latin1Of } from '../../core/bytes.js';
import { PARTITIONS } from '../../core/cluster/placement.js';
import { hash32 } from '../../core/records/hash.js';
import { isIntact } from '../../core/records/record.js';
import { compareKeys } from '../../core/scans/key-range.js';
import {
  StoreError,
  type Damage,
  type LostBlock,
  type Replacement,
  type StoreRange,
} from '../../io/ports/store.js';
import { newIncarnation, SERVING, type FolderOptions } from './data-folder.js';
import { FOLDER_FORMAT } from './folder-format.js';
import * as layout from './layout.js';
import { ALL_RECORDS, ALL_SEGMENT_ENTRIES } from './layout.js';
import * as meta from './meta.js';

/** No record is this short. So every release takes it for a damaged one, until it is repaired. */
const LOST_RECORD = Uint8Array.of(0);

/** The entries that hold what a node has told others, or knows of them. */
const OF_THE_CLUSTER = [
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
/** The separator between two blocks may be the bare first byte of this family. */
const PROMISES = { ...layout.ALL_PROMISES, gte: layout.promisesKey(0) };

export interface LossOptions extends FolderOptions {
  /** The cluster began with this node alone. While it stays so, no other relies on what it has said. */
  readonly isAlone: boolean;
}

/**
 * Says what takes the place of the entries in bad blocks. Rejects with a StoreError `corrupt` if the
 * loss cannot be pinned to single keys. Lost hints need nothing: anti-entropy does their work.
 * Nor does the bound of the clock, which a rebuilt node lacks as well.
 */
export async function replaceLost(damage: Damage, options: LossOptions): Promise<Replacement[]> {
  const isLost = async (key: Uint8Array) => (await damage.get(key)) === 'lost';
  const named = damage.blocks.flatMap((block) => keysOf(block) ?? []);
  const unnamed = damage.blocks.filter((block) => keysOf(block) === undefined);
  // A node that began alone has a member list once others join it.
  if (!options.isAlone || (await damage.get(meta.MEMBER_LIST_KEY)) !== undefined) {
    const vital = [...OF_THE_CLUSTER, ...named.filter((key) => has(PROMISES, key))];
    if (touches(unnamed, PROMISES) || (await Promise.all(vital.map(isLost))).includes(true))
      throw unbounded('what the node knows of its cluster, or has promised to it');
  }
  if (touches(unnamed, ALL_RECORDS) && touches(unnamed, ALL_SEGMENT_ENTRIES))
    throw unbounded('both copies of the names of some keys');

  // The saved trees count the lost records.
  const replacements: Replacement[] = [[meta.TREES_KEY]];
  for (const entry of freshEntries(options)) if (await isLost(entry[0])) replacements.push(entry);
  return replacements.concat(await replaceRecords(damage, named));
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
async function replaceRecords(damage: Damage, named: Uint8Array[]): Promise<Replacement[]> {
  const { blocks } = damage;
  const found = new Map<string, Replacement>();
  const readable = new Map(blocks.map((block) => [block, intactRecordsOf(block)]));
  // Of two bad blocks, either may have had the newer record.
  const rescued = (key: Uint8Array): Uint8Array | undefined => {
    const [block, other] = blocks.filter((each) => has(each, key));
    return block && !other ? readable.get(block)?.get(latin1Of(key)) : undefined;
  };
  const replace = async (key: Uint8Array, value: Uint8Array, twin: Uint8Array): Promise<void> => {
    if (!blocks.some((block) => has(block, key)) || (await damage.get(key)) !== 'lost') return;
    found.set(latin1Of(key), (await damage.get(twin)) === undefined ? [key] : [key, value]);
  };
  const check = async (key: Uint8Array): Promise<void> => {
    const isRecord = has(ALL_RECORDS, key);
    if (!isRecord && !has(ALL_SEGMENT_ENTRIES, key)) return;
    const userKey = isRecord ? layout.userKeyOf(key) : layout.userKeyOfEntry(key);
    const [record, entry] = [layout.recordKey(userKey), entryOf(userKey)];
    await replace(record, rescued(record) ?? LOST_RECORD, entry);
    await replace(entry, layout.PRESENT, record);
  };
  const checkAll = (keys: Uint8Array[]) => Promise.all(keys.map(check));
  await checkAll(named);
  if (touches(blocks, ALL_RECORDS)) await damage.visitKeys(ALL_SEGMENT_ENTRIES, checkAll);
  if (touches(blocks, ALL_SEGMENT_ENTRIES)) await damage.visitKeys(ALL_RECORDS, checkAll);
  // If a deletion is lost, only the older entry below it may still have the key.
  for (const block of blocks) await damage.visitKeys(block, checkAll);
  return [...found.values()];
}

function keysOf({ entries }: LostBlock): Uint8Array[] | undefined {
  const keys = entries?.map(([key]) => key);
  return keys?.some(isMisread) ? undefined : keys;
}

/** An entry of the index begins with the hash of its key, so a misread one gives itself away. */
function isMisread(key: Uint8Array): boolean {
  return has(ALL_SEGMENT_ENTRIES, key) && !entryOf(layout.userKeyOfEntry(key)).equals(key);
}

/** The newest record of each key. None unless all pass their checksums: a misread one may be newer. */
function intactRecordsOf({ entries = [] }: LostBlock): Map<string, Uint8Array> | undefined {
  const records = entries.filter(([key]) => has(ALL_RECORDS, key));
  if (!records.every(([key, record]) => isIntact(hash32(layout.userKeyOf(key)), record)))
    return undefined;
  return new Map(records.toReversed().map(([key, record]) => [latin1Of(key), record]));
}

function entryOf(userKey: Uint8Array): Buffer {
  return layout.segmentEntryKey(hash32(userKey), userKey);
}

function has({ gte, lt }: StoreRange, key: Uint8Array): boolean {
  return compareKeys(gte, key) <= 0 && compareKeys(key, lt) < 0;
}

function touches(ranges: readonly StoreRange[], family: StoreRange): boolean {
  return ranges.some((range) => has(range, family.gte) || has(family, range.gte));
}

function unbounded(what: string): StoreError {
  return new StoreError('corrupt', `bad blocks of its tables may have held ${what}`);
}
