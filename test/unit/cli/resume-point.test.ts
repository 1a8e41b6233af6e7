// An interrupted import saves a resume point: the identity of its input file, its options as text
// (`plan`), and how far it got.

import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { beforeEach, describe, expect, test } from 'vitest';
import { readResumePoint, writeResumePoint } from '../../../cli/commands/import/resume-point.js';
import { tempFolder } from '../../support/temp-folder.js';

const input = { path: 'cities.json', bytes: 1_000, modifiedMs: 5 };
const point = { input, plan: '--key {a}', records: 7, byte: 70, rejected: 1 };

describe('a resume point', () => {
  let folder: string;
  let file: string;

  beforeEach(() => {
    folder = tempFolder();
    file = join(folder, 'cities.json.quorate-resume');
  });

  test('is read as it was written', () => {
    expect(readResumePoint(file, input, point.plan)).toBeUndefined();
    writeResumePoint(file, point);
    expect(readResumePoint(file, input, point.plan)).toMatchObject(point);
  });

  test('is refused if the input or the options have changed', () => {
    writeResumePoint(file, point);
    const longer = { ...input, bytes: 1_001 };
    expect(() => readResumePoint(file, longer, point.plan)).toThrow(/has changed since/);
    expect(() => readResumePoint(file, input, '--key {b}')).toThrow(/--key \{a\}; now --key \{b\}/);
  });

  test.each(['', 'x', '{}', '{"format":2}', JSON.stringify({ ...point, format: 1, records: -1 })])(
    'is refused if the file contains %j',
    (text) => {
      writeFileSync(file, text);
      expect(() => readResumePoint(file, input, point.plan)).toThrow(
        /is damaged, or not a resume file/,
      );
    },
  );
});
