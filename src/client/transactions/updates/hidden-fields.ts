// Warns, or throws under `strict`, if a callback may not have meant what happens to hidden fields.
// Nothing here affects what is stored.

import { formatPath, reportLossyWrite } from '../../api/codecs/lossy-json.js';
import type { JsonNode } from './json-tree.js';
import { isVersionOf, sameField, type Lineage, type NewValue } from './lineage.js';
import { without } from './match-items.js';
import type { Origin } from './origin.js';

export const NO_SCHEMA_ADVICE =
  'Make this update without the schema, through kv.withCodec(json()).';
const UNCLEAR_MOVE_ADVICE =
  'If the new object is an edit, build it with { ...object }. If not, give both objects an id, or make this update without the schema, through kv.withCodec(json()).';
const REPLACED_ADVICE =
  'To keep it, modify its object in place or copy it with { ...object }. To drop it, make this update without the schema, through kv.withCodec(json()).';

/** Returns the parts with hidden fields in whose key, field or array there is a new object. */
export function findReplaced({ next, base }: NewValue, lineage: Lineage): Origin[] {
  const replaced = next.flatten().flatMap((node) => {
    const origin = lineage.inherited.get(node);
    if (!origin?.hidesData) return [];
    const added = [...node.children].filter((child) => !lineage.inherited.has(child));
    if (added.length === 0) return [];
    if (!origin.items) return added.flatMap((child) => sameField(child, origin) ?? []);
    // An item with another id in another position is no replacement, as in a log that is rotated.
    const [ids, indexes] = [
      new Set(added.map(({ id }) => id)),
      new Set(added.map(({ step }) => step)),
    ];
    return origin.items.filter(
      ({ read: { id, step } }) => !id || ids.has(undefined) || ids.has(id) || indexes.has(step),
    );
  });
  if (base?.fields && next.fields && !lineage.inherited.has(next)) replaced.push(base);
  return replaced.filter((origin) => !lineage.isKept(origin));
}

/** Returns the parts that a value has copied without their hidden fields. */
export function findCopied({ identities, deleted }: NewValue, lineage: Lineage): Origin[] {
  return [...identities.keys()].flatMap((node) => {
    const origin = lineage.origins.get(node) as Origin;
    return lineage.inherited.get(node) === origin || deleted.has(origin.root) ? [] : [origin];
  });
}

/** Reports a hidden field of `origins` that is no longer stored anywhere. */
export function reportLost(
  origins: readonly Origin[],
  lineage: Lineage,
  strict: boolean,
  advice = REPLACED_ADVICE,
): void {
  const parts = new Set(origins);
  for (const part of parts) {
    if (!part.hidesData || lineage.isKept(part)) continue;
    if (part.hidden?.[0]) return reportDropped(part.hidden[0], strict, advice);
    for (const child of part.children) parts.add(child);
  }
}

export function reportDropped(
  { path }: JsonNode,
  strict: boolean,
  advice = NO_SCHEMA_ADVICE,
): void {
  const problem = `${formatPath(path)} is stored but unknown to the schema, and this update drops it`;
  reportLossyWrite(`${problem}. ${advice}`, strict);
}

/**
 * Reports an update such as `{ current: { n: 0 }, previous: current }`. Without an `id`, nothing
 * tells whether it moves the old object and starts a new one, or copies it and rebuilds it.
 */
export function reportUnclearMove(value: NewValue, lineage: Lineage, strict: boolean): void {
  if (lineage.relocated.size === 0) return;
  const nodes = new Set(lineage.relocated);
  for (const node of nodes) for (const child of node.children) nodes.add(child);
  const elsewhere = new Set(Array.from(nodes, (node) => lineage.origins.get(node)));
  const isAtStake = (origin: Origin) => elsewhere.has(origin) && !!origin.hidden?.length;
  for (const node of value.next.flatten()) {
    const origin = lineage.inherited.get(node);
    if (!origin?.hidesData || nodes.has(node)) continue;
    let old: Origin | undefined;
    if (node.items?.some((item) => item.fields && !item.id && !lineage.origins.has(item))) {
      old = without(
        origin.children,
        node.items.map((item) => lineage.inherited.get(item)),
      ).find(isAtStake);
    } else if (
      node.fields &&
      isAtStake(origin) &&
      !value.identities.has(node) &&
      !isVersionOf(node, origin)
    ) {
      old = origin;
    }
    if (!old?.hidden?.[0]) continue;
    const problem = `${formatPath(old.hidden[0].path)} is stored but unknown to the schema, and may end up in the wrong object, because this update puts its object elsewhere and a new one in its place`;
    return reportLossyWrite(`${problem}. ${UNCLEAR_MOVE_ADVICE}`, strict);
  }
}
