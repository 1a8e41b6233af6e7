// A tree representation of JSON, in which updates compare a stored value with a callback's result.
//
// Decoding can lose data: a schema may hide fields, and `JSON.parse` rounds large integers. What
// the callback has left alone must keep its stored form, so an update must find out which stored
// node each node of the result came from. The callback may have moved or copied nodes, so
// `content`, `id`, `name` and `fingerprint` help to recognize a node in another place.

import { createHash } from 'node:crypto';
import { inspect } from 'node:util';
import { tagOf } from '../../../core/realms.js';
import type { Codec } from '../../api/codecs/codec.js';
import { findHiddenContent, type JsonPath } from '../../api/codecs/lossy-json.js';
import { decodeValue } from '../../api/entry.js';

/** A field name or an array index. */
export type Step = JsonPath[number];

/** A longer `content` is hashed, so that a node's text is not repeated in all its ancestors. */
const MAX_CONTENT_LENGTH = 256;

/** An object, array or leaf, made by {@link parseJsonTree} or {@link describeValue}. */
export class JsonNode {
  /** For a parsed node, its exact source text. {@link describeValue} sets it only for leaves. */
  text = '';
  fields: Map<string, JsonNode> | undefined;
  items: JsonNode[] | undefined;
  /** The JavaScript value, if {@link describeValue} made this node. */
  value: unknown;
  /** False for a leaf whose text is not JSON, such as a Set or a BigInt. */
  isJson = true;
  #content: string | undefined;
  #fingerprint: string | undefined;

  constructor(
    readonly parent: JsonNode | undefined,
    /** The node's field name or index in its parent. */
    readonly step: Step,
  ) {}

  get kind(): 'object' | 'array' | 'leaf' {
    if (this.fields) return 'object';
    return this.items ? 'array' : 'leaf';
  }

  get children(): Iterable<JsonNode> {
    return this.fields?.values() ?? this.items ?? [];
  }

  get path(): JsonPath {
    return this.parent ? [...this.parent.path, this.step] : [];
  }

  /**
   * The name of the nearest field that is or contains this node. Together with its text, the name
   * identifies a leaf that has moved.
   */
  get name(): string {
    return typeof this.step === 'string' ? this.step : (this.parent as JsonNode).name;
  }

  /** Whether this node is or contains an object, and so may have fields that a schema hides. */
  get hasObjects(): boolean {
    return !!this.fields || !!this.items?.some((item) => item.hasObjects);
  }

  /** Equal for two nodes if they differ at most in whitespace and in the order of fields. */
  get content(): string {
    if (this.kind === 'leaf') return this.text;
    if (this.#content !== undefined) return this.#content;
    const parts =
      this.items?.map(({ content }) => content) ??
      Array.from(this.children, ({ step, content }) => formatField(step, content)).toSorted();
    const text = `${this.kind}(${parts.join()})`;
    const isShort = text.length <= MAX_CONTENT_LENGTH;
    return (this.#content = isShort ? text : createHash('sha256').update(text).digest('base64'));
  }

  /**
   * The content of the field `id`, unless it is absent or null. Objects with the same id count as
   * versions of one object, even if their other fields differ.
   */
  get id(): string | undefined {
    const id = this.fields?.get('id')?.content;
    return id === 'null' ? undefined : id;
  }

  /**
   * The object's string fields except `id`, or its whole content if it has none. If a callback
   * copies an object, as in `{ ...item, id: 2 }`, the copy probably has the same fingerprint.
   */
  get fingerprint(): string {
    const pick = ({ step, text }: JsonNode) => (step !== 'id' && text[0] === '"' ? text : '');
    return (this.#fingerprint ??= Array.from(this.children, pick).join('') || this.content);
  }

  childAt(step: Step): JsonNode | undefined {
    return typeof step === 'string' ? this.fields?.get(step) : this.items?.[step];
  }

  /** Returns this node and all its descendants, each after its parent. */
  flatten(): JsonNode[] {
    const nodes: JsonNode[] = [this];
    for (const node of nodes) for (const child of node.children) nodes.push(child);
    return nodes;
  }
}

/** Skips separators, and captures a bracket, a string or another literal. */
const TOKEN = /[\s,:]*([[\]{}]|"[^"\\]*(?:\\.[^"\\]*)*"|[^\s,\]}]+)/y;

/** Parses text that `JSON.parse` accepts. It does not check the syntax again. */
export function parseJsonTree(json: string): JsonNode {
  TOKEN.lastIndex = 0;
  const nextToken = (): string => (TOKEN.exec(json) as RegExpExecArray)[1] as string;
  const parse = (first: string, parent: JsonNode | undefined, step: Step): JsonNode => {
    const node = new JsonNode(parent, step);
    const start = TOKEN.lastIndex - first.length;
    if (first === '[') {
      node.items = [];
      for (let token = nextToken(); token !== ']'; token = nextToken())
        node.items.push(parse(token, node, node.items.length));
    } else if (first === '{') {
      node.fields = new Map();
      for (let token = nextToken(); token !== '}'; token = nextToken()) {
        const name = JSON.parse(token) as string;
        node.fields.set(name, parse(nextToken(), node, name));
      }
    }
    node.text = json.slice(start, TOKEN.lastIndex);
    return node;
  };
  return parse(nextToken(), undefined, '');
}

/** Returns the tree of a JavaScript value as it is now. Throws if the value is circular. */
export function describeValue(value: unknown, parent?: JsonNode, step: Step = ''): JsonNode {
  const node = new JsonNode(parent, step);
  node.value = value;
  const toJSON: unknown = typeof value === 'object' && value && Reflect.get(value, 'toJSON');
  const hasToJson = typeof toJSON === 'function' && !ArrayBuffer.isView(value);
  const json: unknown = hasToJson ? toJSON.call(value, String(step)) : value;
  if (Array.isArray(json) && !findHiddenContent(json)) {
    node.items = Array.from(json, (item, index) => describeValue(item, node, index));
  } else if (hasFields(json)) {
    node.fields = new Map();
    for (const [name, field] of Object.entries(json))
      if (field !== undefined) node.fields.set(name, describeValue(field, node, name));
  } else {
    node.isJson =
      value === null ||
      typeof json === 'string' ||
      typeof json === 'boolean' ||
      Number.isFinite(json);
    node.text = node.isJson ? JSON.stringify(json) : describeOther(json);
  }
  return node;
}

/**
 * Returns the tree of the value that `codec` decodes from `text`. The codec applies the
 * application's schema, and throws if the schema rejects the value.
 */
export function decode(codec: Codec<unknown>, text: string): JsonNode {
  return describeValue(decodeValue(codec, Buffer.from(text)));
}

/**
 * Whether `value` is an object whose content is in its fields, unlike a Set or a boxed primitive.
 */
function hasFields(value: unknown): value is object {
  if (typeof value !== 'object' || value === null) return false;
  if (Object.getPrototypeOf(value) === Object.prototype) return true;
  return !findHiddenContent(value) && !['Number', 'String', 'Boolean'].includes(tagOf(value));
}

function describeOther(value: unknown): string {
  return ArrayBuffer.isView(value)
    ? `<${Buffer.from(value.buffer, value.byteOffset, value.byteLength).toString('hex')}>`
    : inspect(value, { depth: null, maxArrayLength: null, maxStringLength: null });
}

/** Whether the nodes have the same `content`. */
export function isSameJson(a: JsonNode | undefined, b: JsonNode | undefined): boolean {
  if (!a || !b) return a === b;
  if (a.fields?.size !== b.fields?.size || a.items?.length !== b.items?.length) return false;
  if (a.kind === 'leaf') return a.text === b.text;
  for (const child of a.children) if (!isSameJson(child, b.childAt(child.step))) return false;
  return true;
}

export function minify(json: string): string {
  return json.replaceAll(/("[^"\\]*(?:\\.[^"\\]*)*")|\s+/g, '$1');
}

export function formatField(name: Step, text: string): string {
  return `${JSON.stringify(name)}:${text}`;
}

/** Returns a parsed node as plain `JSON.parse` reads it, without a codec or its schema. */
export function normalize(node: JsonNode): JsonNode {
  return describeValue(JSON.parse(node.text));
}

/** Returns undefined if `work` throws. */
export function tryOrUndefined<T>(work: () => T): T | undefined {
  try {
    return work();
  } catch {
    return undefined;
  }
}
