/**
 * Matches one JSON token: a string, a bracket, comma or colon, or a number or word. A lone quote is
 * a string that does not end.
 */
export const JSON_TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|[{}[\],:"]|[^\s{}[\],:"]+/g;

const QUOTE = 0x22;
const BACKSLASH = 0x5c;

/**
 * Removes white space between tokens, and changes nothing else. Parsing and printing would lose
 * digits of long numbers. `text` must be valid JSON.
 */
export function compactJson(text: string): string {
  let kept = '';
  let from = 0;
  let inString = false;
  for (let at = 0; at < text.length; at++) {
    const code = text.charCodeAt(at);
    if (inString) {
      if (code === BACKSLASH) at++;
      else if (code === QUOTE) inString = false;
    } else if (code === QUOTE) {
      inString = true;
    } else if (code <= 0x20) {
      kept += text.slice(from, at);
      from = at + 1;
    }
  }
  return from === 0 ? text : kept + text.slice(from);
}

type Parsed = { ok: true; value: unknown } | { ok: false; reason: string };

export function parseJson(text: string): Parsed {
  try {
    return { ok: true, value: JSON.parse(text) as unknown };
  } catch (error) {
    // The message of V8 quotes the text with its line breaks. Only its first line is kept.
    const [reason = ''] = (error as Error).message.split('\n', 1);
    return { ok: false, reason: `is not JSON: ${reason}` };
  }
}

/**
 * The text of a field in compact JSON, with all digits of numbers, of which JSON.parse keeps about
 * 16. Finds the same field as {@link fieldOf} in the parsed record.
 */
export function fieldText(json: string, path: readonly string[]): string | undefined {
  return atPath(json, path, (text, name) => memberTexts(text).get(name));
}

/** Follows `path` by `memberOf`. A member whose name itself contains the dots is found first. */
export function atPath<T>(
  root: T,
  path: readonly string[],
  memberOf: (value: T, name: string) => T | undefined,
): T | undefined {
  const whole = path.length > 1 ? memberOf(root, path.join('.')) : undefined;
  if (whole !== undefined) return whole;
  let value: T | undefined = root;
  for (const name of path) if (value !== undefined) value = memberOf(value, name);
  return value;
}

/** The texts of the members of a JSON object. Empty for any other value. */
export function memberTexts(json: string): Map<string, string> {
  const members = new Map<string, string>();
  if (!json.startsWith('{')) return members;
  let depth = 0;
  let name = '';
  let from = 0;
  for (const { 0: token, index } of json.matchAll(JSON_TOKEN)) {
    if (token === '}' || token === ']') depth--;
    if (from > 0 && ((depth === 1 && token === ',') || depth === 0)) {
      members.set(name, json.slice(from, index));
      from = 0;
    } else if (depth === 1 && from === 0) {
      if (token === ':') from = index + 1;
      else if (token !== ',') name = JSON.parse(token) as string;
    }
    if (token === '{' || token === '[') depth++;
  }
  return members;
}

/**
 * Whether the text may contain a number of which JSON.parse loses digits. It may also be true for
 * text without such a number, and is fast.
 */
export function mayLoseDigits(json: string): boolean {
  return /\d[\d.]{15}|\d[eE][-+\d]/.test(json);
}

/**
 * A number as part of a key. 1, 1.0 and 1e0 must give the same key, so the number is used as
 * JavaScript prints it. If that would lose digits, two records could share a key, so the number is
 * then used as it was written.
 */
export function numberText(value: number, written: string): string {
  const printed = JSON.stringify(value);
  return decimalOf(printed) === decimalOf(written) ? printed : written;
}

/**
 * A normal form that is equal for all texts of the same number: its digits without zeros at either
 * end, and a power of ten.
 */
function decimalOf(number: string): string {
  const match = /^(-?)(\d+)(?:\.(\d+))?(?:[eE]([-+]?\d+))?$/.exec(number);
  if (match === null) return number;
  const [, sign, whole = '', fraction = '', exponent = '0'] = match;
  const digits = (whole + fraction).replace(/0+$/, '');
  const power = Number(exponent) - fraction.length + (whole + fraction).length - digits.length;
  const significant = digits.replace(/^0+/, '');
  return significant === '' ? '0' : `${sign}${significant}e${power}`;
}
