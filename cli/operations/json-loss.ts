// Finds what `JSON.parse` would drop in silence. Operations, jobs and events pass through
// JavaScript values, so they would be stored without it.

import { isRounded } from '../../src/client/api/codecs/json-tree.js';

/** In valid JSON: a string, with its colon if it is a name; a brace; or a number. */
const TOKEN = /("[^"\\]*(?:\\.[^"\\]*)*")(\s*:)?|[{}]|-?\d[\d.eE+-]*/g;
const MAX_QUOTED_CHARACTERS = 40;

/** Describes the first repeated field or inexact number in valid JSON text, if it has one. */
export function findJsonLoss(json: string): string | undefined {
  /** The names so far of each open object. */
  const objects: Set<string>[] = [];
  for (const [token, text, colon] of json.matchAll(TOKEN)) {
    if (token === '{') objects.push(new Set());
    else if (token === '}') objects.pop();
    else if (text === undefined) {
      const problem = findNumberProblem(token);
      if (problem) return `the number ${shorten(token)} ${problem}; send it as a string`;
    } else if (colon !== undefined) {
      const names = objects.at(-1) as Set<string>;
      const name = text.includes('\\') ? (JSON.parse(text) as string) : text.slice(1, -1);
      if (names.has(name)) return `an object has the field ${shorten(text)} twice`;
      names.add(name);
    }
  }
  return undefined;
}

function findNumberProblem(text: string): string | undefined {
  const value = Number(text);
  if (Math.abs(value) > Number.MAX_SAFE_INTEGER)
    return `is beyond ±${Number.MAX_SAFE_INTEGER}, so it could be rounded`;
  return isRounded(text) ? `would be rounded to ${value}` : undefined;
}

function shorten(text: string): string {
  return text.length > MAX_QUOTED_CHARACTERS ? `${text.slice(0, MAX_QUOTED_CHARACTERS)}…` : text;
}
