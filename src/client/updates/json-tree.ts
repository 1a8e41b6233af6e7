// A tree representation of JSON in which every node keeps its source text. Read-modify-writes use
// it to compare a stored value with a callback's result, and to copy unchanged parts verbatim.

import { inspect } from 'node:util';
import { tagOf } from '../../core/realms.js';
import { hidesContent } from '../lossy-json.js';

/** A JSON value with its text. Unlike the result of `JSON.parse`, it keeps every digit of a number. */
export interface JsonNode {
  readonly text: string;
  /** Set for an object. */
  readonly fields?: ReadonlyMap<string, JsonNode>;
  /** Set for an array. */
  readonly items?: readonly JsonNode[];
  /** The JavaScript value, if {@link describeValue} made this node. */
  readonly value?: unknown;
}

/** Skips separators, and captures a bracket, a string or another literal. */
const TOKEN = /[\s,:]*([[\]{}]|"[^"\\]*(?:\\.[^"\\]*)*"|[^\s,\]}]+)/y;

/** Parses text that `JSON.parse` accepts. It does not check the syntax again. */
export function parseJsonTree(json: string): JsonNode {
  TOKEN.lastIndex = 0;
  const nextToken = (): string => (TOKEN.exec(json) as RegExpExecArray)[1] as string;
  const parse = (first: string): JsonNode => {
    // `TOKEN.lastIndex` is just past `first`. If `first` is a bracket, `start` is its offset.
    const start = TOKEN.lastIndex - 1;
    if (first === '[') {
      const items: JsonNode[] = [];
      for (let token = nextToken(); token !== ']'; token = nextToken()) items.push(parse(token));
      return { text: json.slice(start, TOKEN.lastIndex), items };
    }
    if (first !== '{') return { text: first };
    const fields = new Map<string, JsonNode>();
    // `token` is a field's quoted name, and the next token begins the field's value.
    for (let token = nextToken(); token !== '}'; token = nextToken())
      fields.set(JSON.parse(token) as string, parse(nextToken()));
    return { text: json.slice(start, TOKEN.lastIndex), fields };
  };
  return parse(nextToken());
}

/**
 * Returns the tree of a JavaScript value as it is now. A part that JSON cannot represent, such as a
 * Set or a BigInt, becomes a leaf whose text is not JSON. Changes to such a part can then be
 * detected.
 *
 * `key` is the value's field name or array index, which `JSON.stringify` would pass to `toJSON`.
 */
export function describeValue(value: unknown, key: string | number = ''): JsonNode {
  if (ArrayBuffer.isView(value)) {
    const bytes = Buffer.from(value.buffer, value.byteOffset, value.byteLength);
    return { text: `<${bytes.toString('hex')}>`, value };
  }
  const { toJSON } = (typeof value === 'object' && value ? value : {}) as { toJSON?: unknown };
  const json: unknown = typeof toJSON === 'function' ? toJSON.call(value, String(key)) : value;
  if (Array.isArray(json)) {
    const items = Array.from(json, (item, index) => describeValue(item, index));
    return { text: `[${items.map(({ text }) => text).join()}]`, items, value };
  }
  if (!hasFields(json)) return { text: describeLeaf(json), value };
  const fields = new Map<string, JsonNode>();
  const members: string[] = [];
  for (const [name, field] of Object.entries(json)) {
    if (field === undefined || typeof field === 'function' || typeof field === 'symbol') continue;
    const node = describeValue(field, name);
    fields.set(name, node);
    members.push(`${JSON.stringify(name)}:${node.text}`);
  }
  return { text: `{${members.join()}}`, fields, value };
}

/**
 * Whether `value` is an object whose content is in its fields, unlike a Set or a boxed primitive.
 */
function hasFields(value: unknown): value is object {
  if (typeof value !== 'object' || value === null) return false;
  if (value.constructor === Object) return true;
  // `hidesContent` is true for types such as Map and Set. `tagOf` returns the built-in type's name.
  return !hidesContent(value) && !['Number', 'String', 'Boolean'].includes(tagOf(value));
}

function describeLeaf(value: unknown): string {
  if (typeof value === 'string') return JSON.stringify(value);
  if (typeof value === 'number' || typeof value === 'boolean') return String(value);
  return inspect(value, { depth: null, maxArrayLength: null, maxStringLength: null });
}

/** Returns the fields of an object or the items of an array, with their names or indexes. */
export function childrenOf(node: JsonNode): Iterable<readonly [string | number, JsonNode]> {
  return node.fields ?? node.items?.entries() ?? [];
}

export function childAt(node: JsonNode | undefined, step: string | number): JsonNode | undefined {
  return typeof step === 'string' ? node?.fields?.get(step) : node?.items?.[step];
}

/** Compares two trees, and ignores the order of fields. */
export function isSameJson(a: JsonNode | undefined, b: JsonNode | undefined): boolean {
  if (a?.text === b?.text) return true;
  const size = a?.fields?.size ?? a?.items?.length;
  // A missing node, a leaf or an empty container is compared only by its text.
  if (!a || !size) return false;
  if (size !== (b?.fields?.size ?? b?.items?.length)) return false;
  return [...childrenOf(a)].every(([step, child]) => isSameJson(child, childAt(b, step)));
}

/** Returns the text of an object, given the texts of its fields. */
export function formatObject(fields: ReadonlyMap<string, string>): string {
  return `{${Array.from(fields, ([name, text]) => `${JSON.stringify(name)}:${text}`).join()}}`;
}

/** Returns the text that `JSON.stringify` would write after parsing this node. */
export function normalizeText(node: JsonNode): string {
  return JSON.stringify(JSON.parse(node.text));
}
