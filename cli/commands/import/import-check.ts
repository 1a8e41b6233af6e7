// Stops an import that would lose a record or an expiry, or store records under unintended keys. A
// file is checked as a whole before anything is stored, and a pipe just before each put.

import type { InputRecord } from '../../input/input-record.js';
import { openInput } from '../../input/input.js';
import { openRecordSource, type SourceOptions } from '../../input/record-source.js';
import { UnreadableInputError, REIMPORT_WARNING } from '../../input/unreadable-input-error.js';
import { bytesToDisplay, printable } from '../../output/byte-text.js';
import { Progress } from '../../output/progress.js';
import { toImportKey, type ImportKey, type ImportPlan } from './import-entry.js';
import { findLiteralField } from './key-template.js';
import { isSkippedByLeasePlan } from './leased-keys.js';
import { suggestExpiryOption } from './record-expiry.js';
import { SeenKeys } from './seen-keys.js';
import { UnusedFields } from './unused-fields.js';

/** The flags with which the user accepts what would otherwise stop the import. */
export interface CheckOptions {
  readonly allowDuplicates?: true;
  readonly allowEmptyFields?: true;
  readonly literalBraces?: true;
  readonly ignoreExpiry?: true;
}

export class ImportCheck implements Disposable {
  /** The number of records that have the key of an earlier one, with `--allow-duplicates`. */
  duplicates = 0;
  readonly #keys: SeenKeys;
  readonly #unusedFields: UnusedFields;
  #hasRecords = false;

  constructor(
    private readonly plan: ImportPlan,
    private readonly options: CheckOptions,
  ) {
    this.#keys = new SeenKeys({ mayForget: options.allowDuplicates === true });
    this.#unusedFields = new UnusedFields(plan);
  }

  /** Whether there were too many keys to count all duplicates. */
  get mayHaveMoreDuplicates(): boolean {
    return this.#keys.hasForgotten;
  }

  /**
   * Throws if the import must stop at this record. `entry` is undefined if the record is rejected,
   * which the import reports by itself. `note` prints a message for the user.
   */
  inspect(record: InputRecord, entry: ImportKey | undefined, note: (text: string) => void): void {
    this.#hasRecords = true;
    if ('problem' in record) return;
    const isLeased = record.isLeased === true;
    if (entry !== undefined && !isSkippedByLeasePlan(this.plan.leases, isLeased)) {
      this.#checkKey(record.value, record.line, entry);
      if (!this.options.ignoreExpiry) this.#checkExpiry(record.value, record.line, entry, isLeased);
    }
    for (const text of this.#unusedFields.inspect(record.value))
      note(`warning: ${text}. ${REIMPORT_WARNING}`);
  }

  /** Throws if `--ttl-field` or `--expires-field` names a field that no record had. */
  end(note: (text: string) => void, suggestOption?: () => string | undefined): void {
    if (!this.#hasRecords) return;
    for (const text of this.#unusedFields.end(suggestOption)) note(`warning: ${text}`);
  }

  [Symbol.dispose](): void {
    this.#keys[Symbol.dispose]();
  }

  #checkKey(record: unknown, line: number, { key, emptyField }: ImportKey): void {
    const { plan, options } = this;
    const literal = !options.literalBraces && plan.key && findLiteralField(plan.key, record);
    if (literal)
      throw stop(
        `line ${line}: {{${literal.name}}} in --key is the text {${literal.name}}, not the field "${literal.field}", so the key would be ${bytesToDisplay(key)}`,
        `To put the field in braces, write {{{${literal.field}}}}. If you mean the text, give --literal-braces.`,
      );
    if (emptyField !== undefined && !options.allowEmptyFields)
      throw stop(
        `line ${line}: the field "${emptyField}" is empty, so the key would be "${bytesToDisplay(key)}"`,
        'Fill in the field, or build --key from other fields. If you mean such keys, give --allow-empty-fields.',
      );
    const firstLine = this.#keys.add(key, line);
    if (firstLine === undefined) return;
    if (!options.allowDuplicates)
      throw stop(
        `line ${line}: the key ${bytesToDisplay(key)} is also that of a record on line ${firstLine}, which would be lost`,
        `${plan.key ? 'Add a field to --key that tells the records apart' : 'Remove one of the records'}. To keep only the last record of each key, give --allow-duplicates.`,
      );
    this.duplicates++;
  }

  #checkExpiry(record: unknown, line: number, entry: ImportKey, isLeased: boolean): void {
    if (isLeased && entry.expiry === undefined)
      throw stop(
        `line ${line}: the key ${bytesToDisplay(entry.key)} had a lease in etcd, but would never expire here`,
        'Give --lease-ttl 10m to expire only such keys, --skip-leased to leave them out, or --ignore-expiry to keep them forever.',
      );
    const unused = entry.hasOwnExpiry ? undefined : this.#unusedFields.findExpiry(record);
    if (unused !== undefined)
      throw stop(
        `line ${line}: the field "${unused.path.join('.')}" looks like an expiry, but the key ${bytesToDisplay(entry.key)} would not get it`,
        `To use it, give ${suggestExpiryOption(unused.path, unused.value)}. If it is not meant for the key, give --ignore-expiry.`,
      );
  }
}

function stop(problem: string, advice: string): UnreadableInputError {
  return new UnreadableInputError(printable(problem), printable(advice), 'IMPORT_REFUSED');
}

/** Reads the file at `path` to its end. Throws at a fault in its syntax, or if `check` does. */
export async function checkFile(
  path: string,
  options: SourceOptions,
  plan: ImportPlan,
  check: ImportCheck,
): Promise<void> {
  const input = openInput(path, /* missingInputMessage */ '');
  using progress = new Progress({ verb: 'checked', items: 'records' });
  const note = (text: string) => progress.note(text);
  try {
    const { batches, totalBytes, suggestOption } = await openRecordSource(input, options, note);
    progress.options = { ...progress.options, total: totalBytes };
    let count = 0;
    for await (const records of batches) {
      for (const record of records) {
        const entry = 'problem' in record ? undefined : toImportKey(plan, record);
        check.inspect(record, typeof entry === 'string' ? undefined : entry, note);
      }
      count += records.length;
      const last = records.at(-1);
      if (last !== undefined) progress.update(last.endByte, count);
    }
    check.end(note, suggestOption);
  } finally {
    input.chunks.destroy();
  }
}
