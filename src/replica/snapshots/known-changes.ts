import { toLatin1 } from '../../core/bytes.js';
import { hashKey } from '../../core/cluster/key-groups.js';
import { hasPartition } from '../../core/cluster/partition-set.js';
import { partitionOf } from '../../core/cluster/placement.js';
import { withoutSum } from '../../core/paxos/addition.js';
import {
  DedupTableReader,
  RESULT_CODES,
  SERIAL_FLAG,
  type DedupEntry,
} from '../../core/paxos/dedup-table.js';
import { listAllTables } from '../../core/paxos/writer-tables.js';
import { changedVersionOf, decodeRecord, isPlainRecord } from '../../core/records/record.js';
import {
  compareVersions,
  formatVersion,
  ZERO_VERSION,
  type Version,
} from '../../core/records/version.js';
import { isReserved } from '../../core/reserved-keys.js';
import { compareKeys, keyAfter, lowerBound } from '../../core/scans/key-range.js';
import { encodeBareVote } from '../../core/scans/snapshot-vote.js';
import type { ReplicaPage, ReplicaScan } from '../../io/messages/peer.js';

/** The memory that a key takes in addition to its bytes, and that a request id takes. */
const KEY_OVERHEAD_BYTES = 300;
const REQUEST_BYTES = 100;

/** What the records from after the snapshot time tell about one key. */
interface KeyHistory {
  readonly key: Uint8Array;
  /** The last change up to the snapshot time, and the request that made it. */
  lastChange: { readonly version: Version; readonly id: Version } | undefined;
  /** The requests that began by the snapshot time, but were decided only after it. */
  decidedLater: Set<string> | undefined;
}

/**
 * Corrects this replica's part of a snapshot by the deduplication tables of later records.
 *
 * - Write W1 from before the snapshot time reaches only a minority. W2, after that time, builds on
 *   W1, so W1 is acknowledged too. A replica that finds W1 only in the table of W2 votes for W1,
 *   although it lacks the value.
 * - Or W2 does not build on W1, whose retry then fails. A replica that has W1 finds that failure in
 *   a later table, and abstains.
 */
export class KnownChanges {
  /** By the key as a Latin-1 string. */
  readonly #histories = new Map<string, KeyHistory>();
  /** The same in key order, from the first page on. Nothing is collected by then. */
  #sorted: readonly KeyHistory[] | undefined;

  /** `reserve` counts memory, and throws if there is none left. */
  constructor(
    private readonly keyGroups: boolean,
    private readonly reserve: (bytes: number) => void,
  ) {}

  /**
   * Reads the table of a record from after the snapshot time. A key's records must come in the order
   * of their ballots. Throws if memory is exhausted.
   */
  collect(key: Uint8Array, record: Uint8Array, snapshotMs: number): void {
    // Records written without Paxos have no table, and the store's internal keys are skipped.
    if (isPlainRecord(record) || isReserved(key)) return;
    const table = decodeRecord(record)?.dedupTable;
    if (table === undefined) return;
    const name = toLatin1(key);
    for (const listedTable of listAllTables(table)) {
      for (const request = new DedupTableReader(listedTable); request.next();)
        if (request.id.wallMs <= snapshotMs) this.#collectRequest(name, request, snapshotMs);
    }
  }

  #collectRequest(name: string, request: DedupEntry, snapshotMs: number): void {
    const history = this.#historyOf(name);
    if (request.version.wallMs > snapshotMs) {
      const decidedLater = (history.decidedLater ??= new Set());
      const id = formatVersion(request.id);
      if (!decidedLater.has(id)) this.reserve(REQUEST_BYTES);
      decidedLater.add(id);
      return;
    }
    const version = changeOf(request);
    if (version === undefined) return;
    // The earlier record that listed the request otherwise was not chosen.
    history.decidedLater?.delete(formatVersion(request.id));
    if (compareVersions(version, history.lastChange?.version ?? ZERO_VERSION) > 0)
      history.lastChange = { version: { ...version }, id: { ...request.id } };
  }

  #historyOf(name: string): KeyHistory {
    let history = this.#histories.get(name);
    if (history === undefined) {
      this.reserve(2 * name.length + KEY_OVERHEAD_BYTES);
      history = {
        key: Buffer.from(name, 'latin1'),
        lastChange: undefined,
        decidedLater: undefined,
      };
      this.#histories.set(name, history);
    }
    return history;
  }

  /**
   * Replaces each entry in the page's range that is missing or outdated with a bare vote. Such a key
   * is also listed in `corrupt`, so that no coordinator takes the vote for a record.
   */
  correct(page: ReplicaPage, { gte, lt, partitions }: ReplicaScan): ReplicaPage {
    const sorted = (this.#sorted ??= [...this.#histories.values()].sort(compareByKey));
    const indexOf = (bound: Uint8Array): number => lowerBound(sorted, bound, ({ key }) => key);
    // An empty `end` means no upper bound.
    const end = page.scannedTo === undefined ? lt : keyAfter(page.scannedTo);
    const histories = sorted.slice(indexOf(gte), end.length === 0 ? undefined : indexOf(end));
    if (histories.length === 0) return page;
    const entries = new Map(page.entries.map((entry) => [toLatin1(entry.key), entry]));
    const damaged = new Set(page.corrupt.map(toLatin1));
    const corrected: Uint8Array[] = [];
    for (const history of histories) {
      const { key } = history;
      const name = toLatin1(key);
      const vote = findOtherVote(history, entries.get(name)?.record);
      if (vote === undefined || damaged.has(name)) continue;
      if (!hasPartition(partitions, partitionOf(hashKey(key, this.keyGroups)))) continue;
      entries.set(name, { key, record: encodeBareVote(key, vote) });
      corrected.push(key);
    }
    return {
      ...page,
      entries: [...entries.values()].sort(compareByKey),
      corrupt: [...page.corrupt, ...corrected],
    };
  }
}

/**
 * Returns the change to vote for in place of `record`, zero to abstain, or undefined if the record
 * stands. An extended header lacks the table, so only a whole record can be found to have failed.
 */
function findOtherVote(
  { lastChange, decidedLater }: KeyHistory,
  record: Uint8Array | undefined,
): Version | undefined {
  const hasFailed = (id: Version): boolean => decidedLater?.has(formatVersion(id)) === true;
  if (lastChange && (!record || compareVersions(changedVersionOf(record), lastChange.version) < 0))
    return hasFailed(lastChange.id) ? ZERO_VERSION : lastChange.version;
  const table = decidedLater && record && decodeRecord(record)?.dedupTable;
  if (table === undefined) return undefined;
  for (const request = new DedupTableReader(table); request.next();)
    if (changeOf(request) !== undefined && hasFailed(request.id)) return ZERO_VERSION;
  return undefined;
}

function compareByKey(a: { readonly key: Uint8Array }, b: { readonly key: Uint8Array }): number {
  return compareKeys(a.key, b.key);
}

/** Returns the version at which the request changed its key, if it did. */
function changeOf({ result, version }: DedupEntry): Version | undefined {
  const code = result & ~SERIAL_FLAG;
  // An addition stores its sum in the writer id of its version.
  if (code === RESULT_CODES.added) return withoutSum(version);
  return code === RESULT_CODES.applied ? version : undefined;
}
