// Helpers that operate on JSON as text. JSON.parse rounds numbers to about 16 digits, so `kvctl
// import` and `kvctl export` work on the original text wherever numbers must stay exact.

/**
 * Matches one JSON token: a string, a bracket, a comma, a colon, a number or a literal such as
 * `true`. A lone quote marks an unterminated string.
 */
export const JSON_TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|[{}[\],:"]|[^\s{}[\],:"]+/g;

const QUOTE = 0x22;
const BACKSLASH = 0x5c;

/**
 * Removes the white space between tokens, and changes nothing else. Parsing and serializing again
 * would lose digits of long numbers. `text` must be valid JSON.
 */
export function compactJson(text: string): string {
  let compacted = '';
  let from = 0;
  let inString = false;
  for (let index = 0; index < text.length; index++) {
    const code = text.charCodeAt(index);
    if (inString) {
      if (code === BACKSLASH) index++;
      else if (code === QUOTE) inString = false;
    } else if (code === QUOTE) {
      inString = true;
      // In valid JSON, a character up to the space (0x20) can only be white space.
    } else if (code <= 0x20) {
      compacted += text.slice(from, index);
      from = index + 1;
    }
  }
  return from === 0 ? text : compacted + text.slice(from);
}

type JsonParseResult = { ok: true; value: unknown } | { ok: false; reason: string };

export function parseJson(text: string): JsonParseResult {
  try {
    return { ok: true, value: JSON.parse(text) as unknown };
  } catch (error) {
    // V8's message quotes the input, including its line breaks, so keep only the first line.
    const [reason = ''] = (error as Error).message.split('\n', 1);
    return { ok: false, reason: `is not JSON: ${reason}` };
  }
}

/**
 * Returns the source text of the field at `path` in JSON, which preserves all digits of
 * numbers. For `{"a":{"b":1.50}}` and the path `['a', 'b']`, it returns `1.50`.
 */
export function findFieldText(json: string, path: readonly string[]): string | undefined {
  return findAtPath(json, path, (text, name) => splitJsonMembers(text).get(name));
}

/**
 * Returns the value at `path`, using `getMember` for each step. A member whose name is the whole
 * dotted path, such as "a.b", takes precedence over nested members.
 */
export function findAtPath<T>(
  root: T,
  path: readonly string[],
  getMember: (value: T, name: string) => T | undefined,
): T | undefined {
  const dottedMember = path.length > 1 ? getMember(root, path.join('.')) : undefined;
  if (dottedMember !== undefined) return dottedMember;
  let value: T | undefined = root;
  for (const name of path) if (value !== undefined) value = getMember(value, name);
  return value;
}

/** Maps each member name of a JSON object, or index of an array, to the source text of its value. */
export function splitJsonMembers(json: string): Map<string, string> {
  const members = new Map<string, string>();
  let [depth, start] = [0, 1];
  let name: string | undefined;
  // Depth 1 is directly inside. A value ends at a comma there, or at the closing bracket.
  for (const { 0: token, index } of json.matchAll(JSON_TOKEN)) {
    if (token === '{' || token === '[') depth++;
    const isEnd = (token === '}' || token === ']') && --depth === 0;
    if (!isEnd && (depth !== 1 || (token !== ',' && token !== ':'))) continue;
    const text = json.slice(start, index).trim();
    start = index + 1;
    if (token === ':') name = JSON.parse(text) as string;
    else if (text !== '') members.set(name ?? String(members.size), text);
  }
  return members;
}

/**
 * A fast check of whether an object or array may contain a number that JSON.parse would round: one of 16 or
 * more characters, or one with an exponent. It can return false positives.
 */
export function mayLoseDigits(json: string): boolean {
  return /[:,[]\s*-?\d(?:[\d.]{15}|[\d.]{0,14}[eE])/.test(json);
}

/**
 * Formats a number for use in a key. `sourceText` is how the input spelled `value`.
 *
 * 1, 1.0 and 1e0 must give the same key, so the result is normally JavaScript's form of the number.
 * If that form loses digits, two records could share a key, so the source text is used instead.
 */
export function formatKeyNumber(value: number, sourceText: string): string {
  const printed = JSON.stringify(value);
  return normalizeNumber(printed) === normalizeNumber(sourceText) ? printed : sourceText;
}

/**
 * Returns a canonical form that is equal for all spellings of a number: its digits without leading
 * or trailing zeros, and a power of ten. For example, 1.50 becomes 15e-1.
 */
function normalizeNumber(number: string): string {
  const match = /^(-?)(\d+)(?:\.(\d+))?(?:[eE]([-+]?\d+))?$/.exec(number);
  if (match === null) return number;
  const [, sign, integer = '', fraction = '', exponent = '0'] = match;
  const digits = (integer + fraction).replace(/0+$/, '');
  // Each digit after the point lowers the power by one, and each removed trailing zero raises it.
  const power = Number(exponent) - fraction.length + (integer + fraction).length - digits.length;
  const significant = digits.replace(/^0+/, '');
  return significant === '' ? '0' : `${sign}${significant}e${power}`;
}
