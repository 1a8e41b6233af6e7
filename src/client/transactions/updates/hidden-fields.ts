// Warns, or throws under `strict`, if a callback may not have meant what happens to hidden fields.
// Nothing here affects what is stored.

import { KvError } from '../../../core/errors.js';
import { formatPath, reportLossyWrite } from '../../api/codecs/lossy-json.js';
import type { JsonNode } from './json-tree.js';
import { isVersionOf, sameField, type Lineage, type NewValue } from './lineage.js';
import { likenessTo, without } from './match-items.js';
import type { Origin } from './origin.js';

const NO_SCHEMA_ADVICE = 'Make this update without the schema, through kv.withCodec(json()).';
const UNCLEAR_MOVE_ADVICE =
  'If the new object is an edit, build it with { ...object }. If not, give both objects an id, or make this update without the schema, through kv.withCodec(json()).';
const REPLACED_ADVICE =
  'To keep it, modify its object in place or copy it with { ...object }. To drop it, make this update without the schema, through kv.withCodec(json()).';
const LATE_MOVE_ADVICE =
  'To move it with its object, remove the object from its old key before you read the new key.';

/** `own` is the lineage with which `value` was written, and `final` that of the whole update. */
export function reportHiddenFields(
  value: NewValue,
  own: Lineage,
  final: Lineage,
  strict: boolean,
): void {
  reportLost(findReplaced(value, own), final, strict);
  const copied = [...(own === final ? [] : value.identities.keys())].flatMap((node) => {
    const origin = own.origins.get(node) as Origin;
    return own.inherited.get(node) === origin || value.deleted.has(origin.root) ? [] : [origin];
  });
  reportLost(copied, final, strict, LATE_MOVE_ADVICE);
  reportUnclearMove(value, own, strict);
}

/** Returns the parts with hidden fields in whose key, field or array there is a new object. */
export function findReplaced({ next, base }: NewValue, lineage: Lineage): Origin[] {
  const originOf = (node: JsonNode): Origin | undefined => {
    const copied = lineage.identities.has(node) ? undefined : lineage.origins.get(node);
    return lineage.inherited.get(node) ?? (copied?.hidden?.length ? undefined : copied);
  };
  const visit = (node: JsonNode): Origin[] => {
    if (node.kind === 'leaf') return [];
    const [origin, children] = [originOf(node), [...node.children]];
    const added = origin?.hidesData ? children.filter((child) => !originOf(child)) : [];
    const replaced =
      origin?.items && added.length > 0
        ? findReplacedItems(added, without(origin.items, children.map(originOf)), lineage)
        : added.flatMap((child) => sameField(child, origin) ?? []);
    return [...replaced, ...children.flatMap(visit)];
  };
  const replaced = visit(next);
  if (base?.fields && next.fields && !lineage.inherited.has(next)) replaced.push(base);
  return replaced.filter((origin) => !lineage.isKept(origin));
}

function findReplacedItems(added: JsonNode[], removed: Origin[], lineage: Lineage): Origin[] {
  // An item with another id in another position is no replacement, as in a log that is rotated.
  const places = new Set(added.flatMap(({ id, step }) => [id, step]));
  const replaced = removed.filter(
    ({ read: { id, step } }) => !id || places.has(undefined) || places.has(id) || places.has(step),
  );
  // Nor is what looks like a spread copy of an unmarked item, with the same hidden fields within.
  const isIntact = (part: Origin): boolean =>
    lineage.isKept(part) || (!part.hidden?.length && [...part.children].every(isIntact));
  const copied = removed.filter((one) => !lineage.isKept(one) && isIntact(one));
  const lost = replaced.filter((one) => !isIntact(one));
  if (added.length > copied.length || lost.some(({ read: { id } }) => id && places.has(id)))
    return lost;
  const [likeCopied, likeLost] = [likenessTo(copied), likenessTo(lost)];
  const isCopy = (item: JsonNode) => likeCopied(item) >= Math.max(1, likeLost(item));
  return added.every(isCopy) ? [] : lost;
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
function reportUnclearMove(value: NewValue, lineage: Lineage, strict: boolean): void {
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
      const kept = node.items.map((item) => lineage.inherited.get(item));
      const removed = without(origin.children, kept);
      // A new item may also be a spread copy of an unmarked one.
      if (removed.every(({ isMarked }) => isMarked)) old = removed.find(isAtStake);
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

export function invalidValueError(
  { path }: JsonNode,
  problem: string,
  advice = NO_SCHEMA_ADVICE,
): KvError {
  const message = `value: ${formatPath(path)} ${problem}; nothing was written`;
  return new KvError('INVALID_ARGUMENT', message, { advice });
}
