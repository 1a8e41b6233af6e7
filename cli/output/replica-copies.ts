// Formats what each replica stores for a key: as table rows for the differing keys that `kvctl
// verify` finds, and as JSON for `kvctl verify` and `kvctl explain`.

import { formatVersion } from '../../src/core/records/version.js';
import { toSortKey } from '../../src/wire/messages/explanation.js';
import type { DifferenceReport, ExplainedReplica } from '../../src/wire/messages/reports.js';
import { bytesToDisplay } from './byte-text.js';
import { formatIsoTime, writtenAt } from './entry-view.js';
import type { Column } from './output.js';

/**
 * One replica's copy of a differing key. `key` and `partition` are empty except in the key's first
 * row.
 */
interface CopyRow {
  readonly key: string;
  readonly partition: string;
  readonly replica: ExplainedReplica;
  readonly isNewest: boolean;
}

export const COPY_COLUMNS: readonly Column<CopyRow>[] = [
  { title: 'KEY', cell: ({ key }) => key },
  { title: 'PARTITION', align: 'right', cell: ({ partition }) => partition },
  { title: 'REPLICA', cell: ({ replica }) => replica.node },
  { title: 'HOLDS', cell: (row) => describeCopy(row) },
  { title: 'WRITTEN AT', cell: ({ replica: { version } }) => (version ? writtenAt(version) : '-') },
  {
    title: 'VERSION',
    cell: ({ replica: { version } }) => (version ? formatVersion(version) : '-'),
  },
  { title: 'DIGEST', cell: ({ replica }) => replica.digest || '-' },
];

/** Builds one table row for each replica of a differing key. */
export function buildCopyRows({ key, partition, replicas }: DifferenceReport): CopyRow[] {
  // A sort key is a string that orders copies as replicas do, by version first, so the last one
  // wins.
  const newest = replicas.map(toSortKey).sort().at(-1);
  return replicas.map((replica, index) => ({
    key: index === 0 ? bytesToDisplay(key) : '',
    partition: index === 0 ? String(partition) : '',
    replica,
    isNewest: toSortKey(replica) === newest,
  }));
}

/**
 * Converts a replica's copy for JSON output. `result` is `found`, `absent` or a kind of failure,
 * which `reason` explains. `digest` is the record's checksum. `hidden` marks a record that counts
 * as absent, because its version is not above the horizon of the replicas that lack it.
 */
export function copyView(replica: ExplainedReplica) {
  const { node, result, version, digest, recordBytes, valueBytes, tombstone, hidden } = replica;
  return {
    node,
    result,
    version: version && formatVersion(version),
    writtenAt: version && writtenAt(version),
    ...(result === 'found' && { digest, tombstone, hidden }),
    ...(recordBytes > 0 && { recordBytes, valueBytes }),
    ...(replica.expiresAtMs !== undefined && {
      expiresAt: formatIsoTime(replica.expiresAtMs),
      expired: replica.expired,
    }),
    ...(replica.reason !== '' && { reason: replica.reason }),
  };
}

function describeCopy({ replica, isNewest }: CopyRow): string {
  const { result, tombstone, reason } = replica;
  if (result === 'absent') return 'nothing';
  if (result !== 'found') return `${result}: ${reason}`;
  return `${isNewest ? 'newest' : 'older'} ${tombstone ? 'tombstone' : 'value'}`;
}
