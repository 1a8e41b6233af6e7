// Tracks the JSON values that one run of a callback reads, and merges the values that it writes.

import { checkValue } from '../../../core/limits.js';
import { decodeText, type Codec, type JsonFormat } from '../../api/codecs/codec.js';
import type { Connection } from '../../connection/connection.js';
import { findLoss } from '../../api/codecs/lossy-json.js';
import { decodeValue, encodeJson, encodeValue } from '../../api/entry.js';
import { findCopied, findReplaced, reportLost, reportUnclearMove } from './hidden-fields.js';
import { JsonMerge } from './json-merge.js';
import {
  describeValue,
  isSameTree,
  withoutWhitespace,
  parseJsonTree,
  tryOrUndefined,
  type JsonNode,
} from './json-tree.js';
import { Lineage, type NewValue } from './lineage.js';
import { Origin } from './origin.js';
import { ReadObjects, type ObjectIdentity } from './read-objects.js';
import { checkItemOrder, mergeForSchema } from './schema-merge.js';

const LATE_MOVE_ADVICE =
  'To move it with its object, remove the object from its old key before you read the new key.';

export type EditorSettings = Pick<Connection, 'strict' | 'limits'>;

export interface Encoded {
  readonly bytes: Uint8Array;
  /** Set if the callback has changed nothing. A generated default may still change the bytes. */
  readonly isUntouched?: boolean;
}

/** Returns a put's bytes. Until the callback ends, a write of another key can still change them. */
export type Encode = () => Encoded;

/** A stored value that the callback has read. */
export class JsonSnapshot {
  #origin: Origin | undefined;

  constructor(
    readonly text: string,
    /** The text that `put` would store for the decoded value. */
    readonly encoded: string | undefined,
    readonly codec: Codec<unknown>,
    readonly format: JsonFormat,
    /** The decoded value. Undefined if `encoded` lacks nothing but whitespace. */
    private readonly read: JsonNode | undefined,
  ) {}

  get origin(): Origin {
    if (this.#origin) return this.#origin;
    const stored = parseJsonTree(this.text);
    return (this.#origin = new Origin(this.read ?? stored, stored));
  }
}

interface Put extends NewValue {
  /** The lineage from which its bytes were last computed. */
  lineage: Lineage;
  isReadBack: boolean;
  readonly format: JsonFormat;
}

/** What the callback has done with a key since it last deleted it. */
class KeyState {
  readonly snapshots: JsonSnapshot[] = [];
  put: Put | undefined;
  /** The earlier puts that were read back. Later puts build on their bytes, which are thus final. */
  readonly finalPuts: Put[] = [];

  constructor(readonly deleted: JsonSnapshot[] = []) {}
}

/**
 * Most values encode to their stored text. Until one does not, this class builds no trees.
 * Keys are identified by their bytes as Latin-1 strings.
 */
export class JsonEditor {
  readonly #keys = new Map<string, KeyState>();
  #objects: ReadObjects | undefined;
  /** The values that were read before `#objects` was needed. */
  readonly #unregistered: [unknown, JsonSnapshot][] = [];
  /** The latest decoded value of each key. */
  readonly #values = new Map<string, [unknown, JsonSnapshot]>();
  /** For a value that was read back from a put, the base of that put. */
  readonly #previous = new Map<Origin | undefined, Origin | undefined>();
  #hidesData = false;
  readonly #snapshots = new Map<Origin, JsonSnapshot>();
  readonly #rounded = new Set<string>();
  /** The lineage of all keys' puts, until the next write. */
  #lineage: Lineage | undefined;

  constructor(private readonly connection: EditorSettings) {}

  /** Records a decoded value, and returns the value to pass to the callback. */
  read<V>(
    name: string,
    value: V,
    text: string,
    codec: Codec<V>,
    format: JsonFormat,
  ): [V, JsonSnapshot] {
    const encoded = tryOrUndefined(() => JSON.stringify(value));
    // A schema may have turned `{}` into an empty Map, whose JSON would not show later additions.
    const isExact =
      (encoded === text || encoded === withoutWhitespace(text)) &&
      (format === true || findLoss(value) === undefined);
    const read = isExact ? undefined : tryOrUndefined(() => describeValue(value));
    const { snapshots, put } = this.#stateOf(name);
    if (put) put.isReadBack = true;
    let snapshot = snapshots.findLast((one) => one.format === format);
    if (snapshot?.text !== text) {
      snapshots.push((snapshot = new JsonSnapshot(text, encoded, codec, format, read)));
      if (put?.format === format) {
        this.#previous.set(snapshot.origin, put.base);
        linkReadBack(snapshot.origin, put.next, put.lineage);
      }
    }
    this.#values.set(name, [value, snapshot]);
    if (!read && !this.#objects) {
      this.#unregistered.push([value, snapshot]);
      return [value, snapshot];
    }
    for (const earlier of this.#unregistered.splice(0)) this.#register(...earlier);
    const registered = this.#register(value, snapshot, read);
    // Without a mark, a copy of a complete value could be taken for an edit of the one it replaces.
    const peers = [...this.#values.values()].filter(([, peer]) => peer.format === format);
    if (peers.some(([, { origin }]) => origin.hidesData))
      for (const [peer] of peers) this.#objects?.mark(peer);
    return [registered, snapshot];
  }

  /** Whether `value` is the decoded value of `snapshot`, or a spread copy that has its mark. */
  isFrom(value: unknown, snapshot: JsonSnapshot): boolean {
    return this.#objects?.identify(value)?.origins.includes(snapshot.origin) ?? false;
  }

  /** Captures `value` as it is now. `old` is the value that it updates. */
  put<V>(name: string, value: V, codec: Codec<V>, format: JsonFormat, old?: JsonSnapshot): Encode {
    const plain = this.#objects ? undefined : this.#encodeUnlessConverted(value, codec, old);
    const next = plain ? undefined : tryOrUndefined(() => describeValue(value));
    // The codec reports a value that cannot be described, such as a circular one.
    if (next === undefined)
      return this.putBytes(name, Buffer.from(plain ?? encodeValue(codec, value)));
    const state = this.#stateOf(name);
    const base = old?.origin;
    const deleted = new Set(state.deleted.map(({ origin }) => origin));
    const newValue = { next, base, deleted, identities: this.#identify(next, format) };
    const lineage = new Lineage([newValue], ({ root }) => root !== base);
    const put = { ...newValue, lineage, format, isReadBack: false };
    // Whether an object from another place is a move or a copy depends on later writes.
    const encoded = lineage.relocated.size > 0 ? undefined : this.#merge(put, codec, format, old);
    this.#replacePut(state, put);
    // If only one value is involved, its lineage is that of the whole update.
    if (base && this.#keys.size === 1 && this.#snapshots.size === 1) this.#lineage = lineage;
    return () => {
      if (encoded) return encoded;
      put.lineage = this.#traceAll();
      return this.#merge(put, codec, format, old);
    };
  }

  /** Records a put that needs no merge. */
  putBytes(name: string, bytes: Uint8Array): Encode {
    checkSize(bytes, this.connection);
    this.#replacePut(this.#stateOf(name), undefined);
    return () => ({ bytes });
  }

  delete(name: string): void {
    const { deleted, snapshots } = this.#stateOf(name);
    this.#keys.set(name, new KeyState([...deleted, ...snapshots]));
    this.#lineage = undefined;
  }

  /** Extends the key's last delete to a value whose read was in flight at that time. */
  markDeleted(name: string, snapshot: JsonSnapshot): void {
    const { snapshots, deleted } = this.#stateOf(name);
    deleted.push(...snapshots.splice(snapshots.indexOf(snapshot), 1));
    this.#lineage = undefined;
  }

  /** Warns about the hidden fields that the writes lose, or throws under `strict`. */
  checkHiddenFields(): void {
    if (!this.#hidesData) return;
    const { strict } = this.connection;
    const lineage = this.#traceAll();
    for (const { put, finalPuts } of this.#keys.values()) {
      for (const earlier of finalPuts) {
        reportLost(findReplaced(earlier, earlier.lineage), lineage, strict);
        reportLost(findCopied(earlier, earlier.lineage), lineage, strict, LATE_MOVE_ADVICE);
        reportUnclearMove(earlier, earlier.lineage, strict);
      }
      if (put === undefined) continue;
      reportLost(findReplaced(put, lineage), lineage, strict);
      reportUnclearMove(put, lineage, strict);
    }
  }

  /** See {@link ReadObjects.removeMarks}. */
  removeMarks<T>(result: T): T {
    return this.#objects ? this.#objects.removeMarks(result) : result;
  }

  #stateOf(name: string): KeyState {
    const state = this.#keys.get(name) ?? new KeyState();
    this.#keys.set(name, state);
    return state;
  }

  #register<V>(value: V, snapshot: JsonSnapshot, read?: JsonNode): V {
    const objects = (this.#objects ??= new ReadObjects());
    const { origin } = snapshot;
    this.#snapshots.set(origin, snapshot);
    for (const text of origin.listRounded()) this.#rounded.add(text);
    const node = read ?? tryOrUndefined(() => describeValue(value));
    this.#hidesData ||= origin.hidesData;
    return node ? (objects.add(node, origin) as V) : value;
  }

  /** Returns undefined if the schema that has read `old` would not read `value` back as it is. */
  #encodeUnlessConverted<V>(value: V, codec: Codec<V>, old?: JsonSnapshot): Uint8Array | undefined {
    if (old === undefined) return encodeValue(codec, value);
    const hasSchema = old.format !== true;
    const bytes = hasSchema ? encodeJson(value, this.connection.strict) : encodeValue(codec, value);
    const text = decodeText(bytes);
    if (text === old.encoded) return Buffer.from(old.text);
    if (!hasSchema) return bytes;
    const decoded = decodeValue(codec, bytes);
    return tryOrUndefined(() => JSON.stringify(decoded)) === text ? bytes : undefined;
  }

  #identify(next: JsonNode, format: JsonFormat): Map<JsonNode, ObjectIdentity> {
    const identities = new Map<JsonNode, ObjectIdentity>();
    for (const node of next.flatten()) {
      const identity = this.#objects?.identify(node.value);
      if (identity === undefined) continue;
      // Without a schema, nothing would hide or convert the stored form of a schema's object.
      const origins = identity.origins.filter(
        ({ root, read }) =>
          read.kind === node.kind &&
          (format !== true || this.#snapshots.get(root)?.format === true),
      );
      if (origins.length > 0) identities.set(node, { ...identity, origins });
    }
    return identities;
  }

  #replacePut(state: KeyState, put: Put | undefined): void {
    const earlier = state.put;
    if (earlier?.isReadBack && (!put?.base || put.base !== earlier.base))
      state.finalPuts.push(earlier);
    state.put = put;
    this.#lineage = undefined;
  }

  #traceAll(): Lineage {
    const states = [...this.#keys.values()];
    const puts = states.flatMap(({ put }) => put ?? []);
    const overwritten = new Set([
      ...puts.map(({ base }) => base),
      ...states.flatMap(({ deleted }) => deleted.map(({ origin }) => origin)),
    ]);
    for (const origin of overwritten) overwritten.add(this.#previous.get(origin));
    return (this.#lineage ??= new Lineage(puts, ({ first }) => !overwritten.has(first.root)));
  }

  #merge<V>(
    { next, lineage }: Put,
    codec: Codec<V>,
    format: JsonFormat,
    old?: JsonSnapshot,
  ): Encoded {
    const sources = Array.from(lineage.relocated, (node) => lineage.inherited.get(node)?.root);
    for (const root of new Set([old?.origin, ...sources])) {
      const source = root?.hidesData && this.#snapshots.get(root);
      if (source) checkItemOrder(source.origin, lineage, decoderOf(source.codec));
    }
    const first = new JsonMerge(next, lineage);
    const isUntouched =
      first.text === old?.origin.stored?.text && isSameTree(next, old.origin.read);
    const verify = () => mergeForSchema(first, decoderOf(codec), old?.origin);
    let merge = first;
    // An update that changes nothing does not fail, whatever the schema does.
    if (format !== true) merge = isUntouched ? (tryOrUndefined(verify) ?? first) : verify();
    merge.reportLosses(this.#rounded, this.connection.strict);
    const text = old && isUntouched && merge === first ? old.text : merge.text;
    return { bytes: checkSize(Buffer.from(text), this.connection), isUntouched };
  }
}

function decoderOf<V>(codec: Codec<V>): (text: string) => JsonNode {
  return (text) => describeValue(decodeValue(codec, Buffer.from(text)));
}

/** Links each part of a value that was read back to the origin from which `written` inherited. */
function linkReadBack(origin: Origin, written: JsonNode | undefined, lineage: Lineage): void {
  if (written === undefined) return;
  origin.first = lineage.inherited.get(written)?.first ?? origin;
  for (const child of origin.children)
    linkReadBack(child, child.stored && written.childAt(child.stored.step), lineage);
}

/** Returns `bytes`, or throws if a value cannot be that large. */
export function checkSize(bytes: Uint8Array, { limits }: EditorSettings): Uint8Array {
  const problem = checkValue(bytes.length, limits);
  if (problem !== undefined) throw problem;
  return bytes;
}
