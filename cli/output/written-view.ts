// Prints the results of acknowledged writes for commands such as `kvctl put`.

import { formatVersion } from '../../src/core/records/version.js';
import type { Written } from '../../src/index.js';
import { bytesToDisplay, bytesToJson, type BytesJson } from './byte-text.js';
import { CommandFailure, EXIT, markIfPartial, receiptView, formatReplicaLine } from './failure.js';
import { printRows, printView, type Column, type Format } from './output.js';
import { versionAndTimesView } from './entry-view.js';

type WrittenView = ReturnType<typeof writtenView>;

/**
 * Converts an acknowledged write to the plain object that is printed as JSON. `requestId`
 * identifies a LINEARIZABLE write, and `receipt` lists each replica's response.
 */
export function writtenView(key: Uint8Array, written: Written) {
  const { shadowedBy, requestId, receipt } = written;
  return {
    key: bytesToJson(key),
    ...versionAndTimesView(written),
    shadowedBy: shadowedBy && formatVersion(shadowedBy),
    requestId,
    receipt: receipt && receiptView(receipt),
  };
}

const COLUMNS: readonly Column<WrittenView>[] = [
  { title: 'KEY', cell: ({ key }) => displayKey(key) },
  { title: 'VERSION', cell: ({ version }) => version },
  { title: 'WRITTEN AT', cell: (view) => view.writtenAt },
  { title: 'EXPIRES AT', cell: ({ expiresAt = '' }) => expiresAt },
  { title: 'SHADOWED BY', cell: ({ shadowedBy = '' }) => shadowedBy },
  {
    title: 'REQUEST ID',
    // The id is long and rarely needed, so it is shown only with --receipt.
    cell: ({ receipt, requestId = '' }) => (receipt === undefined ? '' : requestId),
  },
  {
    title: 'REPLICAS',
    cell: ({ receipt }) => (receipt?.replicas ?? []).map(formatReplicaLine).join('; '),
  },
];

/**
 * Prints the writes. `raw` prints only their versions, `json` prints an object for one write and an
 * array for several, and the table omits empty columns.
 */
export async function printWritten(format: Format, written: readonly WrittenView[]): Promise<void> {
  const versions = written.map(({ version }) => `${version}\n`).join('');
  // `printView` prints its second argument for `json`, and its third for `raw`.
  if (format === 'raw' || (format === 'json' && written.length === 1))
    return printView(format, written[0], versions);
  const isUsed = (column: Column<WrittenView>) => written.some((view) => column.cell(view) !== '');
  await printRows(format, COLUMNS.filter(isUsed), written);
}

/** Throws if any write was shadowed by a newer version of its key. */
export function failIfShadowed(written: readonly Written[]): void {
  const shadowedCount = written.filter(({ shadowedBy }) => shadowedBy !== undefined).length;
  if (shadowedCount === 0) return;
  const failure = new CommandFailure(
    EXIT.conflict,
    'SHADOWED',
    shadowedCount === 1
      ? 'the write has no effect: the key has a newer version'
      : `${shadowedCount} of the writes have no effect: their keys have newer versions`,
    'Either another client wrote at the same time, or a clock is wrong. See `kvctl explain KEY` and `kvctl clock`.',
  );
  throw markIfPartial(failure, shadowedCount < written.length);
}

function displayKey(key: BytesJson): string {
  return typeof key === 'string' ? key : bytesToDisplay(Buffer.from(key.base64, 'base64'));
}
