// Parses the template of `kvctl import --key`, and builds each record's key by filling in the
// record's fields.

import { normalizeName } from '../../input/csv-header.js';
import { usageError } from '../../output/failure.js';
import {
  findAtPath,
  findFieldText,
  mayLoseDigits,
  formatKeyNumber,
} from '../../input/json-text.js';

/**
 * A parsed template. Literal texts and fields alternate, starting and ending with a text, which may
 * be empty. For example, `city/{country}/{name}` has the texts `city/`, `/` and "", and the fields
 * `country` and `name`.
 */
export interface KeyTemplate {
  readonly source: string;
  readonly texts: readonly string[];
  /** Each field is a path of names: `{place.name}` is the field `name` of the field `place`. */
  readonly fields: readonly (readonly string[])[];
  /** Warns, once per field, that an empty field went into `key`. */
  onEmptyField(field: string, key: string): void;
  /**
   * Warns if a text in literal braces is the name of a field. `{{customer}}` is then probably a
   * mistake for `{{{customer}}}`. Only the first record is examined, because every record has the
   * fields that were meant for the key.
   */
  onKey(record: unknown, key: string): void;
}

export type RenderedKey =
  { readonly ok: true; readonly key: string } | { readonly ok: false; readonly reason: string };

/**
 * Parses a template. `{{` and `}}` are literal braces. Refuses a lone brace, an empty field name,
 * and a template without fields.
 */
export function parseKeyTemplate(source: string, warn?: (line: string) => void): KeyTemplate {
  const texts: string[] = [''];
  const fields: string[][] = [];
  // The alternatives are an escaped brace, a {field}, a lone brace, and literal text.
  const pattern = /\{\{|\}\}|\{([^{}]*)\}|[{}]|[^{}]+/g;
  for (const [token, field] of source.matchAll(pattern)) {
    if (field !== undefined) {
      if (field === '') throw usageError('--key: {} has no field name');
      fields.push(field.split('.'));
      texts.push('');
    } else if (token === '{' || token === '}') {
      throw usageError(
        `--key: unmatched ${token} in "${source}"`,
        `Write a field as {name}, and a literal brace as ${token}${token}.`,
      );
    } else {
      texts[texts.length - 1] += token === '{{' ? '{' : token === '}}' ? '}' : token;
    }
  }
  if (fields.length === 0) {
    throw usageError(
      `--key: "${source}" has no {field}, so all records would have the same key`,
      "Example: --key 'city/{country}/{name}'. To put a field in literal braces, write {{{name}}}.",
    );
  }
  const warnedFields = new Set<string>();
  const onEmptyField = (field: string, key: string): void => {
    if (warnedFields.has(field)) return;
    warnedFields.add(field);
    warn?.(`field "${field}" is empty in some records, which get keys like ${JSON.stringify(key)}`);
  };
  let isFirstRecord = true;
  const onKey = (record: unknown, key: string): void => {
    if (!isFirstRecord) return;
    isFirstRecord = false;
    const literals = texts.flatMap((text) => text.match(/(?<=\{)[^{}]+(?=\})/g) ?? []);
    for (const name of new Set(literals)) {
      const field = findFieldLike(record, name);
      if (field === undefined) continue;
      warn?.(
        `--key: {{${name}}} is the literal text {${name}}, not the field "${field}", so records get keys like ${JSON.stringify(key)}. To put the field in braces, write {{{${field}}}}. Another import does not remove the keys of this one.`,
      );
    }
  };
  return { source, texts, fields, onEmptyField, onKey };
}

/** Returns the record's spelling of a field name, ignoring case and spaces as a CSV header does. */
function findFieldLike(record: unknown, name: string): string | undefined {
  if (fieldOf(record, name.split('.')) !== undefined) return name;
  return Object.keys(record as object).find(
    (field) => normalizeName(field) === normalizeName(name),
  );
}

/**
 * Returns the key of a record, or the reason why it has none: a field is missing, null, an object
 * or an array. `json` is the record's source text, which supplies the digits of long numbers that
 * JSON.parse has lost.
 */
export function renderKey(template: KeyTemplate, record: unknown, json: string): RenderedKey {
  let key = template.texts[0] as string;
  let emptyFields: string[] | undefined;
  for (let index = 0; index < template.fields.length; index++) {
    const path = template.fields[index] as readonly string[];
    const value = fieldOf(record, path);
    if (value === undefined) return { ok: false, reason: `has no field "${path.join('.')}"` };
    if (value === null || typeof value === 'object') {
      const kind = value === null ? 'null' : Array.isArray(value) ? 'an array' : 'an object';
      return {
        ok: false,
        reason: `field "${path.join('.')}" is ${kind}, which cannot be part of a key`,
      };
    }
    // If JSON.parse may have rounded a number, `formatKeyNumber` compares it with the source text,
    // and uses the source text if digits were lost.
    const text =
      typeof value === 'string'
        ? value
        : typeof value === 'number' && mayLoseDigits(json)
          ? formatKeyNumber(value, findFieldText(json, path) ?? '')
          : JSON.stringify(value);
    if (text === '') (emptyFields ??= []).push(path.join('.'));
    key += text + (template.texts[index + 1] as string);
  }
  if (emptyFields !== undefined) for (const field of emptyFields) template.onEmptyField(field, key);
  template.onKey(record, key);
  return { ok: true, key };
}

/** Returns the value at `path` in a record, or undefined if there is none. */
export function fieldOf(record: unknown, path: readonly string[]): unknown {
  return findAtPath(record, path, ownField);
}

function ownField(value: unknown, name: string): unknown {
  return typeof value === 'object' && value !== null && Object.hasOwn(value, name)
    ? (value as Record<string, unknown>)[name]
    : undefined;
}
