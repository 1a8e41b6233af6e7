// The JSON values that one run of a callback has read, and the merge of its results with them.

import type { Codec, JsonFormat } from '../../api/codecs/codec.js';
import { decodeValue } from '../../api/entry.js';
import { checkItemOrder } from './item-order.js';
import { JsonMerge } from './json-merge.js';
import {
  describeValue,
  isSameJson,
  parseJsonTree,
  tryOrUndefined,
  type Decode,
  type JsonNode,
} from './json-tree.js';
import type { Lineage, NewValue } from './lineage.js';
import { Origin } from './origin.js';
import { ReadObjects, type ObjectIdentity } from './read-objects.js';
import { SchemaMerge } from './schema-merge.js';
import { Spellings } from './spellings.js';

/** A stored value that the callback has read. */
export interface JsonSnapshot {
  readonly text: string;
  /** The text that `put` would store for the decoded value. */
  readonly encoded: string | undefined;
  readonly codec: Codec<unknown>;
  readonly format: JsonFormat;
  /** Set by {@link ReadValues.add}. */
  origin?: Origin;
}

export class ReadValues {
  readonly objects = new ReadObjects();
  readonly snapshots = new Map<Origin, JsonSnapshot>();
  readonly #spellings = new Spellings();

  /** Returns the value to pass to the callback. `isExact` is set if decoding has lost nothing. */
  add<V>(value: V, snapshot: JsonSnapshot, isExact: boolean): V {
    const read = tryOrUndefined(() => describeValue(value));
    if (snapshot.origin === undefined) {
      const stored = parseJsonTree(snapshot.text);
      snapshot.origin = new Origin(isExact || !read ? stored : read, stored);
      this.snapshots.set(snapshot.origin, snapshot);
      this.#spellings.add(snapshot.origin);
    }
    return read ? (this.objects.add(read, snapshot.origin) as V) : value;
  }

  identify(
    next: JsonNode,
    format: JsonFormat,
    base?: Origin,
  ): Pick<NewValue, 'identities' | 'peers'> {
    const identities = new Map<JsonNode, ObjectIdentity>();
    for (const node of next.flatten()) {
      const identity = this.objects.identify(node.value);
      const origins = identity?.origins.filter(
        ({ root, read }) =>
          read.kind === node.kind &&
          (node.kind !== 'leaf' || read.name === node.name) &&
          // Without a schema, nothing would hide or convert the stored form of a schema's object.
          (format !== true || this.snapshots.get(root)?.format === true),
      );
      if (identity && origins?.length) identities.set(node, { ...identity, origins });
    }
    const peers = [...(base?.hidesData ? this.snapshots : [])].flatMap(([root, one]) =>
      one.format === format && root !== base ? root : [],
    );
    return { identities, peers };
  }

  /** `schema` is undefined for plain JSON. */
  merge(
    { next, base }: NewValue,
    lineage: Lineage,
    schema?: Codec<unknown>,
  ): [merge: JsonMerge, isUntouched: boolean] {
    const sources = Array.from(lineage.relocated, (node) => lineage.inherited.get(node)?.root);
    for (const root of new Set([base, ...sources])) {
      const source = root?.hidesData && this.snapshots.get(root);
      if (source) checkItemOrder(root, lineage, decoderOf(source.codec));
    }
    const first = new JsonMerge(next, lineage, this.#spellings);
    const isUntouched = first.text === base?.stored?.text && isSameJson(next, base.read);
    const verify = () => (schema ? new SchemaMerge(first, decoderOf(schema)).run() : first);
    // An update that changes nothing does not fail, whatever the schema does.
    return [isUntouched ? (tryOrUndefined(verify) ?? first) : verify(), isUntouched];
  }
}

function decoderOf(codec: Codec<unknown>): Decode {
  return (text) => describeValue(decodeValue(codec, Buffer.from(text)));
}
