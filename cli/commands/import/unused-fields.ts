import { parseVersion } from '../../../src/core/records/version.js';
import { printable } from '../../output/byte-text.js';
import { BrokenInput, IMPORTING_AGAIN } from '../../input/broken-input.js';
import { base64Mark, usedFields, type ImportPlan } from './import-entry.js';
import { fieldOf } from './key-template.js';
import { isGiven, likelyOption, optionOf, type ExpiryField } from './record-expiry.js';

/**
 * These limits keep records whose field names are data from flooding the terminal and the memory.
 */
const MOST_NAMED = 100;
const MOST_REMEMBERED = 10_000;
const EXPIRY_WORD = /^(?:p?ttl\w*|p?expir\w*|exp|lifetime|until)$/;

type Fields = Readonly<Record<string, unknown>>;

/**
 * Warns about the fields of input records that `kvctl import` ignores. It reports each field once,
 * with the option that would use it. It also detects if `--ttl-field` or `--expires-field` names a
 * field that no record has.
 */
export class UnusedFields {
  readonly #used: readonly string[];
  /** The fields that are used, or have been examined already. */
  readonly #known: Set<string>;
  /** The fields of which only nested fields are used. */
  readonly #parents: ReadonlySet<string>;
  /** The expiry fields that options name, but that no record has had so far. */
  readonly #unseen: Set<ExpiryField>;
  /** Whether the whole record is stored, so that only an expiry can be lost. */
  readonly #isWhole: boolean;
  #named = 0;
  #hasUnusedExpiry = false;

  constructor(private readonly plan: ImportPlan) {
    this.#used = usedFields(plan);
    this.#known = new Set(this.#used);
    this.#parents = new Set(
      this.#used.flatMap((name) =>
        [...name.matchAll(/\./g)].map((dot) => name.slice(0, dot.index)),
      ),
    );
    this.#unseen = new Set(plan.expiryFields);
    this.#isWhole = plan.key !== undefined && plan.valueField === undefined;
  }

  /** Returns warnings about fields that no earlier record had. Usually there are none. */
  see(record: unknown): string[] {
    for (const field of this.#unseen)
      if (fieldOf(record, field.path) !== undefined) this.#unseen.delete(field);
    if (this.#named > MOST_NAMED) return [];
    const warnings: string[] = [];
    const dropped: string[] = [];
    for (const name of this.#newFields(record, '')) {
      const value = fieldOf(record, name.split('.'));
      if (this.#known.size < MOST_REMEMBERED) this.#known.add(name);
      if (this.#isAlias(record, name, value) || isOfAnExport(record, name)) continue;
      const isExpiry = isLikeExpiry(name, value);
      this.#hasUnusedExpiry ||= isExpiry;
      if (!isExpiry && this.#isWhole) continue;
      if (++this.#named > MOST_NAMED) break;
      this.#known.add(name);
      if (isExpiry) warnings.push(expiryWarning(name, value));
      else dropped.push(name);
    }
    if (dropped.length > 0) warnings.push(this.#droppedWarning(dropped));
    if (this.#named > MOST_NAMED) warnings.push('more fields are not used; they are not named');
    return warnings.map(printable);
  }

  /** Whether every expiry field that an option names has appeared in some record. */
  get hasSeenExpiryFields(): boolean {
    return this.#unseen.size === 0;
  }

  /**
   * Returns the warnings that are due after the last record. A misspelled expiry field would make
   * records permanent, so a field that no record has throws {@link BrokenInput}. It is only a
   * warning if the other expiry option found its field, and no unused field looks like an expiry.
   */
  end(): string[] {
    const lines = [...this.#unseen].map((field) => `${optionOf(field)}: no record has that field`);
    const isHarmless = lines.length !== this.plan.expiryFields?.length && !this.#hasUnusedExpiry;
    if (lines.length === 0 || isHarmless) return lines;
    throw new BrokenInput(
      lines.join('; '),
      `Correct the name, or leave the option out, and import again. Until then no record expires by it. ${IMPORTING_AGAIN}`,
    );
  }

  /** Returns the dotted names of the record's fields that are not yet known. */
  #newFields(record: unknown, parent: string): string[] {
    if (typeof record !== 'object' || Array.isArray(record)) return [];
    const found: string[] = [];
    for (const own in record) {
      const [name, value] = [parent + own, (record as Fields)[own]];
      if (this.#known.has(name) || !isGiven(value)) continue;
      if (name === 'base64' && base64Mark(this.plan, record) !== undefined) continue;
      if (this.#parents.has(name)) found.push(...this.#newFields(value, `${name}.`));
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
    return this.#used.some((used) => isLike(used) && fieldOf(record, [used]) === value);
  }

  #droppedWarning(names: readonly string[]): string {
    const list = names.map((name) => `"${name}"`).join(', ');
    const fields = names.length === 1 ? `the field ${list} is` : `the fields ${list} are`;
    const how = this.plan.key === undefined ? "give --key '{key}'" : 'leave out --value';
    return `${fields} not stored. To store whole records, ${how}`;
  }
}

function isLikeExpiry(name: string, value: unknown): boolean {
  const words = name.replaceAll(/([a-z])([A-Z])/g, '$1 $2').toLowerCase();
  const isScalar = typeof value === 'string' || typeof value === 'number';
  return isScalar && words.split(/[^a-z]+/).some((word) => EXPIRY_WORD.test(word));
}

function expiryWarning(name: string, value: unknown): string {
  const option = likelyOption(name.split('.'), value);
  return `the field "${name}" is not used, so records do not expire by it. To use it, give ${option}`;
}

/**
 * `kvctl export` and `kvctl scan` print a key's version and write time. An import always writes a
 * new version, so ignoring those fields needs no warning.
 */
function isOfAnExport(record: unknown, name: string): boolean {
  if (name !== 'version' && name !== 'writtenAt') return false;
  const version = fieldOf(record, ['version']);
  return typeof version === 'string' && parseVersion(version) !== undefined;
}
