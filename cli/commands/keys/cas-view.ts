// Option parsing and output for compare-and-set, shared by `kvctl cas`, `kvctl put --if-...` and
// `kvctl transact`.

import { formatVersion, parseVersion } from '../../../src/core/records/version.js';
import type { CasResult, Entry, Expect } from '../../../src/index.js';
import { bytesToDisplay, bytesToJson } from '../../output/byte-text.js';
import { entryView } from '../../output/entry-view.js';
import { CommandFailure, EXIT, receiptView, usageError } from '../../output/failure.js';
import type { Settings } from '../../options/settings.js';
import { printWritten, writtenView } from '../../output/written-view.js';
import { isJson, printView, type Format } from '../../output/output.js';

/**
 * Prints the result of a compare-and-set. Throws if nothing was written, so that the command fails
 * visibly.
 */
export async function printCas(
  format: Format,
  key: Uint8Array,
  result: CasResult<Uint8Array>,
): Promise<void> {
  if (result.swapped) {
    const written = writtenView(key, result);
    // The key is split off only to put `swapped` right after it in the JSON output.
    const { key: name, ...rest } = written;
    if (!isJson(format)) return printWritten(format, [written]);
    return printView(format, { key: name, swapped: true, ...rest }, '');
  }
  const { found, requestId, receipt } = result;
  const details = { found: found && entryView(found), receipt: receipt && receiptView(receipt) };
  // Only the JSON formats print a result here. For the others, the error says everything.
  await printView(format, { key: bytesToJson(key), swapped: false, requestId, ...details }, '');
  throw comparisonFailedError(key, found);
}

/**
 * Builds the error for a failed comparison. `found` is what the key holds instead, or undefined if
 * it is absent.
 */
export function comparisonFailedError(
  key: Uint8Array,
  found: Entry<Uint8Array> | undefined,
): CommandFailure {
  const name = bytesToDisplay(key);
  return new CommandFailure(
    EXIT.conflict,
    'LOST',
    found === undefined
      ? `${name} is absent; nothing was written`
      : `${name} holds ${bytesToDisplay(found.value)}, version ${formatVersion(found.version)}; nothing was written`,
  );
}

export interface ExpectFlags {
  readonly ifVersion?: string;
  readonly ifValue?: string;
  readonly ifAbsent?: true;
}

/**
 * Returns the condition of `--if-version`, `--if-value` or `--if-absent`, or undefined if none was
 * given.
 */
export function parseExpectFlags(flags: ExpectFlags): Expect<Uint8Array> | undefined {
  const { ifVersion, ifValue, ifAbsent } = flags;
  const givenFlags = [ifVersion, ifValue, ifAbsent].filter((flag) => flag !== undefined);
  if (givenFlags.length > 1)
    throw usageError('--if-version, --if-value, --if-absent: specify only one of them');
  if (ifAbsent === true) return 'absent';
  if (ifValue !== undefined) return { value: Buffer.from(ifValue) };
  if (ifVersion === undefined) return undefined;
  const version = parseVersion(ifVersion);
  if (version !== undefined) return { version };
  throw usageError(
    `--if-version: "${ifVersion}" is not a version`,
    'Get the version from `kvctl get --with-version`.',
  );
}

/** Refuses any other --consistency, because a compare-and-set always runs at LINEARIZABLE. */
export function requireLinearizable(
  { consistency }: Settings,
  operationName = 'a compare-and-set',
): void {
  if (consistency !== undefined && consistency !== 'LINEARIZABLE') {
    throw usageError(`--consistency ${consistency}: ${operationName} is always LINEARIZABLE`);
  }
}
