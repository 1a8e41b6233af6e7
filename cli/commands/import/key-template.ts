// Parses the template of `kvctl import --key`, and builds each record's key by filling in the
// record's fields.

import { normalizeName } from '../../input/input-record.js';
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
  /** The texts in literal braces, such as `id` for `{{id}}`. */
  readonly literals: readonly string[];
}

export type RenderedKey =
  | { readonly ok: true; readonly key: string; readonly emptyField?: string | undefined }
  | { readonly ok: false; readonly reason: string };

/**
 * Parses a template. `{{` and `}}` are literal braces. Refuses a lone brace, an empty field name,
 * and a template without fields.
 */
export function parseKeyTemplate(source: string): KeyTemplate {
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
  const literals = texts.flatMap((text) => text.match(/(?<=\{)[^{}]+(?=\})/g) ?? []);
  return { source, texts, fields, literals };
}

/**
 * Finds a text in literal braces that names a field of the record, ignoring case and spaces as a CSV
 * header does. `{{customer}}` is then probably a mistake for `{{{customer}}}`.
 */
export function findLiteralField(
  { literals }: KeyTemplate,
  record: unknown,
): { readonly name: string; readonly field: string } | undefined {
  for (const name of literals) {
    const isLike = (other: string) => normalizeName(other) === normalizeName(name);
    const isExact = fieldOf(record, name.split('.')) !== undefined;
    const field = isExact ? name : Object.keys(record as object).find(isLike);
    if (field !== undefined) return { name, field };
  }
  return undefined;
}

/**
 * Returns the key of a record, or the reason why it has none: a field is missing, null, an object
 * or an array. `json` is the record's source text, which supplies the digits of long numbers that
 * JSON.parse has lost.
 */
export function renderKey(template: KeyTemplate, record: unknown, json: string): RenderedKey {
  let key = template.texts[0] as string;
  let emptyField: string | undefined;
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
    if (text === '') emptyField ??= path.join('.');
    key += text + (template.texts[index + 1] as string);
  }
  return { ok: true, key, emptyField };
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
