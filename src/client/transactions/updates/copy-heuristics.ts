// An update must give hidden fields back to the object that they were read from: its *original*.
// But a clone, or a spread copy of an object that was not marked when it was read
// (read-objects.ts), cannot be told from a new object. These heuristics guess from the field values
// whether an object is such a copy. A guess may cause an error, but never changes what
// is stored.
//
// A node's `step` is its field name or array index. An original's `read` is the node that the
// callback received, and `stored` is its stored form.

import { types } from 'node:util';
import { formatField, type JsonNode } from './json-tree.js';
import { groupBy } from './match-items.js';
import type { OriginalPart } from './original-part.js';

/** Fields of several objects, grouped by name and value. */
type FieldIndex = ReadonlyMap<string, JsonNode[]>;

const nameAndValueOf = ({ step, content }: JsonNode) => formatField(step, content);
const fieldsOf = ({ children }: JsonNode) => [...children].filter(({ step }) => step !== 'id');
export const isString = ({ text }: JsonNode): boolean => text.startsWith('"');

export function indexFields(objects: readonly OriginalPart[]): FieldIndex {
  const fields = objects.flatMap(({ read }) => fieldsOf(read));
  return groupBy(fields, nameAndValueOf);
}

/**
 * Guesses whether `node` is a copy of another object than its supposed original. `own` has the
 * fields of that original, and `all` has those of all candidates, including the original.
 *
 * Returns a field that `node` shares only with other candidates. Returns undefined if there is
 * none, or if `node` also has a field that only the original had.
 */
export function findForeignField(
  node: JsonNode,
  own: FieldIndex,
  all: FieldIndex,
): JsonNode | undefined {
  // The fields that either only the original had, or only other candidates.
  const distinctive = fieldsOf(node).filter((field) => {
    const count = all.get(nameAndValueOf(field))?.length;
    return count && (own.get(nameAndValueOf(field))?.length ?? count) === count;
  });
  // Prefer strings as evidence, because counters and balances often take each other's values.
  const fields = distinctive.some(isString) ? distinctive.filter(isString) : distinctive;
  return fields.some((field) => own.has(nameAndValueOf(field))) ? undefined : fields[0];
}

/**
 * Guesses whether `leaf` is still the leaf `own`, and not a copy of one of `rivals`, which were
 * read as the same value. The guess is yes if its object has kept its position or has an id, and
 * shares at least as many strings with the object of `own` as with that of any rival.
 */
export function isInPlace(leaf: JsonNode, own: JsonNode, rivals: Iterable<JsonNode>): boolean {
  const [node, old] = [leaf.parent, own.parent];
  if (!node?.fields || !old) return true;
  if (node.step !== old.step && (node.id === undefined || leaf.name === 'id')) return false;
  const texts = [...node.children].filter(isString);
  const countIn = (other?: JsonNode): number =>
    texts.filter(({ step, text }) => other?.childAt(step)?.text === text).length;
  const count = countIn(old);
  return count === texts.length || [...rivals].every(({ parent }) => countIn(parent) <= count);
}

const simplify = (text = '') => text.replaceAll(/[\s"]/g, '').toLowerCase();

/** Whether the schema has done more to a field than to trim it, or change its case or type. */
export function isSubstantiallyConverted({ read, stored, isConverted }: OriginalPart): boolean {
  return isConverted && !types.isDate(read.value) && simplify(read.text) !== simplify(stored?.text);
}
