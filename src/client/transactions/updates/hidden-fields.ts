// Warns or refuses if a callback may not have meant what happens to hidden fields.
// Nothing here affects what is stored.

import { KvError } from '../../../core/errors.js';
import { formatPath, reportLossyWrite } from '../../api/codecs/lossy-json.js';
import { isSameJson, type JsonNode } from './json-tree.js';
import {
  isVersionOf,
  sameField,
  unlessOtherId,
  type Lineage,
  type NewValue,
} from './part-mapping.js';
import { findForeign, indexFields, isString } from './copy-heuristics.js';
import { without } from './match-items.js';
import type { Origin } from './original-part.js';

const NO_SCHEMA_ADVICE = 'Make this update without the schema, through kv.withCodec(json()).';
const UNCLEAR_MOVE = 'is stored but unknown to the schema, and may end up in the wrong object';
const DOUBT_ADVICE =
  'Modify and move the objects themselves, not copies. Or make this update without the schema, through kv.withCodec(json()).';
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
  const [own, all] = [indexFields(lost), indexFields([...lost, ...copied])];
  return added.every((item) => findForeign(item, own, all)) ? [] : lost;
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

export function reportDropped(node: JsonNode, strict: boolean, advice = NO_SCHEMA_ADVICE): void {
  const problem = `${formatPath(node.path)} is stored but unknown to the schema, and this update drops it`;
  reportLossyWrite(`${problem}. ${advice}`, strict);
}

/**
 * Reports a new object that gets the hidden fields of an old one, but may be no edit of it, as in
 * `{ current: { n: 0 }, previous: current }`. Refuses it if it looks like a copy of an unmarked one.
 */
function reportUnclearMove(
  { next, base, peers }: NewValue,
  lineage: Lineage,
  strict: boolean,
): void {
  const { identities, inherited, origins } = lineage;
  const moved = new Set([...lineage.relocated].filter((node) => identities.has(node)));
  for (const node of moved) for (const child of node.children) moved.add(child);
  const elsewhere = new Set(Array.from(moved, (node) => origins.get(node)));
  const isNew = (one: JsonNode) => !identities.has(one) && !isSameJson(one, origins.get(one)?.read);
  const report = (field: JsonNode | undefined, refuses = strict) =>
    field && reportDoubt(field, UNCLEAR_MOVE, refuses);
  const isNotFrom = (node: JsonNode) => (field: JsonNode) =>
    !identities.has(node) || field.parent !== origins.get(node)?.stored;
  const check = (nodes: readonly JsonNode[], old: readonly Origin[], isArray: boolean): void => {
    const added = nodes.filter((node) => node.fields && isNew(node));
    if (added.length === 0) return;
    const removed = without(old, isArray ? nodes.map((one) => inherited.get(one)) : old);
    const lacksUnmarked = removed.some(isUnmarked);
    if (!lacksUnmarked && added.some((item) => !item.id && !origins.has(item)))
      for (const one of removed) if (elsewhere.has(one)) report(one.hidden?.[0]);
    const known = without(nodes, added).map((one) => origins.get(one));
    const changed = without(old, known);
    const all = indexFields(changed.some(isUnmarked) ? changed : []);
    const labels = new Set(isArray && all.size > 0 ? added.map(({ label }) => label) : []);
    const lacksLabel = labels.size > 0 && changed.some(({ read }) => !labels.has(read.label));
    for (const node of added) {
      const own = inherited.get(node);
      if (!own?.hidesData) continue;
      const foreign = findForeign(node, indexFields([own]), all);
      const hasLeft = elsewhere.has(own) && !moved.has(node) && !isVersionOf(node, own);
      const isGone = lacksLabel && foreign && isString(foreign);
      if (foreign && (hasLeft || isGone || lacksUnmarked || !unlessOtherId(node, own)))
        for (const part of node.flatten())
          report(lineage.hiddenOf(part).find(isNotFrom(part)), true);
      if (hasLeft) report(own.hidden?.[0]);
    }
  };
  if (base) check([next], [base, ...peers], false);
  for (const node of next.flatten()) {
    const old = inherited.get(node);
    if (old?.hidesData) check([...node.children], [...old.children], !!node.items);
  }
}

const isUnmarked = ({ fields, isMarked }: Origin) => !!fields && !isMarked;

export function reportDoubt(node: JsonNode, problem: string, refuses: boolean): void {
  if (refuses) throw invalidValueError(node, problem, DOUBT_ADVICE);
  reportLossyWrite(`${formatPath(node.path)} ${problem}. ${DOUBT_ADVICE}`, false);
}

export function invalidValueError(node: JsonNode, why: string, advice = NO_SCHEMA_ADVICE): KvError {
  const message = `value: ${formatPath(node.path)} ${why}; nothing was written`;
  return new KvError('INVALID_ARGUMENT', message, { advice });
}
