// Guesses which object an unmarked one is a copy of. A guess may only warn or refuse.

import { types } from 'node:util';
import { formatField, type JsonNode } from './json-tree.js';
import { groupBy } from './match-items.js';
import type { Origin } from './original-part.js';

type Fields = ReadonlyMap<string, JsonNode[]>;

const keyOf = ({ step, content }: JsonNode) => formatField(step, content);
const fieldsOf = ({ children }: JsonNode) => [...children].filter(({ step }) => step !== 'id');
export const isString = ({ text }: JsonNode): boolean => text.startsWith('"');

export function indexFields(objects: readonly Origin[]): Fields {
  const fields = objects.flatMap(({ read }) => fieldsOf(read));
  return groupBy(fields, keyOf);
}

/** Returns a field that `node` has from the rest of `all`, unless it has one that only `own` had. */
export function findForeign(node: JsonNode, own: Fields, all: Fields): JsonNode | undefined {
  const telling = fieldsOf(node).filter((field) => {
    const count = all.get(keyOf(field))?.length;
    return count && (own.get(keyOf(field))?.length ?? count) === count;
  });
  // Strings count first, because counters and balances often take each other's values.
  const fields = telling.some(isString) ? telling.filter(isString) : telling;
  return fields.some((field) => own.has(keyOf(field))) ? undefined : fields[0];
}

/** Whether nothing suggests that `leaf` comes from one of `rivals`, which read as `own` does. */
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

const fold = (text = '') => text.replaceAll(/[\s"]/g, '').toLowerCase();

/** Whether the schema has done more to a field than to trim it, or change its case or type. */
export function isReplaced({ read, stored, isConverted }: Origin): boolean {
  return isConverted && !types.isDate(read.value) && fold(read.text) !== fold(stored?.text);
}
