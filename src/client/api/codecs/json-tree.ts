// Parses and compares JSON texts without losing what `JSON.parse` loses, such as a number's digits.

import type { JsonPath } from './lossy-json.js';

type Step = JsonPath[number];

/** An object, an array or a leaf. */
export interface JsonNode {
  readonly kind: 'object' | 'array' | 'leaf';
  /** The exact source text. */
  readonly text: string;
  /** By field name or index. */
  readonly children: ReadonlyMap<Step, JsonNode>;
  readonly parent: JsonNode | undefined;
  readonly step: Step;
}

/** A node, and whatever another tree has in its place. */
export type Mismatch = readonly [node: JsonNode, other: JsonNode | undefined];

/** Skips separators, and captures a bracket, a string or another literal. */
const TOKEN = /[\s,:]*([[\]{}]|"[^"\\]*(?:\\.[^"\\]*)*"|[^\s,\]}]+)/y;
/** Captures a UTC timestamp without its zone and the zeros that end its fraction. */
const TIMESTAMP = /^("\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(?:\.\d*[1-9])?)\.?0*(?:Z|\+00:00)"$/;
/** The most digits that `toPrecision` gives. */
const MAX_PRECISION = 100;
const NO_CHILDREN: JsonNode['children'] = new Map();

/** Parses text that `JSON.parse` accepts. It does not check the syntax again. */
export function parseJsonTree(json: string): JsonNode {
  TOKEN.lastIndex = 0;
  const nextToken = (): string => (TOKEN.exec(json) as RegExpExecArray)[1] as string;
  const parse = (first: string, parent: JsonNode | undefined, step: Step): JsonNode => {
    if (first !== '{' && first !== '[')
      return { kind: 'leaf', text: first, children: NO_CHILDREN, parent, step };
    const start = TOKEN.lastIndex - 1;
    const kind: JsonNode['kind'] = first === '{' ? 'object' : 'array';
    const node = { kind, text: '', children: new Map<Step, JsonNode>(), parent, step };
    for (let token = nextToken(); token !== '}' && token !== ']'; token = nextToken()) {
      const next = kind === 'object' ? (JSON.parse(token) as string) : node.children.size;
      node.children.set(next, parse(kind === 'object' ? nextToken() : token, node, next));
    }
    node.text = json.slice(start, TOKEN.lastIndex);
    return node;
  };
  return parse(nextToken(), undefined, '');
}

export function pathOf({ parent, step }: JsonNode): JsonPath {
  return parent ? [...pathOf(parent), step] : [];
}

/** Returns the node and all its descendants. */
export function flatten(root: JsonNode): JsonNode[] {
  const nodes = [root];
  for (const { children } of nodes) for (const child of children.values()) nodes.push(child);
  return nodes;
}

/** Returns a part in which the trees differ by more than spacing, field order and notation. */
export function findDifference(
  a: JsonNode | undefined,
  b: JsonNode | undefined,
): JsonNode | undefined {
  if (!a || !b) return a ?? b;
  return (listMissing(a, b, isSameLeaf)[0] ?? listMissing(b, a, isSameLeaf)[0])?.[0];
}

/**
 * Returns the parts of `stored` that are omitted or changed in `read`, which is `stored` after
 * decoding and encoding. If there are none, the read was *exact*. It may have added defaults.
 */
export function listUnread(stored: JsonNode, read: JsonNode | undefined): Mismatch[] {
  return listMissing(
    stored,
    read,
    (a, b) =>
      isSameLeaf(a, b) ||
      (Number(a) === Number(b) && !isRounded(a)) ||
      a.replace(TIMESTAMP, '$1') === b.replace(TIMESTAMP, '$1'),
  );
}

/** Whether `text` is a number that JavaScript cannot read and write with all its digits. */
export function isRounded(text: string): boolean {
  const value = Number(text);
  const digits = Number.isNaN(value) ? undefined : significantDigits(text);
  if (digits === undefined || digits === significantDigits(String(value))) return false;
  if (Math.abs(value) > Number.MAX_SAFE_INTEGER) return true;
  // C and others print a double with more digits than it needs, as in 0.10000000000000001.
  return digits !== significantDigits(value.toPrecision(Math.min(digits.length, MAX_PRECISION)));
}

function listMissing(
  node: JsonNode,
  other: JsonNode | undefined,
  isSame: (a: string, b: string) => boolean,
  missing: Mismatch[] = [],
): Mismatch[] {
  if (node.text === other?.text) return missing;
  if (node.kind !== other?.kind || (node.kind === 'leaf' && !isSame(node.text, other.text)))
    missing.push([node, other]);
  else
    for (const [step, child] of node.children)
      listMissing(child, other.children.get(step), isSame, missing);
  return missing;
}

function isSameLeaf(a: string, b: string): boolean {
  const value: unknown = JSON.parse(a);
  if (value !== JSON.parse(b)) return false;
  return typeof value !== 'number' || significantDigits(a) === significantDigits(b);
}

/** Returns `15` for `1.50e3`. */
function significantDigits(number: string): string {
  return /[1-9](?:\d*[1-9])?/.exec(number.replace(/e.*/i, '').replace('.', ''))?.[0] ?? '';
}
