// Reads a sequence of JSON values. While each is on a line of its own, an invalid line is rejected
// and harms no other. From the first line that is not, the text is read as a stream, which stops at
// any fault: after an unclosed value, nobody can tell a record from a piece of that value.

import type { InputRecord, RecordBatches } from './input-record.js';
import { JsonStream, type JsonLayout } from './json-stream.js';
import { compactJson, JSON_TOKEN, parseJson } from './json-text.js';
import { LINE_BREAK, prepend } from './text-encoding.js';

/** A longer line is left to the stream, which bounds the memory that a value may take. */
const MAX_LINE_LENGTH = 3 * 1024 * 1024;

export async function* readJsonLines(
  chunks: AsyncIterable<string>,
  layout: Pick<JsonLayout, 'suggestOption'> = {},
): RecordBatches {
  const iterator = chunks[Symbol.asyncIterator]();
  let [unread, line, endByte] = ['', 1, 0];
  let isLineByLine = true;
  while (isLineByLine && unread.length <= MAX_LINE_LENGTH) {
    const next = await iterator.next();
    const text = unread + (next.done ? '' : next.value);
    const ends = Array.from(text.matchAll(LINE_BREAK), (found) => found.index + found[0].length);
    if (next.done) ends.push(text.length);
    // The next chunk may begin with the rest of a CRLF.
    else if (text.endsWith('\r')) ends.pop();
    const records: InputRecord[] = [];
    let from = 0;
    for (const end of ends) {
      const source = text.slice(from, end);
      const json = source.trim();
      const parsed = json === '' ? undefined : parseJson(json);
      isLineByLine = parsed?.ok !== false || isSelfContained(json);
      if (!isLineByLine) break;
      endByte += Buffer.byteLength(source);
      const toJson = () => compactJson(json);
      if (parsed?.ok) records.push({ line, endByte, text: json, value: parsed.value, toJson });
      else if (parsed) records.push({ line, endByte, text: json, problem: parsed.reason });
      line++;
      from = end;
    }
    yield records;
    if (next.done && isLineByLine) return;
    unread = text.slice(from);
  }
  yield* new JsonStream(layout, line, endByte).read(prepend([unread], iterator));
}

/** Whether a line closes all its quotes and brackets, and has at most one object or array. */
function isSelfContained(line: string): boolean {
  let [depth, values] = [0, 0];
  for (const [token] of line.matchAll(JSON_TOKEN)) {
    if ((token === '{' || token === '[') && depth++ === 0) values++;
    if (token === '"' || ((token === '}' || token === ']') && --depth < 0)) return false;
  }
  return depth === 0 && values <= 1;
}
