// Finds the merge that a schema reads as the callback's result. A schema is an arbitrary function,
// so only decoding a text shows what it does.

import { NO_SCHEMA_ADVICE } from './hidden-fields.js';
import { findSortedPart } from './item-order.js';
import { invalidValueError, JsonMerge, type PreservedPart } from './json-merge.js';
import { isSameJson, isSameTree, tryOrUndefined, type JsonNode } from './json-tree.js';
import { Lineage } from './lineage.js';
import { groupBy, without } from './match-items.js';
import type { Origin } from './origin.js';
import { ReadBack, type Misread } from './read-back.js';

const REFUSALS: Record<Misread['kind'], [problem: string, advice: string]> = {
  untouched: [
    'cannot keep its value, because the schema would read it differently after this update',
    'If the schema computes or drops it because of your change, do the same in your callback. Otherwise make this update without the schema, through kv.withCodec(json()).',
  ],
  copied: [
    'cannot keep its value, because the schema would convert it a second time',
    'Modify its object in place, or copy it with { ...object }. Or make this update without the schema, through kv.withCodec(json()).',
  ],
  changed: [
    'cannot be changed, because the schema reads it from other stored fields',
    NO_SCHEMA_ADVICE,
  ],
  unseen: ['would appear, because the schema reads it from other stored fields', NO_SCHEMA_ADVICE],
};

/** Each trial decodes the whole value, so this bound keeps the time linear in its size. */
const MAX_TRIALS = 128;

/** Throws if the schema rejects the text. */
type Decode = (text: string) => JsonNode;

interface Trial {
  readonly merge: JsonMerge;
  /** Undefined if the schema rejects the merge. */
  readonly misreads: readonly Misread[] | undefined;
}

/** Returns `merge` or a corrected one, or throws INVALID_ARGUMENT. `base` is the key's old value. */
export function mergeForSchema(
  merge: JsonMerge,
  decode: Decode,
  base: Origin | undefined,
): JsonMerge {
  const { next, lineage } = merge;
  const decoded = tryOrUndefined(() => decode(merge.text));
  if (isSameTree(next, decoded)) return merge;
  const noOrigins = new Lineage([], () => true);
  const afterPut = tryOrUndefined(() => {
    const { text } = new JsonMerge(next, noOrigins);
    return text === merge.text ? decoded : decode(text);
  });
  const readBack = new ReadBack(next, afterPut, lineage, base);
  const first = { merge, misreads: decoded && readBack.findMisreads(decoded, true) };
  return isRight(first) ? merge : new MergeRepair(next, lineage, decode, readBack, first).run();
}

/**
 * Throws if the update changes an array that the schema sorts by a converted field. Such an order
 * does not show in the values alone.
 */
export function checkItemOrder(base: Origin, lineage: Lineage, decode: Decode): void {
  const converted = base
    .listLossy()
    .filter((part) => part.isConverted && part.uncertainArrays.length > 0);
  if (converted.length === 0) return;
  const inherited = new Set(lineage.inherited.values());
  const untouched = new Set<Origin>();
  for (const [node, origin] of lineage.inherited)
    if (origin.parent?.items && !lineage.relocated.has(node) && isSameJson(node, origin.read))
      untouched.add(origin);
  // The pairing does not matter if all items stay as they are, or if all are dropped.
  const arrays = new Set(
    [...new Set(converted.flatMap((part) => part.uncertainArrays))].filter(
      ({ items = [] }) =>
        items.some((item) => !untouched.has(item)) && items.some((item) => inherited.has(item)),
    ),
  );
  if (arrays.size === 0) return;
  const sorted = findSortedPart(
    base.stored as JsonNode,
    Array.from(arrays, ({ read, stored }) => [read, stored as JsonNode]),
    converted.flatMap((part) =>
      part.uncertainArrays.some((one) => arrays.has(one)) ? [part.read] : [],
    ),
    decode,
  );
  if (sorted === undefined) return;
  const problem = 'cannot keep the hidden fields of its item, because the schema sorts the array';
  throw invalidValueError(sorted.path, problem, NO_SCHEMA_ADVICE);
}

/** Stores preserved parts as `put` would, but only those without which the value reads wrongly. */
class MergeRepair {
  readonly #parts: ReadonlyMap<JsonNode, PreservedPart>;
  #trialCount = 0;

  constructor(
    private readonly next: JsonNode,
    private readonly lineage: Lineage,
    private readonly decode: Decode,
    private readonly readBack: ReadBack,
    private readonly first: Trial,
  ) {
    const storable = first.merge.preserved.filter(({ node }) =>
      node.flatten().every(({ isJson }) => isJson),
    );
    this.#parts = new Map(storable.map((part) => [part.node, part]));
  }

  run(): JsonMerge {
    // A stored field that reads differently may belong to another item. Rewriting it would hide that.
    for (const { node, kind } of this.first.misreads ?? []) {
      const origin = this.lineage.origins.get(node);
      if (kind === 'untouched' && origin?.stored && origin.uncertainArrays.length > 0)
        throw invalidValueError(node.path, ...REFUSALS[kind]);
    }
    const corrected = this.#correct(this.first);
    if (isRight(corrected)) return corrected.merge;
    // The change may need a newer layout, to which the schema upgrades the record on each read.
    const byKind = groupBy(this.#parts.values(), ({ kind }) => kind);
    const nodes: JsonNode[] = [];
    for (const kind of ['default', 'converted', 'hidden'] as const) {
      if (!byKind.has(kind)) continue;
      for (const { node } of byKind.get(kind) ?? []) nodes.push(node);
      const trial = this.#correct(this.#try(nodes));
      if (isRight(trial)) return this.#minimize(trial.merge);
    }
    const misread = (corrected.misreads ?? this.first.misreads)?.[0];
    if (misread) throw invalidValueError(misread.node.path, ...REFUSALS[misread.kind]);
    // The value is invalid, so this throws the schema's own error.
    this.decode(this.first.merge.text);
    return this.first.merge;
  }

  #try(asPut: readonly JsonNode[]): Trial {
    if (++this.#trialCount > MAX_TRIALS) {
      const problem =
        'cannot be changed, because the schema renames or converts too many of its fields';
      throw invalidValueError([], problem, NO_SCHEMA_ADVICE);
    }
    const merge = new JsonMerge(this.next, this.lineage, new Set(asPut));
    const decoded = tryOrUndefined(() => this.decode(merge.text));
    const keepsHidden = asPut.every((node) => this.#parts.get(node)?.kind !== 'hidden');
    return { merge, misreads: decoded && this.readBack.findMisreads(decoded, keepsHidden) };
  }

  /** Tries the other form of each part that was misread. */
  #correct(trial: Trial): Trial {
    const misread = this.#findMisreadParts(trial);
    const { asPut } = trial.merge;
    if (misread.size === 0) return trial;
    return this.#try([...without(asPut, misread), ...without(misread, asPut)]);
  }

  #findMisreadParts({ misreads = [] }: Trial): Set<JsonNode> {
    const nodes = new Set(misreads.map(({ node }) => node));
    for (const node of nodes) if (node.parent && !this.#parts.has(node)) nodes.add(node.parent);
    return new Set([...nodes].filter((node) => this.#parts.has(node)));
  }

  /**
   * Preserves again what the schema does not need changed. Fields of the same name are tried
   * together, so the number of trials does not grow with the number of array items.
   */
  #minimize(merge: JsonMerge): JsonMerge {
    let best = merge;
    let dropped: JsonNode | undefined;
    const restore = (groups: readonly JsonNode[][]): void => {
      const nodes = groups.flat();
      const trial = this.#try(without(best.asPut, nodes));
      if (isRight(trial)) {
        best = trial.merge;
      } else if (groups.length > 1) {
        if (without(nodes, this.#findMisreadParts(trial)).length === 0) return;
        restore(groups.slice(0, groups.length >> 1));
        restore(groups.slice(groups.length >> 1));
      } else if (!trial.misreads?.some(({ kind }) => kind === 'changed')) {
        // A hidden field that undoes a change is not lost: the callback saw it under another name.
        dropped ??= nodes.find((node) => this.#parts.get(node)?.kind === 'hidden');
      }
    };
    for (const nodes of groupBy(merge.asPut, (node) => this.#isInUntouchedObject(node)).values())
      restore([...groupBy(nodes, ({ step }) => typeof step === 'string' && step).values()]);
    best.dropped ??= dropped;
    return best;
  }

  #isInUntouchedObject(node: JsonNode): boolean {
    const parent = this.#parts.get(node)?.parent;
    return parent !== undefined && isSameJson(parent, this.lineage.origins.get(parent)?.read);
  }
}

function isRight({ misreads }: Trial): boolean {
  return misreads?.length === 0;
}
