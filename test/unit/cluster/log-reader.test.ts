// Tests how the local cluster script shows the logs of its nodes. Each `read` of a `LogReader`
// returns the lines that were added since the last.

import { appendFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { beforeEach, describe, expect, test } from 'vitest';
import { LogReader, mergeLogs, formatLogLine } from '../../../cluster/log-reader.js';
import { tempFolder } from '../../support/temp-folder.js';

let folder = '';
let file = '';

beforeEach(() => {
  folder = tempFolder();
  file = join(folder, 'n1.log');
});

function entry(second: number, msg: string): string {
  const time = new Date(second * 1_000).toISOString();
  return `${JSON.stringify({ level: 'info', time, node: 'n1', msg })}\n`;
}

describe('a line of a log', () => {
  test('in JSON is shown as time, node, level, message and fields', () => {
    const line =
      '{"level":"warn","time":"2026-01-02T03:04:05.678Z","node":"n1","peer":"n2","ms":7,"msg":"lost"}';
    expect(formatLogLine('n1', line)).toEqual({
      time: '2026-01-02T03:04:05.678Z',
      text: '03:04:05.678Z n1 warn  lost peer="n2" ms=7',
    });
  });

  test.each(['Error: it broke', '    at main.js:1:2', '', '7', '{"a":1}', 'null'])(
    'with other text, such as "%s", is shown unchanged',
    (line) => {
      expect(formatLogLine('n1', line)).toEqual({ time: '', text: `n1 ${line}` });
    },
  );
});

describe('reading a log', () => {
  test('returns only complete lines, however the writes are split', () => {
    const reader = new LogReader('n1', file);
    expect(reader.read()).toEqual([]);
    const text = Buffer.from(entry(1, 'grüße') + entry(2, 'b'));
    const shown: string[] = [];
    for (const byte of text) {
      appendFileSync(file, Uint8Array.of(byte));
      shown.push(...reader.read().map((line) => line.text));
    }
    expect(shown).toEqual(['00:00:01.000Z n1 info  grüße', '00:00:02.000Z n1 info  b']);
  });

  test('starts at the beginning of a new log', () => {
    writeFileSync(file, entry(1, 'before, and long enough'));
    const reader = new LogReader('n1', file);
    reader.read();
    // The reader recognizes a new log because the file is now shorter than what it has read.
    writeFileSync(file, entry(2, 'after'));
    expect(reader.read().map(({ text }) => text)).toEqual(['00:00:02.000Z n1 info  after']);
  });

  test('reads only the end of a long log, from the start of a line', () => {
    // About 4.6 MB, of which the reader takes only the last 4 MiB.
    writeFileSync(file, entry(1, 'x'.repeat(3_000)).repeat(1_500));
    appendFileSync(file, entry(2, 'last'));
    const lines = new LogReader('n1', file).read();
    expect(lines.length).toBeGreaterThan(1_000);
    expect(lines.length).toBeLessThan(1_500);
    expect(lines[0]?.text).toContain('00:00:01.000Z n1 info  xxx');
    expect(lines.at(-1)?.text).toBe('00:00:02.000Z n1 info  last');
  });
});

test('several logs are merged by time, and a stack trace stays after its line', () => {
  writeFileSync(file, `${entry(1, 'a')}Error: b\n    at c\n${entry(4, 'd')}`);
  const other = join(folder, 'n2.log');
  writeFileSync(other, entry(0, 'e') + entry(1, 'f') + entry(3, 'g'));
  const logs = [new LogReader('n1', file).read(), new LogReader('n2', other).read()];
  expect(mergeLogs(logs).map(({ text }) => text)).toEqual([
    '00:00:00.000Z n2 info  e',
    '00:00:01.000Z n1 info  a',
    'n1 Error: b',
    'n1     at c',
    '00:00:01.000Z n2 info  f',
    '00:00:03.000Z n2 info  g',
    '00:00:04.000Z n1 info  d',
  ]);
});
