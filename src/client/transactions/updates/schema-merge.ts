// An update stores a *merged text* (`JsonMerge`), which mixes stored forms with new values, and a
// schema may read that mix differently from what the callback returned. For example, it may
// generate a new default for a field that is still absent.
//
// A schema is an arbitrary function, so only decoding shows what it does. A *choice* is a part that
// can be written in two ways, such as a default that is either left out or stored. To *switch* it
// is to use the second way. Each *trial* builds a `JsonMerge` with some choices switched, and
// decodes the text. A part that decodes differently from the callback's result is a *misread*. The
// search looks for a text that reads correctly and switches as little as possible.

import type { Codec } from '../../api/codecs/codec.js';
import { invalidValueError } from './hidden-fields.js';
import { JsonMerge } from './json-merge.js';
import { decode, isSameJson, tryOrUndefined, type JsonNode } from './json-tree.js';
import { PartMapping } from './part-mapping.js';
import { groupBy, without } from './match-items.js';
import { findMisreads, type Misread } from './read-back.js';
import { StoredTexts } from './stored-texts.js';

/** Each trial decodes the whole value, so this bound keeps the time linear in its size. */
const MAX_TRIALS = 128;
const TOO_MANY = 'cannot be changed, because the schema renames or converts too many of its fields';
const OVERRIDDEN = 'cannot be changed, because the schema reads it from other stored fields';

interface Trial {
  readonly merge: JsonMerge;
  /**
   * Undefined if the schema rejects the merge. `overridden` means that other stored fields undo the
   * callback's change.
   */
  readonly misreads: ReadonlyMap<JsonNode, Misread> | undefined;
}

export class SchemaMerge {
  #trialCount = 0;
  #putText: string | undefined;

  constructor(
    /** The merge in which no choice is switched. */
    private readonly first: JsonMerge,
    private readonly codec: Codec<unknown>,
  ) {}

  /** Returns the first merge or a corrected one, or throws INVALID_ARGUMENT. */
  run(): JsonMerge {
    const corrected = this.#fixMisreads(this.#try([]));
    if (readsCorrectly(corrected)) return corrected.merge;
    const [overridden] =
      [...(corrected.misreads ?? [])].find(([, why]) => why === 'overridden') ?? [];
    const isAcceptable = corrected.misreads && !overridden;
    // The schema may upgrade an old layout on each read, and the change may fit only the new
    // layout. So switch whole kinds of choices, the least harmful first, until the text reads
    // correctly.
    const byKind = groupBy(this.first.choices, ([, { kind }]) => kind);
    const nodes: JsonNode[] = [];
    for (const kind of ['copied', 'default', 'converted', 'hidden'] as const) {
      if (!byKind.has(kind) || (kind === 'hidden' && isAcceptable)) continue;
      for (const [node] of byKind.get(kind) ?? []) nodes.push(node);
      const trial = this.#fixMisreads(this.#try(nodes));
      if (readsCorrectly(trial)) return this.#minimize(trial);
    }
    if (overridden) throw invalidValueError(overridden, OVERRIDDEN);
    // If the value is invalid, this throws the schema's own error.
    decode(this.codec, corrected.merge.text);
    return corrected.merge;
  }

  #try(switched: readonly JsonNode[]): Trial {
    const { next, mapping, storedTexts, choices } = this.first;
    if (++this.#trialCount > MAX_TRIALS) throw invalidValueError(next, TOO_MANY);
    const merge =
      switched.length > 0
        ? new JsonMerge(next, mapping, storedTexts, new Set(switched))
        : this.first;
    const decoded = tryOrUndefined(() => decode(this.codec, merge.text));
    if (!decoded || isSameJson(next, decoded)) return { merge, misreads: decoded && new Map() };
    // Each trial decodes the text of a plain `put` again, because a computed field may depend on
    // the time.
    const afterPut = tryOrUndefined(() => {
      this.#putText ??= new JsonMerge(
        next,
        new PartMapping([], () => true),
        new StoredTexts(),
      ).text;
      return decode(this.codec, this.#putText);
    });
    const misreads = findMisreads(next, decoded, afterPut, mapping);
    // Dropping hidden fields is acceptable only if each of the callback's changes then reads
    // correctly.
    if (switched.some((node) => choices.get(node)?.kind === 'hidden'))
      for (const node of misreads.keys())
        if (!isSameJson(node, mapping.originals.get(node)?.read ?? node))
          misreads.set(node, 'overridden');
    return { merge, misreads };
  }

  /**
   * Switches each misread part to its other form, and keeps the switches that correct a misread.
   */
  #fixMisreads(trial: Trial, tried: readonly JsonNode[] = []): Trial {
    const { switched } = trial.merge;
    const toggle = (nodes: JsonNode[]): Trial =>
      nodes.length > 0
        ? this.#try([...without(switched, nodes), ...without(nodes, switched)])
        : trial;
    const misread = without(this.#findMisreadChoices(trial), tried);
    const all = toggle(misread);
    const fixed = all.misreads
      ? without(misread, this.#findMisreadChoices(all))
      : misread.filter((node) => this.first.choices.get(node)?.kind === 'copied');
    const result = fixed.length === misread.length ? all : toggle(fixed);
    if (!result.misreads || result === trial) return trial;
    // Correcting one part can expose another.
    return this.#fixMisreads(result, [...tried, ...misread]);
  }

  #findMisreadChoices({ misreads }: Trial): JsonNode[] {
    const { choices } = this.first;
    const nodes = new Set(misreads?.keys());
    for (const node of nodes) if (node.parent && !choices.has(node)) nodes.add(node.parent);
    return [...nodes].filter((node) => choices.has(node));
  }

  /**
   * Undoes the unnecessary switches, by bisection. Fields of the same name are tried together, so
   * the number of trials does not grow with the number of array items.
   */
  #minimize(best: Trial): JsonMerge {
    const { choices, mapping } = this.first;
    let dropped: JsonNode | undefined;
    const restore = (groups: readonly JsonNode[][]): void => {
      const nodes = groups.flat();
      const trial = this.#try(without(best.merge.switched, nodes));
      const misread = without(trial.misreads?.keys() ?? [], best.misreads?.keys() ?? []);
      if (readsCorrectly(trial) && misread.length === 0) {
        best = trial;
      } else if (groups.length > 1) {
        if (without(nodes, misread).length === 0) return;
        restore(groups.slice(0, groups.length >> 1));
        restore(groups.slice(groups.length >> 1));
      } else if (misread.every(({ step }) => step === nodes[0]?.step)) {
        // A hidden field that shows under another name is not lost: the callback has changed it.
        dropped ??= nodes.find((node) => choices.get(node)?.kind === 'hidden');
      }
    };
    const byParent = groupBy(best.merge.switched, (node) => choices.get(node)?.parent);
    const byChange = groupBy(byParent, ([one]) =>
      isSameJson(one, one && mapping.originals.get(one)?.read),
    );
    for (const group of byChange.values()) {
      const nodes = group.flatMap(([, siblings]) => siblings);
      restore([...groupBy(nodes, ({ name }) => name).values()]);
    }
    best.merge.dropped ??= dropped;
    return best.merge;
  }
}

/** A part that the schema computes would differ after a plain `put` too, and so does not count. */
function readsCorrectly({ misreads }: Trial): boolean {
  return !!misreads && [...misreads.values()].every((why) => why === 'computed');
}
