// Implements `--dry-run` for the kvctl commands that change many keys, such as `import` and
// `restore`. It lists the keys that would be created, overwritten or deleted, and writes nothing.

import { Option } from 'commander';
import { invalidArgument } from '../../src/core/errors.js';
import type { Kv } from '../../src/index.js';
import { createArrayWriter } from './json-array.js';
import { bytesToDisplay, bytesToJson } from './byte-text.js';
import { formatCount, formatItems } from './format.js';
import { note, writeData, type Format } from './output.js';

/** What a command would do to a key. */
export interface KeyChange {
  readonly change: 'create' | 'overwrite' | 'delete';
  readonly key: Uint8Array;
}

/** A put or a delete that a command would send. */
export interface PlannedWrite {
  readonly type: 'put' | 'delete';
  readonly key: Uint8Array;
  readonly value?: Uint8Array;
}

/**
 * The maximum number of writes that a dry run simulates concurrently. Each one reads a value, which
 * may be large.
 */
export const MAX_DRY_RUN_CONCURRENCY = 64;

export const dryRunOption = (): Option =>
  new Option('--dry-run', 'list the keys that would change, without changing them');

/** Prints each change to stdout as it is found, and the totals to stderr at the end. */
export class Preview {
  readonly #counts = { create: 0, overwrite: 0, delete: 0 };
  readonly #jsonArray = createArrayWriter(serializeChange);
  /** Resolves once all earlier calls of `simulate` have finished. It keeps the output in order. */
  #previousSimulations: Promise<unknown> = Promise.resolve();

  constructor(private readonly format: Format) {}

  /** Counts and prints changes. */
  async add(changes: readonly KeyChange[]): Promise<void> {
    for (const { change } of changes) this.#counts[change]++;
    await writeData(changes.map((keyChange) => this.#formatChange(keyChange)).join(''));
  }

  /**
   * Reads the key and prints what the write would do to it, or throws the error that the write
   * would get. Calls may overlap, and their changes are printed in call order.
   */
  async simulate(kv: Kv<Uint8Array>, { type, key, value }: PlannedWrite): Promise<void> {
    const { maxValueBytes } = kv.cluster().limits;
    if (value !== undefined && value.length > maxValueBytes)
      throw invalidArgument('value', `${value.length} bytes, the limit is ${maxValueBytes}`);
    // The read starts at once, but its change is printed only after those of all earlier calls.
    const printed = Promise.all([kv.get(key), this.#previousSimulations]).then(([found]) =>
      this.add(predictChanges(type, key, found !== undefined)),
    );
    // Only this caller receives a failure. The next call just waits for this one to finish.
    this.#previousSimulations = this.#previousSimulations
      .then(() => printed)
      .catch(() => undefined);
    await printed;
  }

  /** Closes the JSON array, if there is one, and prints the totals. */
  async end(): Promise<void> {
    if (this.format === 'json') await writeData(this.#jsonArray.end());
    const { create, overwrite, delete: deletes } = this.#counts;
    note(
      `Dry run: nothing was changed. It would create ${formatItems(create, 'key')}, overwrite ${formatCount(overwrite)} and delete ${formatCount(deletes)}.`,
    );
  }

  #formatChange(keyChange: KeyChange): string {
    if (this.format === 'json') return this.#jsonArray.entry(keyChange);
    if (this.format === 'jsonl') return `${serializeChange(keyChange)}\n`;
    // In a table, the keys are aligned two spaces after the longest word, `overwrite`.
    const prefix =
      this.format === 'raw'
        ? `${keyChange.change}\t`
        : keyChange.change.padEnd('overwrite  '.length);
    return `${prefix}${bytesToDisplay(keyChange.key)}\n`;
  }
}

/**
 * Returns the change that a put or delete would make. The list is empty for a delete of an absent
 * key.
 */
export function predictChanges(
  type: PlannedWrite['type'],
  key: Uint8Array,
  isPresent: boolean,
): KeyChange[] {
  if (type === 'put') return [{ change: isPresent ? 'overwrite' : 'create', key }];
  return isPresent ? [{ change: 'delete', key }] : [];
}

/** Formats the summary of any command that changes many keys: `3 keys written, 0 deleted`. */
export function formatWriteCounts({
  written,
  deleted,
}: {
  written: number;
  deleted: number;
}): string {
  return `${formatItems(written, 'key')} written, ${formatCount(deleted)} deleted`;
}

function serializeChange({ change, key }: KeyChange): string {
  return JSON.stringify({ change, key: bytesToJson(key) });
}
