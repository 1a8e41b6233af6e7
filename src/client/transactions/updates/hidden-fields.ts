// Detects updates that lose hidden fields, or may attach them to the wrong object, and refuses
// them. Nothing here changes what is stored.
//
// A written object's *original* is the object that the callback read and made it from. The written
// object *inherits* hidden fields if it is stored with them. A `PartMapping` records both
// relations, and its `identities` are the written objects whose original is certain. An *untracked*
// object is one without hidden fields of its own, whose spread copies cannot be recognized
// (read-objects.ts). A node's `step` is its field name or array index.

import { KvError } from '../../../core/errors.js';
import { formatPath } from '../../api/codecs/lossy-json.js';
import { isSameJson, type JsonNode } from './json-tree.js';
import {
  isVersionOf,
  sameField,
  unlessOtherId,
  type PartMapping,
  type NewValue,
} from './part-mapping.js';
import { findForeignField, indexFields, isString } from './copy-heuristics.js';
import { without } from './match-items.js';
import type { OriginalPart } from './original-part.js';

const NO_SCHEMA_ADVICE = 'Make this update without the schema, through kv.withCodec(json()).';
const UNCLEAR_MOVE = 'is stored but unknown to the schema, and may end up in the wrong object';
const AMBIGUITY_ADVICE =
  'Modify and move the objects themselves, not copies. Or make this update without the schema, through kv.withCodec(json()).';
const REPLACED_ADVICE =
  'To keep it, modify its object in place or copy it with { ...object }. To drop it, make this update without the schema, through kv.withCodec(json()).';
const LATE_MOVE_ADVICE =
  'To move it with its object, remove the object from its old key before you read the new key.';

/**
 * Checks one put. The mapping with which the put was encoded differs from the mapping of the whole
 * update if the callback read the key again before it ended.
 */
export function checkPut(
  value: NewValue,
  putMapping: PartMapping,
  updateMapping: PartMapping,
): void {
  checkNotLost(findReplaced(value, putMapping), updateMapping);
  // These objects were encoded as copies, but the callback may have removed their originals later.
  const nodes = putMapping === updateMapping ? [] : value.identities.keys();
  const copied = [...nodes].flatMap((node) => {
    const original = putMapping.originals.get(node) as OriginalPart;
    return putMapping.inheritsFrom.get(node) === original || value.deleted.has(original.root)
      ? []
      : [original];
  });
  checkNotLost(copied, updateMapping, LATE_MOVE_ADVICE);
  checkMoves(value, putMapping);
}

/**
 * Returns the originals that a new object has replaced without inheriting their hidden fields. For
 * example, `{ owner: { id: 2 } }` replaces the owner in `{"owner":{"id":1,"role":"admin"}}`, and a
 * hidden `role` is lost.
 */
export function findReplaced({ next, base }: NewValue, mapping: PartMapping): OriginalPart[] {
  // Returns the original whose hidden fields `node` accounts for, or undefined if it is new.
  const originalOf = (node: JsonNode): OriginalPart | undefined => {
    const copied = mapping.identities.has(node) ? undefined : mapping.originals.get(node);
    return mapping.inheritsFrom.get(node) ?? (copied?.hidden?.length ? undefined : copied);
  };
  const visit = (node: JsonNode): OriginalPart[] => {
    if (node.kind === 'leaf') return [];
    const [original, children] = [originalOf(node), [...node.children]];
    const added = original?.hidesData ? children.filter((child) => !originalOf(child)) : [];
    const replaced =
      original?.items && added.length > 0
        ? findReplacedItems(added, without(original.items, children.map(originalOf)), mapping)
        : added.flatMap((child) => sameField(child, original) ?? []);
    return [...replaced, ...children.flatMap(visit)];
  };
  const replaced = visit(next);
  if (base?.fields && next.fields && !mapping.inheritsFrom.has(next)) replaced.push(base);
  return replaced.filter((original) => !mapping.isKept(original));
}

/**
 * Returns the `removed` items of an array that an `added` item seems to replace. Merely removing an
 * item drops its hidden fields on purpose.
 */
function findReplacedItems(
  added: JsonNode[],
  removed: OriginalPart[],
  mapping: PartMapping,
): OriginalPart[] {
  // An added item that differs in both id and position replaces nothing. For example, a log with
  // the ids [1, 2] becomes [2, 3]. An item without an id may replace, or be replaced by, any item.
  const idsAndPositions = new Set(added.flatMap(({ id, step }) => [id, step]));
  const replaced = removed.filter(
    ({ read: { id, step } }) =>
      !id || idsAndPositions.has(undefined) || idsAndPositions.has(id) || idsAndPositions.has(step),
  );
  // An added item may also be a spread copy of a removed untracked item. Nothing is lost if the
  // hidden fields nested in that item are still stored.
  const isIntact = (part: OriginalPart): boolean =>
    mapping.isKept(part) || (!part.hidden?.length && [...part.children].every(isIntact));
  const maybeCopied = removed.filter((one) => !mapping.isKept(one) && isIntact(one));
  const lost = replaced.filter((one) => !isIntact(one));
  // Nothing counts as replaced if every added item looks like a copy of an item in `maybeCopied`.
  // That is ruled out if there are too many added items, or one has the id of a lost item.
  if (
    added.length > maybeCopied.length ||
    lost.some(({ read: { id } }) => id && idsAndPositions.has(id))
  )
    return lost;
  const [lostFields, allFields] = [indexFields(lost), indexFields([...lost, ...maybeCopied])];
  return added.every((item) => findForeignField(item, lostFields, allFields)) ? [] : lost;
}

/** Reports a hidden field of `originals` that is no longer stored anywhere. */
export function checkNotLost(
  originals: readonly OriginalPart[],
  mapping: PartMapping,
  advice = REPLACED_ADVICE,
): void {
  const parts = new Set(originals);
  for (const part of parts) {
    if (!part.hidesData || mapping.isKept(part)) continue;
    if (part.hidden?.[0]) return refuseDropped(part.hidden[0], advice);
    for (const child of part.children) parts.add(child);
  }
}

export function refuseDropped(node: JsonNode, advice = NO_SCHEMA_ADVICE): void {
  const problem = 'is stored but unknown to the schema, and this update drops it';
  throw invalidValueError(node, problem, advice);
}

/**
 * Reports a new object that may get the wrong hidden fields. There are two cases:
 *
 * - The callback returns `{ current: { n: 0 }, previous: current }`. The new `current` may be an
 *   edit of the old object, or the old object may have moved.
 * - The new object looks like a copy of an untracked object, and has taken another object's place.
 *   For example, `[{"id":1,"name":"Ann","role":"admin"},{"id":2,"name":"Bo"}]` is stored, and the
 *   callback removes Ann and renumbers the list to `[{ id: 1, name: 'Bo' }]`. Bo would inherit the
 *   hidden `role`.
 */
function checkMoves({ next, base, otherValues }: NewValue, mapping: PartMapping): void {
  const { identities, inheritsFrom, originals } = mapping;
  // The objects that the callback has read and put in another place, with their descendants.
  const moved = new Set([...mapping.relocated].filter((node) => identities.has(node)));
  for (const node of moved) for (const child of node.children) moved.add(child);
  const movedOriginals = new Set(Array.from(moved, (node) => originals.get(node)));
  const isNew = (one: JsonNode) =>
    !identities.has(one) && !isSameJson(one, originals.get(one)?.read);
  // Whether a hidden field that `node` would get was not stored in that very object.
  const isFromOtherObject = (node: JsonNode) => (field: JsonNode) =>
    !identities.has(node) || field.parent !== originals.get(node)?.stored;
  // Compares the children of one written object or array with the `old` children of its original.
  const check = (
    nodes: readonly JsonNode[],
    old: readonly OriginalPart[],
    isArray: boolean,
  ): void => {
    const added = nodes.filter((node) => node.fields && isNew(node));
    if (added.length === 0) return;
    const removed = without(old, isArray ? nodes.map((one) => inheritsFrom.get(one)) : old);
    const hasRemovedUntracked = removed.some(isUntracked);
    // An item has moved out of the array, and a new item without an id may be its edited version.
    if (!hasRemovedUntracked && added.some((item) => !item.id && !originals.has(item)))
      for (const one of removed) if (movedOriginals.has(one)) refuseUnclearMove(one.hidden?.[0]);
    // Any old child that is not recognizably present may have been copied into an added object.
    const known = without(nodes, added).map((one) => originals.get(one));
    const changed = without(old, known);
    const candidateFields = indexFields(changed.some(isUntracked) ? changed : []);
    const fingerprints = new Set(
      isArray && candidateFields.size > 0 ? added.map(({ fingerprint }) => fingerprint) : [],
    );
    // Whether some old item resembles none of the added items.
    const hasLostFingerprint =
      fingerprints.size > 0 && changed.some(({ read }) => !fingerprints.has(read.fingerprint));
    for (const node of added) {
      const inherited = inheritsFrom.get(node);
      if (!inherited?.hidesData) continue;
      // A field that `node` shares with another old child, but not with the one it inherits from.
      const foreignField = findForeignField(node, indexFields([inherited]), candidateFields);
      const hasOriginalMoved =
        movedOriginals.has(inherited) && !moved.has(node) && !isVersionOf(node, inherited);
      // A field from another object may be a coincidence, so a refusal needs a second sign.
      const isProbablyOtherObject =
        foreignField &&
        (hasOriginalMoved ||
          (hasLostFingerprint && isString(foreignField)) ||
          hasRemovedUntracked ||
          !unlessOtherId(node, inherited));
      if (isProbablyOtherObject)
        for (const part of node.flatten())
          refuseUnclearMove(mapping.hiddenOf(part).find(isFromOtherObject(part)));
      if (hasOriginalMoved) refuseUnclearMove(inherited.hidden?.[0]);
    }
  };
  if (base) check([next], [base, ...otherValues], /* isArray */ false);
  for (const node of next.flatten()) {
    const old = inheritsFrom.get(node);
    if (old?.hidesData) check([...node.children], [...old.children], !!node.items);
  }
}

function refuseUnclearMove(field: JsonNode | undefined): void {
  if (field) refuseAmbiguity(field, UNCLEAR_MOVE);
}

const isUntracked = ({ fields, hasHiddenFields }: OriginalPart) => !!fields && !hasHiddenFields;

export function refuseAmbiguity(node: JsonNode, problem: string): void {
  throw invalidValueError(node, problem, AMBIGUITY_ADVICE);
}

export function invalidValueError(node: JsonNode, why: string, advice = NO_SCHEMA_ADVICE): KvError {
  const message = `value: ${formatPath(node.path)} ${why}; nothing was written`;
  return new KvError('INVALID_ARGUMENT', message, { advice });
}
