import { parseVersion } from '../../../src/core/records/version.js';
import { printable } from '../../output/byte-text.js';
import { UnreadableInputError, REIMPORT_WARNING } from '../../input/unreadable-input-error.js';
import { parseBase64Mark, listUsedFields, type ImportPlan } from './import-entry.js';
import { fieldOf } from './key-template.js';
import { isFieldPresent, formatExpiryOption, type ExpiryField } from './record-expiry.js';

/**
 * Field names may themselves be data, such as user ids, so that every record has new ones. These
 * limits bound the terminal output and the memory use in that case.
 */
const MAX_REPORTED_FIELDS = 100;
const MAX_KNOWN_FIELDS = 10_000;
/** A word in a field's name that suggests an expiry, such as `ttl`, `pttl` or `expires`. */
const EXPIRY_WORD = /^(?:p?ttl\w*|p?expir\w*|exp|lifetime|until)$/;
/** Every name with such a word matches this faster test. */
const EXPIRY_HINT = /ttl|exp|lifetime|until/i;

type Fields = Readonly<Record<string, unknown>>;

/** A field of a record, with its value. */
interface FoundField {
  readonly path: readonly string[];
  readonly value: unknown;
}

/**
 * Finds the fields of input records that `kvctl import` ignores. {@link inspect} reports each field
 * that is not stored once, and {@link findExpiry} finds one that may hold an expiry. After the last
 * record, {@link end} detects if `--ttl-field` or `--expires-field` names a field that none has.
 */
export class UnusedFields {
  /** The dotted names of the fields that the import reads, for the key, value or expiry. */
  readonly #usedFields: readonly string[];
  /** The fields that are used, or have been examined already. */
  readonly #knownFields: Set<string>;
  /** The fields of which only nested fields are used, such as `place` for `place.name`. */
  readonly #parentFields: ReadonlySet<string>;
  /** The expiry fields that options name, but that no record has had so far. */
  readonly #unseenExpiryFields: Set<ExpiryField>;
  /** Whether the whole record is stored as the value, so that no field is lost. */
  readonly #storesWholeRecord: boolean;
  #reportedCount = 0;

  /**
   * `plan` holds the import's options: `key` is the template of `--key`, `valueField` is the field
   * of `--value`, and `expiryFields` are those of `--ttl-field` and `--expires-field`.
   */
  constructor(private readonly plan: ImportPlan) {
    this.#usedFields = listUsedFields(plan);
    this.#knownFields = new Set(this.#usedFields);
    this.#parentFields = new Set(
      this.#usedFields.flatMap((name) =>
        [...name.matchAll(/\./g)].map((dot) => name.slice(0, dot.index)),
      ),
    );
    this.#unseenExpiryFields = new Set(plan.expiryFields);
    this.#storesWholeRecord = plan.key !== undefined && plan.valueField === undefined;
  }

  /** Returns warnings about fields that no earlier record had. Usually there are none. */
  inspect(record: unknown): string[] {
    for (const field of this.#unseenExpiryFields)
      if (fieldOf(record, field.path) !== undefined) this.#unseenExpiryFields.delete(field);
    if (this.#storesWholeRecord || this.#reportedCount > MAX_REPORTED_FIELDS) return [];
    const warnings: string[] = [];
    const droppedFields: string[] = [];
    for (const name of this.#findNewFields(record, '')) {
      const value = fieldOf(record, name.split('.'));
      if (this.#knownFields.size < MAX_KNOWN_FIELDS) this.#knownFields.add(name);
      if (this.#isAlias(record, name, value) || isExportMetadata(record, name)) continue;
      this.#reportedCount++;
      if (this.#reportedCount > MAX_REPORTED_FIELDS) break;
      // Remember a reported field even beyond `MAX_KNOWN_FIELDS`, so that it is reported only once.
      this.#knownFields.add(name);
      droppedFields.push(name);
    }
    if (droppedFields.length > 0) warnings.push(this.#formatDroppedWarning(record, droppedFields));
    if (this.#reportedCount > MAX_REPORTED_FIELDS)
      warnings.push('additional unused fields are not listed');
    return warnings.map(printable);
  }

  /** Returns an unused field of the record whose name and value suggest an expiry. */
  findExpiry(record: unknown, parent = ''): FoundField | undefined {
    if (typeof record !== 'object' || Array.isArray(record)) return undefined;
    for (const fieldName in record) {
      const name = parent + fieldName;
      const isParent = this.#parentFields.has(name);
      if (!isParent && !EXPIRY_HINT.test(name)) continue;
      const value = (record as Fields)[fieldName];
      const found = isParent ? this.findExpiry(value, `${name}.`) : asExpiry(name, value);
      if (found === undefined || this.#usedFields.includes(name)) continue;
      if (!this.#isAlias(record, name, value)) return found;
    }
    return undefined;
  }

  /**
   * Call this after the last record. Throws {@link UnreadableInputError} if an expiry option names
   * a field that no record has, because a misspelled name would make records permanent. If that is
   * harmless, returns a warning instead.
   */
  end(suggestOption?: () => string | undefined): string[] {
    const lines = [...this.#unseenExpiryFields].map(
      (field) => `${formatExpiryOption(field)}: no record has that field`,
    );
    // A missing field is harmless if the other expiry option found its field.
    const isHarmless = lines.length !== this.plan.expiryFields?.length;
    if (lines.length === 0 || isHarmless) return lines;
    throw new UnreadableInputError(
      lines.join('; '),
      suggestOption?.() ??
        `Correct the name, or leave the option out, and import again. Until then, the option sets no expiry on any record. ${REIMPORT_WARNING}`,
    );
  }

  /** Returns the dotted names of the record's fields that are not yet known. */
  #findNewFields(record: unknown, parent: string): string[] {
    if (typeof record !== 'object' || Array.isArray(record)) return [];
    const found: string[] = [];
    for (const fieldName in record) {
      const [name, value] = [parent + fieldName, (record as Fields)[fieldName]];
      if (this.#knownFields.has(name) || !isFieldPresent(value)) continue;
      // A `base64` field is used if it says whether the value is encoded.
      if (name === 'base64' && parseBase64Mark(this.plan, record) !== undefined) continue;
      if (this.#parentFields.has(name)) found.push(...this.#findNewFields(value, `${name}.`));
      else found.push(name);
    }
    return found;
  }

  /**
   * Returns whether a field duplicates a used one. A CSV column `ID` appears in the record a second
   * time as `id`, if an option spells it that way.
   */
  #isAlias(record: unknown, name: string, value: unknown): boolean {
    const isLike = (used: string) => used.toLowerCase() === name.trim().toLowerCase();
    return this.#usedFields.some((used) => isLike(used) && fieldOf(record, [used]) === value);
  }

  #formatDroppedWarning(record: unknown, names: readonly string[]): string {
    const list = names.map((name) => `"${name}"`).join(', ');
    const fields = names.length === 1 ? `the field ${list} is` : `the fields ${list} are`;
    const keyOption =
      fieldOf(record, ['key']) === undefined
        ? "name the key's field, as in --key '{id}'. If the field names are the keys, add --keyed-by id"
        : "give --key '{key}'";
    const how = this.plan.key === undefined ? keyOption : 'leave out --value';
    return `${fields} not stored. To store whole records, ${how}`;
  }
}

/** An expiry has a digit, and is not -1, which means none. */
function asExpiry(name: string, value: unknown): FoundField | undefined {
  const words = name.replaceAll(/([a-z])([A-Z])/g, '$1 $2').toLowerCase();
  if (!words.split(/[^a-z]+/).some((word) => EXPIRY_WORD.test(word))) return undefined;
  const path = name.split('.');
  // MongoDB and DynamoDB wrap a value in its type, as in {"$date": ...} and {"N": ...}.
  let inner = value;
  while (typeof inner === 'object' && inner !== null && Object.keys(inner).length === 1) {
    path.push(Object.keys(inner)[0] as string);
    [inner] = Object.values(inner) as unknown[];
  }
  const text = typeof inner === 'string' || typeof inner === 'number' ? String(inner) : '';
  return /\d/.test(text) && Number(text) !== -1 ? { path, value: inner } : undefined;
}

/**
 * `kvctl export` and `kvctl scan` print a key's version and write time. An import always writes a
 * new version, so ignoring those fields needs no warning.
 */
function isExportMetadata(record: unknown, name: string): boolean {
  if (name !== 'version' && name !== 'writtenAt') return false;
  const version = fieldOf(record, ['version']);
  return typeof version === 'string' && parseVersion(version) !== undefined;
}
